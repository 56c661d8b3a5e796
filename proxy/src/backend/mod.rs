//! The proxy's backend: takes commands from connections, routes them to storage nodes, and delivers the
//! replies. It implements [`crate::backend_api`] on top of [`crate::routing`] and [`crate::transport`].
//!
//! ```text
//! connection ─ submit ─► router (pure) ─ collect ─► stream to each storage node
//!      ▲                    │    ▲                          │
//!      └── reply, flush ────┘    └──────── reply ───────────┘
//! blocking commands, instants, probes  ─► one-shot batches ─► the same streams
//! ```
//!
//! Each worker thread has its own `Backend`; workers share only [`Topologies`] and [`Contacts`].

mod blocking;
mod driver;
mod instants;
mod long_replies;
mod node;
mod one_shot;
mod prober;
mod router;
#[cfg(test)]
mod tests;
mod vital;

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use daemon::env::Env;
use futures::future::LocalBoxFuture;
use resp::Reply;
use tokio::time::Instant;
use topology::{AcrossGroups, GroupId, Namespaces, Slot, SlotSet};

pub use self::router::Limits;
use self::{
    blocking::{LoneCommand, Owner},
    driver::Driver,
    router::Recipient,
};
use crate::{
    backend_api::{
        BlockingFuture, CancelFuture, ClientId, InstantRead, Outgoing, ReplyFuture, ScriptEvents, Sink,
        Submit, TrackingEvents,
    },
    gates::Gates,
    routing::{Allowances, Announced, Topologies},
    transport::Contacts,
};

/// The weight of the waiting commands, in bytes, from which a worker is crowded: about a thousand short ones.
const CROWDED_BYTES: usize = 96 << 10;

impl Recipient for Sink {
    fn client(&self) -> ClientId {
        self.client
    }

    fn reply_in_part(&self, reply: Bytes) {
        self.to.reply_in_part(reply);
    }

    fn is_large(&self, reply_bytes: usize) -> bool {
        self.to.is_large(reply_bytes)
    }

    fn report_slow(&self, command: &[u8]) {
        self.to.report_slow(self.token, command);
    }

    fn add_execution(&mut self, ns: u64) {
        self.execution_ns += ns;
    }

    fn takes_busy(&self) -> bool {
        self.to.takes_busy()
    }

    fn takes_pieces(&self) -> bool {
        self.to.takes_pieces()
    }

    fn is_gone(&self) -> bool {
        self.to.is_gone()
    }
}

/// The callbacks through which a backend reaches the rest of the proxy.
pub struct Hooks {
    pub allowances: Arc<Allowances>,
    pub gates: Rc<Gates>,
    /// Returns the size limits of the compact encoding of collections, which are sent with each batch; empty
    /// if they are the defaults.
    pub encoding_limits: Box<dyn Fn() -> Vec<i64>>,
    /// The receiver of events for client-side caching (CLIENT TRACKING).
    pub tracking: Option<Rc<dyn TrackingEvents>>,
    /// The receiver of the script reports that storage nodes send along with replies.
    pub script_events: Rc<dyn ScriptEvents>,
}

/// A handle to the backend of one worker; cheap to clone.
#[derive(Clone)]
pub struct Backend {
    driver: Rc<Driver>,
}

impl Backend {
    /// Spawns the backend's tasks on the current `LocalSet`. They run until the `LocalSet` ends.
    pub fn start(env: Env, topologies: Topologies, limits: Limits, hooks: Hooks) -> Self {
        Self { driver: Driver::start(env, topologies, limits, hooks) }
    }

    /// Waits until the backend is no longer congested, for a client that `waits` for replies or does not.
    pub async fn until_uncongested(&self, waits: bool) {
        while self.is_congested(waits) {
            self.driver.uncongested.notified().await;
        }
    }

    /// Probes the leaders of all groups, and keeps `contacts` up to date. One worker of the process runs this.
    pub async fn probe(self, contacts: Contacts) {
        prober::run(self.driver, contacts).await;
    }

    /// Sends commands to the leaders that `contacts` names, and refuses them while it says that the proxy is cut
    /// off. Every worker runs this.
    pub async fn follow(self, contacts: Contacts) {
        contacts
            .follow(|group, contact| {
                // The contact may be about a group or a replica of a newer topology.
                self.driver.catch_up();
                self.driver.contact_changed(group, contact);
            })
            .await;
    }
}

impl Submit for Backend {
    fn submit(&self, command: Outgoing<'_>, sink: Sink) {
        let Driver { router, sequencer, clock, runs_due, .. } = &*self.driver;
        let mut router = router.borrow_mut();
        let mut sequencer = sequencer.borrow_mut();
        let now_ms = if router.queued_bytes() == 0 { clock.now_ms() } else { clock.recent_ms() };
        let was_due = sequencer.is_due();
        sequencer.submit(&mut router, now_ms, &command, sink);
        if sequencer.is_due() && !was_due {
            runs_due.notify_one();
        }
        if router.has_effects() {
            drop((router, sequencer));
            self.driver.apply_effects(false);
        }
    }

    fn group_of(&self, slot: Slot) -> Option<GroupId> {
        self.driver.router.borrow().routes().route_of(slot)
    }

    fn storing_group(&self, slot: &dyn Fn() -> Slot) -> Option<GroupId> {
        let router = self.driver.router.borrow();
        match router.routes().groups() {
            [only] => Some(only.id),
            _ => router.routes().group_of(slot()),
        }
    }

    fn groups(&self) -> Vec<GroupId> {
        self.driver.router.borrow().routes().active().map(|group| group.id).collect()
    }

    fn shares(&self) -> Arc<[(GroupId, SlotSet)]> {
        self.driver.router.borrow().routes().shares().clone()
    }

    fn format(&self) -> topology::Format {
        topology::Format(self.driver.router.borrow().routes().state.format)
    }

    fn across_groups(&self) -> Option<AcrossGroups> {
        self.driver.router.borrow().across_groups()
    }

    fn home_slot(&self, slots: &[Slot]) -> Option<Slot> {
        self.driver.sequencer.borrow().home_slot(&self.driver.router.borrow(), slots)
    }

    fn namespaces(&self) -> Option<Arc<Namespaces>> {
        self.driver.router.borrow().routes().namespaces().cloned()
    }

    fn with_announced(&self, visit: &mut dyn FnMut(&Announced)) {
        let router = self.driver.router.borrow();
        if router.routes().is_known() {
            visit(router.routes().announced());
        }
    }

    fn send_blocking(
        &self,
        slot: Slot,
        command: Bytes,
        writes: bool,
        cancel: CancelFuture,
    ) -> BlockingFuture {
        Box::pin(LoneCommand::new(self.driver.clone(), Owner::Slot(slot), writes).run(command, cancel))
    }

    fn send_urgent(&self, group: GroupId, command: Bytes) -> ReplyFuture {
        Box::pin(blocking::send_urgent(self.driver.clone(), group, command))
    }

    fn read_at_instant<'a>(&'a self, read: InstantRead<'a>) -> LocalBoxFuture<'a, Result<Vec<Bytes>, Reply>> {
        Box::pin(instants::read(&self.driver, read))
    }

    fn is_congested(&self, waits: bool) -> bool {
        self.driver.router.borrow().is_congested(waits)
    }

    fn is_crowded(&self) -> bool {
        self.driver.router.borrow().queued_bytes() >= CROWDED_BYTES
    }

    fn replies_arrived_at(&self) -> Option<Instant> {
        self.driver.replies_arrived_at.get()
    }

    fn catch_up(&self) {
        self.driver.catch_up();
    }
}
