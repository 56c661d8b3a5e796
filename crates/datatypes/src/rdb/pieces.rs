//! Decodes a large collection of an RDB file in pieces, so that the caller never holds all of it.

use bytes::{BufMut, Bytes, BytesMut};

use super::{RdbError, file::Reader, value};
use crate::rdb_codec::payload::{Dialect, crc64, seal};
use crate::rdb_codec::read::Input;
use crate::rdb_codec::write::put_length;
use crate::rdb_codec::{hash, list, set, sorted, stream};
use crate::stream::StreamEntry;

/// The decoded bytes at which a piece ends, and those that each element counts as in addition.
const PIECE_BYTES: usize = if cfg!(test) { 64 } else { 128 << 10 };
const ELEMENT_BYTES: usize = 32;
/// The most elements of a collection that is read whole. A node of a list or stream counts as several.
const WHOLE_MAX: u64 = if cfg!(test) { 2 } else { 128 };
const NODE_ELEMENTS: u64 = 16;

/// The next elements of a collection.
#[derive(Debug)]
pub enum Piece {
    /// A DUMP payload with some of the elements of a list, set, sorted set or hash.
    Elements(Bytes),
    Entries(Vec<StreamEntry>),
    /// The last piece of a stream: a DUMP payload with everything but its entries.
    StreamEnd(Bytes),
}

/// The layout of one element: a length or none, some strings, and a number of further bytes.
#[derive(Debug, Clone, Copy)]
struct Shape(bool, usize, u64);

/// A collection that is being read.
#[derive(Debug)]
pub struct Pieces {
    pub db: u64,
    pub name: Bytes,
    pub expiry_ms: Option<u64>,
    /// The bytes of a payload before its number of elements.
    start: Vec<u8>,
    /// `None` for a stream.
    shape: Option<Shape>,
    /// The elements that are still to come, counting a stream's end as one.
    left: u64,
}

impl Pieces {
    /// Returns the collection that begins at the front of `bytes` if it is large, and the length of its beginning.
    pub fn begin(reader: &mut Reader, bytes: &[u8]) -> Option<(Self, usize)> {
        let mut input = Input::new(bytes);
        let kind = input.byte().ok()?;
        let (shape, weight) = match (kind, reader.dialect) {
            (list::LIST | set::SET, _) => (Some(Shape(false, 1, 0)), 1),
            (list::QUICKLIST, _) => (Some(Shape(true, 1, 0)), NODE_ELEMENTS),
            (hash::HASH, _) => (Some(Shape(false, 2, 0)), 1),
            (sorted::DOUBLES, _) => (Some(Shape(false, 1, 8)), 1),
            (hash::EXPIRING, Dialect::Redis) => (Some(Shape(true, 2, 0)), 1),
            (hash::EXPIRING_VALKEY, Dialect::Valkey) => (Some(Shape(false, 2, 8)), 1),
            _ if stream::STREAMS.contains(&kind) => (None, NODE_ELEMENTS),
            _ => return None,
        };
        let name = input.text().ok()?;
        let start = [&[kind], input.take(if kind == hash::EXPIRING { 8 } else { 0 }).ok()?].concat();
        let count = input.length().ok().filter(|count| count.saturating_mul(weight) > WHOLE_MAX)?;
        let left = count.saturating_add(shape.is_none().into());
        let expiry_ms = reader.expiry_ms.take();
        Some((
            Self { db: reader.db, name, expiry_ms, start, shape, left },
            consume(reader, bytes, input.len()),
        ))
    }

    pub fn is_done(&self) -> bool {
        self.left == 0
    }

    /// Decodes the piece at the front of `bytes`, and returns it with its length. Returns `None` if it is incomplete.
    pub fn next(&mut self, reader: &mut Reader, bytes: &[u8]) -> Result<Option<(Piece, usize)>, RdbError> {
        let mut input = Input::new(bytes);
        let decoded = match self.shape {
            Some(shape) => self.elements(shape, reader.version, &mut input),
            None if self.left > 1 => self.entries(&mut input),
            None => return self.stream_end(reader, bytes),
        };
        if input.ran_out() {
            return Ok(None);
        }
        let (piece, count) = decoded?;
        self.left -= count;
        Ok(Some((piece, consume(reader, bytes, input.len()))))
    }

    fn elements(&self, shape: Shape, version: u16, input: &mut Input<'_>) -> Result<(Piece, u64), RdbError> {
        let (Shape(has_length, strings, tail), first) = (shape, *input);
        let mut count = 0;
        let mut decoded = 0;
        while count < self.left && decoded < PIECE_BYTES {
            has_length.then(|| input.length()).transpose()?;
            for _ in 0..strings {
                decoded += input.string()?.len() + ELEMENT_BYTES;
            }
            input.take(tail)?;
            count += 1;
        }
        let mut payload = BytesMut::from(&self.start[..]);
        put_length(&mut payload, count);
        payload.put_slice(input.since(&first));
        seal(&mut payload, version);
        Ok((Piece::Elements(payload.freeze()), count))
    }

    fn entries(&self, input: &mut Input<'_>) -> Result<(Piece, u64), RdbError> {
        Ok((Piece::Entries(stream::read_named_leaf(input)?.entries), 1))
    }

    fn stream_end(&mut self, reader: &mut Reader, bytes: &[u8]) -> Result<Option<(Piece, usize)>, RdbError> {
        let mut input = Input::new(bytes);
        if input.length().is_err() {
            return if input.ran_out() { Ok(None) } else { Err(RdbError::Format) };
        }
        // The payload has no leaves, and a length of 0.
        let mut payload = BytesMut::from(&[self.start[0], 0, 0][..]);
        payload.put_slice(&bytes[bytes.len() - input.len()..]);
        let mut input = Input::new(&payload[1..]);
        let parsed = value::parse(self.start[0], reader.dialect, &mut input).map(drop);
        if input.ran_out() {
            return Ok(None);
        }
        let unread = parsed.map(|()| input.len())?;
        payload.truncate(payload.len() - unread);
        seal(&mut payload, reader.version);
        self.left = 0;
        Ok(Some((Piece::StreamEnd(payload.freeze()), consume(reader, bytes, unread))))
    }
}

/// Adds all but the last `unread` bytes to the file's checksum, and returns their number.
fn consume(reader: &mut Reader, bytes: &[u8], unread: usize) -> usize {
    reader.crc = crc64(reader.crc, &bytes[..bytes.len() - unread]);
    bytes.len() - unread
}

#[cfg(test)]
mod tests {
    use super::super::{Value, file::Item, restore};
    use super::*;

    #[test]
    fn a_list_that_arrives_byte_by_byte_is_read_in_pieces() {
        let mut file = b"REDIS0011\x01\x01k\x05\x01a\x01b\x01c\x01d\x01e\xFF".to_vec();
        file.extend(crc64(0, &file).to_le_bytes());
        let (header, body) = file.split_first_chunk().unwrap();
        let mut reader = Reader::new(header).unwrap();
        assert!(Pieces::begin(&mut reader, &body[..3]).is_none());
        let (mut pieces, mut start) = Pieces::begin(&mut reader, body).unwrap();
        let mut found = Vec::new();
        let ends = start..body.len();
        for end in ends {
            if !pieces.is_done()
                && let Some((Piece::Elements(payload), length)) =
                    pieces.next(&mut reader, &body[start..end]).unwrap()
                && let Ok(Value::List(elements)) = restore(&payload)
            {
                found.push(elements.concat());
                start += length;
            }
        }
        assert_eq!(found, [&b"ab"[..], b"cd", b"e"]);
        assert_eq!(reader.next_item(&body[start..]), Ok(Some((Item::End, 9))));
    }
}
