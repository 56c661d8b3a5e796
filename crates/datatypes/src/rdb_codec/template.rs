//! Decodes the template hashes of Redis 8.10, which store their field names apart from their values.
//!
//! ```text
//! 1D  names  listpack:string          a template id, then the values
//! 1F  names  value:string*
//! 1E  listpack:string                 in files only: a template id, then the values
//! 20  id:length  value:string*        in files only
//! names    := 00 listpack:string | 01 count:length name:string*
//! template := F2  id:length  count:length  name:string*       in a file, before the keys that refer to it
//! ```

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::read::{Input, distinct};
use super::write::{put_length, put_string};
use super::{RdbError, hash, listpack};
use crate::collection::Element;
use crate::number::parse_i64;

pub(crate) const LISTPACK: u8 = 29;
pub(crate) const LISTPACK_BY_ID: u8 = 30;
pub(crate) const ARRAY: u8 = 31;
pub(crate) const ARRAY_BY_ID: u8 = 32;

/// The field names of each template that an RDB file has defined, by template id.
#[derive(Debug, Default)]
pub(crate) struct Templates(BTreeMap<u64, Vec<Bytes>>);

impl Templates {
    /// Decodes the definition of a template and remembers it.
    pub fn define(&mut self, input: &mut Input<'_>) -> Result<(), RdbError> {
        let id = input.length()?;
        let count = input.length()?;
        let names = strings(input, count)?;
        distinct(&names)?;
        self.0.insert(id, names);
        Ok(())
    }

    /// Decodes a hash that refers to a template, and appends it to `out` as the type and value of a plain hash.
    pub fn expand(&self, input: &mut Input<'_>, kind: u8, out: &mut BytesMut) -> Result<(), RdbError> {
        let names = |id| self.0.get(&id).ok_or(RdbError::Format);
        let (names, values) = if kind == LISTPACK_BY_ID {
            let (id, values) = id_and_values(input)?;
            (names(id)?, values)
        } else {
            let names = names(input.length()?)?;
            (names, strings(input, names.len() as u64)?)
        };
        let fields = paired(names, values)?;
        out.put_u8(hash::HASH);
        put_length(out, fields.len() as u64);
        for Element { name, value } in &fields {
            put_string(out, name);
            put_string(out, value);
        }
        Ok(())
    }
}

/// Decodes a hash that carries its own field names, as DUMP writes it.
pub(crate) fn read(input: &mut Input<'_>, kind: u8) -> Result<Vec<Element>, RdbError> {
    let names = match input.length()? {
        0 => listpack::read(input)?,
        1 => input.length().and_then(|count| strings(input, count))?,
        _ => return Err(RdbError::Format),
    };
    let values = if kind == LISTPACK { id_and_values(input)?.1 } else { strings(input, names.len() as u64)? };
    paired(&names, values)
}

fn id_and_values(input: &mut Input<'_>) -> Result<(u64, Vec<Bytes>), RdbError> {
    let mut items = listpack::read(input)?.into_iter();
    let id = items.next().and_then(|id| parse_i64(&id)).ok_or(RdbError::Format)?;
    Ok((id.cast_unsigned(), items.collect()))
}

fn strings(input: &mut Input<'_>, count: u64) -> Result<Vec<Bytes>, RdbError> {
    (0..count).map(|_| input.text()).collect()
}

fn paired(names: &[Bytes], values: Vec<Bytes>) -> Result<Vec<Element>, RdbError> {
    if names.len() != values.len() {
        return Err(RdbError::Format);
    }
    hash::filled(names.iter().cloned().zip(values).map(|(name, value)| Element { name, value }).collect())
}
