//! Collects everything that meta reports about a cluster.

use topology::{GroupId, StoreId};

use crate::{Admin, AdminError, Health, Members, MetaNodeReply, Snapshot};

/// The data fetched from meta, from which the [`rows`](crate::rows) are built.
#[derive(Debug, Clone, Default)]
pub struct Overview {
    pub snapshot: Snapshot,
    /// The nodes' health, or `None` if meta is too old to report it.
    pub health: Option<Health>,
    pub members: Members,
    /// The outcome of querying each meta node directly.
    pub metas: Vec<MetaNodeReply>,
}

impl Overview {
    pub async fn of(admin: &Admin) -> Result<Self, AdminError> {
        let mut snapshot = admin.settled().await?;
        let mut health = admin.health().await?;
        if !health.is_settled() {
            // Meta's leader has changed between the two calls, and the new one takes running nodes for down.
            (snapshot, health) = (admin.settled().await?, admin.health().await?);
        }
        let metas = admin.query_each().await;
        Ok(Self { snapshot, health: Some(health), members: admin.best_view(&metas)?, metas })
    }

    /// Returns true if the meta node at `address` replied to a direct query.
    pub fn reached(&self, address: &str) -> bool {
        self.metas.iter().any(|node| node.address == address && node.answer.is_ok())
    }

    /// Returns true if the group can currently serve reads and writes.
    pub fn is_served(&self, group: GroupId) -> bool {
        let leads = self.snapshot.leaders.contains_key(&group);
        leads && self.health.as_ref().is_none_or(|health| health.is_served(group))
    }

    /// Returns whether the storage node is up according to meta, or `None` if meta reports no health.
    pub fn is_up(&self, store: StoreId) -> Option<bool> {
        self.health.as_ref().map(|health| health.is_up(store))
    }
}
