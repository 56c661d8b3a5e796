//! Joins the most used keys of all proxies, and the surveys of all groups.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, VecDeque},
};

use proto::v1::{Figures, HotKey, KeyName, KeySurvey, Prefix};

/// The most rows of each list. A viewer who may read only some keys gets those among them.
const ROWS_MAX: usize = 100;

/// Returns the most used keys, given the recent reports of each process.
pub fn hottest<'a>(processes: impl Iterator<Item = &'a VecDeque<(Figures, Vec<HotKey>)>>) -> Vec<HotKey> {
    let mut rates = HashMap::<&KeyName, f64>::new();
    for reports in processes {
        for hot in reports.iter().flat_map(|(_, keys)| keys) {
            hot.key.iter().for_each(|key| *rates.entry(key).or_default() += hot.rate / reports.len() as f64);
        }
    }
    let mut keys: Vec<_> = rates.into_iter().collect();
    keys.sort_by(|one, other| other.1.total_cmp(&one.1).then_with(|| one.0.start.cmp(&other.0.start)));
    keys.into_iter().take(ROWS_MAX).map(|(key, rate)| HotKey { key: Some(key.clone()), rate }).collect()
}

/// Returns the survey of the cluster, given that of each group if it has one.
pub fn joined<'a>(groups: impl Iterator<Item = Option<&'a KeySurvey>>) -> KeySurvey {
    let groups: Vec<_> = groups.collect();
    let surveys = || groups.iter().flatten();
    let mut large: Vec<_> = surveys().flat_map(|survey| &survey.large_keys).collect();
    large.sort_by_key(|key| Reverse(key.bytes));
    let mut sums = BTreeMap::<_, Prefix>::new();
    for prefix in surveys().flat_map(|survey| &survey.prefixes) {
        let sum = sums.entry((prefix.db, &prefix.prefix)).or_insert_with(|| Prefix {
            keys: 0,
            bytes: 0,
            ..prefix.clone()
        });
        (sum.keys, sum.bytes) =
            (sum.keys.saturating_add(prefix.keys), sum.bytes.saturating_add(prefix.bytes));
    }
    let mut prefixes: Vec<Prefix> = sums.into_values().collect();
    prefixes.sort_by_key(|prefix| Reverse(prefix.bytes));
    prefixes.truncate(ROWS_MAX);
    KeySurvey {
        percent: groups.iter().map(|survey| survey.map_or(0, |survey| survey.percent)).min().unwrap_or(0),
        time_ms: surveys().map(|survey| survey.time_ms).min().unwrap_or(0),
        large_keys: large.into_iter().take(ROWS_MAX).cloned().collect(),
        prefixes,
        ..KeySurvey::default()
    }
}
