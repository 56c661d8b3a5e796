//! The carriers that have the legs of bundles, and the cancellation of a bundle (ADR 90).

use proto::v1::Leg;
use topology::GroupId;

use super::{BatchRouter, Recipient, batch::Entry, queue::Queue};
use crate::backend_api::RouteError;

/// The shortest and the longest time without new bundles after one was cancelled.
const PAUSE_MS_MIN: u64 = 4;
const PAUSE_MS_MAX: u64 = 2000;

/// The legs of one worker that are not answered.
#[derive(Debug, Default)]
pub(super) struct Legs {
    /// The index of each carrier, and the time at which it got its leg.
    carriers: Vec<(usize, u64)>,
    /// The last pause, which doubles with each cancelled bundle, and its end.
    pause_ms: u64,
    paused_until_ms: u64,
}

impl Legs {
    pub fn is_paused(&self, now_ms: u64) -> bool {
        now_ms < self.paused_until_ms
    }

    /// Stops new bundles for the longest time.
    pub fn pause(&mut self, now_ms: u64) {
        self.paused_until_ms = now_ms + PAUSE_MS_MAX;
    }

    pub fn remove(&mut self, carrier: usize) {
        self.carriers.retain(|(at, _)| *at != carrier);
    }
}

impl<S: Recipient> BatchRouter<S> {
    /// Makes the next commands of an idle carrier one batch, which is this leg.
    pub(super) fn begin_leg(&mut self, now_ms: u64, carrier: usize, leg: Leg) {
        let queue = &mut self.queues[carrier];
        assert!(queue.is_carrier() && queue.is_idle(), "a leg has a session of its own");
        queue.leg = Some(Box::new(leg));
        queue.backlog.batch_bytes_max = usize::MAX;
        self.legs.carriers.push((carrier, now_ms));
    }

    /// Returns the times of the bundles that this home has not answered, oldest first.
    pub(super) fn open_bundles_ms(&self, home: GroupId) -> impl Iterator<Item = u64> {
        let is_of_home =
            move |it: &Queue<S>| it.group == home && it.leg.as_ref().is_some_and(|it| it.home == home.0);
        self.legs
            .carriers
            .iter()
            .filter(move |(at, _)| is_of_home(&self.queues[*at]))
            .map(|(_, sent_ms)| *sent_ms)
    }

    /// Returns false if the open bundles of a home may have all the writes that a shared `maxmemory` allows in flight.
    pub(super) fn has_room_for_bundle(&self, home: &Queue<S>) -> bool {
        home.write_bytes_max.is_none_or(|bytes_max| {
            let bytes = self.open_bundles_ms(home.group).count() * home.backlog.batch_bytes_max;
            bytes < bytes_max * self.routes.state.groups.len()
        })
    }

    /// Returns the groups with a leg that must be resent, is cancelled or is past its deadline. They would delay further
    /// bundles, and as their home tie up the keys of other groups.
    pub(super) fn late_groups(&self) -> impl Iterator<Item = GroupId> {
        let queues = self.legs.carriers.iter().map(|(at, _)| &self.queues[*at]);
        queues
            .filter(|queue| queue.is_recovering() || queue.unanswered.iter().any(|batch| !batch.is_awaited()))
            .map(|queue| queue.group)
    }

    /// Notes the outcome of the leg of carrier `at`. If it `is_cancelled`, no group executes its leg, so all commands of the
    /// bundle are planned again at once.
    pub(super) fn leg_ended(&mut self, now_ms: u64, at: usize, is_cancelled: bool) {
        if !is_cancelled {
            self.legs.pause_ms = 0;
            return;
        }
        if self.queues[at].unanswered.iter().any(|batch| batch.is_awaited()) {
            self.legs.pause_ms = (2 * self.legs.pause_ms).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
            self.legs.paused_until_ms = self.legs.paused_until_ms.max(now_ms + self.legs.pause_ms);
        }
        let bundle_of = |at: usize| self.queues[at].leg.as_ref().map(|leg| leg.bundle);
        let carriers = self.legs.carriers.iter().map(|(carrier, _)| *carrier);
        for carrier in Vec::from_iter(carriers.filter(|carrier| bundle_of(*carrier) == bundle_of(at))) {
            self.take_leg_back(carrier);
            if carrier != at {
                self.advance(now_ms, carrier);
            }
        }
    }

    /// Returns the commands of a leg to the sequencer. A batch that was sent stays, to use up its sequence number.
    fn take_leg_back(&mut self, carrier: usize) {
        let queue = &mut self.queues[carrier];
        let replies = &mut self.effects.replies;
        let earlier = replies.len();
        let mut take_back = |entries: &mut [Entry<S>]| {
            replies.extend(
                entries.iter_mut().filter_map(|it| Some((it.sink.take()?, Err(RouteError::Scattered)))),
            );
        };
        queue.backlog.edit_batches(|batch| {
            take_back(&mut batch.entries);
            self.queued_bytes -= std::mem::take(batch).weight();
        });
        for batch in queue.unanswered.iter_mut() {
            take_back(&mut batch.commands.entries);
            self.queued_bytes -= batch.withdraw_if_abandoned();
        }
        queue.backlog.answered(&replies[earlier..]);
    }
}
