//! The causes for which keys are late: a group without a leader, a full disk, a long script, or other commands (ADR 88).
//!
//! Groups tell each other these causes. They decide only when a waiting run fails and with which error, and never who has a key.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use commands::CommandError;
use proto::v1::{LoanStatus, loan_message::Body};
use resp::Reply;
use tokio::time::Instant;
use topology::GroupId;

use super::{Directory, Loans, Ticket, handling_time};

/// The shortest interval between two statuses of a group with room.
const STATUS_EVERY: Duration = Duration::from_millis(100);
/// The time that a run has left after the last notice of a script. Its proxy waits a second longer.
pub(super) const AFTER_SCRIPT: Duration = Duration::from_secs(4);

/// The cause for which a key is late. An error names the first in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    SilentLender(GroupId),
    SilentHome(GroupId),
    DiskFull,
    /// The group works, and has not come to this key.
    Occupied(GroupId),
}

fn down(group: GroupId, done: &str) -> String {
    format!(
        "CLUSTERDOWN Group {group} has not {done} a key of the command in time, because no leader answers \
         for it: see `miraft doctor`"
    )
}

/// The statuses that a leader has received and owes.
#[derive(Default)]
pub struct Statuses {
    /// The last status of each group, and the time of its arrival.
    heard: BTreeMap<GroupId, (LoanStatus, Instant)>,
    /// The arrival of each group's last message of any kind.
    alive_at: BTreeMap<GroupId, Instant>,
    /// The groups that have asked for something since `sent_at`.
    owed: BTreeSet<GroupId>,
    sent_at: Option<Instant>,
    /// The last time at which this group's log had no room for a loan or a return.
    lacked_room_at: Option<Instant>,
    /// The last time at which this group or another is known to have ended a run or a long round.
    pub(super) advanced_at: Option<Instant>,
}

impl Statuses {
    /// Keeps a message that is a status, and notes the sender of one that waits for an answer.
    pub fn note(&mut self, from: GroupId, body: Option<&Body>, now: Instant) {
        self.alive_at.insert(from, now);
        match body {
            Some(Body::Status(status)) => {
                self.heard.insert(from, (*status, now));
                let advanced_at =
                    status.advanced_ago_ms.and_then(|ms| now.checked_sub(Duration::from_millis(ms)));
                self.advanced_at = self.advanced_at.max(advanced_at);
            }
            Some(Body::Request(_) | Body::Read(_) | Body::Recall(_) | Body::Report(_)) => {
                _ = self.owed.insert(from)
            }
            _ => {}
        }
    }
}

impl Loans {
    fn is_recent(&self, at: Instant, now: Instant) -> bool {
        now < at
            + self.timeouts.answer()
            + 2 * handling_time(self.wait_queue.claimed().len() + self.lender.loans().len())
    }

    /// Returns `None` for a silent group. One that was not asked, or runs a script, sends only other messages than statuses.
    fn status_of(&self, group: GroupId, now: Instant) -> Option<LoanStatus> {
        let is_alive = self.statuses.alive_at.get(&group).is_some_and(|at| self.is_recent(*at, now));
        let heard = self.statuses.heard.get(&group).filter(|(_, at)| self.is_recent(*at, now));
        is_alive.then(|| heard.map(|(status, _)| *status).unwrap_or_default())
    }

    /// Notes that the group's log has no room for a loan or a return.
    pub fn note_lack_of_room(&mut self, now: Instant) {
        self.statuses.lacked_room_at = Some(now);
    }

    fn lacks_room(&self, now: Instant) -> bool {
        self.statuses.lacked_room_at.is_some_and(|at| self.is_recent(at, now))
    }

    /// Answers the groups that wait for this one. A status with a `last_room` leaves at once, so that it precedes the loan.
    pub fn send_statuses(&mut self, last_room: Option<u64>, now: Instant) {
        let is_due = last_room.is_some() || self.statuses.sent_at.is_none_or(|at| now >= at + STATUS_EVERY);
        if self.statuses.owed.is_empty() || !is_due {
            return;
        }
        let silent_home = self
            .lender
            .loans()
            .map(|(_, home, since)| (home, since))
            .chain(self.lender.bookings.oldest())
            .find(|(home, since)| !self.is_recent(*since, now) && self.status_of(*home, now).is_none())
            .map(|(home, _)| home.0);
        let lacks_room = last_room.is_some() && self.lacks_room(now);
        let advanced_ago_ms = self.statuses.advanced_at.map(|at| (now - at).as_millis() as u64 + 1);
        let status = LoanStatus { last_room, lacks_room, silent_home, advanced_ago_ms };
        self.statuses.sent_at = Some(now);
        let owed = std::mem::take(&mut self.statuses.owed);
        self.outbox.at_once.extend(owed.into_iter().map(|group| (group, Body::Status(status))));
    }

    /// Returns the least room in the logs of other groups, if the current run has borrowed from a full disk.
    pub fn room_of_lenders(&self) -> Option<u64> {
        self.turn.as_ref().filter(|turn| turn.is_disk_full)?;
        let now = Instant::now();
        self.statuses.heard.keys().filter_map(|group| self.status_of(*group, now)?.last_room).min()
    }

    /// Returns the cause for which a key is missing, unless it only waits for older runs of this wait queue.
    fn cause(&self, name: &[u8], directory: &Directory, now: Instant) -> Option<Cause> {
        let group = self.waits_for(name, directory)?;
        Some(match (self.is_own(name), self.status_of(group, now)) {
            (true, None) => Cause::SilentHome(group),
            (true, Some(_)) if self.lacks_room(now) => Cause::DiskFull,
            (false, None) => Cause::SilentLender(group),
            (false, Some(LoanStatus { lacks_room: true, .. })) => Cause::DiskFull,
            (false, Some(LoanStatus { silent_home: Some(home), .. })) => Cause::SilentHome(GroupId(home)),
            (_, Some(_)) => Cause::Occupied(group),
        })
    }

    /// Returns true if a run should fail before its deadline, because a lender has no room to lend one of the `missing` keys.
    pub(super) fn is_refused(
        &self,
        ticket: Ticket,
        missing: &BTreeSet<Bytes>,
        directory: &Directory,
        now: Instant,
    ) -> bool {
        self.wait_queue.run(ticket).deadline.is_some()
            && self.statuses.heard.values().any(|(status, _)| status.lacks_room)
            && missing
                .iter()
                .any(|name| !self.is_own(name) && self.cause(name, directory, now) == Some(Cause::DiskFull))
    }

    /// Returns the error of a run that fails without these keys.
    pub(super) fn failure<'a>(
        &self,
        missing: impl Iterator<Item = &'a Bytes>,
        directory: &Directory,
        now: Instant,
    ) -> Reply {
        Reply::error(match missing.filter_map(|name| self.cause(name, directory, now)).min() {
            Some(Cause::SilentLender(lender)) => down(lender, "lent"),
            Some(Cause::SilentHome(home)) => down(home, "returned"),
            Some(Cause::DiskFull) => return CommandError::DiskFull.into(),
            Some(Cause::Occupied(group)) => format!(
                "TRYAGAIN The command has waited until its deadline behind other commands or a move in group {group}: \
                 try again, or raise deadline_ms"
            ),
            None => "TRYAGAIN Earlier commands have kept the keys of this one until its deadline: try again"
                .to_owned(),
        })
    }

    /// Returns the error of a job that has waited for a silent lender for this long.
    pub fn failure_of_job(&self, job: u64, wait: Duration, now: Instant) -> Option<Reply> {
        let (lender, since) = self.home.awaited_by_job(job)?;
        (now >= since + wait && self.status_of(lender, now).is_none())
            .then(|| Reply::error(down(lender, "sent")))
    }

    /// Notes that a long script has held up the group, or one of its lenders, and may do so again within this time.
    pub fn note_script_delay(&mut self, time: Duration) {
        self.held_up_until = self.held_up_until.max(Some(Instant::now() + time));
    }

    /// Notes that long commands have kept the leader from its wait queue.
    pub fn note_long_round(&mut self) {
        self.advanced_before = Some(Ticket::OLDEST);
        self.statuses.advanced_at = Some(Instant::now());
    }

    /// Returns true if all keys of the group are lent, or a long script has just held it up.
    #[inline]
    pub fn is_held_up(&mut self) -> bool {
        self.held_up_until.take_if(|until| Instant::now() >= *until);
        self.held_up_until.is_some() || self.lender.has_lent_all()
    }

    /// Extends the deadline of a run that asks for further keys or records, if its time is running short.
    pub(super) fn extend_after_progress(&mut self, ticket: Ticket, now: Instant) {
        let run = self.wait_queue.run_mut(ticket);
        if now.duration_since(run.entered_at) < self.script_limit
            && run.extend_deadline(run.time_after_progress, now)
        {
            self.outbox.extended.extend(run.batch().map(|batch| batch.session));
        }
    }

    /// Extends the deadline of a run whose time is running short while other runs end, here or elsewhere. One that waits for a
    /// group with a fault keeps it.
    pub(super) fn extend_while_others_end(&mut self, ticket: Ticket, directory: &Directory, now: Instant) {
        let run = self.wait_queue.run(ticket);
        if run.deadline.is_some_and(|deadline| deadline < now + run.time_after_progress / 2)
            && self.statuses.advanced_at.is_some_and(|at| self.is_recent(at, now))
            && run
                .claims()
                .filter_map(|name| self.cause(name, directory, now))
                .all(|cause| matches!(cause, Cause::Occupied(_)))
        {
            self.extend_after_progress(ticket, now);
        }
    }

    /// Returns the groups whose keys the wait queue claims.
    pub fn lenders(&self, directory: &Directory) -> BTreeSet<GroupId> {
        let foreign = self.wait_queue.claimed().filter(|name| !self.is_own(name));
        foreign.filter_map(|name| self.home.lender(name, (self.group, directory))).collect()
    }

    /// Extends the deadlines of the runs that a script in group `home` holds up, as it would within one group, and returns the
    /// sessions of their batches. A run that also waits for a `silent` group keeps its deadline.
    pub fn wait_for_script(
        &mut self,
        (home, lenders): (GroupId, &[u64]),
        (directory, silent): (&Directory, &[GroupId]),
        now: Instant,
    ) -> Vec<u64> {
        let mut tickets = Vec::new();
        for (ticket, run) in self.wait_queue.runs().filter(|(_, run)| run.work.is_some()) {
            let awaited =
                BTreeSet::from_iter(run.claims().filter_map(|name| self.waits_for(name, directory)));
            // The script's lenders still hand out their other keys, for which no run has to step aside.
            let is_held_up = home == self.group
                || awaited.contains(&home)
                || run.is_aside() && awaited.iter().any(|group| lenders.contains(&group.0));
            if is_held_up && !awaited.iter().any(|group| silent.contains(group)) {
                tickets.push(ticket);
            }
        }
        for ticket in &tickets {
            self.wait_queue.run_mut(*ticket).extend_deadline(AFTER_SCRIPT, now);
        }
        tickets.into_iter().filter_map(|ticket| Some(self.wait_queue.run(ticket).batch()?.session)).collect()
    }
}
