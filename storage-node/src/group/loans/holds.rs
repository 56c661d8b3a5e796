//! The keys that a group has lent to its own jobs (ADR 112). Such a loan is a *hold*, and is only in the leader's memory.
//!
//! Invariants:
//! - A key is held by at most one job, and is never both held and lent or booked.
//! - While a job works, nothing else changes its keys. Reads go on, because the job has not taken effect.
//! - From a job's commit until its stored changes are applied, its hold is *exclusive*, and nothing else uses its keys.

use std::{hash::BuildHasher as _, sync::Arc};

use bytes::Bytes;
use datatypes::key;
use foldhash::quality::FixedState;
use hashbrown::HashSet;
use tokio::time::Instant;

use super::{Access, Breadth, Loans, Ticket};

/// A set of keys. Two keys with the same hash count as one.
#[derive(Debug, Clone)]
pub enum KeySet {
    All,
    Only(Arc<HashSet<u64>>),
    AllBut(Arc<HashSet<u64>>),
}

impl KeySet {
    /// Returns the hash of a key, given the number by which clients select its database.
    #[inline]
    pub fn hash_of(db: u8, name: &[u8]) -> u64 {
        FixedState::with_seed(db.into()).hash_one(name)
    }

    #[inline]
    pub fn has(&self, hash: u64) -> bool {
        match self {
            Self::All => true,
            Self::Only(hashes) => hashes.contains(&hash),
            Self::AllBut(hashes) => !hashes.contains(&hash),
        }
    }

    /// Returns true if the set has the key with this head record, or any key if that is the name of a whole group.
    fn meets(&self, name: &[u8]) -> bool {
        match (key::parse_head(name), self) {
            (Some(head), _) => self.has(Self::hash_of(head.db, head.key)),
            (None, Self::All | Self::AllBut(_)) => true,
            (None, Self::Only(hashes)) => !hashes.is_empty(),
        }
    }
}

/// The way in which a command uses a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    Read,
    Write,
}

#[derive(Clone)]
struct Hold {
    job: u64,
    keys: KeySet,
    is_exclusive: bool,
}

/// The holds of a leader's jobs, of which there are few.
#[derive(Default, Clone)]
pub struct Holds(Vec<Hold>);

impl Holds {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if a job's changes are partly applied.
    #[inline]
    pub fn has_exclusive(&self) -> bool {
        self.0.iter().any(|hold| hold.is_exclusive)
    }

    /// Returns each job with the keys that it holds.
    pub fn list(&self) -> Vec<(u64, KeySet)> {
        self.0.iter().map(|hold| (hold.job, hold.keys.clone())).collect()
    }

    fn against(&self, usage: Use) -> impl Iterator<Item = &Hold> {
        self.0.iter().filter(move |hold| hold.is_exclusive || usage == Use::Write)
    }

    /// Returns true if a job keeps the key with this hash from such a use.
    pub fn forbid(&self, hash: u64, usage: Use) -> bool {
        self.against(usage).any(|hold| hold.keys.has(hash))
    }

    /// Returns true if a job keeps the key with this head record, or one of a whole group, from such a use.
    #[inline]
    pub fn forbid_name(&self, name: &[u8], usage: Use) -> bool {
        self.against(usage).any(|hold| hold.keys.meets(name))
    }
}

impl Loans {
    #[inline]
    pub fn holds(&self) -> &Holds {
        &self.holds
    }

    /// Returns true if the command reads keys although they are lent, perhaps to a job that began before they expired.
    #[inline]
    pub fn passes_loans(&self) -> bool {
        self.access == Access::Instant && self.lender.has_loans()
    }

    /// Returns the holds, and a further one for such keys.
    pub fn holds_and_passed_loans(&self) -> Holds {
        let mut holds = self.holds.clone();
        if self.passes_loans() {
            let heads = self.lender.loans().filter_map(|(name, ..)| key::parse_head(name));
            let keys = KeySet::Only(Arc::new(heads.map(|head| KeySet::hash_of(head.db, head.key)).collect()));
            holds.0.push(Hold { job: 0, keys, is_exclusive: false });
        }
        holds
    }

    /// Gives a job these keys, in place of those that it has.
    pub fn hold(&mut self, job: u64, keys: KeySet, is_exclusive: bool) {
        self.release(job);
        self.holds.0.push(Hold { job, keys, is_exclusive });
    }

    /// Ends the hold of a job, if it has one.
    pub fn release(&mut self, job: u64) {
        if self.holds.0.extract_if(.., |hold| hold.job == job).count() > 0 && !self.is_idle() {
            self.lender.changed.is_all = true;
            self.is_due = true;
        }
    }

    /// Notes that the attempt has met a held key, which has this head record.
    pub fn miss_held(&mut self, name: Bytes) {
        if self.access != Access::Scout && self.misses.keys.last() != Some(&name) {
            self.misses.keys.push(name);
            self.misses.is_held.set(true);
        }
    }

    /// Returns true if no job keeps all of the group's keys from such a use, and otherwise notes the miss.
    pub fn admit_all_held(&self, usage: Use) -> bool {
        let is_free = self.access == Access::Unchecked || !self.holds.forbid_name(&[], usage);
        if !is_free {
            self.misses.is_held.set(true);
            self.misses.breadth.set(self.misses.breadth.get().max(Breadth::OwnGroup));
        }
        is_free
    }

    /// Returns true if the attempt has missed a key of another group.
    pub fn has_missed_others(&self) -> bool {
        self.misses.breadth.get() == Breadth::AllGroups
            || self.misses.keys.iter().any(|name| !self.is_own(name))
    }

    /// Returns true if a job keeps a run from a key of this group that it claims.
    pub(super) fn is_held_against(&self, name: &[u8], ticket: Ticket) -> bool {
        !self.holds.is_empty()
            && self.is_own(name)
            && self.holds.forbid_name(name, self.wait_queue.run(ticket).usage())
    }

    /// Returns the sessions of the runs that wait for the keys of a job.
    pub fn runs_behind(&self, job: u64) -> Vec<u64> {
        let waiting = self.wait_queue.runs().filter(|(_, run)| {
            // A read waits for a held key that has expired.
            let usage = if run.has_met_hold { Use::Write } else { run.usage() };
            let mut holds = self.holds.against(usage).filter(|hold| hold.job == job);
            holds.any(|hold| run.claims().any(|name| self.is_own(name) && hold.keys.meets(name)))
        });
        waiting.filter_map(|(_, run)| Some(run.batch()?.session)).collect()
    }

    /// Returns true if no job that writes may begin, because a move or a restore waits until no key is lent.
    pub fn is_lending_paused(&self, now: Instant) -> bool {
        self.lender.is_paused(now)
    }

    /// Returns true if nothing may begin that ends only in later entries, because a moment is being prepared.
    pub fn awaits_moment(&self, now: Instant) -> bool {
        self.wait_queue_paused_until.is_some_and(|until| now < until)
    }
}
