//! The loans for which a search waits (ADR 93).
//!
//! A home answers its client before the lender has the changes. So a search waits for the covered keys that were lent or booked
//! when it arrived. Of a key that was lent later, it reads the lender's copy, which was current after its arrival,
//! unless the return is partly written.
//!
//! A search in a script or transaction holds all groups instead. It gets each lender's reply like a record that the home lacks.

use bytes::Bytes;
use commands::wire;
use datatypes::{Borrowed, StoreError, System, key};
use planted::Bug;
use tokio::time::Instant;

use super::{Access, Breadth, Loans, Use, changes::bit_of, group_named_by, home::Lookup};

/// The most keys that a search claims one by one.
const CLAIMS_MAX: usize = 1024;

/// Returns the request for a search, if the name under which a home asks for a record has one.
pub fn request_in(name: &[u8]) -> Option<&[u8]> {
    name.strip_prefix(&System::Index.prefix())?.get(size_of::<u64>()..)
}

impl Loans {
    /// Returns the replies of all held groups to an encoded inquiry, and otherwise notes the misses.
    pub fn ask_lenders(
        &mut self,
        inquiry: &[u8],
        is_needed: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Option<Borrowed>, StoreError> {
        let written = &self.home.written;
        let is_flushed = written.flushed & bit_of(0) != 0;
        if written.databases().stored(0) != 0 || written.catalog.is_some() && !is_flushed {
            return Ok(None);
        }
        let heads = written.layer.sorted().filter_map(|(name, _)| key::parse_head(name));
        let changed = Vec::from_iter(
            heads.filter(|it| it.db == 0 && is_needed(it.key)).map(|it| Bytes::copy_from_slice(it.key)),
        );
        // Keys expire, so a reply serves only its own run.
        let run = self.turn.as_ref().map_or(0, |turn| turn.ticket.id);
        let mut name = [&System::Index.prefix()[..], &run.to_be_bytes(), inquiry].concat();
        changed.iter().for_each(|key| wire::put_bytes(&mut name, key));
        let mut replies = Vec::new();
        for lookup in self.home.replies_to(&name).filter(|_| !is_flushed) {
            match lookup {
                Lookup::Known(reply) => replies.extend(reply),
                Lookup::Gap(gap) => self.misses.add_gap(gap),
                Lookup::NotHeld => {}
            }
        }
        if self.misses.any() { Err(StoreError::NotCached) } else { Ok(Some(Borrowed { replies, changed })) }
    }

    /// Checks that no key of database 0 for which `is_needed` holds has been away since before the search, and otherwise notes
    /// the misses. Returns the latest time as of which the search may judge expiry, because a home may have extended a TTL since.
    pub fn admit_search(&mut self, is_needed: &dyn Fn(&[u8]) -> bool) -> Result<u64, StoreError> {
        if !self.admit_all_held(Use::Read) {
            return Err(StoreError::NotCached);
        }
        let (arrived_at, time_ms) = match self.access {
            _ if !self.lender.has_loans() || self.planted.has(Bug::SearchPassesLoan) => return Ok(u64::MAX),
            Access::Unchecked | Access::Instant | Access::Scout => return Ok(u64::MAX),
            Access::Ordinary => (Instant::now(), u64::MAX),
            Access::WaitQueue(ticket) => self.wait_queue.run(ticket).arrival,
        };
        let mut missed = Vec::new();
        let mut is_all_lent = false;
        for (name, ..) in self
            .lender
            .loans()
            .filter(|(name, _, since)| *since <= arrived_at || self.lender.is_changing(name))
        {
            is_all_lent |= group_named_by(name).is_some();
            missed.extend(
                key::parse_head(name).filter(|it| it.db == 0 && is_needed(it.key)).map(|_| name.clone()),
            );
        }
        for leg in self.lender.bookings.booked_by(arrived_at).filter(|leg| leg.seq > 0) {
            for command in wire::commands(&leg.commands).map_while(Result::ok) {
                command.each_key(&mut |db, name| {
                    missed.extend((db == 0 && is_needed(name)).then(|| key::head(db, name)))
                });
            }
        }
        // The cuts of a leg are not booked.
        missed.retain(|name| self.lender.home_of(name).is_some());
        if is_all_lent || missed.len() > CLAIMS_MAX {
            self.misses.breadth.set(self.misses.breadth.get().max(Breadth::OwnGroup));
        } else if missed.is_empty() {
            return Ok(time_ms);
        } else {
            self.misses.keys.append(&mut missed);
        }
        Err(StoreError::NotCached)
    }
}
