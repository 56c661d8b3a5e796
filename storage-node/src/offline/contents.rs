//! Summarizes the data of a stopped storage node, so that tests can compare the replicas of a group.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    path::Path,
};

use anyhow::Context;
use bytes::Bytes;
use datatypes::{Record, key};
use topology::GroupId;

use crate::{
    engine::Engine,
    group::{applied_record, is_applied_record, is_size_record},
    paths::GROUPS,
};

/// A summary of the data of one replica. Replicas that applied the same log entries have equal summaries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupContents {
    pub group: u64,
    pub applied_index: u64,
    /// The number of stored key-value pairs, including session records.
    pub pairs: u64,
    /// A hash of all pairs in key order and of the other applied state. The position in the log is not
    /// included.
    pub digest: u64,
    /// The number of large values that have parts and no head record. Only a running job has such values.
    pub unnamed_values: usize,
}

impl GroupContents {
    /// Returns true if both replicas hold the same data. Their applied indexes may differ: a leader that
    /// stops transfers leadership, and the next leader appends an entry without effects.
    pub fn has_same_data(&self, other: &Self) -> bool {
        (self.group, self.pairs, self.digest) == (other.group, other.pairs, other.digest)
    }
}

/// Returns a summary of each group in the data directory of a stopped node, ordered by group id. Reads only
/// the data that the node flushed when it stopped.
pub fn contents(data_dir: &Path) -> anyhow::Result<Vec<GroupContents>> {
    const CACHE_BYTES: usize = 1 << 20;
    const MEMTABLE_BYTES: usize = 1 << 20;
    let engine = Engine::new(data_dir.join(GROUPS), CACHE_BYTES, MEMTABLE_BYTES, "none")?;
    let groups = engine.groups()?;
    groups
        .into_iter()
        .map(|group| of_group(&engine, group.0).with_context(|| format!("group {group}")))
        .collect()
}

fn of_group(engine: &Engine, group: u64) -> anyhow::Result<GroupContents> {
    let db = engine.open(GroupId(group))?;
    let (applied_index, applied) = applied_record(&db)?;
    let mut pairs = 0;
    let mut digest = DefaultHasher::new();
    let (mut named, mut with_parts) = (BTreeSet::new(), BTreeSet::new());
    applied.hash(&mut digest);
    let mut stored = db.reader().range(&[], &[0xFF; 16]);
    while let Some(pair) = stored.item() {
        // Each replica measures sizes at its own pace.
        if !is_applied_record(pair.0) && !is_size_record(pair.0) {
            pair.hash(&mut digest);
            pairs += 1;
        }
        with_parts.extend(key::parse_part(pair.0).map(|part| part.id));
        if key::parse_head(pair.0).is_some() {
            named.extend(Record::decode(Bytes::copy_from_slice(pair.1))?.collection_id());
        }
        stored.next();
    }
    stored.status()?;
    Ok(GroupContents {
        group,
        applied_index,
        pairs,
        digest: digest.finish(),
        unnamed_values: with_parts.difference(&named).count(),
    })
}
