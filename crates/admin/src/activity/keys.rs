//! The most used keys, the largest keys and the space by prefix, as far as a viewer may read them.

use std::collections::BTreeMap;

use proto::v1::{ClusterActivity, IndexActivity, KeyName};
use serde::Serialize;

use super::MayRead;
use crate::names;

/// The most rows of each list.
const ROWS_MAX: usize = 20;
/// The end of a name that no pattern matches unless it matches every end.
const ANY_END: &[u8] = b"\0\xff any end \xfe\x01";

#[derive(Debug, Serialize)]
pub struct Keys {
    pub hot: Vec<HotKey>,
    pub borrowed: Vec<BorrowedKey>,
    pub large: Vec<LargeKey>,
    pub prefixes: Vec<Prefix>,
    pub indexes: Vec<Index>,
    /// The share of the data that was read for `large` and `prefixes`, in the group that is least known.
    pub surveyed_percent: u32,
    /// The time at which the oldest of these readings began, in Unix milliseconds; 0 if there is none.
    pub surveyed_ms: u64,
}

#[derive(Debug, Serialize)]
pub struct HotKey {
    pub db: u32,
    pub key: String,
    pub commands_per_s: f64,
}

#[derive(Debug, Serialize)]
pub struct BorrowedKey {
    pub db: u32,
    pub key: String,
    pub loans_per_s: f64,
}

#[derive(Debug, Serialize)]
pub struct LargeKey {
    pub db: u32,
    pub key: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub bytes: u64,
}

#[derive(Debug, Serialize)]
pub struct Prefix {
    pub db: u32,
    /// The beginning of the names; empty for all other keys of the database.
    pub prefix: String,
    pub keys: u64,
    pub bytes: u64,
}

/// The sums of a search index over all groups.
#[derive(Debug, Default, Serialize)]
pub struct Index {
    pub name: String,
    pub documents: u64,
    pub bytes: u64,
    /// The number of covered keys that cannot be indexed.
    pub failures: u64,
    /// The share of the existing keys that was indexed, in the group that has come least far.
    pub built_percent: u32,
    /// The number of queries that the present leaders have run on a reader thread, and the sum of their times.
    pub long_queries: u64,
    pub long_queries_us: u64,
}

/// Adds up the figures of each index. Two nodes may have reported the same group around a change of its leader.
fn indexes<'a>(reported: impl Iterator<Item = &'a IndexActivity>) -> Vec<Index> {
    let mut sums = BTreeMap::<_, Index>::new();
    for ((name, _), part) in BTreeMap::from_iter(reported.map(|part| ((&part.name, part.group), part))) {
        let new = || Index { name: names::printable(name), built_percent: 100, ..Index::default() };
        let sum = sums.entry(name).or_insert_with(new);
        sum.documents += part.documents;
        sum.bytes += part.bytes;
        sum.failures += part.failures;
        sum.long_queries += part.long_queries;
        sum.long_queries_us += part.long_queries_us;
        let slots = u32::from(topology::SLOT_COUNT);
        sum.built_percent = sum.built_percent.min(slots.saturating_sub(part.stale_slots) * 100 / slots);
    }
    sums.into_values().collect()
}

impl Keys {
    pub(super) fn of(activity: &ClusterActivity, may_read: MayRead<'_>) -> Self {
        let may_read_all_with =
            |db: u32, start: &[u8]| may_read(Some(db as u8), Some(&[start, ANY_END].concat()));
        let shown = |name: &Option<KeyName>| {
            let name = name.as_ref()?;
            let text = names::printable(&name.start);
            match name.is_whole() {
                true => may_read(Some(name.db as u8), Some(&name.start)).then_some((name.db, text)),
                false => may_read_all_with(name.db, &name.start)
                    .then(|| (name.db, format!("{text}... ({})", names::bytes(name.len)))),
            }
        };
        let survey = activity.survey.clone().unwrap_or_default();
        let hot = activity
            .hot_keys
            .iter()
            .filter_map(|hot| shown(&hot.key).map(|(db, key)| HotKey { db, key, commands_per_s: hot.rate }));
        let borrowed = activity
            .borrowed_keys
            .iter()
            .filter_map(|it| shown(&it.key).map(|(db, key)| BorrowedKey { db, key, loans_per_s: it.rate }));
        let large = survey.large_keys.into_iter().filter_map(|it| {
            shown(&it.key).map(|(db, key)| LargeKey { db, key, kind: it.kind, bytes: it.bytes })
        });
        let prefixes = survey.prefixes.iter().filter(|it| may_read_all_with(it.db, &it.prefix));
        let prefixes = prefixes.map(|it| Prefix {
            db: it.db,
            prefix: names::printable(&it.prefix),
            keys: it.keys,
            bytes: it.bytes,
        });
        Self {
            hot: hot.take(ROWS_MAX).collect(),
            borrowed: borrowed.take(ROWS_MAX).collect(),
            large: large.take(ROWS_MAX).collect(),
            prefixes: prefixes.take(ROWS_MAX).collect(),
            indexes: indexes(activity.indexes.iter().filter(|index| may_read_all_with(0, &index.prefix))),
            surveyed_percent: survey.percent,
            surveyed_ms: survey.time_ms,
        }
    }
}
