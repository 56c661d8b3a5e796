//! The figures of a replica's search indexes, as of its last applied entry.

use bytes::Bytes;
use search::{Catalog, Totals};

use super::Shared;

/// The figures of one index in one group.
pub struct IndexFigures {
    pub id: u32,
    pub name: Bytes,
    /// The bytes with which all covered keys begin.
    pub prefix: Bytes,
    pub totals: Totals,
    /// The number of slots that have yet to be indexed.
    pub stale_slots: usize,
    /// The number of queries that this replica has handed to readers, and the sum of their times in microseconds.
    pub long_queries: (u64, u64),
}

impl Shared {
    /// Returns the figures of each index that can be read.
    pub fn indexes(&self) -> Vec<IndexFigures> {
        let get = |key: &[u8]| self.state.lock().get(key).ok().flatten();
        let catalog = Catalog::decode(&get(Catalog::KEY).unwrap_or_default()).unwrap_or_default();
        let figures = catalog.indexes().iter().map(|index| IndexFigures {
            id: index.id,
            name: index.definition.name.clone(),
            prefix: Bytes::copy_from_slice(index.definition.common_prefix()),
            totals: get(&index.totals_key())
                .and_then(|record| Totals::decode(&record).ok())
                .unwrap_or_default(),
            stale_slots: get(&index.stale_key()).map_or(0, |record| search::backlog::count_stale(&record)),
            long_queries: self.stats.long_queries.lock().get(&index.id).copied().unwrap_or_default(),
        });
        let figures = figures.collect();
        self.stats.long_queries.lock().retain(|id, _| catalog.indexes().iter().any(|index| index.id == *id));
        figures
    }
}
