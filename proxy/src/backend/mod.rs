//! The proxy's backend: takes commands from connections, routes them to storage nodes, and delivers the
//! replies.
//!
//! ```text
//! connection ─ submit ─► session (pure) ─ collect ─► stream to each storage node
//!      ▲                    │    ▲                          │
//!      └── reply, flush ────┘    └──────── reply ───────────┘
//! meta link (one per process) ── topologies ─► session, CLUSTER commands
//! ```
//!
//! Each worker thread has its own `Backend`; workers share only [`Topologies`]. Invariant: the router is
//! never borrowed while a reply target is called, so a target may submit further commands.

mod announced;
mod attempts;
mod bound;
mod link;
mod node;
mod routes;
mod session;
mod stream_error;
#[cfg(test)]
mod tests;
mod topologies;
mod urgent;
mod waiting;

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use daemon::env::Env;
use proto::{
    OwnCluster,
    v1::{Batch, BatchReply, Changed, DataReply, LeaderHint},
};
use tokio::{
    sync::Notify,
    task::spawn_local,
    time::{Instant, sleep},
};
use topology::{GroupId, Namespaces, Slot, StoreId};

pub use self::{
    announced::{Announced, Relation},
    link::{LinkOptions, link},
    routes::{RoutedGroup, Routes, replica_after},
    session::{Heard, Limits},
    stream_error::StreamError,
    topologies::{Topologies, Topology},
};
use self::{
    attempts::{Attempts, Lost},
    node::Node,
    session::{Effects, Origin, Session},
};
use crate::backend_api::{
    Answer, Caches, End, Notices, Outgoing, ReplyTarget, RouteError, Sink, Submit, Wait,
};
use crate::settings::Small;

/// The interval at which a worker with no pending commands checks its timers.
const IDLE_TICK: Duration = Duration::from_millis(500);

impl Origin for Sink {
    fn origin(&self) -> u64 {
        self.origin
    }

    fn late(&self, command: &[u8]) {
        self.to.late(self.token, command);
    }
}

/// A handle to the backend of one worker; cheap to clone.
#[derive(Clone)]
pub struct Backend {
    core: Rc<Core>,
}

impl Backend {
    /// Spawns the backend's tasks on the current `LocalSet`. They run until the `LocalSet` ends.
    pub fn start(
        env: Env,
        topologies: Topologies,
        limits: Limits,
        small: Arc<Small>,
        caches: Option<Rc<dyn Caches>>,
        notices: Rc<dyn Notices>,
    ) -> Self {
        let seed = env.entropy.next_u64();
        let core = Rc::new(Core {
            env,
            start: Instant::now(),
            recently_ms: Cell::new(0),
            came_at: Cell::default(),
            session: RefCell::new(Session::new(limits, seed)),
            news: RefCell::new(topologies.clone()),
            nodes: RefCell::new(HashMap::new()),
            spare: RefCell::new(Effects::default()),
            adopted: Notify::new(),
            rearm: Notify::new(),
            relief: Notify::new(),
            small,
            caches,
            notices,
            leaders: RefCell::default(),
            attempts: RefCell::default(),
            finished: RefCell::default(),
        });
        spawn_local(core.clone().keep_time());
        spawn_local(core.clone().follow(topologies));
        Self { core }
    }

    /// Returns true if so much is queued that the proxy should pause reading from a client. The threshold is
    /// lower for a client that already `waits` for replies.
    pub fn is_congested(&self, waits: bool) -> bool {
        self.core.session.borrow().is_congested(waits)
    }

    /// Waits until the backend is no longer congested, so that all clients may be read again.
    pub async fn relief(&self) {
        while self.is_congested(true) {
            self.core.relief.notified().await;
        }
    }

    /// Returns which groups have been replying to this worker and which have not.
    pub fn heard(&self) -> Heard {
        self.core.session.borrow().heard(self.core.now_ms())
    }

    /// Returns the routing table that this worker currently uses.
    pub fn routes(&self) -> Arc<Routes> {
        self.core.session.borrow().routes().clone()
    }
}

impl Submit for Backend {
    fn submit(&self, command: Outgoing<'_>, sink: Sink) {
        let mut session = self.core.session.borrow_mut();
        if session.waiting_bytes() == 0 {
            self.core.now_ms();
        }
        session.submit(self.core.recently_ms.get(), &command, sink);
        if session.has_effects() {
            drop(session);
            self.core.act(false);
        }
    }

    fn group_of(&self, slot: Slot) -> Option<GroupId> {
        self.core.session.borrow().routes().group_of(slot)
    }

    fn groups(&self) -> Vec<GroupId> {
        self.core.session.borrow().routes().serving().map(|group| group.id).collect()
    }

    fn namespaces(&self) -> Option<Arc<Namespaces>> {
        self.core.session.borrow().routes().namespaces().cloned()
    }

    fn with_announced(&self, look: &mut dyn FnMut(&Announced)) {
        let session = self.core.session.borrow();
        if session.routes().is_known() {
            look(session.routes().announced());
        }
    }

    fn wait(&self, slot: Slot, command: Bytes, writes: bool, end: End) -> Wait {
        Box::pin(waiting::Waiting::new(self.core.clone(), slot, writes).run(command, end))
    }

    fn ask_urgently(&self, group: GroupId, command: Bytes) -> Answer {
        Box::pin(urgent::ask(self.core.clone(), group, command))
    }

    fn is_congested(&self, waits: bool) -> bool {
        Backend::is_congested(self, waits)
    }

    fn replies_came_at(&self) -> Option<Instant> {
        self.core.came_at.get()
    }

    fn catch_up(&self) {
        let Some(topology) = self.core.news.borrow_mut().take_news() else { return };
        if topology.routes.version > self.routes().version {
            self.core.adopt(topology);
        }
    }
}

/// The state that the backend's tasks on one worker share.
struct Core {
    env: Env,
    /// The instant from which the router's millisecond timestamps are counted.
    start: Instant,
    /// The cached result of the last clock reading, in milliseconds. While commands are pending a timer keeps
    /// it recent, so submitting a command need not read the clock.
    recently_ms: Cell<u64>,
    /// The arrival time of the message whose replies are being delivered, if a delivery is in progress.
    came_at: Cell<Option<Instant>>,
    session: RefCell<Session<Sink>>,
    /// A second receiver of topologies, for `catch_up`, which cannot wait until the task that follows the
    /// topology runs.
    news: RefCell<Topologies>,
    nodes: RefCell<HashMap<StoreId, Rc<Node>>>,
    /// An empty `Effects` whose buffers are reused, to avoid allocations.
    spare: RefCell<Effects<Sink>>,
    /// Notified after this worker has switched to a newer topology.
    adopted: Notify,
    /// Notified when the router's next timer may be due earlier than was last computed.
    rearm: Notify,
    /// Notified when congestion may have ended.
    relief: Notify,
    /// The size limits of the compact encoding of collections, which are sent with each batch.
    small: Arc<Small>,
    /// The receiver of events for client-side caching (CLIENT TRACKING).
    caches: Option<Rc<dyn Caches>>,
    /// The receiver of the script reports that storage nodes send along with replies.
    notices: Rc<dyn Notices>,
    /// The store that leads each group, as meta last reported.
    leaders: RefCell<HashMap<u64, u64>>,
    attempts: RefCell<Attempts>,
    /// The session ids of completed blocking commands, by group. The next write batch tells the group that it
    /// may forget them.
    finished: RefCell<HashMap<GroupId, Vec<u64>>>,
}

impl Core {
    fn env(&self) -> &Env {
        &self.env
    }

    fn now_ms(&self) -> u64 {
        self.note_time(Instant::now())
    }

    fn note_time(&self, now: Instant) -> u64 {
        let now_ms = now.duration_since(self.start).as_millis() as u64;
        self.recently_ms.set(now_ms);
        now_ms
    }

    fn address(&self, store: StoreId) -> Option<Arc<str>> {
        self.session.borrow().routes().address(store).cloned()
    }

    /// Waits until the topology no longer lists `store` at `address`. The stream must then be closed, because
    /// another storage node may be listening at the old address.
    async fn has_moved(&self, store: StoreId, address: &Option<Arc<str>>) {
        loop {
            let adopted = self.adopted.notified();
            if self.address(store) != *address {
                return;
            }
            adopted.await;
        }
    }

    fn cluster(&self) -> OwnCluster {
        self.session.borrow().routes().cluster()
    }

    fn wants(&self, store: StoreId) -> bool {
        self.attempts.borrow().wants(store) || self.session.borrow().wants(self.now_ms(), store)
    }

    fn collect(&self, store: StoreId) -> Vec<Batch> {
        let mut batches = self.session.borrow_mut().collect(self.now_ms(), store);
        for batch in batches.iter_mut().filter(|batch| batch.seq > 0) {
            let finished = self.finished.borrow_mut().remove(&GroupId(batch.group));
            batch.finished_sessions = finished.unwrap_or_default();
        }
        batches.extend(self.attempts.borrow_mut().collect(store));
        let limits = self.small.numbers();
        if !limits.is_empty() {
            batches.iter_mut().for_each(|batch| batch.limits.clone_from(&limits));
        }
        if self.notices.wants_calls() {
            batches.iter_mut().for_each(|batch| batch.shows_calls = true);
        }
        batches
    }

    fn replied(self: &Rc<Self>, message: DataReply) {
        let now = Instant::now();
        let now_ms = self.note_time(now);
        {
            let mut session = self.session.borrow_mut();
            let mut attempts = self.attempts.borrow_mut();
            for running in &message.running {
                self.notices.running(running);
                session.is_busy(now_ms, GroupId(running.group));
            }
            for reply in message.replies.into_iter().filter_map(|reply| attempts.reply(reply)) {
                session.reply(now_ms, reply);
            }
        }
        self.came_at.set(Some(now));
        self.act_and_tell(true, message.changes);
        self.came_at.set(None);
    }

    /// Handles the end of the stream to `store`. `was_used` is true if the stream had delivered any message.
    fn disconnected(self: &Rc<Self>, store: StoreId, was_used: bool) {
        if let Some(caches) = self.caches.as_ref().filter(|_| was_used) {
            caches.stream_lost();
        }
        self.attempts.borrow_mut().disconnected(store);
        self.session.borrow_mut().disconnected(self.now_ms(), store);
        self.act(true);
    }

    /// Carries out the router's pending effects: wakes streams, resets the timer and delivers replies.
    fn act(self: &Rc<Self>, flush: bool) {
        self.act_and_tell(flush, Vec::new());
    }

    /// Carries out the router's pending effects, and reports the cache invalidations (`changes`) that arrived
    /// with the replies.
    fn act_and_tell(self: &Rc<Self>, flush: bool, changes: Vec<Changed>) {
        let mut effects = self.spare.take();
        self.session.borrow_mut().take_effects(&mut effects);
        for store in effects.wake.drain(..) {
            self.node(store).wake();
        }
        if std::mem::take(&mut effects.rearm) {
            self.rearm.notify_one();
        }
        if let Some(caches) = &self.caches {
            effects.reads.drain(..).for_each(|(client, key)| caches.has_read(client, &key));
        }
        effects.asides.drain(..).for_each(|aside| self.notices.aside(aside));
        effects.denied.drain(..).for_each(|(client, call)| self.notices.denied(client, &call));
        // Invalidations follow the replies, because some replies contain the values from before the change.
        deliver(effects.replies.drain(..), flush, || {
            if let Some(caches) = &self.caches {
                effects.unsure.drain(..).for_each(|client| caches.is_unsure(client));
                changes.into_iter().for_each(|changed| caches.changed(changed));
            }
        });
        self.spare.replace(effects);
        if flush && !self.session.borrow().is_congested(true) {
            self.relief.notify_waiters();
        }
    }

    /// Sends a batch to `store` once, bypassing the router and its retries, and waits for the reply.
    async fn attempt(self: &Rc<Self>, store: StoreId, batch: Batch) -> Result<BatchReply, Lost> {
        let (id, answer) = self.attempts.borrow_mut().send(store, batch);
        let _awaited = Awaited { core: self, id };
        self.node(store).wake();
        answer.await.unwrap_or(Err(Lost))
    }

    fn node(self: &Rc<Self>, store: StoreId) -> Rc<Node> {
        let mut nodes = self.nodes.borrow_mut();
        let node = nodes.entry(store).or_insert_with(|| {
            let node = Node::new(store);
            spawn_local(node.clone().run(self.clone()));
            node
        });
        node.clone()
    }

    async fn keep_time(self: Rc<Self>) {
        loop {
            let now_ms = self.now_ms();
            let next_ms = self.session.borrow().next_timer_ms(now_ms);
            let pause = next_ms.map_or(IDLE_TICK, |at| Duration::from_millis(at.saturating_sub(now_ms)));
            tokio::select! {
                () = sleep(pause) => {}
                () = self.rearm.notified() => {}
            }
            self.session.borrow_mut().tick(self.now_ms());
            self.act(true);
        }
    }

    /// Invalidates client-side caches if meta reports a new leader for a group: an old leader that hangs
    /// cannot report that it was replaced.
    fn notice_leaders(&self, hints: &[LeaderHint]) {
        let mut leaders = self.leaders.borrow_mut();
        let mut has_changed = false;
        for hint in hints {
            let before = leaders.insert(hint.group, hint.store_id);
            has_changed |= before.is_some_and(|store| store != hint.store_id);
        }
        if let Some(caches) = self.caches.as_ref().filter(|_| has_changed) {
            caches.stream_lost();
        }
    }

    async fn follow(self: Rc<Self>, mut topologies: Topologies) {
        loop {
            self.adopt(topologies.newest());
            if !topologies.changed().await {
                return;
            }
        }
    }

    fn adopt(self: &Rc<Self>, Topology { routes, leaders, .. }: Topology) {
        self.notice_leaders(&leaders);
        {
            let mut session = self.session.borrow_mut();
            if !session.routes().is_known() {
                // The first topology brings the ACL users, so clients that turn out to need a password have
                // just been closed.
                session.expire_closed(self.now_ms(), |client| self.notices.is_closed(client));
            }
            session.routes_changed(self.now_ms(), routes);
            session.leaders(self.now_ms(), &leaders);
        }
        self.adopted.notify_waiters();
        self.act(true);
    }
}

/// A guard that unregisters a one-shot batch when its caller stops waiting for the reply.
struct Awaited<'a> {
    core: &'a Core,
    id: u64,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.core.attempts.borrow_mut().forget(self.id);
    }
}

/// Delivers replies to their targets, calls `tell`, and then, if `flush` is set, flushes once each target
/// that asked for it.
///
/// Targets are flushed in the order in which they asked, never by address, so that the simulation is
/// deterministic. `tell` pushes cache invalidations; running it before the flush puts them into the same
/// socket write as the replies, so a client that sees its write acknowledged does not keep using its stale
/// cache.
pub fn deliver(
    answers: impl Iterator<Item = (Sink, Result<Bytes, RouteError>)>,
    flush: bool,
    tell: impl FnOnce(),
) {
    let mut to_flush: Vec<(usize, Rc<dyn ReplyTarget>)> = Vec::new();
    for (asked, (sink, result)) in answers.enumerate() {
        let wants_flush = sink.to.reply(sink.token, result);
        let is_last = to_flush.last().is_some_and(|(_, last)| address_of(last) == address_of(&sink.to));
        if flush && wants_flush && !is_last {
            to_flush.push((asked, sink.to));
        }
    }
    if to_flush.len() > 1 {
        to_flush.sort_unstable_by_key(|(asked, target)| (address_of(target), *asked));
        to_flush.dedup_by_key(|(_, target)| address_of(target));
        to_flush.sort_unstable_by_key(|(asked, _)| *asked);
    }
    tell();
    for (_, target) in to_flush {
        target.flush();
    }
}

fn address_of(target: &Rc<dyn ReplyTarget>) -> usize {
    Rc::as_ptr(target).cast::<()>().addr()
}
