//! The lenders' use of `maxmemory`, which a home reports with its reply (ADR 50).
//!
//! A proxy that sends its writes to a home would otherwise learn of the lenders' growth and of their freed room only with its
//! next probe. A figure lacks what the run has added, and is too low after a deletion of unknown size.

use std::collections::BTreeSet;

use bytes::Bytes;
use datatypes::key;
use proto::v1::MemoryUse;

use super::Home;
use crate::group::{
    loans::{Loans, group_named_by},
    store::memory::Found,
};

impl Home {
    /// Returns true if the pending entry deletes this key, or some key of this whole group. Returns `None` if it leaves the
    /// key alone, whose loan may then be so old that the lender's figure is outdated.
    fn deletes(&self, name: &Bytes) -> Option<bool> {
        let layer = &self.written.layer;
        if group_named_by(name).is_none() {
            return match layer.get(name) {
                Found::Here(record, _) => Some(record.is_none()),
                Found::Below => None,
            };
        }
        let deleted = layer.points().filter(|(_, value)| value.get().is_none());
        let mut heads = deleted.map(|(record, _)| record).filter(|record| key::parse_head(record).is_some());
        Some(self.written.flushed != 0 || heads.any(|head| self.loan_of(head) == Some(name)))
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
            let Some(is_deleted) = home.deletes(name) else { continue };
            lenders.insert(lender);
            if is_deleted
                && let Some(held) = home.requests.get_mut(name).and_then(|request| request.held.as_mut())
                && let Some(used) = home.lenders_use.get_mut(&lender)
            {
                used.bytes = used.bytes.saturating_sub(std::mem::take(&mut held.stored_bytes_max));
            }
        }
        lenders.iter().filter_map(|lender| home.lenders_use.get(lender).copied()).collect()
    }
}
