//! Tracks which groups do not respond to this proxy, for CLUSTER INFO and `/readyz`.
//!
//! The first worker observes the replies to its clients' commands, and probes groups that have been idle with
//! a read. A read is enough: a leader answers it only while a majority follows it, and then it can write,
//! too.

use std::{collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};

use commands::Id;
use resp::Protocol;
use tokio::{
    sync::{Notify, watch},
    task::spawn_local,
    time::sleep,
};
use topology::GroupId;

use crate::{
    backend::{Backend, GroupHealth},
    backend_api::Submit as _,
    clients::ListenerKind,
    requests::internal::{Caller, send_to_group},
    routing::Topologies,
};

/// The time between two health checks, unless a reply or a new topology triggers one earlier.
const INTERVAL: Duration = Duration::from_millis(500);
/// The caller of probes, which belong to no client.
const PROBE_CALLER: Caller = Caller {
    origin: 0,
    protocol: Protocol::Resp2,
    db: 0,
    flags: 0,
    writer: 0,
    listener: ListenerKind::Plain,
};

/// The set of groups that do not respond; `None` until every group has been probed once.
type Unresponsive = Option<Arc<BTreeSet<GroupId>>>;

/// A shared handle to the set of groups that do not respond. Clones refer to the same set.
#[derive(Debug, Clone)]
pub struct Health(watch::Sender<Unresponsive>);

impl Default for Health {
    fn default() -> Self {
        Self(watch::channel(None).0)
    }
}

impl Health {
    pub fn silent(&self) -> Unresponsive {
        self.0.borrow().clone()
    }

    /// Resolves once every group has been probed.
    pub async fn known(&self) {
        // Waiting cannot fail, because `self` holds the sender.
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
    }

    /// Returns a receiver that is notified whenever the set of unresponsive groups changes.
    pub fn changes(&self) -> watch::Receiver<Unresponsive> {
        self.0.subscribe()
    }

    pub fn set(&self, silent: BTreeSet<GroupId>) {
        self.0.send_if_modified(|known| {
            let is_new = known.as_deref() != Some(&silent);
            if is_new {
                *known = Some(Arc::new(silent));
            }
            is_new
        });
    }
}

/// Updates `health` from one worker's replies and probes, for as long as that worker runs.
pub async fn watch(health: Health, backend: Backend, mut topologies: Topologies) {
    let answered = Rc::new(Notify::new());
    loop {
        backend.catch_up();
        let GroupHealth { unresponsive, unknown, to_probe } = backend.group_health();
        let has_topology = backend.routes().is_known();
        if health.silent().is_some() || has_topology && unknown == 0 {
            health.set(unresponsive);
        }
        for group in to_probe {
            let answer = send_to_group(&backend, PROBE_CALLER, group, Id::LibraryStats, Vec::new());
            let answered = answered.clone();
            spawn_local(async move {
                if answer.await.is_ok() {
                    answered.notify_one();
                }
            });
        }
        tokio::select! {
            () = sleep(INTERVAL) => {}
            () = answered.notified() => {}
            true = topologies.changed() => {}
        }
    }
}
