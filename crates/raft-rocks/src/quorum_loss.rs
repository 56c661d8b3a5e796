//! Pauses the heartbeats of a leader that has lost its quorum, so that the followers which still hear it can elect
//! another.
//!
//! Once the lease has lapsed, pauses alternate with equally long attempts to reach the quorum. openraft's
//! `quorum_loss_probe_interval` would also abort the snapshots that the leader is sending. One long command a minute
//! would then keep a large group from ever replacing a replica.

use std::time::Duration;

use openraft::{
    alias::InstantOf, errors::Fatal, raft::linearizable_read::LinearizerOption, storage::RaftStateMachine,
    type_config::TypeConfigExt,
};
use parking_lot::Mutex;

use crate::{
    status::{lease, votes_alone},
    types::{Raft, TypeConfig, WatchReceiver as _},
};

/// The length of a pause in leases. The followers' leases must end in it, and then their election timeouts.
const PAUSE_LEASES: u32 = 2;

/// Sends a heartbeat to the followers, if this replica leads and is not pausing.
pub async fn send_heartbeat<SM: RaftStateMachine<TypeConfig>>(
    raft: &Raft<SM>,
) -> Result<(), Fatal<TypeConfig>> {
    if is_pausing(raft).await { Ok(()) } else { raft.trigger().heartbeat().await }
}

/// The periodic heartbeats of one replica.
#[derive(Default)]
pub(crate) struct Heartbeats {
    /// The quorum's last acknowledgement, as it was known at the previous heartbeat.
    acknowledged: Mutex<Option<InstantOf<TypeConfig>>>,
}

impl Heartbeats {
    /// Sends a heartbeat like [`send_heartbeat`]. A node that `was_busy` reads its answers late, and so loses its lease
    /// but not its quorum. It does not pause as long as answers arrive.
    pub async fn send<SM: RaftStateMachine<TypeConfig>>(
        &self,
        raft: &Raft<SM>,
        was_busy: bool,
    ) -> Result<(), Fatal<TypeConfig>> {
        let acknowledged = raft.as_leader().ok().and_then(|leader| leader.last_quorum_acked());
        let has_answer = std::mem::replace(&mut *self.acknowledged.lock(), acknowledged) < acknowledged;
        if was_busy && has_answer { raft.trigger().heartbeat().await } else { send_heartbeat(raft).await }
    }
}

/// Returns the option for a read that a quorum must confirm anew. During a pause, the read sends no heartbeat.
pub async fn quorum_read<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>) -> LinearizerOption {
    LinearizerOption::new(Some(Duration::ZERO), !is_pausing(raft).await)
}

/// Returns the length of this leader's pauses, if its lease has lapsed less than `recent` ago.
pub(crate) fn heartbeat_pause<SM: RaftStateMachine<TypeConfig>>(
    raft: &Raft<SM>,
    recent: Duration,
) -> Option<Duration> {
    let end = raft.as_leader().ok()?.last_quorum_acked()? + lease(raft);
    let has_lapsed =
        (end..end + recent).contains(&TypeConfig::now()) && !votes_alone(&raft.metrics().borrow_watched());
    has_lapsed.then(|| PAUSE_LEASES * lease(raft))
}

async fn is_pausing<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>) -> bool {
    let Ok(mut heard) = raft.as_leader().map(|leader| leader.last_quorum_acked()) else { return false };
    if votes_alone(&raft.metrics().borrow_watched()) {
        return false;
    }
    if heard.is_none() {
        // A new leader has last heard its quorum in the election.
        heard = raft.with_raft_state(|state| state.vote_last_modified()).await.ok().flatten();
    }
    heard.is_some_and(|at| falls_in_pause(TypeConfig::now() - at, lease(raft)))
}

/// Returns true if a leader pauses after its quorum has been silent for `silence`.
fn falls_in_pause(silence: Duration, lease: Duration) -> bool {
    let leases = silence.as_millis() / lease.as_millis();
    let pause = u128::from(PAUSE_LEASES);
    (1..=pause).contains(&(leases % (2 * pause)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_begin_when_the_lease_lapses_and_alternate_with_attempts() {
        let pauses = |ms| falls_in_pause(Duration::from_millis(ms), Duration::from_millis(100));
        assert!([100, 299, 500, 699].into_iter().all(pauses));
        assert!(![0, 99, 300, 499, 700].into_iter().any(pauses));
    }
}
