//! Implements [`DataType`] for hashes.

use bytes::Bytes;

use super::export::{Counted, Hash, HashForm};
use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Type,
    Value, Version, check_elements, expect_new,
};
use crate::layout::{check_field_expiry, is_expiring};
use crate::rdb_codec::{hash, template};
use crate::{Element, Elements, Field, Kv, Record, StoreError};

pub(super) struct Hashes;

impl DataType for Hashes {
    fn encoding(&self, record: &Record) -> &'static str {
        if !record.is_compact() {
            "hashtable"
        } else if is_expiring(&record.payload) {
            "listpackex"
        } else {
            "listpack"
        }
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        let index = if record.large { check_field_expiry(&mut kv.clone(), record, head) } else { 0 };
        check_elements(kv, head, record) + index
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        let fields = Elements::of(&key.record, key.db, key.name)?.at(key.now_ms)?.fields(kv)?;
        Ok(hash::dump_hash(&key.record, &fields))
    }

    fn dump_large(&self, kv: &mut dyn Kv, key: &Key<'_>, out: &mut Chunks<'_>) -> Result<bool, StoreError> {
        let hash = Hash::open(kv, key)?;
        if !hash.has_expiry {
            Counted::of_dump(out, hash::HASH, hash.len);
            hash.write_fields(kv, HashForm::Plain, out)?;
        }
        Ok(!hash.has_expiry)
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, version: Version, out: &mut Chunks<'_>) -> Exported {
        let hash = Hash::open(kv, key)?;
        // A hash whose fields have all expired is left out.
        if hash.len == 0 {
            return Ok(());
        }
        let form = if hash.has_expiry { HashForm::of(version) } else { HashForm::Plain };
        key.put_expiry(&mut out.bytes);
        form.put_start(&mut out.bytes, key.name, hash.len);
        hash.write_fields(kv, form, out)
    }

    fn read<'a>(&self, form: u8, dialect: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        Some(match form {
            hash::HASH => hash::read(input).map(Value::Hash),
            hash::ZIPMAP => hash::read_zipmap(input).map(Value::Hash),
            hash::HASH_ZIPLIST => hash::read_ziplist(input).map(Value::Hash),
            hash::HASH_LISTPACK => hash::read_listpack(input).map(Value::Hash),
            template::LISTPACK | template::ARRAY => template::read(input, form).map(Value::Hash),
            hash::EXPIRING_VALKEY if dialect == Dialect::Valkey => {
                hash::read_expiring_valkey(input).map(Value::ExpiringHash)
            }
            hash::EXPIRING | hash::EXPIRING_PRE_GA => {
                hash::read_expiring(input, form).map(Value::ExpiringHash)
            }
            hash::EXPIRING_LISTPACK | hash::EXPIRING_LISTPACK_PRE_GA => {
                hash::read_expiring_listpack(input, form).map(Value::ExpiringHash)
            }
            _ => return None,
        })
    }
}

pub(super) fn store(fields: &[Element], target: Target<'_, '_>) -> Result<(), RestoreError> {
    let mut hash = target.keyspace.create(target.entry, Type::Hash, target.limits.hash, target.expiry_ms);
    let added = hash.put_all(fields.iter().map(|field| (&field.name[..], &field.value[..])))?;
    expect_new(added == fields.len())?;
    hash.save();
    Ok(())
}

/// Stores a hash whose fields have expiries. Fields that have already expired are skipped, and no key is created
/// if all have.
pub(super) fn store_expiring(fields: &[Field], target: Target<'_, '_>) -> Result<(), RestoreError> {
    let mut hash = target.keyspace.create(target.entry, Type::Hash, target.limits.hash, target.expiry_ms);
    for Field { name, value, expiry_ms } in fields {
        if expiry_ms.is_none_or(|when| when > target.now_ms) {
            expect_new(hash.put_expiring(name, value, *expiry_ms)?)?;
        }
    }
    hash.replace();
    Ok(())
}
