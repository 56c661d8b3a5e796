//! Implements [`DataType`] for lists.

use bytes::Bytes;

use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Value,
    Version,
};
use crate::list::{End, check::check};
use crate::rdb_codec::list;
use crate::rdb_codec::write::put_string;
use crate::{Kv, List, Record, StoreError};

pub(super) struct Lists;

impl DataType for Lists {
    fn encoding(&self, record: &Record) -> &'static str {
        if record.large { "quicklist" } else { "listpack" }
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        check(&mut kv.clone(), record, head)
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        Ok(list::dump_list(&List::of(&key.record, key.db, key.name)?.listpacks(kv)?))
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, _: Version, out: &mut Chunks<'_>) -> Exported {
        let mut stored = List::of(&key.record, key.db, key.name)?;
        let mut elements = key.start_collection(out, list::LIST, stored.len());
        stored.each(kv, 0, End::Front, &mut |_, item| {
            elements.add(|out| item.with_text(|text| put_string(out, text)))
        })?;
        elements.finish()
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        let elements = match form {
            list::LIST => list::read(input),
            list::QUICKLIST => list::read_quicklist(input),
            list::ZIPLIST => list::read_ziplist(input),
            list::QUICKLIST_OF_ZIPLISTS => list::read_ziplists(input),
            _ => return None,
        };
        Some(elements.map(Value::List))
    }
}

pub(super) fn store(elements: &[Bytes], target: Target<'_, '_>) -> Result<(), RestoreError> {
    let mut list = target.keyspace.create_list(target.entry, target.limits.list, target.expiry_ms);
    list.fill(elements)?;
    Ok(list.save()?)
}
