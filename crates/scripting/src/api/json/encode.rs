//! Implements `cjson.encode`, which serialises Lua values as JSON.

use super::super::direct::{Done, type_name};
use super::super::{Failure, fail};
use super::settings::{ARRAY_MARK, DEPTH_MAX, Settings};
use crate::format::general;
use crate::interrupt::Interrupter;
use crate::stack::{Item, Stack};

pub fn encode(stack: &mut Stack<'_>, settings: &Settings, interrupter: &Interrupter) -> Done {
    let mut encoder = Encoder { out: Vec::with_capacity(256), settings, interrupter, open: Vec::new() };
    stack.push_copy(1);
    encoder.document(stack)?;
    interrupter.charge_bytes(encoder.out.len());
    stack.push_text(&encoder.out);
    Ok(())
}

struct Encoder<'a> {
    out: Vec<u8>,
    settings: &'a Settings,
    interrupter: &'a Interrupter,
    /// The arrays and objects that are still being written, innermost last. Their tables are on the stack, each object's with
    /// its last key.
    open: Vec<Open>,
}

enum Open {
    Array { at: usize, len: usize },
    Object { cursor: i32 },
}

fn refused<T>(item: Item<'_>, reason: &str) -> Result<T, Failure> {
    fail(format!("Cannot serialise {}: {reason}", type_name(item)))
}

impl Encoder<'_> {
    /// Pops and encodes one complete value. It is iterative, so deep nesting cannot overflow the stack.
    fn document(&mut self, stack: &mut Stack<'_>) -> Done {
        self.begin(stack)?;
        while let Some(open) = self.open.pop() {
            match open {
                Open::Array { at, len } if at == len => {
                    self.out.push(b']');
                    stack.pop(1);
                }
                Open::Array { at, len } => {
                    if at > 0 {
                        self.out.push(b',');
                    }
                    stack.push_element(stack.top(), at + 1);
                    self.open.push(Open::Array { at: at + 1, len });
                    self.begin(stack)?;
                }
                Open::Object { cursor } => self.pair(stack, cursor)?,
            }
        }
        Ok(())
    }

    fn pair(&mut self, stack: &mut Stack<'_>, mut cursor: i32) -> Done {
        let is_first = cursor == 0;
        stack.pop(i32::from(!is_first));
        if !stack.push_next(stack.top(), &mut cursor) {
            self.out.push(b'}');
            stack.pop(1);
            return Ok(());
        }
        if !is_first {
            self.out.push(b',');
        }
        self.key(stack.get(stack.top() - 1))?;
        self.out.push(b':');
        self.open.push(Open::Object { cursor });
        self.begin(stack)
    }

    /// Pops and writes a scalar value, or writes the opening bracket of a table.
    fn begin(&mut self, stack: &mut Stack<'_>) -> Done {
        self.interrupter.step()?;
        let item = stack.get(stack.top());
        if self.out.len() > self.settings.bytes_max.get() {
            self.interrupter.note_refusal("ERR the result of cjson.encode is too large");
            return refused(item, "the result is too large");
        }
        match item {
            Item::Text(text) => self.text(text),
            Item::Boolean(true) => self.out.extend_from_slice(b"true"),
            Item::Boolean(false) => self.out.extend_from_slice(b"false"),
            Item::Nil | Item::Null => self.out.extend_from_slice(b"null"),
            Item::Number(number) => self.number(number)?,
            Item::Table => return self.open_table(stack),
            Item::Other(_) => return refused(item, "type not supported"),
        }
        stack.pop(1);
        Ok(())
    }

    fn open_table(&mut self, stack: &mut Stack<'_>) -> Done {
        let depth = self.open.len() + 1;
        if depth > (self.settings.encode_depth.get() as usize).min(DEPTH_MAX) {
            return fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        let table = stack.top();
        let is_marked = stack.push_metatable(table)
            && !matches!(stack.push_field(table + 1, ARRAY_MARK), Item::Nil | Item::Boolean(false));
        stack.pop(stack.top() - table);
        match if is_marked { Some(stack.length(table)) } else { self.array_length(stack)? } {
            Some(len) if len > 0 || is_marked => {
                self.out.push(b'[');
                self.open.push(Open::Array { at: 0, len });
            }
            _ => {
                self.out.push(b'{');
                self.open.push(Open::Object { cursor: 0 });
            }
        }
        Ok(())
    }

    /// Returns a table's highest index if it should be encoded as a JSON array: all keys are positive
    /// integers, and it is not too sparse.
    fn array_length(&self, stack: &mut Stack<'_>) -> Result<Option<usize>, Failure> {
        let mut greatest = 0f64;
        let mut items = 0f64;
        let mut cursor = 0;
        while stack.push_next(stack.top(), &mut cursor) {
            self.interrupter.step()?;
            let index = if let Item::Number(index) = stack.get(stack.top() - 1) { index } else { 0.0 };
            stack.pop(2);
            if index < 1.0 || index.trunc() != index {
                return Ok(None);
            }
            (greatest, items) = (greatest.max(index), items + 1.0);
        }
        let ratio = f64::from(self.settings.sparse_ratio.get());
        let safe = f64::from(self.settings.sparse_safe.get());
        if ratio > 0.0 && greatest > items * ratio && greatest > safe {
            if self.settings.sparse_convert.get() == 0 {
                return fail("Cannot serialise table: excessively sparse array");
            }
            return Ok(None);
        }
        Ok(Some(greatest as usize))
    }

    fn key(&mut self, key: Item<'_>) -> Done {
        match key {
            Item::Text(text) => self.text(text),
            Item::Number(number) => {
                self.out.push(b'"');
                self.number(number)?;
                self.out.push(b'"');
            }
            _ => return refused(key, "table key must be a number or string"),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Done {
        if !number.is_finite() {
            match self.settings.encode_invalid_numbers.get() {
                0 => return refused(Item::Number(number), "must not be NaN or Inf"),
                1 if number.is_nan() => self.out.extend_from_slice(b"nan"),
                1 => self.out.extend_from_slice(general(number, 14).as_bytes()),
                _ => self.out.extend_from_slice(b"null"),
            }
            return Ok(());
        }
        let precision = self.settings.precision.get().clamp(1, 14) as usize;
        self.out.extend_from_slice(general(number, precision).as_bytes());
        Ok(())
    }

    fn text(&mut self, text: &[u8]) {
        self.out.push(b'"');
        for &byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend_from_slice(&[b'\\', byte]),
                0x08 => self.out.extend_from_slice(b"\\b"),
                b'\t' => self.out.extend_from_slice(b"\\t"),
                b'\n' => self.out.extend_from_slice(b"\\n"),
                0x0C => self.out.extend_from_slice(b"\\f"),
                b'\r' => self.out.extend_from_slice(b"\\r"),
                0..0x20 | 0x7F => self.out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
                _ => self.out.push(byte),
            }
        }
        self.out.push(b'"');
    }
}
