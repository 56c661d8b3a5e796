//! Implements [`DataType`] for sets.

use bytes::Bytes;

use super::export::Counted;
use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Type,
    Value, Version, check_elements, expect_new,
};
use crate::layout::is_intset;
use crate::rdb_codec::set::{self, Members};
use crate::rdb_codec::write::put_string;
use crate::{Elements, Kv, Record, StoreError};

pub(super) struct Sets;

impl DataType for Sets {
    fn encoding(&self, record: &Record) -> &'static str {
        if !record.is_compact() {
            "hashtable"
        } else if is_intset(&record.payload) {
            "intset"
        } else {
            "listpack"
        }
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        check_elements(kv, head, record)
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        Ok(set::dump_set(&key.record, &Elements::of(&key.record, key.db, key.name)?.all(kv)?))
    }

    fn dump_large(&self, kv: &mut dyn Kv, key: &Key<'_>, out: &mut Chunks<'_>) -> Result<bool, StoreError> {
        let stored = Elements::of(&key.record, key.db, key.name)?;
        let mut members = Counted::of_dump(out, set::SET, stored.len()?);
        stored.each(kv, &mut |member, _| members.add(|out| put_string(out, member)))?;
        members.finish().map(|()| true)
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, _: Version, out: &mut Chunks<'_>) -> Exported {
        let stored = Elements::of(&key.record, key.db, key.name)?;
        let mut members = key.start_collection(out, set::SET, stored.len()?);
        stored.each(kv, &mut |member, _| members.add(|out| put_string(out, member)))?;
        members.finish()
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        let members = match form {
            set::SET => set::read(input),
            set::SET_INTSET => set::read_intset(input),
            set::SET_LISTPACK => set::read_listpack(input),
            _ => return None,
        };
        Some(members.map(Value::Set))
    }
}

pub(super) fn store(members: &Members, target: Target<'_, '_>) -> Result<(), RestoreError> {
    let limits = target.limits;
    let mut set = target.keyspace.create(target.entry, Type::Set, limits.set, target.expiry_ms);
    let limit = if members.listpack { limits.set.entries } else { limits.intset_entries };
    if members.listpack {
        set.convert_to_listpack();
    }
    let members = Vec::from_iter(members.members.iter().map(|member| &member[..]));
    // Like Redis, choose the large encoding from the number of members before adding any.
    let added = match members.len() as u64 > limit {
        true => set.put_many(members.iter().map(|member| (*member, &b""[..])))?,
        false => set.add_all(&members, limits.intset_entries)?,
    };
    expect_new(added == members.len())?;
    set.save();
    Ok(())
}
