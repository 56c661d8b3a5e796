//! Makes the replicas on this node match the cluster state from meta. Each step is idempotent, and the next
//! tick retries the steps that failed.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use daemon::meta_client::Update;
use raft_rocks::{Member, NodeId};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use topology::{ClusterState, Group, GroupId, ReplicaId, StoreId, moves::Move};

use super::{Replicas, balance::next_transfer, damage};
use crate::{
    group::{Addresses, AssignedLibraries, CutOff, Desired, Facts, Post, Replica, ReplicaConfig},
    paths::group_dir,
    transfer::{courier, link::Link, moves::mover},
};

/// The delay between the attempts of a new group's replicas to initialize it. The first replica tries at
/// once, and each further one this much later, in case the earlier ones are down.
const INITIALIZE_STAGGER: Duration = Duration::from_secs(2);
/// The delay before retrying replicas that could not be started or deleted.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which a node checks whether it should transfer leadership of a group to balance the load.
const BALANCE_INTERVAL: Duration = Duration::from_secs(30);

pub struct Reconciler {
    config: ReplicaConfig,
    replicas: Replicas,
    store: StoreId,
    state: ClusterState,
    /// The libraries of Redis functions that meta last sent.
    libraries: Arc<AssignedLibraries>,
    /// The groups that are not initialized yet, each with the time at which this node first saw it.
    unformed: BTreeMap<GroupId, Instant>,
    /// The groups that may hold data here but that meta does not know. Each is logged only once.
    unknown: BTreeSet<GroupId>,
    /// The time of the last attempt to start missing replicas.
    last_start_attempt: Instant,
    /// The groups whose damaged files could not be set aside at that attempt.
    uncleared: BTreeSet<GroupId>,
    /// The store that leads each group, as last reported by meta.
    leaders: BTreeMap<GroupId, StoreId>,
    /// The time of the last check of the leader balance.
    last_balance_check: Instant,
    /// The task of each move whose source this node leads.
    movers: BTreeMap<GroupId, AbortOnDropHandle<()>>,
    /// The tasks that carry loan messages to each group.
    couriers: Vec<AbortOnDropHandle<()>>,
    /// True if the addresses in use come from a log, and not from `state`.
    has_logged_addresses: bool,
}

impl Reconciler {
    pub fn new(config: ReplicaConfig, replicas: Replicas, store: u64) -> Self {
        Self {
            config,
            replicas,
            store: StoreId(store),
            state: ClusterState::default(),
            libraries: Arc::default(),
            unformed: BTreeMap::new(),
            unknown: BTreeSet::new(),
            last_start_attempt: Instant::now(),
            uncleared: BTreeSet::new(),
            leaders: BTreeMap::new(),
            last_balance_check: Instant::now(),
            movers: BTreeMap::new(),
            couriers: Vec::new(),
            has_logged_addresses: false,
        }
    }

    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    /// Returns the version of the cluster state that this node has applied.
    pub fn version(&self) -> u64 {
        self.state.version.0
    }

    /// Applies an update from meta: stores the new leaders, libraries and cluster state, and starts or
    /// removes replicas.
    pub async fn take_update(&mut self, update: &Update) {
        if !update.leaders.is_empty() {
            let leaders = update.leaders.iter().map(|hint| (GroupId(hint.group), StoreId(hint.store_id)));
            self.leaders = leaders.collect();
        }
        if let Some(libraries) = &update.libraries {
            let each = libraries.libraries.iter().map(|library| &library[..]);
            self.libraries = Arc::new(AssignedLibraries::new(libraries.version, each));
        }
        if !update.state.is_empty() {
            match serde_json::from_slice::<ClusterState>(&update.state) {
                // Without the state, no replica of this node serves or writes.
                Ok(state) if state.is_too_old() => {
                    let way_out = topology::way_to_oldest_format();
                    return tracing::warn!(
                        "waits until the cluster's format is raised; if older processes run, {way_out}"
                    );
                }
                Ok(state) => self.set_state(state),
                Err(error) => return tracing::error!(%error, "cannot parse the cluster state from meta"),
            }
            self.remove_replaced().await;
            self.remove_left().await;
            self.start_missing().await;
            self.assign();
            self.drive().await;
            self.drive_moves();
        } else if update.libraries.is_some() {
            self.assign();
        }
        for replica in self.replicas.all() {
            replica.shared().meta.note_contact();
        }
        if std::mem::take(&mut self.has_logged_addresses) {
            self.set_addresses(Addresses::of(&self.state));
        }
    }

    /// Takes the facts from the groups' logs while meta is silent: finds the other nodes by them, and continues the started
    /// moves, whose slots may be served by no group.
    pub fn follow_logs(&mut self) {
        let mut newest = None::<Arc<Facts>>;
        for replica in self.replicas.all() {
            let shared = replica.shared();
            // The next call repeats a failed read.
            if let Ok(Some(logged)) = shared.with_state(Facts::applied) {
                shared.meta.learn_logged(&logged);
            }
            let Some(facts) = shared.meta.facts().clone() else { continue };
            if let Some(listed) = facts.started_move.as_ref().filter(|listed| listed.source == shared.group) {
                self.drive_move(listed.clone());
            }
            if facts.version > newest.as_ref().map_or(self.version(), |newest| newest.version) {
                newest = Some(facts);
            }
        }
        if let Some(facts) = newest {
            self.set_addresses(facts.addresses.clone());
            self.has_logged_addresses = true;
        }
    }

    fn set_state(&mut self, state: ClusterState) {
        let unformed = state.groups.iter().filter(|(_, group)| !group.formed).map(|(id, _)| *id);
        let since = |id: GroupId| self.unformed.get(&id).copied().unwrap_or_else(Instant::now);
        self.unformed = unformed.map(|id| (id, since(id))).collect();
        self.set_addresses(Addresses::of(&state));
        self.state = state;
    }

    /// Tells Raft and the post where the nodes and groups are, and starts a courier for each new group.
    fn set_addresses(&mut self, addresses: Addresses) {
        self.config.peers.set_addresses(addresses.stores);
        let post: &Post = &self.config.post;
        if self.couriers.is_empty() {
            // The couriers of an earlier reconciler have ended with it.
            post.set_groups(BTreeMap::new());
        }
        self.couriers.retain(|courier| !courier.is_finished());
        for (group, destination) in post.set_groups(addresses.groups) {
            let link = Link::new(
                self.config.env.clone(),
                self.config.registry.cluster().clone(),
                courier::DELIVERY_TIMEOUT,
            );
            let courier =
                courier::run(group, destination, self.config.post.clone(), self.replicas.clone(), link);
            self.couriers.push(AbortOnDropHandle::new(tokio::spawn(courier)));
        }
    }

    /// Returns true if it is this node's turn to initialize a new Raft group. All nodes use the same initial
    /// members, so it is safe if several do so.
    fn may_initialize(&self, id: GroupId, initial_members: &BTreeMap<NodeId, Member>) -> bool {
        let place = initial_members.values().position(|member| member.store == self.store.0);
        let (Some(place), Some(since)) = (place, self.unformed.get(&id)) else { return false };
        since.elapsed() >= INITIALIZE_STAGGER * place as u32
    }

    fn assign(&self) {
        for (id, group) in &self.state.groups {
            let Some(replica) = self.replicas.get(*id) else { continue };
            // Skip the group if this fails: a recovered replica could otherwise mistake cut-off replicas for
            // members.
            if let Err(error) = replica.cut_off().learn(self.state.next_id) {
                tracing::error!(group = id.0, %error, "cannot record the group's cut-off replicas: check the disk");
                continue;
            }
            let cut_off = group.replicas.iter().map(|r| r.id.0).filter(|id| replica.cut_off().contains(*id));
            let cut_off: Vec<NodeId> = cut_off.collect();
            let mut members = self.members(group);
            members.retain(|(id, _)| !cut_off.contains(id));
            replica.set_desired(Desired {
                facts: Facts::of(&self.state, *id),
                slots: group.slots.clone(),
                members,
                replication: self.state.replication as usize,
                cut_off,
                libraries: self.libraries.clone(),
                namespaces: self.state.namespaces.clone(),
                check: self.state.integrity.check,
                repaired_at: self.state.moves.repaired_at.0,
            });
        }
    }

    /// Starts a task for each started move whose source this node leads, unless one runs.
    pub fn drive_moves(&mut self) {
        for listed in Vec::from_iter(self.state.moves.started().cloned()) {
            self.drive_move(listed);
        }
    }

    fn drive_move(&mut self, listed: Move) {
        self.movers.retain(|_, mover| !mover.is_finished());
        if let Some(source) = self.replicas.get(listed.source).filter(|source| source.is_serving()) {
            self.movers.entry(listed.source).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(mover::run(&source, &self.config, listed)))
            });
        }
    }

    /// Runs the periodic work: retries replicas that could not be started or deleted, drives membership,
    /// balances leaders.
    pub async fn tick(&mut self) {
        if self.last_start_attempt.elapsed() >= RETRY_INTERVAL || !self.uncleared.is_empty() {
            self.remove_left().await;
            self.start_missing().await;
            self.assign();
        }
        self.drive().await;
        self.drive_moves();
        if self.last_balance_check.elapsed() >= BALANCE_INTERVAL {
            self.last_balance_check = Instant::now();
            self.balance();
        }
    }

    /// Transfers leadership of one group to another node if that evens out their load, or joins it to its neighbours.
    fn balance(&self) {
        let health = self.config.registry.health();
        let may_lead = |store: StoreId| health.is_fit(store.0);
        let Some((group, store)) =
            next_transfer(health.now_ms(), &self.state, &self.leaders, self.store, may_lead)
        else {
            return;
        };
        if let Some(replica) = self.replicas.get(group) {
            tracing::info!(
                group = group.0,
                store = store.0,
                "transferring leadership to a better placed node"
            );
            tokio::spawn(async move { replica.hand_over_if(|member| member.store == store.0).await });
        }
    }

    /// Returns true if every replica that meta placed on this node is running and has nearly caught up with
    /// its leader.
    pub async fn is_up_to_date(&self) -> bool {
        if self.version() == 0 {
            return false;
        }
        for (id, group) in &self.state.groups {
            let Some(mine) = group.replicas.iter().find(|r| r.store == self.store) else { continue };
            let running = self.replicas.get(*id).filter(|running| running.id() == mine.id);
            let Some(running) = running.filter(|running| !running.has_failed()) else { return false };
            if !running.is_up_to_date().await {
                return false;
            }
        }
        true
    }

    /// Initializes new groups, and moves the membership of each group that this node leads towards the
    /// desired one.
    async fn drive(&self) {
        for (id, group) in &self.state.groups {
            let Some(replica) = self.replicas.get(*id) else { continue };
            if group.formed {
                if replica.is_serving() {
                    spawn_membership(replica, *id);
                }
                continue;
            }
            let initial_members = self.initial_members(group);
            if self.may_initialize(*id, &initial_members)
                && let Err(error) = replica.initialize(initial_members).await
            {
                tracing::warn!(group = id.0, %error, "cannot initialize the group yet, will retry");
            }
        }
    }

    /// Removes the replicas of groups that never formed and that meta has replaced. Ids are never reused, so
    /// a group whose id is at least the state's `next_id` is only newer than that state, and is kept.
    async fn remove_replaced(&mut self) {
        for replica in self.replicas.all() {
            let id = GroupId(replica.shared().group.0);
            if id.0 >= self.state.next_id
                || self.state.groups.contains_key(&id)
                || self.state.moves.removed.contains_key(&id)
            {
                continue;
            }
            if self.has_formed(&replica) {
                // Keep the data, which may be the group's last copy: meta may have been restored from an
                // older backup.
                if self.unknown.insert(id) {
                    tracing::warn!(group = id.0, "meta does not know this group: it is kept, with its data");
                }
            } else if let Err(error) = self.remove(&replica).await {
                tracing::warn!(group = id.0, error = format!("{error:#}"), "cannot remove the replica");
            }
        }
    }

    /// Returns true if this replica's log or state shows that the group may have committed an entry.
    fn has_formed(&self, replica: &Replica) -> bool {
        self.config.log.has_formed(replica.shared().group) || replica.summary().applied_index.is_some()
    }

    /// Stops and deletes the replica of a group that never formed. Peers that still call it are told that it
    /// is absent.
    async fn remove(&self, replica: &Replica) -> anyhow::Result<()> {
        let group = replica.shared().group;
        tracing::info!(group = group.0, "the group never formed and was replaced: its replica is removed");
        self.replicas.remove(group);
        replica.stop(false).await?;
        anyhow::ensure!(!self.has_formed(replica), "the group has formed meanwhile: its data is kept");
        self.delete(group).await
    }

    /// Deletes a group's directory and then its log. In the other order, a crash in between would restart the
    /// replica under its old id without the votes that it has cast.
    async fn delete(&self, group: GroupId) -> anyhow::Result<()> {
        self.config.engine.retire(group)?;
        self.config.damaged.lock().remove(&group);
        Ok(remove_retired(&self.config).await?)
    }

    /// Deletes the local replicas that have been removed from their groups, and those of removed groups.
    async fn remove_left(&self) {
        let left = self.state.groups.iter().map(|(id, group)| (id, &group.left));
        for (id, replicas) in left.chain(&self.state.moves.removed) {
            let left = replicas.iter().find(|replica| replica.store == self.store);
            if let Some(left) = left
                && let Err(error) = self.delete_left(*id, left.id.0).await
            {
                let error = format!("{error:#}");
                tracing::warn!(
                    group = id.0,
                    error,
                    "cannot delete a replica that left its group, will retry"
                );
            }
        }
    }

    async fn delete_left(&self, group: GroupId, replica: NodeId) -> anyhow::Result<()> {
        if self.config.engine.replica_of(group)? != Some(ReplicaId(replica)) {
            return Ok(());
        }
        // Keep a replica that was recovered as the group's only copy: meta did not know of that when it
        // removed the replica.
        let is_needed =
            CutOff::load(&group_dir(&self.config.options.data_dir, group), replica)?.is_remembered();
        let running = self.replicas.get(group);
        let is_needed = is_needed || running.as_ref().is_some_and(|running| running.is_serving());
        if is_needed && !self.state.moves.removed.contains_key(&group) {
            return Ok(());
        }
        tracing::info!(group = group.0, replica, "deleting a replica that left its group");
        if let Some(running) = running {
            self.replicas.remove(group);
            running.stop(false).await?;
        }
        self.delete(group).await
    }

    async fn start_missing(&mut self) {
        self.last_start_attempt = Instant::now();
        self.clear_damaged().await;
        for (id, group) in self.state.groups.iter().filter(|(id, _)| !self.uncleared.contains(id)) {
            let Some(mine) = self.own_replica(*id, group) else { continue };
            let is_departing = |replica: NodeId| {
                group.leaving.iter().chain(&group.left).any(|departing| departing.id.0 == replica)
            };
            match self.replicas.get(*id) {
                Some(running) if running.has_failed() => self.stop_failed(*id, &running).await,
                Some(running) if running.id() == mine.id || is_departing(running.id().0) => {}
                Some(running) => {
                    tracing::error!(
                        group = id.0,
                        running = running.id().0,
                        desired = mine.id.0,
                        "cannot start the replica: another replica of its group runs on this node"
                    );
                }
                None => match self.config.engine.set_replica(*id, mine.id) {
                    Ok(()) => damage::start(&self.config, &self.replicas, *id, mine.id).await,
                    Err(error) => tracing::error!(group = id.0, %error, "cannot start the replica"),
                },
            }
        }
    }

    /// Returns the group's replica that should run on this node. A replica that is being removed keeps
    /// running until it has left the group, if its data is here.
    fn own_replica<'a>(&self, id: GroupId, group: &'a Group) -> Option<&'a topology::Replica> {
        let is_own = |replica: &&topology::Replica| replica.store == self.store;
        let is_here = |replica: &&topology::Replica| {
            self.config.engine.replica_of(id).is_ok_and(|here| here == Some(replica.id))
        };
        let leaving = || group.leaving.iter().find(is_own).filter(is_here);
        group.replicas.iter().find(is_own).or_else(leaving)
    }

    /// Stops a failed replica. The next reconciliation restarts it from disk, since the cause may have been
    /// temporary.
    async fn stop_failed(&self, group: GroupId, failed: &Replica) {
        tracing::error!(group = group.0, "replica failed: it will be restarted");
        self.replicas.remove(group);
        if let Err(error) = failed.stop(false).await {
            tracing::warn!(group = group.0, %error, "cannot stop the failed replica");
        }
    }

    /// Sets aside the replicas that meta has renewed. Deletes such files after a later check has found all replicas equal,
    /// or on a full disk once the new replica votes.
    async fn clear_damaged(&mut self) {
        let integrity = &self.state.integrity;
        let earlier = std::mem::take(&mut self.uncleared);
        for repair in integrity.repairs.iter().filter(|repair| repair.old.store == self.store) {
            let group = repair.group;
            let engine = self.config.engine.clone();
            if let Err(error) = damage::set_aside(&self.config, &self.replicas, repair).await {
                if !earlier.contains(&group) {
                    tracing::warn!(group = group.0, %error, "cannot set the damaged replica aside yet");
                }
                self.uncleared.insert(group);
                continue;
            }
            let needs_room = self.config.disk_space.is_used_up()
                && self.replicas.get(group).is_some_and(|new| new.votes());
            if (needs_room || integrity.passed.number > repair.check)
                && let Ok(Err(error)) = self.config.blocking.run(move || engine.remove_damaged(group)).await
            {
                tracing::warn!(group = group.0, %error, "cannot delete the files of a damaged replica");
            }
        }
    }

    /// Returns the Raft id and address of each replica of a group, or an empty list if the node of any
    /// replica is unknown.
    fn members(&self, group: &Group) -> Vec<(NodeId, Member)> {
        let member = |r: &topology::Replica| {
            let node = self.state.stores.get(&r.store)?;
            Some((r.id.0, Member { store: r.store.0, addr: node.rpc_addr.clone() }))
        };
        group.replicas.iter().map(member).collect::<Option<_>>().unwrap_or_default()
    }

    /// Returns the initial members of a new group, which are its voters. The leader adds the other replicas
    /// later.
    fn initial_members(&self, group: &Group) -> BTreeMap<NodeId, Member> {
        let replicas: Vec<ReplicaId> = group.replicas.iter().map(|replica| replica.id).collect();
        let voters = Group::voters(&replicas, self.state.replication as usize, &BTreeSet::new());
        self.members(group).into_iter().filter(|(id, _)| voters.contains(&ReplicaId(*id))).collect()
    }
}

/// Deletes the logs and directories of retired groups, also after an interrupted deletion. The log is kept if
/// a live group has the same id, which can happen after meta was restored from an older backup.
pub async fn remove_retired(config: &ReplicaConfig) -> io::Result<()> {
    let present = config.engine.groups()?;
    for group in config.engine.retired()? {
        if !present.contains(&group) {
            config.log.remove_group(group).await?;
        }
        config.engine.remove_retired(group)?;
    }
    Ok(())
}

fn spawn_membership(replica: Arc<Replica>, group: GroupId) {
    tokio::spawn(async move {
        if let Err(error) = replica.drive_membership().await {
            tracing::warn!(
                group = group.0,
                error = format!("{error:#}"),
                "cannot change the group's membership"
            );
        }
    });
}
