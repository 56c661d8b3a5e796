//! Encodes and decodes lists in the RDB format.
//!
//! ```text
//! 01  count:length  element:string*
//! 0A  ziplist:string                                  before Redis 3.2
//! 0E  count:length  ziplist:string*                   before Redis 7.0
//! 12  count:length  node*                             Redis's quicklist
//!     node := 01 element:string | 02 listpack:string  one element, or several
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::payload::{VERSION, seal};
use super::read::Input;
use super::write::{put_length, put_string};
use super::{RdbError, listpack, ziplist};

pub(crate) const LIST: u8 = 1;
pub(crate) const ZIPLIST: u8 = 10;
pub(crate) const QUICKLIST_OF_ZIPLISTS: u8 = 14;
pub(crate) const QUICKLIST: u8 = 18;

const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

/// Encodes a list as a DUMP payload. `listpacks` contain the elements; none of the listpacks may be empty.
pub fn dump_list(listpacks: &[Bytes]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(QUICKLIST);
    put_length(&mut out, listpacks.len() as u64);
    for listpack in listpacks {
        put_length(&mut out, NODE_PACKED);
        put_string(&mut out, listpack);
    }
    seal(&mut out, VERSION);
    out.freeze()
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<Vec<Bytes>, RdbError> {
    let mut elements = Vec::new();
    for _ in 0..input.length()? {
        elements.push(input.text()?);
    }
    filled(elements)
}

pub(crate) fn read_ziplist(input: &mut Input<'_>) -> Result<Vec<Bytes>, RdbError> {
    filled(ziplist::read(input)?)
}

pub(crate) fn read_ziplists(input: &mut Input<'_>) -> Result<Vec<Bytes>, RdbError> {
    let mut elements = Vec::new();
    for _ in 0..input.length()? {
        elements.extend(ziplist::read(input)?);
    }
    filled(elements)
}

pub(crate) fn read_quicklist(input: &mut Input<'_>) -> Result<Vec<Bytes>, RdbError> {
    let mut elements = Vec::new();
    for _ in 0..input.length()? {
        match input.length()? {
            NODE_PLAIN => elements.push(input.text()?),
            NODE_PACKED => elements.extend(listpack::read(input)?),
            _ => return Err(RdbError::Format),
        }
    }
    filled(elements)
}

/// Rejects a decoded list that has no elements.
fn filled(elements: Vec<Bytes>) -> Result<Vec<Bytes>, RdbError> {
    if elements.is_empty() { Err(RdbError::Format) } else { Ok(elements) }
}
