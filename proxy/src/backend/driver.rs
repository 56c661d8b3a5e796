//! Connects a worker's pure router to the outside: feeds it the time, topologies and replies, and carries out
//! its effects.
//!
//! Invariant: the router is never borrowed while a reply target is called, so a target may submit further
//! commands.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashMap},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use commands::wire::{self, LongReply};
use daemon::env::Env;
use proto::v1::{Batch, BatchReply, Changed, DataReply, DataRequest, LeaderHint};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use topology::{GroupId, StoreId};

use super::{
    Hooks, long_replies,
    node::Node,
    one_shot::{Lost, OneShots},
    router::{BatchId, BatchRouter, Effects, Limits, Numbered, Sequencer},
    vital::spawn_vital,
};
use crate::{
    backend_api::{ClientId, Delay, RunCounts, Sink, deliver},
    routing::{Topologies, Topology},
    transport::Contact,
};

/// The interval at which a worker with no pending commands checks its timers.
const IDLE_TICK: Duration = Duration::from_millis(500);

/// The source of the router's timestamps, which are milliseconds since the worker started.
pub(super) struct Clock {
    start: Instant,
    recent_ms: Cell<u64>,
}

impl Clock {
    pub fn now_ms(&self) -> u64 {
        self.advance_to(Instant::now())
    }

    /// Returns the last reading of the clock. While commands are pending a timer keeps it recent, so that
    /// submitting a command need not read the clock.
    pub fn recent_ms(&self) -> u64 {
        self.recent_ms.get()
    }

    fn advance_to(&self, now: Instant) -> u64 {
        let now_ms = now.duration_since(self.start).as_millis() as u64;
        self.recent_ms.set(now_ms);
        now_ms
    }
}

/// The group of a one-shot batch, and the store that it was sent to, if any.
type Destination = (GroupId, Option<StoreId>);

/// The state that the backend's tasks on one worker share.
pub(super) struct Driver {
    pub env: Env,
    pub clock: Clock,
    pub router: RefCell<BatchRouter<Numbered<Sink>>>,
    pub sequencer: RefCell<Sequencer<Sink>>,
    /// Notified when the sequencer has runs to plan.
    pub runs_due: Notify,
    pub one_shots: RefCell<OneShots>,
    /// The arrival time of the message whose replies are being delivered, if a delivery is in progress.
    pub replies_arrived_at: Cell<Option<Instant>>,
    /// Notified when congestion may have ended.
    pub uncongested: Notify,
    /// The time for which this worker's barriers may let writes wait, and true if the last attempt has missed a leader.
    pub barrier_limit: Cell<Duration>,
    pub misses_leader: Cell<bool>,
    hooks: Hooks,
    nodes: RefCell<HashMap<StoreId, Rc<Node>>>,
    /// An empty `Effects` whose buffers are reused, to avoid allocations.
    spare_effects: RefCell<Effects<Numbered<Sink>>>,
    /// A second receiver of topologies, for `catch_up`, which cannot wait until the task that follows the
    /// topology runs.
    topologies: RefCell<Topologies>,
    /// The store that leads each group, as meta last reported.
    reported_leaders: RefCell<HashMap<GroupId, StoreId>>,
    /// The store that last answered a probe as the leader of each group.
    answering_leaders: RefCell<HashMap<GroupId, StoreId>>,
    /// The signals on which one-shot batches wait for news of their group, by the store that they are at.
    superseded: RefCell<BTreeMap<Destination, Rc<Notify>>>,
    /// Notified after this worker has switched to a newer topology.
    pub topology_changed: Notify,
    /// Notified when a stream has ended that had delivered messages.
    pub stream_broke: Notify,
    /// Notified when the router's next timer may be due earlier than was last computed.
    timer_changed: Notify,
}

impl Driver {
    /// Creates the driver, and spawns the tasks that run its timers, plan runs and follow the topology.
    pub fn start(env: Env, topologies: Topologies, limits: Limits, hooks: Hooks) -> Rc<Self> {
        let driver = Rc::new(Self {
            clock: Clock { start: Instant::now(), recent_ms: Cell::new(0) },
            router: RefCell::new(BatchRouter::new(limits, env.entropy.next_u64())),
            sequencer: RefCell::default(),
            runs_due: Notify::new(),
            env,
            one_shots: RefCell::default(),
            replies_arrived_at: Cell::default(),
            uncongested: Notify::new(),
            barrier_limit: Cell::default(),
            misses_leader: Cell::default(),
            hooks,
            nodes: RefCell::default(),
            spare_effects: RefCell::default(),
            topologies: RefCell::new(topologies.clone()),
            reported_leaders: RefCell::default(),
            answering_leaders: RefCell::default(),
            superseded: RefCell::default(),
            topology_changed: Notify::new(),
            stream_broke: Notify::new(),
            timer_changed: Notify::new(),
        });
        spawn_vital(driver.clone().run_timers());
        spawn_vital(driver.clone().plan_runs());
        spawn_vital(driver.clone().follow_topology(topologies));
        driver
    }

    /// Returns the RPC address (host:port) of a store.
    pub fn address(&self, store: StoreId) -> Option<Arc<str>> {
        self.router.borrow().routes().address(store).cloned()
    }

    /// Waits until the topology no longer lists `store` at `address`. The stream must then be closed, because
    /// another storage node may be listening at the old address.
    pub async fn address_changed(&self, store: StoreId, address: &Option<Arc<str>>) {
        loop {
            let changed = self.topology_changed.notified();
            if self.address(store) != *address {
                return;
            }
            changed.await;
        }
    }

    /// Returns true if a batch is ready to be sent to `store`.
    pub fn has_batches_for(&self, store: StoreId) -> bool {
        self.one_shots.borrow().has_batches_for(store)
            || self.router.borrow().has_batches_for(self.clock.now_ms(), store)
    }

    /// Builds the next message for `store` from the batches that are ready, or returns `None` if none is.
    pub fn collect(&self, store: StoreId) -> Option<DataRequest> {
        self.router.borrow_mut().busy_after_ms = self.hooks.script_events.busy_after_ms();
        let mut batches = self.router.borrow_mut().collect(self.clock.now_ms(), store);
        let mut one_shots = self.one_shots.borrow_mut();
        for batch in batches.iter_mut().filter(|batch| batch.seq > 0) {
            batch.finished_sessions = one_shots.take_finished_sessions(GroupId(batch.group));
        }
        self.hooks.gates.attach_demands(&mut batches);
        batches.extend(one_shots.collect(store));
        if batches.is_empty() {
            return None;
        }
        let limits = (self.hooks.encoding_limits)();
        let shows_calls = self.hooks.script_events.wants_calls();
        let audited_keys = self.hooks.script_events.audited_keys();
        for batch in &mut batches {
            batch.limits.clone_from(&limits);
            batch.shows_calls = shows_calls;
            batch.audited_keys.clone_from(&audited_keys);
        }
        if self.router.borrow().routes().shared_maxmemory().is_some() {
            self.hooks.allowances.attach(&mut batches);
        }
        Some(DataRequest { batches, ..DataRequest::default() })
    }

    /// Handles one message from a storage node, and delivers its replies.
    pub fn received(self: &Rc<Self>, message: DataReply) {
        let now = Instant::now();
        let now_ms = self.clock.advance_to(now);
        for reply in &message.replies {
            reply.memory_use.iter().for_each(|used| self.hooks.allowances.record(*used, now));
            reply.lenders_use.iter().for_each(|used| self.hooks.allowances.record_of_lender(*used, now));
        }
        message.replies.iter().for_each(|reply| self.track_one_shot(reply));
        {
            let mut router = self.router.borrow_mut();
            let mut one_shots = self.one_shots.borrow_mut();
            for running in &message.running {
                let sender = running.own.as_ref().and_then(|script| router.sender_of(script));
                self.hooks.script_events.script_running(running, sender);
                if !running.is_job {
                    router.script_running(now_ms, GroupId(running.group));
                }
            }
            for waiting in message.waiting {
                router.batch_waits(now_ms, waiting);
            }
            for reply in message.replies.into_iter().filter_map(|reply| one_shots.reply(reply)) {
                router.reply(now_ms, reply);
            }
            for running in message.running.iter().filter(|running| !running.is_job) {
                router.busy_after_ms = self.hooks.script_events.busy_after_ms();
                router.fail_behind_script(now_ms, running);
            }
        }
        message.work_limits.into_iter().for_each(|limit| self.hooks.gates.set_limit(limit));
        self.replies_arrived_at.set(Some(now));
        self.apply_effects_with(true, message.changes);
        self.replies_arrived_at.set(None);
    }

    /// Reports the keys that a one-shot batch has read for a tracking client. Their invalidations may be in the same message.
    fn track_one_shot(&self, reply: &BatchReply) {
        let client = self.one_shots.borrow().tracking_client(reply.id);
        match (client.zip(self.hooks.tracking.as_ref()), &reply.reads) {
            (Some((client, tracking)), Some(reads)) => {
                wire::reads(reads).for_each(|(_, key)| tracking.key_read(client, key))
            }
            (Some((client, tracking)), None) => tracking.read_untracked(client),
            (None, _) => {}
        }
    }

    /// Charges a client's gate with the time that a leader has spent on its one-shot batch.
    pub fn charge(&self, client: ClientId, reply: &BatchReply) {
        self.hooks
            .gates
            .executed(client, reply.times.map_or(0, |times| u64::from(times.execution_us) * 1000));
    }

    /// Handles the end of the stream to `store`. `has_received` is true if the stream had delivered any
    /// message.
    pub fn disconnected(self: &Rc<Self>, store: StoreId, has_received: bool) {
        if has_received {
            self.invalidate_caches();
            self.stream_broke.notify_waiters();
        }
        self.one_shots.borrow_mut().disconnected(store);
        self.router.borrow_mut().disconnected(self.clock.now_ms(), store);
        self.apply_effects(true);
    }

    /// Carries out the router's pending effects: wakes streams, resets the timer and delivers replies.
    pub fn apply_effects(self: &Rc<Self>, flush: bool) {
        self.apply_effects_with(flush, Vec::new());
    }

    /// Carries out the router's pending effects, and reports the cache invalidations (`changes`) that arrived
    /// with the replies.
    fn apply_effects_with(self: &Rc<Self>, flush: bool, changes: Vec<Changed>) {
        let Hooks { gates, tracking, script_events, .. } = &self.hooks;
        let mut effects = self.spare_effects.take();
        {
            let mut router = self.router.borrow_mut();
            let mut sequencer = self.sequencer.borrow_mut();
            sequencer.settle(&mut router, self.clock.recent_ms());
            router.take_effects(&mut effects);
            if sequencer.is_due() {
                self.runs_due.notify_one();
            }
        }
        for store in effects.wake.drain(..) {
            self.node(store).wake();
        }
        if std::mem::take(&mut effects.reset_timer) {
            self.timer_changed.notify_one();
        }
        if let Some(tracking) = tracking {
            effects.tracked_reads.drain(..).for_each(|(client, key)| tracking.key_read(client, &key));
        }
        effects.side_effects.drain(..).for_each(|side_effects| script_events.side_effects(side_effects));
        effects.denied.drain(..).for_each(|(client, call)| script_events.denied(client, &call));
        effects.audited.drain(..).for_each(|(client, call)| script_events.audited(client, &call));
        effects.call_counts.drain(..).for_each(|(client, calls)| script_events.called(client, calls));
        effects.delays.drain(..).for_each(|(client, delay)| script_events.delayed(client, delay));
        if self.replies_arrived_at.get().is_none() {
            effects
                .replies
                .iter()
                .for_each(|(to, _)| script_events.delayed(to.sink.client, Delay::Unanswered));
        }
        let replies = effects.replies.drain(..).filter_map(|(Numbered { sink, .. }, result)| {
            gates.executed(sink.client, sink.execution_ns);
            let Some(long) = result.as_deref().ok().and_then(LongReply::decode) else {
                return Some((sink, result));
            };
            sink.to.relay(sink.token, long_replies::fetch(self, long));
            None
        });
        // Invalidations follow the replies, because some replies contain the values from before the change.
        deliver(replies, flush, || {
            if let Some(tracking) = tracking {
                effects.untracked_clients.drain(..).for_each(|client| tracking.read_untracked(client));
                changes.into_iter().for_each(|changed| tracking.keys_changed(changed));
            }
        });
        self.spare_effects.replace(effects);
        if flush && !self.router.borrow().is_congested(false) {
            self.uncongested.notify_waiters();
        }
    }

    /// Sends a batch to `store` once, bypassing the router and its retries, and waits for the reply.
    pub async fn send_once(self: &Rc<Self>, store: StoreId, batch: Batch) -> Result<BatchReply, Lost> {
        self.send_for(None, store, batch).await
    }

    /// Sends a batch like [`Self::send_once`], whose reads are tracked if it is of a `tracking_client`.
    pub async fn send_for(
        self: &Rc<Self>,
        tracking_client: Option<ClientId>,
        store: StoreId,
        batch: Batch,
    ) -> Result<BatchReply, Lost> {
        let (id, reply) = self.one_shots.borrow_mut().send(store, batch, tracking_client);
        let _guard = OneShotGuard { driver: self, id };
        self.node(store).wake();
        reply.await.unwrap_or(Err(Lost))
    }

    /// Waits until a store other than `store` answers a probe as the leader of `group`, and returns that store.
    pub async fn other_leader(&self, group: GroupId, store: Option<StoreId>) -> StoreId {
        let signal = self.superseded.borrow_mut().entry((group, store)).or_default().clone();
        loop {
            signal.notified().await;
            let leader = self.answering_leaders.borrow().get(&group).copied();
            if let Some(leader) = leader.filter(|&leader| Some(leader) != store) {
                return leader;
            }
        }
    }

    /// Handles a change of the process's contact with `group`.
    pub fn contact_changed(self: &Rc<Self>, group: GroupId, contact: &Contact) {
        self.router.borrow_mut().contact_changed(self.clock.now_ms(), group, contact);
        match contact {
            Contact::Led { leader, .. } => {
                let old = self.answering_leaders.borrow_mut().insert(group, *leader);
                if old.is_some_and(|old| old != *leader) {
                    self.invalidate_caches();
                }
                let mut signals = self.superseded.borrow_mut();
                signals.retain(|_, signal| Rc::strong_count(signal) > 1);
                let of_group = signals.range((group, None)..).take_while(|((of, _), _)| *of == group);
                let elsewhere = of_group.filter(|((_, store), _)| *store != Some(*leader));
                elsewhere.for_each(|(_, signal)| signal.notify_waiters());
            }
            Contact::Broken { .. } | Contact::Silent | Contact::Busy => {}
            // TCP retransmits ever more rarely, so an old stream would stay stuck for seconds after the repair.
            Contact::CutOff { unreachable } => {
                self.hooks.allowances.forget(group);
                let nodes = self.nodes.borrow();
                unreachable.iter().filter_map(|store| nodes.get(store)).for_each(|node| node.give_up());
            }
        }
        self.apply_effects(true);
    }

    /// Returns the connection to `store`, and spawns its task on first use.
    fn node(self: &Rc<Self>, store: StoreId) -> Rc<Node> {
        let mut nodes = self.nodes.borrow_mut();
        let node = nodes.entry(store).or_insert_with(|| {
            let node = Node::new(store);
            spawn_vital(node.clone().run(self.clone()));
            node
        });
        node.clone()
    }

    async fn run_timers(self: Rc<Self>) {
        loop {
            let now_ms = self.clock.now_ms();
            let next_ms = self.router.borrow().next_timer_ms(now_ms);
            let delay = next_ms.map_or(IDLE_TICK, |at| Duration::from_millis(at.saturating_sub(now_ms)));
            tokio::select! {
                () = sleep(delay) => {}
                () = self.timer_changed.notified() => {}
            }
            self.router.borrow_mut().tick(self.clock.now_ms());
            self.cancel_unawaited_jobs();
            self.sequencer.borrow_mut().wake_stalled();
            self.hooks.gates.tick(self.clock.recent_ms());
            self.apply_effects(true);
        }
    }

    fn cancel_unawaited_jobs(&self) {
        let cancellations = self.router.borrow().cancellations();
        cancellations.into_iter().for_each(|(store, batch)| self.send_unawaited(store, batch));
    }

    /// Sends a batch once, and ignores its reply. An earlier batch must have gone to the same store.
    pub fn send_unawaited(&self, store: StoreId, batch: Batch) {
        let (id, _) = self.one_shots.borrow_mut().send(store, batch, None);
        self.one_shots.borrow_mut().forget(id);
        self.nodes.borrow().get(&store).into_iter().for_each(|node| node.wake());
    }

    async fn plan_runs(self: Rc<Self>) {
        loop {
            self.runs_due.notified().await;
            let counts = {
                let mut sequencer = self.sequencer.borrow_mut();
                sequencer.plan(&mut self.router.borrow_mut(), self.clock.now_ms());
                std::mem::take(&mut sequencer.counts)
            };
            if counts != RunCounts::default() {
                self.hooks.script_events.runs_sent(counts);
            }
            // The replies of a double read are delivered from here, and are no sign of a missing leader.
            self.replies_arrived_at.set(Some(Instant::now()));
            self.apply_effects(true);
            self.replies_arrived_at.set(None);
        }
    }

    async fn follow_topology(self: Rc<Self>, mut topologies: Topologies) {
        loop {
            self.switch_topology(topologies.newest());
            if !topologies.changed().await {
                return;
            }
        }
    }

    /// Switches to the newest topology immediately, if the process has a newer one than this worker.
    pub fn catch_up(self: &Rc<Self>) {
        let Some(topology) = self.topologies.borrow_mut().take_update() else { return };
        if topology.routes.version > self.router.borrow().routes().version {
            self.switch_topology(topology);
        }
    }

    fn switch_topology(self: &Rc<Self>, Topology { routes, leaders, .. }: Topology) {
        self.invalidate_caches_on_new_leader(&leaders);
        self.hooks.allowances.follow(&routes.state);
        {
            let mut router = self.router.borrow_mut();
            if !router.routes().is_known() {
                // The first topology brings the ACL users, so clients that turn out to need a password have
                // just been closed.
                router
                    .expire_closed(self.clock.now_ms(), |client| self.hooks.script_events.is_closed(client));
            }
            router.routes_changed(self.clock.now_ms(), routes);
            router.leaders_reported(self.clock.now_ms(), &leaders);
        }
        self.topology_changed.notify_waiters();
        self.apply_effects(true);
    }

    /// Invalidates client-side caches if meta reports a new leader for a group: an old leader that hangs
    /// cannot report that it was replaced.
    fn invalidate_caches_on_new_leader(&self, hints: &[LeaderHint]) {
        let mut leaders = self.reported_leaders.borrow_mut();
        let mut has_changed = false;
        for hint in hints {
            let leader = StoreId(hint.store_id);
            has_changed |= leaders.insert(GroupId(hint.group), leader).is_some_and(|old| old != leader);
        }
        if has_changed {
            self.invalidate_caches();
        }
    }

    fn invalidate_caches(&self) {
        if let Some(tracking) = &self.hooks.tracking {
            tracking.invalidations_lost();
        }
    }
}

/// A guard that unregisters a one-shot batch when its caller stops waiting for the reply.
struct OneShotGuard<'a> {
    driver: &'a Driver,
    id: BatchId,
}

impl Drop for OneShotGuard<'_> {
    fn drop(&mut self) {
        self.driver.one_shots.borrow_mut().forget(self.id);
    }
}
