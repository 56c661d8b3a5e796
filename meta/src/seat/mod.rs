//! The running meta node of a server: it enters meta's group, repeats its offer to the leader, and notices when
//! its directory has become stale.

mod contacts;
mod offer;

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use daemon::{env::Env, reminder::Reminder};
use raft_rocks::Member;
use tokio::time::Instant;

pub(crate) use self::{contacts::Survey, offer::Offer};
pub use self::{
    contacts::{Contacts, StoredCluster},
    offer::spares,
};
use crate::{
    consensus::Consensus,
    formation::{self, Stale},
    identity::{self, Identity},
    options::Options,
    seats::VOTERS,
};

/// The time after which a new node that has received no log becomes a spare again.
const FIRST_ENTRY_TIMEOUT: Duration = Duration::from_secs(20);

/// The facts about a `miraft server` that its meta role needs.
#[derive(Clone)]
pub struct Server {
    pub contacts: Arc<Contacts>,
    /// The host:port of the server's storage node, if it runs one.
    pub storage_addr: Option<String>,
    /// True if the configuration asks for a meta node on this host, by `join` or by `roles`.
    pub is_required: bool,
    /// True if the server has no `join`, so that no other host can belong to its cluster.
    pub is_alone: bool,
}

/// The reason why a server runs a meta node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    /// The server has a meta directory.
    Resume,
    /// The server founds a new cluster.
    Found,
    /// The server joins an existing group with a new directory.
    Join,
}

/// The place of a server's meta node in meta's group.
pub(crate) struct Seat {
    pub server: Server,
    pub entry: Entry,
}

impl Seat {
    /// Returns the number of voters that meta must have before it creates the first groups. A cluster that
    /// starts on three hosts thus survives the loss of any of them from its first write on.
    pub fn voters_at_first(options: &Options) -> usize {
        let hosts = options.peer_addresses().len().min(options.expected_nodes as usize);
        if hosts >= VOTERS { VOTERS } else { 1 }
    }

    /// Keeps the node in meta's group. Returns only with an error, which is [`Stale`] if the group has no use
    /// for this directory.
    pub async fn keep(
        &self,
        consensus: &Consensus,
        env: &Env,
        options: &Options,
        mut identity: Identity,
    ) -> anyhow::Result<Infallible> {
        match self.entry {
            Entry::Found => {
                let own = Member { store: identity.id, addr: identity.address.clone() };
                consensus.initialize(BTreeMap::from([(identity.id, own)])).await?;
            }
            Entry::Resume => formation::resume(consensus, env, &identity.address).await?,
            Entry::Join => {}
        }
        let started = Instant::now();
        let mut reminder = Reminder::default();
        let mut offer = Offer::new(&self.server, env, options, &identity);
        loop {
            // The node's own view is taken first, so that the leader's is not older.
            let own = consensus.members();
            let history_id = consensus.history_id();
            if own.members.is_empty() && started.elapsed() >= FIRST_ENTRY_TIMEOUT {
                return Err(Stale.into());
            }
            if !identity.has_joined && consensus.view().voters.contains(&identity.id) {
                identity.has_joined = true;
                identity::change(&options.data_dir, |stored| stored.has_joined = true)?;
            }
            let survey = self.server.contacts.next().await;
            let Some((addr, leader)) = survey.leader() else { continue };
            if history_id.is_some_and(|history_id| leader.excludes(&own, &history_id)) {
                return Err(Stale.into());
            }
            if offer.send(addr).await || identity.has_joined || !self.server.is_required {
                continue;
            }
            // The leader leaves its members to operators, who have listed this host.
            let answers = |id| survey.replies.values().flatten().any(|reply| reply.view.own_id == id);
            if let Err(error) = formation::join(&identity, leader, answers, consensus, env).await
                && reminder.is_due()
            {
                tracing::warn!("this node cannot join the meta group yet: {error:#}");
            }
        }
    }
}
