//! Tests of group time after a clock was wrong.

use super::*;

const HOUR_MS: u64 = 3_600_000;
const MINUTE_MS: u64 = 60_000;

impl Leader {
    fn time_ms(&self) -> u64 {
        self.replica.shared().state.lock().applied.time_ms
    }

    async fn number(&self, id: Id, key: &str) -> u64 {
        let answer = self.read(id, &[key]).await;
        answer.strip_prefix(':').and_then(|number| number.trim_end().parse().ok()).expect(&answer)
    }

    /// Adds an entry to a stream with XADD and returns the two numbers of its id.
    async fn xadd(&self, session: u64) -> (u64, u64) {
        let answer = self.write(session, Id::Xadd, &["stream", "*", "field", "value"]).await;
        let id = answer.lines().nth(1).and_then(|id| id.split_once('-')).expect(&answer);
        (id.0.parse().unwrap(), id.1.parse().unwrap())
    }
}

#[tokio::test]
async fn a_clock_that_was_an_hour_ahead_leaves_nothing_that_expires_early() {
    let leader = Leader::start_with(Options { session_idle_s: 1, ..Options::default() }).await;
    let right_ms = leader.clock.now_ms();
    leader.clock.set_ahead_by(HOUR_MS);
    leader.write(5, Id::Psetex, &["ahead", &MINUTE_MS.to_string(), "v"]).await;
    let (ahead_ms, _) = leader.xadd(6).await;
    assert!(ahead_ms >= right_ms + HOUR_MS);

    leader.clock.set_back_by(HOUR_MS);
    until(|| leader.time_ms() < right_ms + MINUTE_MS).await;
    let left_ms = leader.number(Id::Pttl, "ahead").await;
    assert!(left_ms > HOUR_MS, "it expires when that clock would have said so: {left_ms}");
    // New writes use the correct clock. Under the wrong clock, the key set with EXAT would have expired at
    // once.
    let in_a_minute = ((right_ms + MINUTE_MS) / 1000).to_string();
    leader.write(7, Id::Psetex, &["in", &MINUTE_MS.to_string(), "v"]).await;
    leader.write(8, Id::Set, &["at", "v", "EXAT", &in_a_minute]).await;
    for key in ["in", "at"] {
        let left_ms = leader.number(Id::Pttl, key).await;
        assert!((1..=MINUTE_MS + 3000).contains(&left_ms), "{key}: {left_ms}");
    }
    assert_eq!(leader.xadd(9).await, (ahead_ms, 1), "ids only rise");

    leader.clock.set_ahead_by(2 * MINUTE_MS);
    assert_eq!(leader.read(Id::Exists, &["in", "at", "ahead"]).await, ":1\r\n");
    // Sessions that were last active under the wrong clock must not be kept for an extra hour.
    until(|| leader.replica.shared().state.lock().sessions.len() == 0).await;
}

#[tokio::test]
async fn setting_time_back_invalidates_caches_and_refuses_blocked_commands() {
    let leader = Leader::start().await;
    leader.clock.set_ahead_by(HOUR_MS);
    let reader = leader.send(0, 0, &[(Id::Get, FLAG_TRACKED, &["k"])]);
    assert_eq!(text(reply(&reader).await), "$-1\r\n");
    let popper = leader.send(5, 1, &[(Id::Blpop, FLAG_BLOCK, &["list", "0"])]);
    assert_eq!(leader.read(Id::Exists, &["list"]).await, ":0\r\n");
    leader.clock.set_back_by(HOUR_MS);
    assert!(message(&reader).await.changes[0].everything);
    assert_eq!(reply(&popper).await.refusal, i32::from(Refusal::NotLeader));
}

#[tokio::test]
async fn a_stall_refuses_a_blocked_command_only_if_the_clock_has_missed_it() {
    for (is_stopped, expected) in [(false, Refusal::None), (true, Refusal::NotLeader)] {
        let leader = Leader::start_in_real_time(Options::default()).await;
        let popper = leader.send(5, 1, &[(Id::Blpop, FLAG_BLOCK, &["list", "0"])]);
        assert_eq!(leader.read(Id::Exists, &["list"]).await, ":0\r\n");
        if is_stopped {
            leader.clock.stop();
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(5)).await;
        tokio::time::resume();
        assert!(leader.replica.leads_alone(), "the lease of the only voter never ends");
        leader.write(6, Id::Rpush, &["list", "job"]).await;
        assert_eq!(reply(&popper).await.refusal(), expected);
    }
}
