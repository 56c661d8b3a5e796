//! The lenders' use of `maxmemory`, which a home reports with its reply (ADR 50).
//!
//! A proxy that sends its writes to a home would otherwise learn of the lenders' growth and of their freed room only with its
//! next probe. A figure lacks what the run has added, and is too low after the deletion of a large value.

use std::collections::BTreeSet;

use bytes::Bytes;
use datatypes::{Record, key, size::pair_bytes, string::INLINE_BYTES_MAX};
use proto::v1::MemoryUse;

use super::{Detail, Home, heads::Heads};
use crate::group::{
    loans::{Loans, group_named_by},
    store::memory::Found,
};

/// Returns about the most bytes that deleting a key of a whole group frees, or `None` if the home cannot know.
fn bytes_max_of(heads: &Heads, name: &[u8]) -> Option<u64> {
    let value_bytes = match heads.get(name, Detail::Whole) {
        Some(None) => return Some(0),
        Some(Some(record)) => {
            Record::decode(record.clone()).is_ok_and(|it| !it.large).then_some(record.len())?
        }
        None => heads.get(name, Detail::Outline).map(|_| INLINE_BYTES_MAX)?,
    };
    pair_bytes(name, value_bytes).try_into().ok()
}

impl Home {
    /// Returns about the most bytes that the pending entry frees of a loan. Returns `None` if it leaves a single key alone, whose
    /// loan may then be so old that the lender's figure is outdated.
    fn freed_bytes(&self, name: &Bytes) -> Option<u64> {
        let layer = &self.written.layer;
        let held = self.requests.get(name)?.held.as_ref()?;
        if group_named_by(name).is_none() {
            return match layer.get(name) {
                Found::Here(record, _) => Some(if record.is_none() { held.stored_bytes_max } else { 0 }),
                Found::Below => None,
            };
        }
        let deleted = layer.points().filter(|(_, value)| value.get().is_none()).map(|(record, _)| record);
        let heads =
            deleted.filter(|record| key::parse_head(record).is_some() && self.loan_of(record) == Some(name));
        let known: Option<u64> = heads.map(|head| bytes_max_of(&held.heads, head)).sum();
        Some(known.filter(|_| self.written.flushed == 0).unwrap_or(u64::MAX).min(held.stored_bytes_max))
    }
}

impl Loans {
    /// Returns the figures of the groups whose keys the current run has changed.
    #[inline]
    pub fn lenders_use(&mut self) -> Vec<MemoryUse> {
        let home = &mut self.home;
        let Some(turn) = self.turn.as_ref().filter(|_| home.has_changes() && !home.lenders_use.is_empty())
        else {
            return Vec::new();
        };
        let mut lenders = BTreeSet::new();
        for name in self.wait_queue.run(turn.ticket).claims() {
            let Some(lender) = home.requests.get(name).and_then(|request| request.lender) else { continue };
            let Some(freed) = home.freed_bytes(name) else { continue };
            lenders.insert(lender);
            if let Some(held) = home.requests.get_mut(name).and_then(|request| request.held.as_mut())
                && let Some(used) = home.lenders_use.get_mut(&lender)
            {
                held.stored_bytes_max -= freed;
                used.bytes = used.bytes.saturating_sub(freed);
            }
        }
        lenders.iter().filter_map(|lender| home.lenders_use.get(lender).copied()).collect()
    }
}
