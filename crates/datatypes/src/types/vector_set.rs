//! Implements [`DataType`] for vector sets.

use bytes::{Bytes, BytesMut};

use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Value,
    Version, expect_new, export::Counted,
};
use crate::rdb_codec::module::{self, MODULE};
use crate::rdb_codec::payload::{VERSION, seal};
use crate::rdb_codec::vector_set::{put_member, put_start, read};
use crate::vector_set::{VectorSet, VectorSetValue};
use crate::{Kv, Record, StoreError, Type};

pub(super) struct VectorSets;

impl DataType for VectorSets {
    fn encoding(&self, _: &Record) -> &'static str {
        "raw"
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        let set = VectorSet::under(record, head).expect("a readable head record");
        let mut copy = kv.clone();
        let mut attributed = 0;
        for number in 0..set.count {
            let member = set.at(&mut copy, number).expect("an element of each number");
            let named = set.get(&mut copy, &member.name).expect("a readable element");
            assert_eq!(named.map(|named| named.name), Some(member.name), "name of a vector");
            attributed += u64::from(!member.attributes.is_empty());
        }
        assert_eq!(attributed, set.attributed, "attributes of a vector set");
        let partitions = set.partitions();
        let parts = Vec::from_iter(kv.pairs().filter(|(stored, _)| stored.starts_with(&partitions.prefix)));
        let mut placed =
            Vec::from_iter(parts.iter().flat_map(|(stored, value)| partitions.ids_in(stored, value)));
        placed.sort_unstable();
        assert!(
            placed.into_iter().eq((0..set.count as u32).map(u32::to_be_bytes)),
            "partitions of a vector set"
        );
        2 * set.count + parts.len() as u64
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        let set = VectorSet::of(&key.record, key.db, key.name)?;
        let mut out = BytesMut::from(&[MODULE][..]);
        put_start(&mut out, set.shape, set.count);
        set.each(kv, &mut |member| {
            put_member(&mut out, &member);
            Ok::<_, StoreError>(())
        })?;
        module::put_end(&mut out);
        seal(&mut out, VERSION);
        Ok(out.freeze())
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, _: Version, out: &mut Chunks<'_>) -> Exported {
        let set = VectorSet::of(&key.record, key.db, key.name)?;
        put_start(key.start(out, MODULE), set.shape, set.count);
        let mut members = Counted::new(out, set.count);
        set.each(kv, &mut |member| {
            _ = members.add(|out| put_member(out, &member));
            Ok::<_, StoreError>(())
        })?;
        module::put_end(members.buffer());
        members.finish()
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        (form == MODULE && module::is_next(*input, Type::VectorSet))
            .then(|| read(input).map(Value::VectorSet))
    }
}

pub(super) fn store(value: &VectorSetValue, target: Target<'_, '_>) -> Result<(), RestoreError> {
    let mut set = target.keyspace.create_vector_set(target.entry, value.shape, target.expiry_ms)?;
    value.members.iter().try_for_each(|member| expect_new(set.put(member)?))?;
    Ok(set.save()?)
}
