//! Finds a key that two sources have, before either is written.
//!
//! Keys are compared only in slots that several sources use. The masters of a Redis Cluster share no slot, so their
//! files need neither memory nor another pass.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher as _, RandomState},
};

use datatypes::slot_of;

use crate::{Records, has_expired, printable, replay::Replay};

/// Returns a sentence about the first key that two sources have and that has not expired at `now_ms`.
pub(crate) fn first(
    sources: &mut [(Box<dyn Records>, Replay)],
    now_ms: u64,
) -> anyhow::Result<Option<String>> {
    let mut used = HashSet::new();
    let all_slots = sources.iter().flat_map(|(_, replay)| replay.slots().iter().copied());
    let shared_slots: HashSet<u16> = all_slots.filter(|slot| !used.insert(*slot)).collect();
    let names: Vec<_> = sources.iter().map(|(source, _)| source.name().to_owned()).collect();
    // A key is remembered by 128 bits of hash, which take less memory than its name.
    let hashers = [RandomState::new(), RandomState::new()];
    let mut owners = HashMap::new();
    let mut shared = None;
    for (number, (source, replay)) in sources.iter_mut().enumerate() {
        if shared.is_some() || replay.slots().is_disjoint(&shared_slots) {
            continue;
        }
        replay.for_each_key(&**source, "comparing", |key| {
            if shared.is_none()
                && !has_expired(&key, now_ms)
                && shared_slots.contains(&slot_of(&key.name).number())
            {
                let hash = hashers.each_ref().map(|hasher| hasher.hash_one((key.db, &key.name)));
                shared = owners.insert(hash, number).filter(|&earlier| earlier != number).map(|earlier| {
                    let first = &names[earlier];
                    let second = &names[number];
                    let name = printable(&key.name);
                    format!("{first} and {second} both have the key \"{name}\" in database {}", key.db)
                });
            }
            Ok(())
        })?;
    }
    Ok(shared)
}
