//! Encodes and decodes JSON documents in the RDB format of the Redis [module](super::module) ReJSON.
//!
//! ```text
//! text:string                       encoding 3 of the module
//! text:string  n:unsigned  …        encoding 2: n > 0, two more strings
//! ```

use bytes::{BufMut, BytesMut};

use super::RdbError;
use super::module::{self, MODULE};
use super::read::Input;
use crate::json::{Json, JsonError};
use crate::record::Type;

const ENCODING: u64 = 3;
/// An older ReJSON encoding, in which the document is followed by search index data that the decoder skips.
const ENCODING_INDEXED: u64 = 2;

pub(crate) fn write(out: &mut BytesMut, text: &[u8]) {
    out.put_u8(MODULE);
    put_document(out, text);
}

/// Writes a document without the type byte that precedes it.
pub(crate) fn put_document(out: &mut BytesMut, text: &[u8]) {
    module::put_id(out, Type::Json, ENCODING);
    module::start_string(out, text.len() as u64);
    out.put_slice(text);
    module::put_end(out);
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<Json, RdbError> {
    let encoding = module::read_id(input, Type::Json, &[ENCODING, ENCODING_INDEXED])?;
    let text = module::read_string(input)?;
    if encoding == ENCODING_INDEXED && module::read_unsigned(input)? > 0 {
        module::read_string(input)?;
        module::read_string(input)?;
    }
    module::read_end(input)?;
    Json::parse(&text).map_err(|error| match error {
        JsonError::TooMuchMemory => RdbError::TooLarge,
        _ => RdbError::Format,
    })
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
        let expected =
            [&[7, 0x81][..], &(module::type_id(Type::Json) << 10 | 3).to_be_bytes(), b"\x05\x03[1]\0"]
                .concat();
        assert_eq!(&out[..], expected);
        assert_eq!(restore(&sealed(&out)), Ok(Value::Json(Json::Array(vec![Json::Int(1)]))));
        assert_eq!(module::type_id(Type::Json) << 10 | 3, ID);
    }

    #[test]
    fn older_encodings_are_read_and_other_modules_are_refused() {
        let value = |encoding: u64, rest: &[u8]| {
            let id = (module::type_id(Type::Json) << 10 | encoding).to_be_bytes();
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
