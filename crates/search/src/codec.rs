//! Encodes and decodes the numbers and strings of which the stored records consist.

use bytes::Bytes;
use datatypes::{StoreError, varint};

pub const CORRUPT: StoreError = StoreError::Corrupt("record of a search index");

#[derive(Default)]
pub struct Encoder(pub Vec<u8>);

impl Encoder {
    pub fn number(&mut self, number: u64) {
        varint::put(&mut self.0, number);
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.extend(bytes);
    }

    /// Appends the number of items, and then each of them.
    pub fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        put: impl Fn(&mut Self, T),
    ) {
        let items = items.into_iter();
        self.number(items.len() as u64);
        items.for_each(|item| put(self, item));
    }
}

/// The rest of a record that is being decoded. Strings share the record's memory.
pub struct Decoder<'a> {
    record: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    /// Begins to decode a record, whose first number must be this `format`.
    pub fn new(record: &'a Bytes, format: u64) -> Result<Self, StoreError> {
        let mut decoder = Self { record, rest: record };
        if decoder.number::<u64>()? == format { Ok(decoder) } else { Err(CORRUPT) }
    }

    pub fn number<T: TryFrom<u64>>(&mut self) -> Result<T, StoreError> {
        varint::take(&mut self.rest).and_then(|number| number.try_into().ok()).ok_or(CORRUPT)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], StoreError> {
        self.rest.split_off(..N).and_then(|bytes| bytes.try_into().ok()).ok_or(CORRUPT)
    }

    pub fn bytes(&mut self) -> Result<Bytes, StoreError> {
        let length = self.number::<usize>()?;
        Ok(self.record.slice_ref(self.rest.split_off(..length).ok_or(CORRUPT)?))
    }

    pub fn list<T, C: FromIterator<T>>(
        &mut self,
        take: impl Fn(&mut Self) -> Result<T, StoreError>,
    ) -> Result<C, StoreError> {
        (0..self.number::<usize>()?).map(|_| take(self)).collect()
    }
}
