//! The adaptive commit delay: the groups of a node propose together, after the clients that were just
//! answered have had time to send their next commands.
//!
//! A round (one entry per group, with the syncs and messages of its replicas) costs about the same for ten
//! commands as for fifty. Without a delay, clients that send after each reply split into two halves that take
//! turns, and each round carries only one half. So after replying, the node waits until nearly as many
//! commands have arrived as it answered, or until none has arrived for about one round. If clients do not
//! return like that, or send at their own rate regardless of replies, the node stops waiting for an
//! exponentially growing number of rounds.

use std::{pin::Pin, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, Sleep},
};

/// The share of the answered commands, in sixteenths, that must return before the delay ends.
const NEARLY_ALL: u64 = 15;
/// The lower share, in sixteenths, that is awaited when some clients do not return. If fewer still return,
/// the delay is switched off.
const MOST: u64 = 12;
/// The cap on waiting one and a half round times for the next command. If one round takes longer than this,
/// the wait is one round time.
const LONG_WAIT: Duration = Duration::from_micros(1500);
/// The longest total delay of a proposal.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// The smoothing of the average round time: the latest round has a weight of one over this number.
const AVERAGE_OVER: u32 = 8;
/// The most rounds for which the awaited share stays lowered after a useless delay. The back-off grows as 1,
/// 3, 7 and so on.
const BACKOFF_ROUNDS_MAX: u32 = 63;

/// Decides when the groups that a node leads may propose. All of them share one instance.
pub struct CommitDelay {
    state: Mutex<State>,
    opened: Notify,
}

/// The progress of the current delay, and the statistics of earlier ones.
struct State {
    /// The number of commands answered since the last delay ended; 0 means that groups may propose.
    answered: u64,
    /// The time of the first reply of the current delay.
    began_at: Instant,
    /// The time of the last reply of the current delay.
    answered_at: Instant,
    /// The number of commands that have arrived during the current delay.
    arrived: u64,
    /// The time at which the last command arrived during the current delay.
    arrived_at: Instant,
    /// The number of commands that arrived between the end of the last delay and the start of the current
    /// one.
    early: u64,
    /// True if the last delay was useful. Clients that send only after a reply then cause few early arrivals.
    was_useful: bool,
    /// The moving average of the time that a round takes.
    round: Duration,
    /// The time of the first reply of the last round. Entries proposed before that time belong to the same
    /// round.
    round_at: Instant,
    /// The share of the answered commands, in sixteenths, that must return in this round.
    awaited_share: u64,
    /// The number of remaining rounds for which the awaited share stays lowered.
    lowered_rounds: u32,
    /// The length of the last back-off, in rounds.
    backoff_rounds: u32,
}

impl State {
    /// Returns the time at which the delay ends if no further command arrives.
    fn quiet_at(&self) -> Instant {
        let pause = (self.round * 3 / 2).min(self.round.clamp(LONG_WAIT, WAIT_MAX));
        self.answered_at.max(self.arrived_at) + pause
    }

    fn deadline(&self) -> Instant {
        self.quiet_at().min(self.began_at + WAIT_MAX)
    }

    fn have_returned(&self, sixteenths: u64) -> bool {
        self.arrived * 16 >= self.answered * sixteenths
    }

    fn begin_round(&mut self, now: Instant) {
        self.round_at = now;
        match self.lowered_rounds {
            0 => self.awaited_share = NEARLY_ALL,
            _ => self.lowered_rounds -= 1,
        }
    }

    /// Returns true if commands arrive about as fast as before the replies were sent, which shows that
    /// clients do not wait for replies.
    fn is_open_loop(&self, now: Instant) -> bool {
        let waited = now.saturating_duration_since(self.began_at);
        let before = u128::from(self.early) * waited.as_micros();
        self.was_useful && u128::from(self.arrived) * self.round.as_micros() < 2 * before
    }

    /// Ends the delay, and backs off if it was useless.
    fn open(&mut self, now: Instant) {
        let enough_returned = self.have_returned(self.awaited_share);
        if self.is_open_loop(now) {
            self.back_off(0);
        } else if !enough_returned && now >= self.quiet_at() {
            self.back_off(if self.have_returned(MOST) { MOST } else { 0 });
        } else {
            if enough_returned && self.was_useful && self.awaited_share == NEARLY_ALL {
                self.backoff_rounds = 0;
            }
            self.was_useful = true;
        }
        (self.answered, self.arrived, self.early) = (0, 0, 0);
    }

    fn back_off(&mut self, awaited_share: u64) {
        self.awaited_share = awaited_share;
        self.backoff_rounds = (self.backoff_rounds * 2 + 1).min(BACKOFF_ROUNDS_MAX);
        self.lowered_rounds = self.backoff_rounds;
        self.was_useful = false;
    }
}

impl CommitDelay {
    pub fn new(now: Instant) -> Self {
        let state = State {
            answered: 0,
            began_at: now,
            answered_at: now,
            arrived: 0,
            arrived_at: now,
            early: 0,
            was_useful: false,
            round: Duration::ZERO,
            round_at: now,
            awaited_share: NEARLY_ALL,
            lowered_rounds: 0,
            backoff_rounds: 0,
        };
        Self { state: Mutex::new(state), opened: Notify::new() }
    }

    /// Records that the `commands` commands of an entry proposed at `since` have been answered.
    pub fn answered(&self, commands: u64, since: Instant, now: Instant) {
        let mut state = self.state.lock();
        state.round = (state.round * (AVERAGE_OVER - 1) + (now - since)) / AVERAGE_OVER;
        if commands == 0 {
            return;
        }
        if since >= state.round_at {
            state.begin_round(now);
        }
        if state.awaited_share > 0 {
            if state.answered == 0 {
                state.began_at = now;
            }
            state.answered += commands;
            state.answered_at = now;
        }
    }

    /// Records that `commands` commands were added to a group's pending entry.
    pub fn arrived(&self, commands: u64, now: Instant) {
        let mut state = self.state.lock();
        if state.answered == 0 {
            state.early += commands;
            return;
        }
        state.arrived += commands;
        state.arrived_at = now;
        if state.have_returned(state.awaited_share) {
            state.open(now);
            drop(state);
            self.opened.notify_waiters();
        }
    }

    /// Returns true if groups may propose now.
    pub fn is_open(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        if state.answered == 0 {
            return true;
        }
        if now < state.deadline() {
            return false;
        }
        state.open(now);
        drop(state);
        self.opened.notify_waiters();
        true
    }

    /// Waits until groups may propose, or slightly longer. The caller provides `timer` and uses it for
    /// nothing else.
    pub async fn opened(&self, mut timer: Pin<&mut Sleep>) {
        // A group on another thread may end the delay at any time.
        let opened = self.opened.notified();
        let Some(deadline) = Some(self.state.lock()).filter(|it| it.answered > 0).map(|it| it.deadline())
        else {
            return;
        };
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        tokio::select! {
            biased;
            () = opened => {}
            () = timer => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_millis(4);

    fn delay_after(commands: u64, now: Instant) -> CommitDelay {
        let commit_delay = CommitDelay::new(now);
        commit_delay.answered(commands, now - ROUND, now);
        commit_delay
    }

    #[test]
    fn the_delay_lasts_until_the_answered_commands_return() {
        let now = Instant::now();
        let commit_delay = delay_after(8, now);
        assert!(!commit_delay.is_open(now));
        commit_delay.arrived(7, now);
        assert!(!commit_delay.is_open(now));
        commit_delay.arrived(1, now);
        assert!(commit_delay.is_open(now), "all came back");
        commit_delay.answered(8, now - ROUND, now);
        commit_delay.answered(8, now - ROUND, now);
        commit_delay.arrived(8, now);
        assert!(!commit_delay.is_open(now), "the groups of a node are one round");
    }

    #[test]
    fn the_delay_after_a_long_round_is_one_round_time() {
        let now = Instant::now();
        let commit_delay = CommitDelay::new(now);
        (0..50).for_each(|_| commit_delay.answered(8, now - ROUND, now));
        assert!(!commit_delay.is_open(now + ROUND * 3 / 4), "longer than one and a half short rounds");
        assert!(commit_delay.is_open(now + ROUND));
    }

    #[test]
    fn arriving_commands_extend_the_delay() {
        let now = Instant::now();
        let commit_delay = CommitDelay::new(now);
        (0..50).for_each(|_| commit_delay.answered(1, now - ROUND / 4, now));
        let after = |quarters: u32| now + ROUND / 4 * quarters;
        for quarters in 1..4 {
            commit_delay.arrived(1, after(quarters));
            assert!(!commit_delay.is_open(after(quarters + 1)), "longer than without them");
        }
        commit_delay.arrived(1, after(4));
        assert!(commit_delay.is_open(now + WAIT_MAX), "not for ever");
        commit_delay.answered(8, after(6), after(7));
        assert!(!commit_delay.is_open(after(7)), "it was not in vain");
    }

    #[test]
    fn open_loop_clients_cause_no_delay() {
        let mut now = Instant::now();
        let commit_delay = delay_after(8, now);
        commit_delay.arrived(8, now);
        commit_delay.arrived(8, now + ROUND / 2);
        now += ROUND;
        commit_delay.answered(8, now - ROUND, now);
        commit_delay.arrived(8, now + ROUND / 4);
        now += ROUND;
        commit_delay.answered(16, now - ROUND / 2, now);
        assert!(commit_delay.is_open(now), "they came as densely before");
    }

    #[test]
    fn one_client_never_waits() {
        let now = Instant::now();
        let commit_delay = delay_after(1, now);
        commit_delay.arrived(1, now);
        assert!(commit_delay.is_open(now));
    }

    #[test]
    fn the_delay_backs_off_if_clients_do_not_return() {
        let mut now = Instant::now();
        let commit_delay = delay_after(8, now);
        commit_delay.arrived(2, now);
        assert!(commit_delay.is_open(now + WAIT_MAX));
        for is_delayed in [false, true, false, false, false, true] {
            now += ROUND;
            commit_delay.answered(8, now - ROUND, now);
            assert_eq!(!commit_delay.is_open(now), is_delayed);
            assert!(commit_delay.is_open(now + WAIT_MAX));
        }
    }

    #[test]
    fn a_lower_share_is_awaited_if_some_clients_do_not_return() {
        let mut now = Instant::now();
        let commit_delay = delay_after(8, now);
        commit_delay.arrived(6, now);
        assert!(commit_delay.is_open(now + WAIT_MAX), "in vain");
        for opens in [true, false, true, true, true, false] {
            now += ROUND;
            commit_delay.answered(8, now - ROUND, now);
            commit_delay.arrived(5, now);
            assert!(!commit_delay.is_open(now));
            commit_delay.arrived(1, now);
            assert_eq!(commit_delay.is_open(now), opens);
            assert!(commit_delay.is_open(now + WAIT_MAX));
        }
    }

    #[test]
    fn groups_answered_one_after_the_other_are_one_round() {
        let mut now = Instant::now();
        let commit_delay = delay_after(8, now);
        assert!(commit_delay.is_open(now + WAIT_MAX), "in vain");
        for is_delayed in [false, true] {
            now += ROUND;
            for group in 0..3 {
                let answered_at = now + Duration::from_micros(group);
                commit_delay.answered(8, now - ROUND / 2, answered_at);
                assert_eq!(!commit_delay.is_open(answered_at), is_delayed);
            }
        }
    }

    #[tokio::test]
    async fn the_last_awaited_command_wakes_all_groups() {
        let now = Instant::now();
        let commit_delay = delay_after(4, now);
        let mut waiting = std::pin::pin!(commit_delay.opened.notified());
        assert!(futures::poll!(&mut waiting).is_pending());
        commit_delay.arrived(4, now);
        assert!(futures::poll!(&mut waiting).is_ready());
    }

    #[tokio::test]
    async fn the_delay_times_out() {
        let commit_delay = delay_after(4, Instant::now());
        commit_delay.opened(std::pin::pin!(tokio::time::sleep(WAIT_MAX * 100))).await;
        assert!(commit_delay.is_open(Instant::now()));
    }
}
