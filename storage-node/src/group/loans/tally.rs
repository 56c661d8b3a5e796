//! Counts a lender's loans, to report the slots that are worth gathering and the most borrowed keys.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use bytes::Bytes;
use datatypes::key;
use proto::v1::{HotKey, HotSlot, KeyName, StuckLoan};
use tokio::time::Instant;
use topology::{GroupId, Slot};

use super::Lender;

/// The time over which loans are counted. A slot is hot if it is busy in two consecutive periods.
const PERIOD: Duration = Duration::from_secs(5);
/// A slot is busy if one home has this many loans of it in a period, which must be at least one in so many of all loans.
const BUSY_LOANS: u32 = 50;
const BUSY_ONE_IN: u32 = 256;
/// The number of keys at which the table is pruned, and the number that then stays or is reported.
const KEYS_MAX: usize = 1024;
const KEYS_KEPT: usize = 100;
/// The age from which a loan is reported.
const REPORTED_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct Tally {
    /// The beginning of the current period, and its loans: in all, by slot and home, and by key.
    begun: Option<Instant>,
    loans: u32,
    by_slot: BTreeMap<(Slot, GroupId), u32>,
    by_key: HashMap<KeyName, u32>,
    /// The busy slots of the last period, each with its loans and true if it was busy before.
    busy: BTreeMap<(Slot, GroupId), (u32, bool)>,
    /// The most lent keys of the last period.
    keys: Vec<HotKey>,
    /// The oldest loan, with its beginning.
    oldest: Option<(StuckLoan, Instant)>,
}

impl Tally {
    pub fn count(&mut self, name: &Bytes, home: GroupId, now: Instant) {
        self.advance(now);
        self.begun.get_or_insert(now);
        let Some(head) = key::parse_head(name) else { return };
        self.loans += 1;
        *self.by_slot.entry((head.slot, home)).or_default() += 1;
        *self.by_key.entry(KeyName::of(head.db, head.key)).or_default() += 1;
        if self.by_key.len() >= KEYS_MAX {
            self.by_key = self.take_top_keys().into_iter().collect();
        }
    }

    fn take_top_keys(&mut self) -> Vec<(KeyName, u32)> {
        let mut keys = Vec::from_iter(self.by_key.drain());
        keys.sort_unstable_by_key(|(_, loans)| Reverse(*loans));
        keys.truncate(KEYS_KEPT);
        keys
    }

    /// Ends the periods that are over.
    fn advance(&mut self, now: Instant) {
        while let Some(begun) = self.begun.filter(|begun| now >= *begun + PERIOD) {
            let least = BUSY_LOANS.max(self.loans / BUSY_ONE_IN);
            let before = std::mem::take(&mut self.busy);
            let busy = std::mem::take(&mut self.by_slot).into_iter().filter(|(_, loans)| *loans >= least);
            self.busy = busy.map(|(pair, loans)| (pair, (loans, before.contains_key(&pair)))).collect();
            let rate =
                |(key, loans)| HotKey { key: Some(key), rate: f64::from(loans) / PERIOD.as_secs_f64() };
            self.keys = self.take_top_keys().into_iter().map(rate).collect();
            self.begun = (std::mem::take(&mut self.loans) > 0).then_some(begun + PERIOD);
        }
    }

    pub fn hot_slots(&mut self, now: Instant) -> Vec<HotSlot> {
        self.advance(now);
        let hot = self.busy.iter().filter(|(_, (_, was_busy))| *was_busy);
        hot.map(|((slot, home), (loans, _))| HotSlot {
            slot: slot.number().into(),
            home: home.0,
            loans_per_s: loans / PERIOD.as_secs() as u32,
        })
        .collect()
    }

    pub fn hot_keys(&mut self, now: Instant) -> &[HotKey] {
        self.advance(now);
        &self.keys
    }

    pub fn note_oldest(&mut self, lender: &Lender) {
        let oldest = lender.loans().min_by_key(|(.., since)| *since);
        self.oldest = oldest.filter(|(.., since)| since.elapsed() >= lender.timeouts.stuck()).map(
            |(name, home, since)| {
                let slot = key::slot_of_stored(name).map(|slot| slot.number().into());
                let loans = lender.loans().filter(|(_, to, _)| *to == home).count() as u64;
                (StuckLoan { home: home.0, age_ms: 0, slot, loans }, since)
            },
        );
        if self.oldest.is_none()
            && let Some((home, since)) = lender.bookings.oldest()
            && since.elapsed() >= lender.timeouts.stuck()
        {
            let loans = lender.bookings.key_count(home) as u64;
            self.oldest = Some((
                StuckLoan { home: home.0, age_ms: 0, slot: lender.bookings.first_slot(home), loans },
                since,
            ));
        }
    }

    pub fn stuck_loan(&self, now: Instant) -> Option<StuckLoan> {
        let (loan, since) = self.oldest.filter(|(_, since)| now >= *since + REPORTED_AFTER)?;
        Some(StuckLoan { age_ms: (now - since).as_millis() as u64, ..loan })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_hot_after_two_busy_periods_unless_all_are_as_busy() {
        let (mut tally, mut now) = (Tally::default(), Instant::now());
        let mut period = |cold_keys: u32, times: u32| {
            let names = (0..cold_keys).map(|number| number.to_string()).chain(["hot".to_owned()]);
            for name in names.map(|name| key::head(0, name.as_bytes())) {
                (0..times).for_each(|_| tally.count(&name, GroupId(7), now));
            }
            now += PERIOD;
            Vec::from_iter(tally.hot_slots(now).iter().map(|hot| (hot.home, hot.loans_per_s)))
        };
        assert_eq!([period(0, 100), period(0, 100), period(0, 10)], [vec![], vec![(7, 20)], vec![]]);
        assert!(period(2000, 60).is_empty() && period(2000, 60).is_empty());
        assert!(tally.hot_keys(now).len() == KEYS_KEPT && tally.hot_keys(now + PERIOD).is_empty());
    }
}
