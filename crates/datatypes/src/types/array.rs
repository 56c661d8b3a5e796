//! Implements [`DataType`] for arrays.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Value,
    Version,
};
use crate::array::{Array, ArrayValue, INDEX_MAX};
use crate::rdb_codec::array::{ARRAY, put_element, put_next, read};
use crate::rdb_codec::payload::seal;
use crate::rdb_codec::write::put_length;
use crate::{Kv, Record, StoreError};

pub(super) struct Arrays;

impl DataType for Arrays {
    fn encoding(&self, _: &Record) -> &'static str {
        "sliced-array"
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        let array = Array::under(record, head).expect("a readable head record");
        let last = array.first(&mut kv.clone(), INDEX_MAX, 0).expect("readable elements");
        assert_eq!(last.map(|last| last + 1), Some(array.len), "length of an array");
        array.count
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        let array = Array::of(&key.record, key.db, key.name)?;
        let mut out = BytesMut::new();
        out.put_u8(ARRAY);
        put_length(&mut out, array.count);
        put_next(&mut out, array.next);
        array.each(kv, 0, INDEX_MAX, &mut |index, value| {
            put_element(&mut out, index, value);
            ControlFlow::Continue(())
        })?;
        seal(&mut out, Version::Redis88 as u16);
        Ok(out.freeze())
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, version: Version, out: &mut Chunks<'_>) -> Exported {
        if version != Version::Redis88 {
            return Err(StoreError::Engine("this RDB version cannot store arrays".into()));
        }
        let array = Array::of(&key.record, key.db, key.name)?;
        let mut elements = key.start_collection(out, ARRAY, array.count);
        put_next(elements.buffer(), array.next);
        array
            .each(kv, 0, INDEX_MAX, &mut |index, value| elements.add(|out| put_element(out, index, value)))?;
        elements.finish()
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        (form == ARRAY).then(|| read(input).map(Value::Array))
    }
}

pub(super) fn store(value: ArrayValue, target: Target<'_, '_>) -> Result<(), RestoreError> {
    let mut array = target.keyspace.create_array(target.entry, target.expiry_ms)?;
    for (index, element) in value.elements {
        array.set(index, element)?;
    }
    array.set_next(value.next);
    array.save();
    Ok(())
}
