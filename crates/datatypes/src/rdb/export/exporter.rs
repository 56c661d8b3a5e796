//! Walks through the keys and namespaces of one group, and emits them as pieces of an RDB file.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};
use topology::namespace::{name_of, shard_key, shards};
use topology::{SLOT_COUNT, Slot, SlotSet};

use super::{Needs, Version};
use crate::database::{self, DATABASES_MAX, shards_of};
use crate::key;
use crate::kv::{Kv, StoreError};
use crate::layout::next_field_expiry;
use crate::rdb_codec::opcode::SELECT;
use crate::rdb_codec::write::put_length;
use crate::record::{Record, Type, corrupt};
use crate::slots::{first_key_from, next_used_slot_of};
use crate::stream::Stream;
use crate::types::Key;
use crate::types::export::{Chunks, Hash, HashForm, Piece};

/// A reader of one group's frozen state. To cancel an export, let the store return an error.
pub struct Exporter<'a, K> {
    /// The store, which must not change. It is cloned for reads in the middle of a scan.
    pub kv: K,
    pub slots: &'a SlotSet,
    /// The time of the export. Keys and fields that have expired by then are left out.
    pub now_ms: u64,
    /// Returns true for the database and the name of each key or namespace that is exported.
    pub is_wanted: &'a dyn Fn(u8, &[u8]) -> bool,
}

impl<K: Kv + Clone> Exporter<'_, K> {
    /// Reads every head record, to find the data that not every RDB version can store.
    pub fn needs(&self) -> Result<Needs, StoreError> {
        let mut kv = self.kv.clone();
        let mut needs = Needs::default();
        for db in database::all() {
            self.each_key(db, |key| {
                needs.arrays |= key.record.kind == Type::Array;
                needs.vector_sets |= key.record.kind == Type::VectorSet;
                if !needs.field_expiry && next_field_expiry(&key.record).is_some() {
                    needs.field_expiry = Hash::open(&mut kv, key)?.has_expiry;
                }
                if !needs.recent_streams && key.record.kind == Type::Stream {
                    let stream = Stream::of(&key.record, key.db, key.name)?.ok_or_else(corrupt)?;
                    needs.recent_streams = stream.is_recent(&mut kv)?;
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(needs)
    }

    /// Emits all keys except namespaces, each database after the opcode that selects it.
    pub fn keys(&self, version: Version, emit: &mut dyn FnMut(Piece)) -> Result<(), StoreError> {
        let mut kv = self.kv.clone();
        let mut out = Chunks { bytes: BytesMut::new(), emit };
        for db in (0..DATABASES_MAX).filter(|&db| self.kv.key_count(self.kv.databases().stored(db)) > 0) {
            out.bytes.put_u8(SELECT);
            put_length(&mut out.bytes, db.into());
            self.each_key(db, |key| key.write(&mut kv, version, &mut out).map(ControlFlow::Continue))?;
        }
        out.flush();
        Ok(())
    }

    /// Emits this group's share of each namespace, ordered by database and name, so that the shares of all
    /// groups can be merged.
    pub fn namespaces(&self, version: Version, emit: &mut dyn FnMut(Piece)) -> Result<(), StoreError> {
        let mut out = Chunks { bytes: BytesMut::new(), emit };
        let mut kv = self.kv.clone();
        for db in 0..DATABASES_MAX {
            // Each slot is listed under the name of its next namespace.
            let mut next = BTreeMap::<Bytes, Vec<Slot>>::new();
            let mut slots: Vec<Slot> = shards()
                .filter(|&slot| self.slots.contains(slot) && kv.key_count(self.shards_in(slot, db)) > 0)
                .collect();
            let mut from = Vec::new();
            loop {
                for slot in slots {
                    let Some(key) =
                        first_key_from(&mut kv, slot, self.shards_in(slot, db), &shard_key(slot, &from))?
                    else {
                        continue;
                    };
                    next.entry(key.slice_ref(name_of(&key).ok_or_else(corrupt)?)).or_default().push(slot);
                }
                let Some((name, holders)) = next.pop_first() else { break };
                if (self.is_wanted)(db, &name) {
                    self.namespace(db, &name, &holders, HashForm::of(version), &mut out)?;
                }
                (slots, from) = (holders, [&name[..], &[0]].concat());
            }
        }
        Ok(())
    }

    /// Returns the number under which a slot stores the shards of a database.
    fn shards_in(&self, slot: Slot, db: u8) -> u8 {
        self.kv.databases_in(slot).stored(shards_of(db))
    }

    /// Emits the fields that the shards in `slots` have of one namespace, unless all of them have expired.
    fn namespace(
        &self,
        db: u8,
        name: &Bytes,
        slots: &[Slot],
        form: HashForm,
        out: &mut Chunks<'_>,
    ) -> Result<(), StoreError> {
        let mut kv = self.kv.clone();
        let mut hashes = Vec::new();
        for &slot in slots {
            let name = shard_key(slot, name);
            let db = self.shards_in(slot, db);
            let record = Record::decode(kv.get(&key::head_buf(db, &name))?.ok_or_else(corrupt)?)?;
            hashes.push(Hash::open(&mut kv, &Key { db, name: &name, record, now_ms: self.now_ms })?);
        }
        let fields = hashes.iter().map(|hash| hash.len).sum();
        if fields > 0 {
            (out.emit)(Piece::Namespace { db, name: name.clone(), fields });
            hashes.iter().try_for_each(|hash| hash.write_fields(&mut kv, form, out))?;
            out.flush();
        }
        Ok(())
    }

    /// Visits the keys of a client's database that have not expired.
    pub(super) fn each_key(
        &self,
        selected: u8,
        mut visit: impl FnMut(&Key<'_>) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<(), StoreError> {
        let mut kv = self.kv.clone();
        let now_ms = self.now_ms;
        let db = self.kv.databases().stored(selected);
        let mut visit_stored = |stored: &[u8], value: &[u8]| {
            let name = key::parse_head(stored).ok_or_else(corrupt)?.key;
            if !(self.is_wanted)(selected, name) {
                return Ok(ControlFlow::Continue(()));
            }
            let record = Record::decode(Bytes::copy_from_slice(value))?;
            match record.is_live(now_ms) {
                true => visit(&Key { db, name, record, now_ms }),
                false => Ok(ControlFlow::Continue(())),
            }
        };
        let mut from = if kv.key_count(db) > 0 { 0 } else { SLOT_COUNT };
        while let Some(slot) = next_used_slot_of(&mut kv, self.slots, from, SLOT_COUNT, db)? {
            let heads = key::heads_of_slot(slot, db);
            let mut outcome = Ok(ControlFlow::Continue(()));
            kv.scan(&heads.from, &heads.to, &mut |stored, value| {
                outcome = visit_stored(stored, value);
                outcome.as_ref().map_or(ControlFlow::Break(()), |flow| *flow)
            })?;
            from = if outcome?.is_break() { SLOT_COUNT } else { slot.number() + 1 };
        }
        Ok(())
    }
}
