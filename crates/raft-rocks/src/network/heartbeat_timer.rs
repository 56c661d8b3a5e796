//! One heartbeat timer for all replicas of a node. It replaces openraft's per-replica timers, which fire
//! several times per heartbeat.
//!
//! All leaders send their heartbeats at the same moment, so that those for one peer share a frame. A follower
//! that hears from its leader starts no election and needs no timer, so openraft's timer is on only while a
//! replica hears from no leader.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use tokio::{
    sync::Notify,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::{
    handle::RaftHandle,
    registry::{LocalReplica, Registry},
};

/// The number of heartbeat intervals without a message from a leader after which openraft's timer is turned
/// on. openraft waits much longer before it starts an election: a lease plus an election timeout.
const SILENT_TICKS_MAX: u32 = 2;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(10);

/// Counts the heartbeat intervals since a replica last heard from a leader.
pub(crate) struct LeaderContact {
    silent_ticks: AtomicU32,
    disconnected: Notify,
}

impl Default for LeaderContact {
    /// Creates the counter of a replica that has not heard from a leader yet.
    fn default() -> Self {
        Self { silent_ticks: AtomicU32::new(SILENT_TICKS_MAX), disconnected: Notify::new() }
    }
}

impl LeaderContact {
    /// Resets the counter, after the replica has accepted a leader's request and made it durable.
    pub fn record(&self) {
        self.silent_ticks.store(0, Ordering::Relaxed);
    }

    /// Reports that a connection has closed on which a leader sent requests to the replica.
    pub fn disconnect(&self) {
        self.disconnected.notify_one();
    }

    /// Waits for the next report of [`Self::disconnect`].
    pub async fn disconnected(&self) {
        self.disconnected.notified().await;
    }

    /// Counts one more heartbeat interval, and returns true if the replica has heard from a leader recently.
    fn tick(&self) -> bool {
        self.silent_ticks.fetch_add(1, Ordering::Relaxed) < SILENT_TICKS_MAX
    }
}

/// Runs the heartbeat timer of all replicas in `registry` forever. Every `heartbeat` interval, leaders send
/// heartbeats, and followers that hear from no leader get their election timer turned on.
pub async fn run_heartbeat_timer(registry: Registry, heartbeat: Duration) {
    let mut ticks = interval(heartbeat);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut distant = Vec::new();
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            () = renew_heartbeats(&mut distant, heartbeat), if !distant.is_empty() => continue,
        }
        registry.count_tick();
        let replicas = registry.all();
        let late = if distant.is_empty() { heartbeat * 5 / 4 } else { heartbeat };
        distant = replicas
            .iter()
            .map(|hosted| &hosted.raft)
            .filter(|raft| raft.awaits_quorum(late))
            .cloned()
            .collect();
        // The timeout keeps one stuck replica from delaying the next heartbeats of the others.
        let _ = timeout(heartbeat, join_all(replicas.iter().map(tick))).await;
    }
}

/// Keeps the next heartbeats of these leaders fresh, while their followers take longer than `heartbeat` to answer.
/// openraft sends one at a time, and dates the answer by the heartbeat's trigger, however long it then had to wait.
async fn renew_heartbeats(distant: &mut Vec<Arc<dyn RaftHandle>>, heartbeat: Duration) {
    sleep(RENEWAL_INTERVAL).await;
    distant.retain(|raft| raft.awaits_quorum(heartbeat));
    join_all(distant.iter().map(|raft| raft.heartbeat())).await;
}

async fn tick(hosted: &LocalReplica) {
    let leads = hosted.raft.leads();
    let seen = hosted.leader_contact.tick();
    hosted.raft.set_ticking(!leads && !seen);
    if leads {
        hosted.raft.heartbeat().await;
    }
}

#[cfg(test)]
mod tests {
    use topology::GroupId;

    use std::sync::{Arc, atomic::AtomicBool};

    use futures::{
        FutureExt, StreamExt,
        future::{BoxFuture, pending},
        stream::{self, BoxStream},
    };
    use openraft::{
        errors::{Fatal, RaftError},
        raft::{SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse},
    };

    use super::*;
    use crate::{
        network::{
            codec::{Append, AppendResult},
            handle::{Leadership, RaftHandle},
        },
        types::{LogId, NodeId, Snapshot, TypeConfig, Vote},
    };

    type Call<T, E = RaftError<TypeConfig>> = BoxFuture<'static, Result<T, E>>;

    /// A fake replica that records heartbeats and timer switches, and never replies to requests.
    #[derive(Default)]
    struct Replica {
        leads: AtomicBool,
        is_ticking: AtomicBool,
        heartbeats: AtomicU32,
    }

    impl RaftHandle for Replica {
        fn leads(&self) -> bool {
            self.leads.load(Ordering::Relaxed)
        }

        fn awaits_quorum(&self, _: Duration) -> bool {
            false
        }

        fn heartbeat_pause(&self, _: Duration) -> Option<Duration> {
            None
        }

        fn leadership(&self) -> Option<Leadership> {
            None
        }

        fn store_of(&self, _: NodeId) -> Option<u64> {
            None
        }

        fn applied(&self) -> Option<LogId> {
            None
        }

        fn apply_up_to(&self, _: Option<LogId>) -> BoxFuture<'_, ()> {
            pending().boxed()
        }

        fn set_ticking(&self, on: bool) {
            self.is_ticking.store(on, Ordering::Relaxed);
        }

        fn heartbeat(&self) -> BoxFuture<'_, ()> {
            self.heartbeats.fetch_add(1, Ordering::Relaxed);
            async {}.boxed()
        }

        fn stream_append(
            &self,
            _: BoxStream<'static, Append>,
        ) -> BoxStream<'static, Result<AppendResult, Fatal<TypeConfig>>> {
            stream::pending().boxed()
        }

        fn vote(&self, _: VoteRequest<TypeConfig>) -> Call<VoteResponse<TypeConfig>> {
            pending().boxed()
        }

        fn pre_vote(&self, _: VoteRequest<TypeConfig>) -> Call<VoteResponse<TypeConfig>> {
            pending().boxed()
        }

        fn transfer_leader(
            &self,
            _: TransferLeaderRequest<TypeConfig>,
        ) -> Call<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
            pending().boxed()
        }

        fn install_snapshot(
            &self,
            _: Vote,
            _: Snapshot,
        ) -> Call<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
            pending().boxed()
        }
    }

    #[tokio::test]
    async fn only_a_replica_without_leader_contact_ticks() {
        let (replica, registry) = (Arc::new(Replica::default()), Registry::default());
        registry.insert(GroupId(7), 1, replica.clone(), None);
        let hosted = registry.get(GroupId(7), 1).expect("hosted");
        let is_ticking_after_a_tick = async || {
            tick(&hosted).await;
            replica.is_ticking.load(Ordering::Relaxed)
        };
        assert!(is_ticking_after_a_tick().await, "it was just started");
        hosted.leader_contact.record();
        assert!(!is_ticking_after_a_tick().await);
        assert!(!is_ticking_after_a_tick().await, "a heartbeat may be a little late");
        assert!(is_ticking_after_a_tick().await);
        hosted.leader_contact.record();
        assert!(!is_ticking_after_a_tick().await);
        assert_eq!(replica.heartbeats.load(Ordering::Relaxed), 0);

        replica.leads.store(true, Ordering::Relaxed);
        for ticks in 1..5 {
            assert!(!is_ticking_after_a_tick().await);
            assert_eq!(replica.heartbeats.load(Ordering::Relaxed), ticks);
        }
        replica.leads.store(false, Ordering::Relaxed);
        assert!(is_ticking_after_a_tick().await, "nobody was heard while it led");
    }
}
