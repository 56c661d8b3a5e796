//! The process's contact with the leader of each group. One worker finds it out ([`crate::backend`]); all
//! workers and the event streams follow it.

use std::collections::BTreeMap;

use tokio::sync::watch;
use topology::{GroupId, StoreId};

/// The state of this proxy's contact with the leader of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Contact {
    /// The store `leader` has just answered as the leader. `round` counts these answers, so that each is news
    /// to a sender that has strayed to another replica since the last one.
    Led { leader: StoreId, round: u64 },
    /// The connection to the store `leader` has just ended, so an election is probably under way.
    Broken { leader: StoreId },
    /// No leader has answered for longer than an election takes. Commands still wait for one.
    Silent,
    /// The leader has been silent for as long, but it accepts connections and its followers hear it.
    Busy,
    /// No leader is within reach, so commands are refused. `unreachable` lists the group's stores to which no
    /// connection can be opened.
    CutOff { unreachable: Vec<StoreId> },
}

/// A shared handle to the contact with each group that has been asked. Clones refer to the same state.
#[derive(Debug, Clone, Default)]
pub struct Contacts(watch::Sender<BTreeMap<GroupId, Contact>>);

impl Contacts {
    pub fn set(&self, group: GroupId, contact: Contact) {
        self.0.send_if_modified(|all| all.insert(group, contact.clone()) != Some(contact));
    }

    /// Forgets a group that serves no slot any more.
    pub fn remove(&self, group: GroupId) {
        self.0.send_if_modified(|all| all.remove(&group).is_some());
    }

    /// Returns the store that last answered as the group's leader, unless the group has fallen silent.
    pub fn leader_of(&self, group: GroupId) -> Option<StoreId> {
        match self.0.borrow().get(&group)? {
            Contact::Led { leader, .. } | Contact::Broken { leader } => Some(*leader),
            Contact::Silent | Contact::Busy | Contact::CutOff { .. } => None,
        }
    }

    /// Returns true if the proxy is cut off from any group.
    pub fn is_cut_off(&self) -> bool {
        self.0.borrow().values().any(|contact| matches!(contact, Contact::CutOff { .. }))
    }

    /// Returns true if the connection to any group's leader has just ended.
    pub fn is_broken(&self) -> bool {
        has_broken(&self.0.borrow())
    }

    /// Waits until [`is_broken`](Self::is_broken) is false.
    pub async fn until_unbroken(&self) {
        // Waiting cannot fail, because `self` holds the sender.
        let _ = self.subscribe().wait_for(|all| !has_broken(all)).await;
    }

    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<GroupId, Contact>> {
        self.0.subscribe()
    }

    /// Calls `on_change` with the contact of each group, and again whenever it changes. A group that is
    /// forgotten is reported as silent. Never returns.
    pub async fn follow(self, mut on_change: impl FnMut(GroupId, &Contact)) {
        let mut changes = self.subscribe();
        let mut known = BTreeMap::new();
        loop {
            let newest = changes.borrow_and_update().clone();
            for (group, contact) in &newest {
                if known.remove(group).as_ref() != Some(contact) {
                    on_change(*group, contact);
                }
            }
            known.keys().for_each(|&group| on_change(group, &Contact::Silent));
            known = newest;
            // Waiting cannot fail, because `self` holds the sender.
            let _ = changes.changed().await;
        }
    }
}

fn has_broken(contacts: &BTreeMap<GroupId, Contact>) -> bool {
    contacts.values().any(|contact| matches!(contact, Contact::Broken { .. }))
}
