//! Keeps what a store derives from its head records: the key counts, the expiry index and the list of [displaced] values.
//!
//! Whatever writes or deletes a single head record calls [`update`]. Only flushes go another way, by ranges.

use bytes::Bytes;

use crate::{
    Record, database, displaced,
    key::{self, Parts},
    kv::KvMut,
};

/// The properties of a head record from which other records are derived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Derived {
    /// The expiry time of the key.
    pub expiry_ms: Option<u64>,
    /// The time of the key's entry in the expiry index.
    pub indexed_ms: Option<u64>,
    /// The parts under which a displaced value is listed.
    pub listed: Option<Parts>,
}

impl Derived {
    #[inline]
    pub fn of(record: &Record) -> Self {
        let listed = record.place.and_then(|place| record.parts(&place));
        Self { expiry_ms: record.expiry_ms, indexed_ms: record.next_expiry(), listed }
    }

    /// Returns the properties of a string that lies in its head record.
    pub fn of_short_string(expiry_ms: Option<u64>) -> Self {
        Self { expiry_ms, indexed_ms: expiry_ms, listed: None }
    }
}

/// Writes what differs between the `old` and the `new` record of a key, where `None` stands for a missing key. The caller writes
/// the head record itself.
#[inline]
pub(crate) fn update(kv: &mut dyn KvMut, head: &Bytes, old: Option<Derived>, new: Option<Derived>) {
    let db = key::place(head)[2];
    let mut count = |counter: u8, was: bool, is: bool| {
        if was != is {
            kv.add_key_count(key::slot_of_head(head), counter, if is { 1 } else { -1 });
        }
    };
    let expires = |it: Option<Derived>| it.is_some_and(|it| it.expiry_ms.is_some());
    count(db, old.is_some(), new.is_some());
    count(database::expiring_of(db), expires(old), expires(new));

    let [was_indexed, is_indexed] = [old, new].map(|it| it?.indexed_ms);
    if was_indexed != is_indexed {
        if let Some(when_ms) = was_indexed {
            kv.delete(key::expiry(when_ms, head));
        }
        if let Some(when_ms) = is_indexed {
            kv.put(key::expiry(when_ms, head), Bytes::new());
        }
    }
    let [was_listed, is_listed] = [old, new].map(|it| it?.listed);
    if was_listed != is_listed {
        if let Some(parts) = was_listed {
            kv.delete(displaced::key_of(&parts));
        }
        if let Some(parts) = is_listed {
            kv.put(displaced::key_of(&parts), head.clone());
        }
    }
}

/// Deletes a head record, and all that is derived from it.
pub(crate) fn delete_head(kv: &mut dyn KvMut, head: Bytes, old: Derived) {
    update(kv, &head, Some(old), None);
    kv.delete(head);
}
