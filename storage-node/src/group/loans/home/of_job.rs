//! The home that a job has for itself, on its thread. It waits for the records that it lacks, and keeps only some of them.

use bytes::Bytes;
use datatypes::key;
use proto::v1::{LoanLend, LoanName, LoanRange, LoanRead, LoanReturn};
use tokio::time::Instant;
use topology::GroupId;

use super::{Gap, Home, Request};
use crate::group::loans::{Outbox, Ticket, fetched::Fetched};

/// The memory from which on the parts of a value are dropped if they are one range, as when the value is read in order.
const IN_ORDER_BYTES_MAX: usize = 2 << 20;
/// The bytes of a request for scattered records, once the values have proved too large to be kept.
const SCATTERED_BYTES: usize = 2 << 10;

impl Home {
    pub fn of_job(loans: impl Iterator<Item = (GroupId, LoanLend)>, now: Instant) -> Self {
        let mut home = Self::default();
        for (lender, lend) in loans {
            let Some(LoanName { key, request: id, .. }) = lend.loan.clone() else { continue };
            let request = Request {
                id,
                lender: Some(lender),
                ticket: Ticket::OLDEST,
                recalled: Ticket::YOUNGEST,
                declines: 0,
                bytes_max: 0,
                sent_at: now,
                held: None,
            };
            home.requests.insert(key, request);
            home.lent(lender, lend, &mut Outbox::default());
        }
        home
    }

    fn name_of(&self, key: &Bytes) -> Option<LoanName> {
        Some(LoanName { key: key.clone(), request: self.requests.get(key)?.id, id: self.held(key)?.id })
    }

    /// Returns the memory of the parts that have arrived.
    pub fn fetched_bytes(&self) -> usize {
        self.requests.values().flat_map(|request| &request.held).map(|held| held.records.bytes()).sum()
    }

    /// Returns a request for about `bytes` of the records around a gap. First it drops all parts if they exceed `kept_max`.
    pub fn prepare_read(&mut self, gap: &Gap, bytes: usize, kept_max: usize) -> LoanRead {
        let is_full = self.fetched_bytes() > kept_max;
        self.has_overflowed |= is_full;
        let is_backward = gap.range.is_backward;
        let edge = if is_backward { &gap.range.to } else { &gap.range.from };
        let goes_on = self.held(&gap.loan).is_some_and(|held| held.records.borders_on(edge));
        for (name, request) in &mut self.requests {
            let is_passed = |records: &Fetched| {
                *name == gap.loan && records.is_one_range() && records.bytes() > IN_ORDER_BYTES_MAX
            };
            if let Some(held) = request.held.as_mut().filter(|held| is_full || is_passed(&held.records)) {
                held.records = Fetched::default();
            }
        }
        let range = |from: &[u8], to: &[u8], is_backward| LoanRange {
            from: Bytes::copy_from_slice(from),
            to: Bytes::copy_from_slice(to),
            is_backward,
            ..LoanRange::default()
        };
        let ranges = match key::parse_part(&gap.range.from).zip(self.held(&gap.loan)) {
            Some((part, held)) => {
                let parts = key::parts(&gap.range.from, part.id);
                let (from, to) = held.records.gap_around(edge, (&parts.from, &parts.to));
                let mut ranges = vec![range(edge, to, false), range(from, edge, true)];
                ranges.retain(|it| it.from < it.to && (it.is_backward == is_backward || !goes_on));
                ranges
            }
            None => vec![range(&gap.range.from, &gap.range.to, false)],
        };
        let bytes = if self.has_overflowed && !goes_on { bytes.min(SCATTERED_BYTES) } else { bytes };
        LoanRead { loan: self.name_of(&gap.loan), ranges, bytes: bytes as u64, ..LoanRead::default() }
    }

    /// Returns the job's changes for each lender. These returns have no numbers yet.
    pub fn returns_of_job(&self) -> Vec<(GroupId, LoanReturn)> {
        let returns = self.changes_by_lender().into_iter().map(|(lender, (keys, changes))| {
            let loans = keys.iter().filter_map(|key| self.name_of(key)).collect();
            (lender, LoanReturn { number: 0, loans, changes: changes.encode() })
        });
        returns.collect()
    }
}
