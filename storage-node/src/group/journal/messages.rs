//! Converts between the stored forms of the journal and the messages that other processes exchange with it.

use proto::v1::{self, RecordPlace, ReplicationPosition};

use super::{
    head::{Head, WayBack},
    record::Place,
    skipped::Skipped,
};

impl From<&v1::WayBack> for WayBack {
    fn from(way_back: &v1::WayBack) -> Self {
        let mut lacking = Vec::from_iter(way_back.lacking.iter().map(|&id| id as u16));
        lacking.sort_unstable();
        Self {
            is_for_client: way_back.replication_id.is_empty(),
            is_for_cluster: way_back.is_cluster,
            databases: way_back.databases.try_into().unwrap_or(0),
            lacking,
            skipped: way_back.skipped.as_ref().map(Into::into),
        }
    }
}

impl From<&v1::SkippedData> for Skipped {
    fn from(v1::SkippedData { patterns, keys, has_indexes }: &v1::SkippedData) -> Self {
        Self {
            has_indexes: *has_indexes,
            patterns: patterns.iter().map(|pattern| pattern.to_vec()).collect(),
            keys: keys.iter().map(|key| (key.db.into(), key.name.to_vec())).collect(),
        }
    }
}

impl From<Place> for RecordPlace {
    fn from(Place { first_index, next_index, db, is_in_multi }: Place) -> Self {
        Self { first_index, next_index, db: db.into(), is_in_multi }
    }
}

impl Head {
    pub(super) fn replication_id(&self) -> String {
        format!("{:040x}", self.history)
    }

    /// Returns the end of the journal, if there is one.
    pub fn end(&self) -> Option<ReplicationPosition> {
        self.is_on().then(|| ReplicationPosition {
            id: self.replication_id(),
            offset: self.end_byte.wrapping_add(self.shift),
        })
    }

    /// Returns the number of the byte after a replica's position, if the journal has everything from there on.
    pub(super) fn byte_after(&self, ReplicationPosition { id, offset }: &ReplicationPosition) -> Option<u64> {
        let byte = offset.wrapping_sub(self.shift);
        let is_previous = !id.is_empty() && *id == self.previous_id && byte == self.history_byte;
        let is_kept = (self.first_byte.max(self.history_byte)..=self.end_byte).contains(&byte);
        (self.is_on() && is_kept && (is_previous || *id == self.replication_id())).then_some(byte)
    }
}
