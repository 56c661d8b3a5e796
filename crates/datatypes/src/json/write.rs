//! Serializes JSON values to text, formatted as RedisJSON does.

use super::{DOCUMENT_BYTES_MAX, Json, JsonError};

/// The formatting options of JSON.GET: the strings inserted between tokens. All are empty by default.
#[derive(Debug, Clone, Copy, Default)]
pub struct Layout<'a> {
    /// The indentation written before each element, once for each nesting level.
    pub indent: &'a [u8],
    /// The line break written before each element and after the last element of a container.
    pub newline: &'a [u8],
    /// The string written after the colon of an object field.
    pub space: &'a [u8],
}

/// A JSON text serializer. Fails if the output would exceed the maximum size of a document.
#[derive(Debug, Default)]
pub struct Writer<'a> {
    out: Vec<u8>,
    layout: Layout<'a>,
    level: usize,
}

impl Json {
    /// Serializes the value as compact JSON text.
    pub fn to_text(&self) -> Result<Vec<u8>, JsonError> {
        let mut writer = Writer::default();
        writer.value(self)?;
        Ok(writer.finish())
    }
}

impl<'a> Writer<'a> {
    pub fn new(layout: Layout<'a>) -> Self {
        Self { layout, ..Self::default() }
    }

    pub fn finish(self) -> Vec<u8> {
        self.out
    }

    pub fn value(&mut self, value: &Json) -> Result<(), JsonError> {
        match value {
            Json::Null => self.put(b"null"),
            Json::Bool(true) => self.put(b"true"),
            Json::Bool(false) => self.put(b"false"),
            Json::Int(number) => self.put(itoa::Buffer::new().format(*number).as_bytes()),
            Json::Big(number) => self.put(itoa::Buffer::new().format(*number).as_bytes()),
            Json::Float(number) => self.put(ryu::Buffer::new().format_finite(*number).as_bytes()),
            Json::String(text) => self.text(text),
            Json::Array(items) => self.array(items),
            Json::Object(fields) => {
                let fields = fields.iter().map(|(name, value)| (&**name, value));
                self.object(fields, |writer, value| writer.value(value))
            }
        }
    }

    pub fn array<'j>(&mut self, items: impl IntoIterator<Item = &'j Json>) -> Result<(), JsonError> {
        self.open(b"[")?;
        let mut first = true;
        for item in items {
            self.next(&mut first)?;
            self.value(item)?;
        }
        self.close(b"]", first)
    }

    /// Writes a JSON object with the given field names, calling `put` to write each value.
    pub fn object<'n, T>(
        &mut self,
        fields: impl IntoIterator<Item = (&'n str, T)>,
        mut put: impl FnMut(&mut Self, T) -> Result<(), JsonError>,
    ) -> Result<(), JsonError> {
        self.open(b"{")?;
        let mut first = true;
        for (name, value) in fields {
            self.next(&mut first)?;
            self.text(name)?;
            self.put(b":")?;
            self.put(self.layout.space)?;
            put(self, value)?;
        }
        self.close(b"}", first)
    }

    fn open(&mut self, bracket: &[u8]) -> Result<(), JsonError> {
        self.level += 1;
        self.put(bracket)
    }

    fn next(&mut self, first: &mut bool) -> Result<(), JsonError> {
        if !std::mem::take(first) {
            self.put(b",")?;
        }
        self.line()
    }

    fn close(&mut self, bracket: &[u8], empty: bool) -> Result<(), JsonError> {
        self.level -= 1;
        if !empty {
            self.line()?;
        }
        self.put(bracket)
    }

    fn line(&mut self) -> Result<(), JsonError> {
        self.put(self.layout.newline)?;
        (0..self.level).try_for_each(|_| self.put(self.layout.indent))
    }

    fn text(&mut self, text: &str) -> Result<(), JsonError> {
        crate::memory::check(text.len()).map_err(|_| JsonError::TooMuchMemory)?;
        serde_json::to_writer(&mut self.out, text).expect("writing to a Vec cannot fail");
        self.put(b"")
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), JsonError> {
        if self.out.len() + bytes.len() > DOCUMENT_BYTES_MAX {
            return Err(JsonError::TooLarge);
        }
        if self.out.capacity() - self.out.len() < bytes.len() {
            crate::memory::check(bytes.len()).map_err(|_| JsonError::TooMuchMemory)?;
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }
}
