//! The home's side of bundles: the bookings that groups have reported, and the verdicts that they have not confirmed.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use proto::v1::{BundleBooking, BundleReport, BundleVerdict, BundleVerdicts};
use tokio::time::Instant;
use topology::GroupId;

use super::records::{self, Kind};
use crate::{
    engine::EngineError,
    group::{
        loans::Directory,
        store::{effects::EffectsBuilder, state::GroupState},
    },
};

/// The number of incomplete bundles that a home remembers after it has cancelled them.
const GIVEN_UP_MAX: usize = 256;

/// The verdicts for one group.
#[derive(Default)]
struct Issued {
    open: BundleVerdicts,
    /// The time since which the group has had verdicts without confirming one.
    since: Option<Instant>,
    /// True if the stored record differs. A confirmation is logged later, so that it costs no entry of its own.
    is_changed: bool,
    is_due: bool,
}

/// A bundle without a verdict.
struct Undecided {
    bookings: BTreeMap<GroupId, BundleBooking>,
    /// True if a group will never book its leg.
    is_declined: bool,
    since: Instant,
}

/// The bundles of one home. Only the verdicts outlast the leadership.
#[derive(Default)]
pub struct Verdicts {
    issued: BTreeMap<GroupId, Issued>,
    undecided: BTreeMap<u64, Undecided>,
    /// The latest bundles that were cancelled while incomplete. Their late bookings wait for no other leg.
    given_up: VecDeque<u64>,
}

impl Undecided {
    fn new(since: Instant) -> Self {
        Self { bookings: BTreeMap::new(), is_declined: false, since }
    }

    fn is_complete(&self) -> bool {
        !self.bookings.is_empty() && self.bookings.values().all(|it| it.legs as usize == self.bookings.len())
    }
}

impl Verdicts {
    /// Reads the verdicts from the state, which must have applied the whole log.
    pub fn load(state: &GroupState, now: Instant) -> Result<Self, EngineError> {
        let mut verdicts = Self::default();
        for (group, open) in Kind::Verdicts.load(state, |_, value| records::decode_verdicts(value))? {
            let is_due = !open.verdicts.is_empty();
            let issued = Issued { open, since: is_due.then_some(now), is_changed: false, is_due };
            verdicts.issued.insert(GroupId(group), issued);
        }
        Ok(verdicts)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.undecided.is_empty()
            && self.issued.values().all(|it| it.since.is_none() && !it.is_changed && !it.is_due)
    }

    /// Returns the earliest time since which a group has had verdicts without confirming one.
    pub fn oldest(&self) -> Option<Instant> {
        self.issued.values().filter_map(|issued| issued.since).min()
    }

    /// Forgets the verdicts that a group has executed, and notes its bookings that have none.
    pub fn receive(&mut self, group: GroupId, report: BundleReport, now: Instant) {
        let Issued { open, since, is_changed, is_due } = self.issued.entry(group).or_default();
        let Some(executed) = report.done.checked_sub(open.confirmed) else {
            // The report may list bookings that have ended. If its group was set back, that needs the present number.
            *is_due = true;
            return;
        };
        if executed > 0 {
            // The group is ahead of all verdicts only if `miraft recover` has set this one back.
            open.verdicts.drain(..open.verdicts.len().min(executed as usize));
            open.confirmed = report.done;
            *since = (!open.verdicts.is_empty()).then_some(now);
            *is_changed = true;
        }
        for booking in report.bookings {
            if open.verdicts.iter().all(|verdict| verdict.bundle != booking.bundle) {
                let bundle = self.undecided.entry(booking.bundle).or_insert_with(|| Undecided::new(now));
                bundle.bookings.insert(group, booking);
            }
        }
        for bundle in report.declined {
            self.undecided.entry(bundle).or_insert_with(|| Undecided::new(now)).is_declined = true;
        }
    }

    /// Commits the complete bundles at the group time `commit_ms`, and returns their ids. It cancels them if there is no such time
    /// or it is past their deadline, and also those that are declined or have been incomplete for `timeout`.
    pub(super) fn decide(
        &mut self,
        commit_ms: Option<u64>,
        timeout: Duration,
        effects: &mut EffectsBuilder,
        now: Instant,
    ) -> Vec<u64> {
        let mut committed = Vec::new();
        let mut has_decided = false;
        self.undecided.retain(|&bundle, undecided| {
            let is_complete = undecided.is_complete();
            if !is_complete && !self.given_up.contains(&bundle) {
                if !undecided.is_declined && now < undecided.since + timeout {
                    return true;
                }
                self.given_up.truncate(GIVEN_UP_MAX - 1);
                self.given_up.push_front(bundle);
            }
            let bookings = std::mem::take(&mut undecided.bookings);
            let commit_ms =
                commit_ms.filter(|ms| is_complete && bookings.values().all(|it| *ms <= it.deadline_ms));
            let cuts = Vec::from_iter(bookings.values().flat_map(|booking| &booking.cuts).copied());
            committed.extend(commit_ms.map(|_| bundle));
            for group in bookings.into_keys() {
                let issued = self.issued.entry(group).or_default();
                assert!(
                    issued.open.verdicts.iter().all(|it| it.bundle != bundle),
                    "a booking gets one verdict"
                );
                issued.open.verdicts.push(BundleVerdict { bundle, commit_ms, cuts: cuts.clone() });
                issued.since.get_or_insert(now);
                issued.is_changed = true;
                issued.is_due = true;
                has_decided = true;
            }
            false
        });
        if has_decided {
            self.log(effects);
        }
        committed
    }

    fn log(&mut self, effects: &mut EffectsBuilder) {
        for (group, issued) in &mut self.issued {
            if std::mem::take(&mut issued.is_changed) {
                effects.put(&Kind::Verdicts.key(group.0), &records::encode_verdicts(&issued.open));
            }
        }
    }

    pub(super) fn take_due(&mut self) -> Vec<(GroupId, BundleVerdicts)> {
        let due = |(group, issued): (&GroupId, &mut Issued)| {
            std::mem::take(&mut issued.is_due).then(|| (*group, issued.open.clone()))
        };
        self.issued.iter_mut().filter_map(due).collect()
    }

    /// Repeats the open verdicts, and logs the confirmations once there are none. A removed group had no booked key.
    pub fn repeat(&mut self, directory: &Directory, effects: &mut EffectsBuilder) {
        for (group, _) in self.issued.extract_if(.., |group, _| directory.is_removed(*group)) {
            effects.delete(&Kind::Verdicts.key(group.0));
        }
        self.issued.values_mut().for_each(|issued| issued.is_due |= issued.since.is_some());
        if self.oldest().is_none() {
            self.log(effects);
        }
    }
}
