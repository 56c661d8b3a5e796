//! The counters that a group contributes to INFO.

use std::sync::atomic::Ordering;

use commands::{CommandError, wire::WireCommand};
use datatypes::{
    database::{self, DATABASES},
    lifetime::mean_ttl_ms,
    slots,
};
use resp::Reply;

use super::{Execution, Outcome, scripts};
use crate::group::view::Lookups;

impl Execution<'_> {
    /// Replies with an array of numbers: stored scripts, expired keys, keyspace hits and misses, then the
    /// keys and the expiring keys of each database, then the mean time to live of each database in
    /// milliseconds.
    pub(super) fn info_counters(&mut self, command: &WireCommand<'_>) -> Outcome {
        let slots = self.routing.scope(command).slots();
        let mut view = self.pending.view(self.state);
        let scripts = scripts::stored_count(&mut view);
        let databases = (0..DATABASES).flat_map(|db| [db, database::expiring_of(db)]);
        let counts: Result<Vec<u64>, _> =
            databases.map(|db| slots::key_count(&mut view, &slots, db)).collect();
        let ttls: Result<Vec<u64>, _> =
            (0..DATABASES).map(|db| mean_ttl_ms(&mut view, &slots, db, self.time_ms)).collect();
        let seen = view.discard();
        let expired = self.shared.stats.expired_keys.load(Ordering::Relaxed);
        let Lookups { hits, misses } = self.pending.lookups();
        let shown = |(scripts, counts, ttls): (u64, Vec<u64>, Vec<u64>)| {
            let numbers = [scripts, expired, hits, misses].into_iter().chain(counts).chain(ttls);
            Reply::Array(numbers.map(|number| Reply::Int(number as i64)).collect())
        };
        let counters = scripts.and_then(|scripts| Ok((scripts, counts?, ttls?)));
        (counters.map(shown).map_err(CommandError::Store), seen)
    }
}
