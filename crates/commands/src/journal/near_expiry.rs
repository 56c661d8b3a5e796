//! Records writes to keys and fields that may have expired at the origin when a client applies the command there (ADR 82).
//!
//! A small key is recorded by its value. A large one gets its earlier expiry time before the command, from which the client
//! learns whether the command came in time. The fields of a large hash are recorded by their values.

use datatypes::{Reader, WriteView, layout::next_field_expiry};

use super::{Key, Recorder, forms::Form};
use crate::{CommandError, Cx, Id};

/// The time before an expiry from which on the journal provides for it. A client that applies the journal later than this
/// must have the keys rewritten.
pub const NEAR_EXPIRY_MS: u64 = 60_000;
/// The stored bytes up to which a value costs little more than a command.
const SMALL_BYTES: usize = 512;

/// The near expiry times that the keys of a command had before it ran.
#[derive(Default)]
pub(super) struct NearExpiry<'a> {
    /// The keys that expire soon, each with its time.
    keys: Vec<(Key<'a>, u64)>,
    /// The hash of which a field expires soon.
    hash: Option<Key<'a>>,
}

impl<'a> NearExpiry<'a> {
    /// Returns the form that a command needs instead of its `usual` one, and the times to record with it.
    pub fn of(
        id: Id,
        usual: Form,
        kv: &mut dyn WriteView,
        keys: &[Key<'a>],
        cx: &Cx,
    ) -> Result<(Form, Self), CommandError> {
        let is_near = |when_ms: &u64| *when_ms < cx.now_ms + NEAR_EXPIRY_MS;
        let mut near = Self::default();
        let mut are_small = true;
        for &key in keys {
            let Some(record) = Reader::new(kv, key.db, cx.now_ms).peek(key.name)? else { continue };
            are_small &= !record.large && record.payload.len() <= SMALL_BYTES;
            near.keys.extend(record.expiry_ms.filter(is_near).map(|when_ms| (key, when_ms)));
            if next_field_expiry(&record).as_ref().is_some_and(is_near) {
                near.hash = Some(key);
            }
        }
        let form = match (id, usual) {
            _ if are_small => Form::Values,
            _ if near.hash.is_none() => usual,
            (Id::Hincrby, _) | (_, Form::Fields { .. }) => Form::Fields { has_values: true },
            (Id::Hset | Id::Hmset | Id::Hsetnx | Id::Hdel, _) | (_, Form::Expiry) => usual,
            _ => Form::Values,
        };
        Ok((form, if form == Form::Values { Self::default() } else { near }))
    }

    pub fn record_before(&self, recorder: &mut Recorder<'_>) -> Result<(), CommandError> {
        self.keys.iter().try_for_each(|&(key, when_ms)| restate(recorder, key, when_ms))
    }

    /// Records the hash's own expiry time, which the origin has forgotten if all fields had expired there.
    pub fn record_after(&self, recorder: &mut Recorder<'_>) -> Result<(), CommandError> {
        let Some(key) = self.hash else { return Ok(()) };
        let expiry_ms = recorder.record(key.db, key.name)?.and_then(|record| record.expiry_ms);
        expiry_ms.map_or(Ok(()), |when_ms| restate(recorder, key, when_ms))
    }
}

fn restate(recorder: &mut Recorder<'_>, key: Key<'_>, when_ms: u64) -> Result<(), CommandError> {
    recorder.put_in(key.db, Id::Pexpireat, &[key.name, when_ms.to_string().as_bytes()])
}
