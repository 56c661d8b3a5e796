//! The meta role of a server that has no meta directory: a spare, a new host, or one whose disk is lost or not
//! mounted. A damaged directory counts as none, and is moved aside once the leader has added the new node.
//!
//! It writes nothing. It sends callers on to meta's leader, offers itself to that leader, and looks for its
//! directory. It founds a cluster only if it has found no sign of one.

use std::{collections::BTreeSet, path::absolute, time::Duration};

use anyhow::{Context as _, ensure};
use daemon::{
    console,
    env::Env,
    grpc,
    http::{Readiness, Site},
    meta_client::MetaClient,
    reminder::Reminder,
    tls::Role,
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{has_directory, referral};
use crate::{
    formation::{LATECOMER_TIMEOUT, new_id},
    identity::Identity,
    options::Options,
    peers::PeerReply,
    seat::{Entry, Offer, Server, Survey},
};

/// The time for which a host listens for the calls of an existing cluster before it founds one. Running servers
/// call more often than that, even while other addresses do not answer.
const LISTEN_BEFORE_FOUNDING: Duration = Duration::from_secs(2);
/// The time that a directory which has just appeared gets to become complete.
const APPEARANCE_PAUSE: Duration = Duration::from_secs(1);

struct Spare<'a> {
    options: &'a Options,
    server: &'a Server,
    /// The identity that the node will have if it becomes a member.
    identity: Identity,
    /// The damage of the directory, if there is one.
    damage: Option<anyhow::Error>,
    peers: Vec<String>,
    started: Instant,
    /// True if all hosts of `join` were without data at some time.
    saw_no_cluster: bool,
    offer: Offer,
    readiness: Readiness,
    no_leader: Reminder,
    no_peers: Reminder,
}

/// Stands by until the server is to run a meta node, and says why. Returns `None` if `stop` is cancelled first.
pub(super) async fn run(
    options: &Options,
    server: &Server,
    env: Env,
    damage: Option<anyhow::Error>,
    stop: &CancellationToken,
) -> anyhow::Result<Option<Entry>> {
    let env = env.secured(&options.security(), Role::Meta)?;
    let listener =
        env.net.bind(&options.listen).await.with_context(|| format!("listen: {}", options.listen))?;
    let address = daemon::env::advertised(&options.advertise, listener.local_addr()?)?;
    let identity = Identity { id: new_id(&*env.entropy), address, ..Identity::default() };
    let peers = options.unnumbered_peers();
    let readiness = Readiness::default();
    let shown = env.show(Role::Meta, Default::default(), &readiness);
    if let Some(addr) = &options.http_listen {
        let client = MetaClient::new(env.clone(), vec![identity.address.clone()]);
        let serving =
            env.serve(Site::of(&shown).with_pages(console::pages(&env, &client)), addr, stop.clone()).await;
        serving.with_context(|| format!("http_listen: {addr}"))?;
    }
    let router = referral::router(identity.id, peers.clone(), server.contacts.clone())?;
    let mut spare = Spare {
        offer: Offer::new(server, &env, options, &identity),
        options,
        server,
        identity,
        damage,
        peers,
        started: Instant::now(),
        saw_no_cluster: false,
        readiness,
        no_leader: Reminder::default(),
        no_peers: Reminder::default(),
    };
    tokio::select! {
        () = stop.cancelled() => Ok(None),
        served = grpc::serve_in(env.clone(), listener, router, std::future::pending()) => {
            anyhow::bail!("the gRPC listener ended: {served:?}")
        }
        entry = spare.wait() => entry.map(Some),
    }
}

impl Spare<'_> {
    async fn wait(&mut self) -> anyhow::Result<Entry> {
        loop {
            let survey = self.server.contacts.next().await;
            if self.has_directory() {
                sleep(APPEARANCE_PAUSE).await;
                return Ok(Entry::Resume);
            }
            let own = &self.identity.address;
            if let Some(Ok(reply)) = survey.replies.get(own) {
                let is_this_node = reply.view.own_id == self.identity.id;
                ensure!(is_this_node, "another node answers at this node's address {own}: check `advertise`");
            }
            let entry = match survey.leader() {
                Some((addr, leader)) => self.apply_to(addr, leader).await,
                None => self.without_leader(&survey),
            };
            // A disk may have been mounted during the last call.
            if let Some(entry) = entry.filter(|_| !self.has_directory()) {
                if self.damage.is_some() {
                    crate::formation::set_aside(&self.options.data_dir)?;
                }
                self.identity.save(&self.options.data_dir)?;
                return Ok(entry);
            }
        }
    }

    fn has_directory(&self) -> bool {
        self.damage.is_none() && has_directory(self.options)
    }

    /// Offers this node to the leader at `addr`, and returns an entry once the node is to be a member.
    async fn apply_to(&mut self, addr: &str, leader: &PeerReply) -> Option<Entry> {
        self.no_leader = Reminder::default();
        if leader.lists(self.identity.id) {
            if self.saw_no_cluster
                && leader.view.members.iter().all(|member| self.peers.contains(&member.addr))
            {
                self.log_new_cluster();
            }
            return Some(Entry::Join);
        }
        // The storage node waits while the cluster needs its data. The disk is then probably not mounted.
        if self.server.storage_addr.is_some() && self.server.contacts.stored_cluster().is_none() {
            return None;
        }
        // While meta counts on an earlier node at this address, it has a voter less.
        self.readiness.set(leader.view.members.iter().all(|member| member.addr != self.identity.address));
        let takes_offers = self.offer.send(addr).await;
        (!takes_offers && self.server.is_required).then_some(Entry::Join)
    }

    /// Returns an entry if this node is to found the cluster, and otherwise logs what it waits for.
    fn without_leader(&mut self, survey: &Survey) -> Option<Entry> {
        if let Some(damage) = &self.damage {
            if self.no_leader.is_due() {
                tracing::warn!("waits because meta has no leader, and {damage:#}");
            }
            return None;
        }
        if survey.group().is_some_and(|(_, group)| group.lists(self.identity.id)) {
            // A founder of an earlier build has made this node one of the first members.
            return Some(Entry::Join);
        }
        let knows_cluster = |reply: &PeerReply| reply.history_id.is_some() || !reply.view.members.is_empty();
        if self.server.contacts.living_cluster().is_some()
            || survey.replies.values().flatten().any(knows_cluster)
        {
            let is_spare = !self.server.is_required && self.server.contacts.stored_cluster().is_some();
            if !is_spare && self.no_leader.is_due() {
                self.log_lost_majority(survey);
            }
            return None;
        }
        self.no_leader = Reminder::default();
        let reply_of = |addr: &String| survey.replies.get(addr)?.as_ref().ok();
        let empty =
            self.peers.iter().filter_map(reply_of).filter(|reply| reply.view.peers == self.peers).count();
        self.saw_no_cluster |= empty == self.peers.len() && empty > 1;
        let is_first = self.peers.first() == Some(&self.identity.address);
        let waited = if self.server.is_alone { Duration::MAX } else { self.started.elapsed() };
        if is_first && may_found(empty, self.peers.len(), self.options.expected_nodes as usize, waited) {
            self.log_new_cluster();
            if !self.server.is_alone {
                self.server.contacts.note_founding();
            }
            return Some(Entry::Found);
        }
        if self.no_peers.is_due() {
            self.log_missing_peers(survey);
        }
        None
    }

    fn directory(&self) -> String {
        absolute(&self.options.data_dir).unwrap_or_default().display().to_string()
    }

    fn log_new_cluster(&self) {
        let dir = self.directory();
        match self.saw_no_cluster || self.peers.len() == 1 {
            true => tracing::info!("begins a new, empty cluster in {dir}, because no server has data"),
            false => tracing::warn!(
                "begins a new, empty cluster, because it has found no data, here in {dir}: if there should be data, stop \
                 this server and correct `data_dir` or mount its disk"
            ),
        }
    }

    fn log_lost_majority(&self, survey: &Survey) {
        let members = survey.replies.values().flatten().flat_map(|reply| &reply.view.members);
        let members: BTreeSet<&str> = members.map(|member| member.addr.as_str()).collect();
        tracing::warn!(
            meta = Vec::from_iter(members).join(","),
            "waits because its cluster exists, but meta has no leader and {} is empty: mount the disk or correct \
             `data_dir`, and start the other servers; if most of their data is lost, run `miraft recover` where \
             some is left",
            self.directory()
        );
    }

    fn log_missing_peers(&self, survey: &Survey) {
        let mut silent = Vec::new();
        for addr in &self.peers {
            match survey.replies.get(addr) {
                Some(Ok(reply)) if reply.view.peers == self.peers => {}
                Some(Ok(reply)) => tracing::warn!(
                    "{addr} was given the peers {}, and this node {}: give every node the same ones",
                    reply.view.peers.join(", "),
                    self.peers.join(", ")
                ),
                _ => silent.push(addr.as_str()),
            }
        }
        if !silent.is_empty() {
            let silent = silent.join(", ");
            tracing::warn!("no answer from {silent}: check that Miraft runs there and that the port is open");
        }
    }
}

/// Returns true if a cluster may be founded after `waited` without a sign of one, when `empty` of the `listed`
/// hosts have no data. A majority is enough only if it can also serve, as `expected` storage nodes: otherwise
/// nothing is gained, and the missing host may be the one whose disk is mounted.
fn may_found(empty: usize, listed: usize, expected: usize, waited: Duration) -> bool {
    match empty == listed {
        true => waited >= LISTEN_BEFORE_FOUNDING,
        false => empty > listed / 2 && empty >= expected && waited >= LATECOMER_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_founded_by_all_hosts_or_later_by_enough_of_them() {
        for (empty, listed, expected, waited_s, founds) in [
            (1, 1, 1, 1, false),
            (1, 1, 1, 2, true),
            (3, 3, 3, 2, true),
            (2, 3, 3, 600, false),
            (2, 3, 2, 600, true),
            (3, 5, 3, 2, false),
            (3, 5, 3, 5, true),
            (2, 5, 1, 600, false),
        ] {
            let waited = Duration::from_secs(waited_s);
            assert_eq!(
                may_found(empty, listed, expected, waited),
                founds,
                "{empty} of {listed}, {waited_s} s"
            );
        }
    }
}
