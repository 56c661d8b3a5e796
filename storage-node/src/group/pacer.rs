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
const EASY_MAX: u32 = 63;

/// Decides when the groups that a node leads may propose. All of them share one instance.
pub struct Pacer {
    state: Mutex<State>,
    opened: Notify,
}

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
    gathered: bool,
    /// The moving average of the time that a round takes.
    round: Duration,
    /// The time of the first reply of the last round. Entries proposed before that time belong to the same
    /// round.
    round_at: Instant,
    /// The share of the answered commands, in sixteenths, that must return in this round.
    asked: u64,
    /// The number of remaining rounds for which the awaited share stays lowered.
    easy: u32,
    /// The length of the last back-off, in rounds.
    penalty: u32,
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

    fn have_come(&self, of_sixteen: u64) -> bool {
        self.arrived * 16 >= self.answered * of_sixteen
    }

    fn begin_round(&mut self, now: Instant) {
        self.round_at = now;
        match self.easy {
            0 => self.asked = NEARLY_ALL,
            _ => self.easy -= 1,
        }
    }

    /// Returns true if commands arrive about as fast as before the replies were sent, which shows that
    /// clients do not wait for replies.
    fn have_own_pace(&self, now: Instant) -> bool {
        let waited = now.saturating_duration_since(self.began_at);
        let before = u128::from(self.early) * waited.as_micros();
        self.gathered && u128::from(self.arrived) * self.round.as_micros() < 2 * before
    }

    /// Ends the delay, and backs off if it was useless.
    fn open(&mut self, now: Instant) {
        let were_many = self.have_come(self.asked);
        if self.have_own_pace(now) {
            self.give_up(0);
        } else if !were_many && now >= self.quiet_at() {
            self.give_up(if self.have_come(MOST) { MOST } else { 0 });
        } else {
            if were_many && self.gathered && self.asked == NEARLY_ALL {
                self.penalty = 0;
            }
            self.gathered = true;
        }
        (self.answered, self.arrived, self.early) = (0, 0, 0);
    }

    fn give_up(&mut self, asked: u64) {
        self.asked = asked;
        self.penalty = (self.penalty * 2 + 1).min(EASY_MAX);
        self.easy = self.penalty;
        self.gathered = false;
    }
}

impl Pacer {
    pub fn new(now: Instant) -> Self {
        let state = State {
            answered: 0,
            began_at: now,
            answered_at: now,
            arrived: 0,
            arrived_at: now,
            early: 0,
            gathered: false,
            round: Duration::ZERO,
            round_at: now,
            asked: NEARLY_ALL,
            easy: 0,
            penalty: 0,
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
        if state.asked > 0 {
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
        if state.have_come(state.asked) {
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
        let deadline = self.state.lock().deadline();
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        tokio::select! {
            biased;
            () = self.opened.notified() => {}
            () = timer => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_millis(4);

    fn pacer_after(commands: u64, now: Instant) -> Pacer {
        let pacer = Pacer::new(now);
        pacer.answered(commands, now - ROUND, now);
        pacer
    }

    #[test]
    fn those_who_were_answered_are_waited_for() {
        let now = Instant::now();
        let pacer = pacer_after(8, now);
        assert!(!pacer.is_open(now));
        pacer.arrived(7, now);
        assert!(!pacer.is_open(now));
        pacer.arrived(1, now);
        assert!(pacer.is_open(now), "all came back");
        pacer.answered(8, now - ROUND, now);
        pacer.answered(8, now - ROUND, now);
        pacer.arrived(8, now);
        assert!(!pacer.is_open(now), "the groups of a node are one round");
    }

    #[test]
    fn a_long_round_is_waited_for_once() {
        let now = Instant::now();
        let pacer = Pacer::new(now);
        (0..50).for_each(|_| pacer.answered(8, now - ROUND, now));
        assert!(!pacer.is_open(now + ROUND * 3 / 4), "longer than one and a half short rounds");
        assert!(pacer.is_open(now + ROUND));
    }

    #[test]
    fn who_keeps_coming_is_waited_for() {
        let now = Instant::now();
        let pacer = Pacer::new(now);
        (0..50).for_each(|_| pacer.answered(1, now - ROUND / 4, now));
        let after = |quarters: u32| now + ROUND / 4 * quarters;
        for quarters in 1..4 {
            pacer.arrived(1, after(quarters));
            assert!(!pacer.is_open(after(quarters + 1)), "longer than without them");
        }
        pacer.arrived(1, after(4));
        assert!(pacer.is_open(now + WAIT_MAX), "not for ever");
        pacer.answered(8, after(6), after(7));
        assert!(!pacer.is_open(after(7)), "it was not in vain");
    }

    #[test]
    fn who_comes_by_a_pace_of_its_own_is_not_waited_for() {
        let mut now = Instant::now();
        let pacer = pacer_after(8, now);
        pacer.arrived(8, now);
        pacer.arrived(8, now + ROUND / 2);
        now += ROUND;
        pacer.answered(8, now - ROUND, now);
        pacer.arrived(8, now + ROUND / 4);
        now += ROUND;
        pacer.answered(16, now - ROUND / 2, now);
        assert!(pacer.is_open(now), "they came as densely before");
    }

    #[test]
    fn one_client_never_waits() {
        let now = Instant::now();
        let pacer = pacer_after(1, now);
        pacer.arrived(1, now);
        assert!(pacer.is_open(now));
    }

    #[test]
    fn waiting_ends_and_is_given_up_where_nobody_comes_back() {
        let mut now = Instant::now();
        let pacer = pacer_after(8, now);
        pacer.arrived(2, now);
        assert!(pacer.is_open(now + WAIT_MAX));
        for paced in [false, true, false, false, false, true] {
            now += ROUND;
            pacer.answered(8, now - ROUND, now);
            assert_eq!(!pacer.is_open(now), paced);
            assert!(pacer.is_open(now + WAIT_MAX));
        }
    }

    #[test]
    fn where_a_few_stay_away_the_others_are_waited_for() {
        let mut now = Instant::now();
        let pacer = pacer_after(8, now);
        pacer.arrived(6, now);
        assert!(pacer.is_open(now + WAIT_MAX), "in vain");
        for opens in [true, false, true, true, true, false] {
            now += ROUND;
            pacer.answered(8, now - ROUND, now);
            pacer.arrived(5, now);
            assert!(!pacer.is_open(now));
            pacer.arrived(1, now);
            assert_eq!(pacer.is_open(now), opens);
            assert!(pacer.is_open(now + WAIT_MAX));
        }
    }

    #[test]
    fn groups_answered_one_after_the_other_are_one_round() {
        let mut now = Instant::now();
        let pacer = pacer_after(8, now);
        assert!(pacer.is_open(now + WAIT_MAX), "in vain");
        for paced in [false, true] {
            now += ROUND;
            for group in 0..3 {
                let answered_at = now + Duration::from_micros(group);
                pacer.answered(8, now - ROUND / 2, answered_at);
                assert_eq!(!pacer.is_open(answered_at), paced);
            }
        }
    }

    #[tokio::test]
    async fn whoever_brings_the_last_command_opens_for_all() {
        let now = Instant::now();
        let pacer = pacer_after(4, now);
        let mut waiting = std::pin::pin!(pacer.opened.notified());
        assert!(futures::poll!(&mut waiting).is_pending());
        pacer.arrived(4, now);
        assert!(futures::poll!(&mut waiting).is_ready());
    }

    #[tokio::test]
    async fn waiting_has_an_end() {
        let pacer = pacer_after(4, Instant::now());
        pacer.opened(std::pin::pin!(tokio::time::sleep(WAIT_MAX * 100))).await;
        assert!(pacer.is_open(Instant::now()));
    }
}
