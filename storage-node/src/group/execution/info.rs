//! The counters that a group contributes to INFO.

use std::sync::atomic::Ordering;

use commands::{CommandError, wire::WireCommand};
use datatypes::{
    StoreError,
    database::{self, DATABASES_DEFAULT},
    lifetime::{hashes_with_expiring_fields, mean_ttl_ms},
    slots,
};
use resp::Reply;

use super::{Evaluated, Execution, scripts};
use crate::group::{shared::DiskUsage, view::Lookups};

impl Execution<'_> {
    /// Replies with an array of numbers, to which later builds may append:
    ///
    /// - stored scripts, expired keys, keyspace hits and misses;
    /// - the keys and the expiring keys of each of the first 16 databases;
    /// - the mean time to live in each of these, in milliseconds;
    /// - used bytes and evicted keys;
    /// - the keys, the expiring keys and the mean time to live of each further database;
    /// - a nested array with the name of each kind of wait and its number of batches;
    /// - a nested array with the used, free and total bytes of the leader's disk;
    /// - last, a nested array with the expired fields, and the hashes with expiring fields in each database.
    pub(super) fn info_counters(&mut self, command: &WireCommand<'_>) -> Evaluated {
        let slots = self.routing.scope(command).slots();
        let slots = self.pending.hidden_slots().map(|hidden| slots.difference(hidden)).unwrap_or(slots);
        let (stats, used, Lookups { hits, misses }) =
            (&self.shared.stats, self.used_bytes(), self.pending.lookups());
        let [expired, evicted, fields] = [&stats.expired_keys, &stats.evicted_keys, &stats.expired_fields]
            .map(|keys| keys.load(Ordering::Relaxed));
        let DiskUsage { used: on_disk, free, total } = *self.shared.node.disk_space.usage.lock();
        let waits = self.shared.waits().by_name();
        let waits =
            waits.flat_map(|(name, count)| [Reply::Bulk(name.into()), Reply::Int(count.cast_signed())]);
        let waits = Reply::Array(waits.collect());
        let mut of_fields = vec![fields];
        let (counters, seen) = self.pending.read(self.state, |view| {
            let scripts = scripts::stored_count(view)?;
            let of_database = |db| {
                let db = view.databases().stored(db);
                let keys = slots::key_count(view, &slots, db)?;
                let expiring = slots::key_count(view, &slots, database::expiring_of(db))?;
                of_fields.push(hashes_with_expiring_fields(view, &slots, db)?);
                Ok([keys, expiring, mean_ttl_ms(view, &slots, db, self.time_ms)?])
            };
            let databases: Result<Vec<[u64; 3]>, StoreError> =
                (0..self.facts.settings.databases).map(of_database).collect();
            Ok((scripts, databases?))
        });
        let shown = |(scripts, databases): (u64, Vec<[u64; 3]>)| {
            let (first, further) = databases.split_at(databases.len().min(DATABASES_DEFAULT.into()));
            let mut numbers = vec![scripts, expired, hits, misses];
            numbers.extend(first.iter().flat_map(|&[keys, expiring, _]| [keys, expiring]));
            numbers.extend(first.iter().map(|&[.., ttl_ms]| ttl_ms));
            numbers.extend([used, evicted].iter().chain(further.as_flattened()));
            let int = |number: &u64| Reply::Int(number.cast_signed());
            let nested = [&[on_disk, free, total][..], &of_fields]
                .map(|numbers| Reply::Array(numbers.iter().map(int).collect()));
            Reply::Array(numbers.iter().map(int).chain([waits]).chain(nested).collect())
        };
        (counters.map(shown).map_err(CommandError::Store), seen)
    }
}
