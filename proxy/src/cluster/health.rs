//! Tracks which groups do not respond to this proxy, for CLUSTER INFO and `/readyz`.

use std::{collections::BTreeSet, sync::Arc};

use tokio::sync::watch;
use topology::GroupId;

use crate::{
    routing::Topologies,
    transport::{Contact, Contacts},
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

/// Updates `health` from the process's contact with each group. Never returns.
pub async fn watch(health: Health, contacts: Contacts, mut topologies: Topologies) {
    let mut changes = contacts.subscribe();
    loop {
        let routes = topologies.newest().routes;
        let contacts = changes.borrow_and_update().clone();
        let is_probed = routes.is_known() && routes.serving().all(|group| contacts.contains_key(&group.id));
        if is_probed || health.silent().is_some() {
            let silent = contacts.iter().filter(|(_, contact)| {
                matches!(contact, Contact::Silent | Contact::Busy | Contact::CutOff { .. })
            });
            health.set(silent.map(|(group, _)| *group).collect());
        }
        tokio::select! {
            _ = changes.changed() => {}
            true = topologies.changed() => {}
        }
    }
}
