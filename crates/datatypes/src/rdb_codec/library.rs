//! Encodes and decodes function libraries in the payload format of FUNCTION DUMP and FUNCTION RESTORE.
//!
//! ```text
//! payload := ( F5 code:string )*  footer
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::RdbError;
use super::payload::{seal, unseal};
use super::read::Input;
use super::write::put_string;

/// The RDB opcode that precedes the source code of a library.
pub(crate) const LIBRARY: u8 = 245;
/// The opcode that release candidates of Redis 7 wrote before a library.
pub(crate) const LIBRARY_PRE_GA: u8 = 246;
/// The RDB version of Redis 7.0, which every server that supports functions can read.
const VERSION: u16 = 10;

/// The reason why a payload could not be decoded as function libraries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotLibrary {
    #[error(transparent)]
    Rdb(#[from] RdbError),
    #[error("the payload was written by a release candidate of Redis 7")]
    PreGa,
    #[error("the payload contains data other than function libraries")]
    Other,
}

/// Encodes the source code of function libraries as a FUNCTION DUMP payload.
pub fn dump_libraries<'a>(codes: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut payload = BytesMut::new();
    for code in codes {
        payload.put_u8(LIBRARY);
        put_string(&mut payload, code);
    }
    seal(&mut payload, VERSION);
    payload.freeze()
}

/// Decodes a FUNCTION DUMP payload and returns the source code of each library.
pub fn restore_libraries(payload: &[u8]) -> Result<Vec<Vec<u8>>, NotLibrary> {
    read(Input::new(unseal(payload)?))
}

pub(super) fn read(mut input: Input<'_>) -> Result<Vec<Vec<u8>>, NotLibrary> {
    let mut codes = Vec::new();
    while !input.is_empty() {
        match input.byte()? {
            LIBRARY => codes.push(input.text()?.into()),
            LIBRARY_PRE_GA => return Err(NotLibrary::PreGa),
            _ => return Err(NotLibrary::Other),
        }
    }
    Ok(codes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_survive_the_round_trip() {
        let codes: [&[u8]; 2] = [b"#!lua name=a\n", b"123"];
        let payload = dump_libraries(codes);
        assert_eq!(restore_libraries(&payload).unwrap(), codes);
        assert_eq!(restore_libraries(&dump_libraries([])).unwrap(), Vec::<Vec<u8>>::new());
        assert_eq!(restore_libraries(b""), Err(NotLibrary::Rdb(RdbError::Footer)));
        for (bytes, error) in [
            (&b"\xF6"[..], NotLibrary::PreGa),
            (b"\x00", NotLibrary::Other),
            (b"\xF5", NotLibrary::Rdb(RdbError::Format)),
        ] {
            let mut payload = BytesMut::from(bytes);
            seal(&mut payload, VERSION);
            assert_eq!(restore_libraries(&payload), Err(error));
        }
    }
}
