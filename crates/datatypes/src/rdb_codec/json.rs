//! Encodes and decodes JSON documents in the RDB format of the Redis module ReJSON.
//!
//! ```text
//! 07  id:length  05  text:string  00                       encoding 3 of the module
//! 07  id:length  05  text:string  02  n:length  … 00       encoding 2: n > 0, two more strings
//! id := nine letters of 6 bits, the name of the module's type; then 10 bits, its encoding
//! ```

use bytes::{BufMut, BytesMut};

use super::RdbError;
use super::read::Input;
use super::write::put_length;
use crate::json::{Json, JsonError};
use crate::record::Type;

pub(crate) const MODULE: u8 = 7;

const ENCODING: u64 = 3;
/// An older ReJSON encoding, in which the document is followed by search index data that the decoder skips.
const ENCODING_INDEXED: u64 = 2;
const ENCODING_BITS: u32 = 10;
/// The alphabet of the names of module types.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

const END: u64 = 0;
const UNSIGNED: u64 = 2;
const STRING: u64 = 5;

pub(crate) fn write(out: &mut BytesMut, text: &[u8]) {
    out.put_u8(MODULE);
    put_document(out, text);
}

/// Writes a document without the type byte that precedes it.
pub(crate) fn put_document(out: &mut BytesMut, text: &[u8]) {
    put_length(out, type_id() << ENCODING_BITS | ENCODING);
    put_length(out, STRING);
    put_length(out, text.len() as u64);
    out.put_slice(text);
    put_length(out, END);
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<Json, RdbError> {
    let id = input.length()?;
    let encoding = id & ((1 << ENCODING_BITS) - 1);
    if id >> ENCODING_BITS != type_id() || !matches!(encoding, ENCODING | ENCODING_INDEXED) {
        return Err(RdbError::Unsupported("module"));
    }
    expect(input, STRING)?;
    let text = input.string()?;
    if encoding == ENCODING_INDEXED {
        expect(input, UNSIGNED)?;
        if input.length()? > 0 {
            for _ in 0..2 {
                expect(input, STRING)?;
                input.string()?;
            }
        }
    }
    expect(input, END)?;
    Json::parse(&text).map_err(|error| match error {
        JsonError::TooMuchMemory => RdbError::TooLarge,
        _ => RdbError::Format,
    })
}

fn expect(input: &mut Input<'_>, opcode: u64) -> Result<(), RdbError> {
    if input.length()? == opcode { Ok(()) } else { Err(RdbError::Format) }
}

/// Returns the name of the module type with this id, such as `MBbloom--`.
pub(crate) fn type_name(id: u64) -> String {
    (0..9).rev().map(|at| char::from(LETTERS[(id >> (ENCODING_BITS + 6 * at)) as usize & 63])).collect()
}

/// Packs the ReJSON type name into a module type id, 6 bits for each letter of Redis's alphabet.
fn type_id() -> u64 {
    let number = |letter: u8| LETTERS.iter().position(|&known| known == letter).unwrap_or_default() as u64;
    Type::Json.name().bytes().fold(0, |id, letter| id << 6 | number(letter))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::rdb::{VERSION, Value, restore, seal};

    /// The module type id that the real ReJSON module writes: `ReJSON-RL` with encoding 3.
    const ID: u64 = 0x45e2_5238_df91_2c03;

    fn sealed(body: &[u8]) -> BytesMut {
        let mut payload = BytesMut::from(body);
        seal(&mut payload, VERSION);
        payload
    }

    #[test]
    fn documents_are_written_as_the_module_does() {
        let mut out = BytesMut::new();
        write(&mut out, b"[1]");
        let expected = [&[7, 0x81][..], &(type_id() << 10 | 3).to_be_bytes(), b"\x05\x03[1]\0"].concat();
        assert_eq!(&out[..], expected);
        assert_eq!(restore(&sealed(&out)), Ok(Value::Json(Json::Array(vec![Json::Int(1)]))));
        assert_eq!(type_id() << 10 | 3, ID);
    }

    #[test]
    fn older_encodings_are_read_and_other_modules_are_refused() {
        let value = |encoding: u64, rest: &[u8]| {
            let id = (type_id() << 10 | encoding).to_be_bytes();
            restore(&sealed(&[&[7, 0x81][..], &id, rest].concat()))
                .map(|value| value == Value::Json(Json::Bool(true)))
        };
        assert_eq!(value(3, b"\x05\x04true\0"), Ok(true));
        assert_eq!(value(2, b"\x05\x04true\x02\0\0"), Ok(true));
        assert_eq!(value(2, b"\x05\x04true\x02\x01\x05\x01a\x05\x01b\0"), Ok(true));
        assert_eq!(value(2, b"\x05\x04true\0"), Err(RdbError::Format));
        assert_eq!(value(3, b"\x05\x03tru\0"), Err(RdbError::Format));
        assert_eq!(value(3, b"\x05\x04true"), Err(RdbError::Format));
        assert_eq!(value(0, b"\x01\x01"), Err(RdbError::Unsupported("module")));
        assert_eq!(value(4, b""), Err(RdbError::Unsupported("module")));
    }
}
