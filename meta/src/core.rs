//! The state that the services and background tasks of a meta node share.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use daemon::env::Env;
use parking_lot::Mutex;
use proto::v1::LeaderHint;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until},
};
use topology::{ClusterState, StoreId, Version};

use crate::{
    activity::Activity,
    consensus::{Consensus, ProposeError},
    machine::{LibraryWatch, States, Watches},
    proposal::{Proposal, ProposalResult},
    tracker::Tracker,
};

/// One uninterrupted period in which this node is the confirmed leader of meta.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub term: u64,
    /// A counter that distinguishes several periods of leadership within one Raft term.
    pub number: u64,
    pub begun: Instant,
    /// The latest time after which a quorum has confirmed this leadership. Only moves forward.
    pub confirmed: Instant,
}

impl Leadership {
    pub fn is_same(&self, other: &Option<Self>) -> bool {
        other.is_some_and(|other| other.number == self.number)
    }
}

pub(crate) struct Core {
    pub env: Env,
    pub consensus: Consensus,
    pub states: States,
    /// The cluster state as sent to storage nodes, without proxies, and with users only for backups.
    pub store_states: States,
    pub libraries: LibraryWatch,
    /// The leader's record of heartbeats and leases. The lock is held briefly and never across an await.
    pub tracker: Mutex<Tracker>,
    /// The reports of all processes. The lock is held briefly and never across an await.
    pub activity: Mutex<Activity>,
    /// Notified of each report.
    pub reported: Notify,
    pub leadership: watch::Sender<Option<Leadership>>,
    pub hints: watch::Sender<Arc<Vec<LeaderHint>>>,
    /// A counter that increases whenever a node acknowledges a newer version, to wake the requests that wait
    /// for that.
    pub acks: watch::Sender<u64>,
    /// Wakes the leader's loop to run the reconciler.
    pub reconcile: Notify,
    /// Wakes the leader's loop to confirm leadership at once, because a new proxy waits for its first lease.
    pub confirm: Notify,
    pub apply_timeout: Duration,
    /// True in manual bootstrap mode, where a new proxy starts without knowing any other proxy.
    pub manual: bool,
}

/// The reason why a committed change is not known to have taken effect on all nodes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PropagationError {
    LeadershipLost,
    Timeout,
}

impl Core {
    pub fn new(
        env: Env,
        consensus: Consensus,
        watches: Watches,
        tracker: Tracker,
        apply_timeout: Duration,
        manual: bool,
    ) -> Self {
        Self {
            env,
            consensus,
            states: watches.states,
            store_states: watches.store_states,
            libraries: watches.libraries,
            tracker: Mutex::new(tracker),
            activity: Mutex::default(),
            reported: Notify::new(),
            leadership: watch::Sender::new(None),
            hints: watch::Sender::default(),
            acks: watch::Sender::default(),
            reconcile: Notify::new(),
            confirm: Notify::new(),
            apply_timeout,
            manual,
        }
    }

    /// Returns the current period of leadership, or `None` if this node is not the confirmed leader.
    pub fn leadership(&self) -> Option<Leadership> {
        *self.leadership.borrow()
    }

    /// Proposes a change and waits until this node has applied it. A successful proposal also confirms
    /// leadership as of the time of the call, because any later leader that has the entry is elected after
    /// that time.
    pub async fn propose(&self, proposal: &Proposal, wait: Duration) -> Result<ProposalResult, ProposeError> {
        let asked = Instant::now();
        let begun = self.leadership();
        let answer = self.consensus.propose(proposal, wait).await?;
        self.leadership.send_if_modified(|leadership| {
            if begun.is_some_and(|begun| begun.is_same(leadership))
                && let Some(leadership) = leadership
            {
                leadership.confirmed = leadership.confirmed.max(asked);
            }
            // Do not notify the watch sessions: they renew leases when they send the new state.
            false
        });
        Ok(answer)
    }

    /// Returns the stores from which this leader has had no heartbeat recently.
    pub fn silent_stores(&self) -> BTreeSet<StoreId> {
        let published = self.states.borrow().clone();
        self.tracker.lock().silent_stores(&published.state, Instant::now())
    }

    /// Waits until no proxy can answer from a cluster state older than `version`: each proxy has acknowledged
    /// that version, or its lease has expired. If `stores` is true, also waits for the connected storage
    /// nodes to acknowledge it.
    pub async fn wait_for_version(
        &self,
        version: Version,
        stores: bool,
        leadership: &Leadership,
        deadline: Instant,
    ) -> Result<(), PropagationError> {
        // Storage nodes are never sent a version that only affects proxies, so wait for the last version that
        // they were sent.
        let store_version = self.store_states.borrow().state.version.min(version);
        self.wait_until_up_to_date(leadership, deadline, |tracker, state, now| {
            tracker.sync(state, now);
            let proxies = tracker.outdated_until(version, now);
            let stores = stores.then(|| tracker.stores_outdated_until(store_version, now)).flatten();
            proxies.into_iter().chain(stores).min()
        })
        .await
    }

    /// Waits until the current function libraries are in the log of every group that serves slots. Any later
    /// function call, through any proxy, then finds these libraries or newer ones.
    pub async fn wait_for_libraries(
        &self,
        leadership: &Leadership,
        deadline: Instant,
    ) -> Result<(), PropagationError> {
        let version = self.libraries.borrow().version;
        self.wait_until_up_to_date(leadership, deadline, |tracker, state, _| {
            (!tracker.have_libraries(version, state)).then_some(deadline)
        })
        .await
    }

    /// Waits until `outdated` returns `None`, meaning that all nodes are up to date. Otherwise `outdated`
    /// returns the latest time at which to check again.
    async fn wait_until_up_to_date(
        &self,
        leadership: &Leadership,
        deadline: Instant,
        outdated: impl Fn(&mut Tracker, &ClusterState, Instant) -> Option<Instant>,
    ) -> Result<(), PropagationError> {
        let mut acks = self.acks.subscribe();
        let mut leaderships = self.leadership.subscribe();
        loop {
            acks.mark_unchanged();
            if !leadership.is_same(&leaderships.borrow_and_update()) {
                return Err(PropagationError::LeadershipLost);
            }
            let now = Instant::now();
            let state = self.states.borrow().clone();
            let check_at = outdated(&mut self.tracker.lock(), &state.state, now);
            let Some(check_at) = check_at else { return Ok(()) };
            if now >= deadline {
                return Err(PropagationError::Timeout);
            }
            tokio::select! {
                _ = acks.changed() => {}
                _ = leaderships.changed() => {}
                () = sleep_until(check_at.min(deadline)) => {}
            }
        }
    }
}
