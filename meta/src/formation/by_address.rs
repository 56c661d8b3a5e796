//! Bootstraps a meta node that was configured with its peers' addresses but no id. The node picks a random
//! id, and then forms the first group with its peers or joins the group that they already have.
//!
//! The id belongs to the data directory; the address may change. A node that lost its disk gets a new id, so
//! no vote is cast twice. It replaces the member that had its address, unless that member answers at another
//! address.
//!
//! The peer with the lowest address writes the first membership, once a majority has reported that it has no
//! group. Only nodes that were configured with the same list of peers count.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{bail, ensure};
use daemon::{
    env::{Entropy, Env},
    meta_client::MetaClient,
    reminder::Reminder,
};
use proto::v1::{AddLearnerRequest, PromoteRequest, RemoveRequest};
use raft_rocks::Member;
use tokio::time::{Instant, sleep};

use super::Stale;
use crate::{
    consensus::Consensus,
    identity::{self, Identity},
    peers::{self, PeerReply, QueryError},
};

const QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// The time that a majority waits for the remaining peers before it forms the group without them. A latecomer
/// becomes a voter only later, and until then the group needs all of its founders.
pub(crate) const LATECOMER_TIMEOUT: Duration = Duration::from_secs(5);
/// The lowest id that a node picks for itself.
const PICKED_ID_MIN: u64 = 100_000_000;

/// The bootstrap state of a meta node that picks its own id and finds its group through its peers' addresses.
pub(crate) struct SelfNumberedNode {
    directory: PathBuf,
    identity: Identity,
}

impl SelfNumberedNode {
    /// Reads the node's id from `directory`, or picks one if the directory is new. `own` is the node's
    /// current address.
    pub fn open(directory: &Path, own: String, entropy: &dyn Entropy) -> anyhow::Result<Self> {
        let identity = match Identity::load(directory)? {
            Some(known) => Identity { address: own, ..known },
            None => {
                ensure!(
                    !directory.join("log").exists(),
                    "{} belongs to a meta node that was given its number: set the option `id` of meta to it",
                    directory.display()
                );
                Identity { id: new_id(entropy), address: own, ..Identity::default() }
            }
        };
        identity.save(directory)?;
        Ok(Self { directory: directory.to_owned(), identity })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Forms or joins meta's group. Returns once this node is a voter, or at once if it has been one before.
    pub async fn form_or_join(&self, consensus: &Consensus, env: &Env) -> anyhow::Result<()> {
        if self.identity.has_joined {
            return resume(consensus, env, &self.identity.address).await;
        }
        let mut enough_since = None;
        let mut reminder = Reminder::default();
        while !consensus.view().voters.contains(&self.identity.id) {
            let found = self.survey(consensus, env).await?;
            let is_enough = 2 * found.without_group.len() > consensus.peers.len();
            enough_since = if is_enough { enough_since.or_else(|| Some(Instant::now())) } else { None };
            let is_late = enough_since.is_some_and(|since| since.elapsed() >= LATECOMER_TIMEOUT);
            if let Some(group) = found.group() {
                if let Err(error) = join(&self.identity, group, |id| found.has(id), consensus, env).await
                    && reminder.is_due()
                {
                    tracing::warn!("this node cannot join the meta group yet: {error:#}");
                }
            } else if found.may_initialize(&consensus.peers, &self.identity.address, is_late) {
                tracing::info!(
                    members = found.without_group.len(),
                    "forming the meta group with its first membership"
                );
                consensus.initialize(found.without_group).await?;
            } else if !found.silent.is_empty() && reminder.is_due() {
                let silent = found.silent.join(", ");
                tracing::warn!(
                    "no answer from {silent}: check that Miraft runs there and that the port is open"
                );
            }
            sleep(QUERY_INTERVAL).await;
        }
        identity::change(&self.directory, |identity| identity.has_joined = true)
    }

    async fn survey(&self, consensus: &Consensus, env: &Env) -> anyhow::Result<PeerSurvey> {
        let mut found = PeerSurvey::default();
        let addresses: BTreeSet<&String> = consensus.peers.iter().chain([&self.identity.address]).collect();
        let ask = async |addr: &String| (addr.clone(), peers::query(env, addr, &consensus.cluster).await);
        for (addr, answer) in futures::future::join_all(addresses.into_iter().map(ask)).await {
            let Ok(answer) = answer else {
                found.silent.push(addr);
                continue;
            };
            let id = answer.view.own_id;
            let is_own = addr == self.identity.address;
            if is_own && id != self.identity.id {
                bail!("another node answers at this node's address {addr}: check `advertise`");
            }
            if !answer.view.members.is_empty() {
                found.groups.push(answer);
            } else if answer.view.peers == consensus.peers {
                found.without_group.insert(id, Member { store: id, addr });
            } else {
                tracing::warn!(
                    "{addr} was given the peers {}, and this node {}: give every node the same ones",
                    answer.view.peers.join(", "),
                    consensus.peers.join(", ")
                );
            }
        }
        Ok(found)
    }
}

/// Checks a node that has been a member before. Fails with [`Stale`] if it has lost its log, and with it its votes.
/// Fails also if it has always been a cluster of its own while a configured peer belongs to another one, which
/// the operator probably meant it to join.
pub(crate) async fn resume(consensus: &Consensus, env: &Env, own: &str) -> anyhow::Result<()> {
    let has_members =
        consensus.raft.with_raft_state(|state| state.membership_state.effective().log_id().is_some());
    ensure!(has_members.await?, Stale);
    let is_recovered = consensus.history_id().is_some_and(|history_id| history_id.is_recovered());
    if !consensus.is_only_voter() || consensus.member_ids().len() > 1 || is_recovered {
        return Ok(());
    }
    for addr in consensus.peers.iter().filter(|addr| *addr != own) {
        ensure!(
            peers::query(env, addr, &consensus.cluster).await.err() != Some(QueryError::Foreign),
            "this node has a cluster of its own, and {addr} belongs to another one: to join that one, begin with an \
             empty `data_dir`"
        );
    }
    Ok(())
}

/// Takes the next step towards becoming a voter of an existing group: removes the member that this node
/// replaces, adds this node as a learner, or promotes it. `answers` returns true for the ids of
/// members that have replied.
pub(crate) async fn join(
    identity: &Identity,
    group: &PeerReply,
    answers: impl Fn(u64) -> bool,
    consensus: &Consensus,
    env: &Env,
) -> anyhow::Result<()> {
    let members = &group.view.members;
    // Also try the configured peers, because the group's addresses of its members may be outdated.
    let addresses = members.iter().map(|member| &member.addr).chain(&consensus.peers).cloned().collect();
    let meta = MetaClient::new(env.clone(), addresses).belonging_to(consensus.cluster.clone());
    let id = identity.id;
    let own = members.iter().find(|member| member.id == id);
    match own.or_else(|| members.iter().find(|member| member.addr == identity.address)) {
        // The member listed under this node's address answers elsewhere, and will report its new address
        // itself.
        Some(member) if member.id != id && answers(member.id) => {}
        Some(member) if member.id != id => {
            tracing::info!(id = member.id, "replacing a meta node that lost its directory");
            let request = RemoveRequest { ids: vec![member.id], keep_as_learners: false };
            meta.admin(async |mut admin| admin.remove(request.clone()).await).await?;
        }
        Some(member) if member.voter => {}
        Some(_) => {
            let request = PromoteRequest { ids: vec![id] };
            meta.admin(async |mut admin| admin.promote(request.clone()).await).await?;
        }
        None => {
            let request = AddLearnerRequest { id, addr: identity.address.clone() };
            meta.admin(async |mut admin| admin.add_learner(request.clone()).await).await?;
        }
    }
    Ok(())
}

/// The replies of all configured peers, including this node, to a query for their group.
#[derive(Debug, Default)]
struct PeerSurvey {
    /// The replies of the peers that already belong to a group.
    groups: Vec<PeerReply>,
    without_group: BTreeMap<u64, Member>,
    silent: Vec<String>,
}

impl PeerSurvey {
    /// Returns the reply that best describes the existing group: the one with the newest history id, term and
    /// log index.
    fn group(&self) -> Option<&PeerReply> {
        let knows =
            |answer: &&PeerReply| (answer.history_id.clone(), answer.view.term, answer.view.last_index);
        self.groups.iter().max_by_key(knows)
    }

    fn has(&self, member: u64) -> bool {
        self.groups.iter().any(|answer| answer.view.own_id == member)
    }

    /// Returns true if the node with the address `own` should write the group's first membership now.
    fn may_initialize(&self, peers: &[String], own: &str, is_late: bool) -> bool {
        let answered = self.without_group.len();
        let is_enough = answered == peers.len() || (is_late && answered > peers.len() / 2);
        peers.first().is_some_and(|first| first == own) && is_enough
    }
}

/// Returns a random node id of nine digits, which will not collide with ids that operators assign.
pub(crate) fn new_id(entropy: &dyn Entropy) -> u64 {
    PICKED_ID_MIN + entropy.next_u64() % (9 * PICKED_ID_MIN)
}

/// Returns true if `id` is one that a node has picked for itself.
pub(crate) fn is_self_numbered(id: u64) -> bool {
    (PICKED_ID_MIN..10 * PICKED_ID_MIN).contains(&id)
}

#[cfg(test)]
mod tests {
    use proto::v1::MembersResponse;

    use super::*;
    use crate::history::HistoryId;

    #[test]
    fn the_lowest_address_initializes_with_all_peers_or_later_with_a_majority() {
        let peers = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let member = |id| (id, Member { store: id, addr: String::new() });
        let found =
            |count| PeerSurvey { without_group: (0..count).map(member).collect(), ..PeerSurvey::default() };
        for (answering, own, is_late, expected) in [
            (3, "a:1", false, true),
            (3, "b:1", true, false),
            (2, "a:1", false, false),
            (2, "a:1", true, true),
            (1, "a:1", true, false),
        ] {
            assert_eq!(
                found(answering).may_initialize(&peers, own, is_late),
                expected,
                "{answering} {own} {is_late}"
            );
        }
    }

    #[test]
    fn a_group_with_an_older_history_is_ignored() {
        let answer = |history_id: &str, term, last_index| PeerReply {
            view: MembersResponse { term, last_index, ..Default::default() },
            history_id: HistoryId::parse(history_id),
            process: None,
        };
        let groups = vec![answer("c-7-1-104", 8, 106), answer("c-7-1-104", 8, 110), answer("c", 9, 900)];
        let found = PeerSurvey { groups, ..PeerSurvey::default() };
        assert_eq!(found.group().map(|answer| answer.view.last_index), Some(110));
    }

    #[test]
    fn a_picked_id_stays_with_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("meta");
        let env = Env::real();
        let open_as = |own: &str| SelfNumberedNode::open(&directory, own.to_owned(), &*env.entropy);
        let node = open_as("a:1").unwrap();
        Identity { has_joined: true, ..node.identity.clone() }.save(&directory).unwrap();
        let moved = open_as("b:1").unwrap().identity;
        assert_eq!((moved.id, moved.address.as_str()), (node.identity.id, "b:1"));
        std::fs::create_dir(directory.join("log")).unwrap();
        std::fs::remove_file(directory.join("node.json")).unwrap();
        let refused = open_as("a:1").err().expect("its number is not known").to_string();
        assert!(refused.contains("`id`"), "{refused}");
    }
}
