//! The CLUSTER command: presents the proxies to clients as the nodes of a Redis Cluster.
//!
//! Invariant: replies that depend on the topology use a topology under a lease of meta, so no reply is older
//! than a change that was acknowledged to any client. If the lease has expired, the reply waits for a new one
//! until a deadline. After that, meta is assumed to be down and the last known topology is used, so that new
//! clients still find the nodes, which keep serving.
//!
//! On the cluster listener a node shows only the keys of its own slots: COUNTKEYSINSLOT and GETKEYSINSLOT
//! report other slots as empty, as Redis does. A migrating slot is reported as empty too: the target already
//! sees the same keys, so a resharding tool has nothing to copy.
//!
//! Meta makes all changes of the topology. The client gets OK only when no proxy replies from an older
//! topology any more.

mod changes;
pub mod health;
pub mod identity;
mod meet;
mod meta;
mod metaraft;
mod migrations;
mod render;
mod role;
mod sentinel;
#[cfg(test)]
mod tests;
mod unanswered;

use std::{
    future::Future,
    pin::Pin,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use commands::Id;
use daemon::{
    env::Env,
    meta_client::{HEARTBEAT_INTERVAL, MetaClient, SILENCE_MAX},
};
use resp::{Reply, number::parse_i64};
use tokio::time::{Instant, timeout_at};
use topology::{
    BackupRequest, Backups, Change, ClusterState, Command, Feature, HandOver, LibraryChange, Proxy, ProxyId,
    Setting, Settings, Slot, SlotMark, UsersChange, Version, slot_of, view::View,
};

pub use self::{
    changes::{TopologyRequest, slot as parse_slot},
    meet::address_of,
    metaraft::{Action as MetaRaftAction, parse as parse_meta_raft},
    migrations::{MigrationHistory, parse as parse_migration},
    role::ReplicationRole,
    sentinel::{Endpoint, ReplicaPorts, SentinelView},
};
use self::{health::Health, meta::MetaAccess};
use crate::{
    backend_api::RouteError,
    clients::{ClientInfo, ListenerKind},
    routing::{LinkOptions, Routes, Topologies},
    transport::Contacts,
};

/// The maximum time that a CLUSTER reply waits for a new lease from meta.
const LEASE_WAIT: Duration = Duration::from_secs(5);
/// The shorter wait for a lease that applies when meta has been silent for so long that it is presumed down.
const LEASE_WAIT_META_DOWN: Duration = Duration::from_millis(500);
/// The maximum time that a change waits for a lease before it is sent to meta.
const LEASE_WAIT_BEFORE_CHANGE: Duration = Duration::from_secs(3);
/// The time within which a newly received topology gets its first lease, unless meta is down. It is short
/// because meta waits for this proxy only until the lease of the previous topology ends.
const FIRST_LEASE_WAIT: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);

/// The maximum time that a stopping proxy waits until the others know of it.
const WITHDRAWAL_WAIT: Duration = Duration::from_secs(1);

/// The result of a read-only CLUSTER subcommand: a reply, or the next step towards one.
pub enum ClusterAnswer {
    Ready(Reply),
    /// The reply must be fetched from the group that stores the slot.
    Forward(SlotQuery),
    /// The reply must wait until the topology is under a lease again.
    Wait(Pin<Box<dyn Future<Output = ClusterAnswer>>>),
}

/// A CLUSTER subcommand about a slot's keys, which only the slot's group can answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotQuery {
    CountKeysInSlot { slot: Slot },
    GetKeysInSlot { slot: Slot, count: u64 },
}

/// Executes CLUSTER subcommands for one worker. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    topologies: Topologies,
    myself: Rc<LocalNode>,
    meta: MetaAccess,
    env: Env,
}

struct LocalNode {
    id: ProxyId,
    /// This proxy's own record, used while the topology does not list the proxy yet.
    proxy: Proxy,
    /// Tracks which groups are reachable from this proxy.
    health: Health,
    /// True if the cluster listener accepts TLS.
    accepts_tls: bool,
}

/// A parsed read-only CLUSTER subcommand whose reply depends on the topology.
#[derive(Debug, Clone, PartialEq, Eq)]
enum InfoQuery {
    Info,
    Nodes,
    Slots,
    Shards,
    MyId,
    MyShardId,
    Replicas(Bytes),
    FailureReports(Bytes),
    Keys(SlotQuery),
}

impl Cluster {
    /// Creates a worker's CLUSTER handler; `identity` holds the address that this proxy announces.
    pub fn new(
        env: Env,
        topologies: Topologies,
        health: Health,
        identity: &LinkOptions,
        meta: MetaClient,
    ) -> Self {
        let proxy = Proxy {
            announce_host: identity.announce_host.clone(),
            announce_port: identity.announce_port,
            announce_hostname: identity.announce_hostname.clone(),
            live: true,
            details: identity.details.clone(),
            ..Proxy::default()
        };
        let myself =
            Rc::new(LocalNode { id: identity.proxy_id(), proxy, health, accepts_tls: identity.accepts_tls });
        Self { topologies, myself, meta: MetaAccess::new(&env, meta), env }
    }

    /// Parses a subcommand that changes the topology; `args` begin with the subcommand's name.
    pub fn parse_change(id: Id, args: &[&[u8]]) -> Result<TopologyRequest, Reply> {
        changes::parse(id, args)
    }

    /// Applies topology changes in one step on behalf of this proxy, and returns one reply for each.
    pub async fn change(&self, changes: Vec<Change>) -> Result<Vec<Reply>, Reply> {
        match self.already_applied(&changes) {
            Some(replies) => Ok(replies),
            None => self.meta.change(&self.myself.id, changes).await,
        }
    }

    /// Returns the replies without asking meta if the changes only assign slots to the nodes that already own
    /// them in a leased topology. Resharding tools send SETSLOT NODE to every master, and the first call has
    /// already changed the owner for all.
    fn already_applied(&self, changes: &[Change]) -> Option<Vec<Reply>> {
        let gives_slot = |change: &Change| matches!(change, Change::SetSlot { to: SlotMark::Owner(_), .. });
        if !changes.iter().all(gives_slot) {
            return None;
        }
        let mut state = self.topologies.fresh()?.state.clone();
        let command = Command::Cluster { at: self.myself.id.clone(), changes: changes.to_vec() };
        let outcome = state.apply(&command).ok().filter(|outcome| !outcome.changed)?;
        outcome.replies.into_iter().map(|reply| reply.ok().map(meta::simple)).collect()
    }

    /// Changes the function libraries of the whole cluster.
    pub async fn change_libraries(&self, change: LibraryChange) -> Result<(), Reply> {
        self.meta.change_libraries(change).await
    }

    /// Returns the newest known routing table, leased or not.
    pub fn routes(&self) -> Arc<Routes> {
        self.topologies.newest().routes
    }

    /// Returns the cluster-wide settings of the newest known cluster state.
    pub fn settings(&self) -> Settings {
        self.routes().state.settings
    }

    /// Fails while the cluster has processes of a version without `feature`.
    pub fn require(&self, feature: Feature) -> Result<(), Reply> {
        if self.routes().state.allows(feature) {
            Ok(())
        } else {
            Err(commands::CommandError::NeedsUpgrade(feature).into())
        }
    }

    /// Returns the `host:port` at which another proxy offers what `client` uses here. It prefers the client's port,
    /// because some clients change only the host.
    pub fn successor(&self, client: &ClientInfo) -> Option<String> {
        let state = &self.routes().state;
        let realm = state.proxies.get(&self.myself.id)?.realm;
        let port = |proxy: &Proxy| match client.listener {
            ListenerKind::Cluster => proxy.announce_port,
            ListenerKind::Plain if client.uses_tls.load(Relaxed) && proxy.details.tls_port != 0 => {
                proxy.details.tls_port
            }
            ListenerKind::Plain => proxy.details.plain_port,
            ListenerKind::Sentinel => proxy.details.sentinel_port,
        };
        let others = state.proxies.iter().filter(|(id, _)| **id != self.myself.id).map(|(_, proxy)| proxy);
        let others = others.filter(|proxy| proxy.is_available() && proxy.realm == realm && port(proxy) != 0);
        let next = others.min_by_key(|proxy| port(proxy) != port(&self.myself.proxy))?;
        Some(format!("{}:{}", next.announce_host, port(next)))
    }

    /// Changes settings of the whole cluster.
    pub async fn configure(&self, settings: &[Setting]) -> Result<(), Reply> {
        let command = match settings {
            // This command also works in the formats before 4.
            &[Setting::NotifyKeyspaceEvents(classes)] => Command::SetNotifications { classes },
            _ => Command::Configure { settings: settings.to_vec() },
        };
        self.meta.set(&command).await.map(drop)
    }

    /// Passes on to all proxies what CONFIG SET has changed in `settings`.
    pub async fn share(&self, settings: &crate::settings::Settings) -> Result<(), Reply> {
        settings
            .share(async |values| {
                let version = self.meta.set(&Command::SetParameters { values }).await?;
                self.reached(version, Instant::now() + LEASE_WAIT).await
            })
            .await
    }

    /// Asks the storage node that leads the first group to hand over, for SENTINEL FAILOVER.
    pub async fn fail_over(&self, contacts: &Contacts) -> Result<(), Reply> {
        let routes = self.routes();
        let first = routes.state.groups.iter().next().filter(|(_, group)| group.replicas.len() > 1);
        let (group, _) = first.ok_or_else(|| Reply::error("NOGOODSLAVE No suitable replica to promote"))?;
        let store =
            contacts.leader_of(*group).ok_or_else(|| Reply::error("INPROG Failover already in progress"))?;
        let request = HandOver { store, should_lead: false, time_ms: self.env.clock.now_ms() };
        self.meta.set(&Command::HandOverLeaders(request)).await.map(drop)
    }

    /// Tells the other proxies that this one is about to stop, so that they name another master. Gives up soon,
    /// because they also notice by themselves.
    pub async fn withdraw(&self) {
        let Some(routes) = self.topologies.fresh() else { return };
        let state = &routes.state;
        let proxy = self.myself.id.clone();
        let has_others = state.proxies.iter().any(|(id, other)| *id != proxy && other.is_available());
        if let Some(own) = state.proxies.get(&proxy).filter(|_| has_others) {
            let command = Command::ProxyStopping { proxy, incarnation: own.incarnation };
            let _ = timeout_at(Instant::now() + WITHDRAWAL_WAIT, self.meta.set(&command)).await;
        }
    }

    /// Returns the proxies as a Sentinel client with or without TLS sees them, or `None` if there is no
    /// master to name.
    pub fn sentinel_view(
        &self,
        contacts: &Contacts,
        uses_tls: bool,
        replica_ports: ReplicaPorts,
    ) -> Option<SentinelView> {
        let routes = self.topologies.newest().last_known()?;
        let leader = routes.state.groups.keys().next().and_then(|group| contacts.leader_of(*group));
        SentinelView::of(
            &routes.state,
            (&self.myself.id, &self.myself.proxy),
            leader,
            uses_tls,
            replica_ports,
        )
    }

    /// Returns the state of backups from the newest known cluster state, or `None` if there is no archive.
    pub fn backups(&self) -> Option<Backups> {
        let routes = self.topologies.newest().routes;
        Some(&routes.state.backups).filter(|backups| !backups.archive.is_empty()).cloned()
    }

    /// Asks for a copy of the cluster, and returns the id of the request once every proxy knows of it.
    pub async fn request_backup(&self) -> Result<u64, Reply> {
        let id = self.env.entropy.next_u64();
        let time_ms = self.env.clock.now_ms();
        let request = BackupRequest { id, name: String::new(), time_ms };
        let version = self.meta.set(&Command::RequestBackup(request)).await?;
        // Meta does not wait for a proxy whose lease has ended.
        self.reached(version, Instant::now() + LEASE_WAIT).await.map(|()| id)
    }

    /// Resolves `host:port` to a proxy and returns the CLUSTER MEET change for it.
    pub async fn meeting(&self, host: &str, port: u16) -> Result<Change, Reply> {
        let routes = self.topologies.fresh_until(Instant::now() + LEASE_WAIT).await?;
        let node = match meet::announced_at(&routes.state, host, port) {
            Some(node) => node,
            None => meet::fetch_id(&self.env, &routes.state, host, port).await?,
        };
        Ok(Change::Meet { node })
    }

    /// Returns true if the topology is under a lease of meta, or if no topology has been received yet.
    pub fn is_leased(&self) -> bool {
        self.topologies.fresh().is_some() || !self.topologies.newest().routes.is_known()
    }

    /// Waits until the topology is under a lease of meta, or fails after a timeout.
    pub async fn await_lease(&self) -> Result<(), Reply> {
        leased(&self.topologies).await.map(drop).map_err(Reply::from)
    }

    /// Waits for a lease before a change is sent to meta. The timeout error says that nothing has changed.
    pub async fn await_lease_before_change(&self) -> Result<(), Reply> {
        const UNCONFIRMED: &str =
            "ERR The change is not confirmed: meta does not answer. Nothing has changed, try again";
        let fresh = self.topologies.fresh_until(Instant::now() + LEASE_WAIT_BEFORE_CHANGE).await;
        fresh.map(drop).map_err(|_| Reply::error(UNCONFIRMED))
    }

    /// Returns true if other proxies may have received a newer cluster state than this one has.
    pub fn is_cut_off(&self) -> bool {
        let newest = self.topologies.newest();
        // A topology that has just arrived is the newest one, although its first lease is still on the way.
        let has_just_come = newest.routes.is_known()
            && newest.lease_until.is_none()
            && newest.updated_at.elapsed() < FIRST_LEASE_WAIT;
        !newest.is_fresh() && !has_just_come
    }

    /// Changes ACL users through meta (see [`MetaAccess::change_users`]).
    pub async fn change_users(&self, change: UsersChange) -> Result<Option<Version>, Reply> {
        self.meta.change_users(change).await
    }

    /// Waits until this proxy has received `version` of the cluster state, or fails at `deadline`.
    pub async fn reached(&self, version: Version, deadline: Instant) -> Result<(), Reply> {
        let mut topologies = self.topologies.clone();
        while topologies.newest().routes.version < version {
            if !matches!(timeout_at(deadline, topologies.changed()).await, Ok(true)) {
                return Err(Reply::error("ERR The change is made, but this node has not heard of it yet"));
            }
        }
        Ok(())
    }

    /// Returns true if a live proxy of this cluster announces `host:port` to cluster clients.
    pub fn is_announced_at(&self, host: &str, port: u16) -> bool {
        meet::announced_at(&self.topologies.newest().routes.state, host, port).is_some()
    }

    /// Returns a handle for reading the topology and waiting for a newer one.
    pub fn topologies(&self) -> Topologies {
        self.topologies.clone()
    }

    pub fn meta_client(&self) -> &MetaClient {
        &self.meta.client
    }

    pub fn proxy_id(&self) -> &ProxyId {
        &self.myself.id
    }

    /// Executes CLUSTER METARAFT.
    pub async fn meta_raft(&self, action: MetaRaftAction) -> Reply {
        metaraft::run(action, &self.meta).await
    }

    /// Returns true if this proxy is announced as a master in the newest known topology, leased or not. HELLO
    /// shows this.
    pub fn is_master(&self) -> bool {
        let newest = self.topologies.newest();
        self.myself.view(&newest.routes.state).myself().is_master()
    }

    /// Returns this proxy's replication role for ROLE and INFO, from the newest known topology. On the plain
    /// listener it is always a master without replicas.
    pub fn role(&self, listener: ListenerKind) -> ReplicationRole {
        let newest = self.topologies.newest();
        let followers =
            newest.routes.state.groups.values().map(|group| group.replicas.len().saturating_sub(1)).min();
        let role =
            ReplicationRole::of(&self.myself.view(&newest.routes.state), followers.unwrap_or(usize::MAX));
        if listener == ListenerKind::Plain { role.standalone() } else { role }
    }

    /// Executes the read-only CLUSTER subcommand `id`; `args` begin with the subcommand's name.
    pub fn answer(&self, id: Id, args: &[&[u8]]) -> ClusterAnswer {
        let query = match parse(id, args) {
            Ok(query) => query,
            Err(reply) => return ClusterAnswer::Ready(reply),
        };
        match self.topologies.fresh().filter(|_| self.myself.can_answer(&query)) {
            Some(routes) => self.myself.answer(&routes.state, &query),
            None => self.wait(query),
        }
    }

    fn wait(&self, query: InfoQuery) -> ClusterAnswer {
        let Self { topologies, myself, .. } = self.clone();
        ClusterAnswer::Wait(Box::pin(async move {
            let mut confirmed = leased(&topologies).await;
            if confirmed.is_ok() && !myself.can_answer(&query) {
                myself.health.known().await;
                confirmed = leased(&topologies).await;
            }
            match confirmed.or_else(|error| topologies.newest().last_known().ok_or(error)) {
                Ok(routes) => myself.answer(&routes.state, &query),
                Err(error) => ClusterAnswer::Ready(error.into()),
            }
        }))
    }
}

/// Parses a read-only CLUSTER subcommand. `Err` holds the final reply: an error, or a result that needs no
/// topology.
fn parse(id: Id, args: &[&[u8]]) -> Result<InfoQuery, Reply> {
    Ok(match id {
        Id::ClusterInfo => InfoQuery::Info,
        Id::ClusterNodes => InfoQuery::Nodes,
        Id::ClusterSlots => InfoQuery::Slots,
        Id::ClusterShards => InfoQuery::Shards,
        Id::ClusterMyid => InfoQuery::MyId,
        Id::ClusterMyshardid => InfoQuery::MyShardId,
        Id::ClusterReplicas | Id::ClusterSlaves => InfoQuery::Replicas(Bytes::copy_from_slice(args[1])),
        Id::ClusterCountFailureReports => InfoQuery::FailureReports(Bytes::copy_from_slice(args[1])),
        Id::ClusterCountkeysinslot => InfoQuery::Keys(count_keys(args[1])?),
        Id::ClusterGetkeysinslot => InfoQuery::Keys(get_keys(args[1], args[2])?),
        Id::ClusterKeyslot => return Err(Reply::Int(i64::from(slot_of(args[1]).number()))),
        // CLUSTER LINKS is empty, because proxies have no cluster bus.
        Id::ClusterLinks => return Err(Reply::Array(Vec::new())),
        _ => return Err(changes::too_many_args(args[0])),
    })
}

/// Waits for a lease of meta and returns the leased topology.
async fn leased(topologies: &Topologies) -> Result<Arc<Routes>, RouteError> {
    let last = topologies.newest();
    // A proxy without a topology may have started together with meta, so it waits longer before it presumes
    // meta down.
    let silence_max = if last.routes.is_known() { SILENCE_MAX } else { LEASE_WAIT };
    let is_silent = last.updated_at.elapsed() > silence_max;
    let wait = if is_silent { LEASE_WAIT_META_DOWN } else { LEASE_WAIT };
    topologies.fresh_until(Instant::now() + wait).await
}

impl LocalNode {
    fn view<'a>(&'a self, state: &'a ClusterState) -> View<'a> {
        View::new(state, &self.id, &self.proxy)
    }

    fn shows_keys(&self, state: &ClusterState, view: &View<'_>, slot: Slot) -> bool {
        let is_open = |me: &Proxy| me.migrating.contains_key(&slot.number());
        view.my_slots().contains(slot) && !state.proxies.get(&self.id).is_some_and(is_open)
    }

    /// Returns false if the subcommand is CLUSTER INFO and the first health check of the groups has not
    /// finished.
    fn can_answer(&self, query: &InfoQuery) -> bool {
        *query != InfoQuery::Info || self.health.silent().is_some()
    }

    fn answer(&self, state: &ClusterState, query: &InfoQuery) -> ClusterAnswer {
        let view = self.view(state);
        ClusterAnswer::Ready(match query {
            InfoQuery::Info => render::text(view.info_text(&self.health.silent().unwrap_or_default())),
            InfoQuery::Nodes => render::text(view.nodes_text()),
            InfoQuery::Slots => render::slots(&view),
            InfoQuery::Shards => render::shards(&view, self.accepts_tls),
            InfoQuery::MyId => Reply::bulk(view.myself().id.as_str()),
            InfoQuery::MyShardId => Reply::bulk(view.my_shard_id()),
            InfoQuery::Replicas(id) => render::replicas(&view, id),
            InfoQuery::FailureReports(id) => match view.node(id) {
                Ok(_) => Reply::Int(0),
                Err(error) => Reply::error(format!("ERR {error}")),
            },
            InfoQuery::Keys(query) => match (self.shows_keys(state, &view, query.slot()), query) {
                (true, query) => return ClusterAnswer::Forward(*query),
                (false, SlotQuery::CountKeysInSlot { .. }) => Reply::Int(0),
                (false, SlotQuery::GetKeysInSlot { .. }) => Reply::Array(Vec::new()),
            },
        })
    }
}

impl SlotQuery {
    pub fn slot(self) -> Slot {
        match self {
            Self::CountKeysInSlot { slot } | Self::GetKeysInSlot { slot, .. } => slot,
        }
    }
}

fn integer(text: &[u8]) -> Result<i64, Reply> {
    parse_i64(text).ok_or_else(|| Reply::error("ERR value is not an integer or out of range"))
}

fn slot(number: i64) -> Option<Slot> {
    u16::try_from(number).ok().and_then(Slot::new)
}

fn count_keys(number: &[u8]) -> Result<SlotQuery, Reply> {
    let slot = slot(integer(number)?).ok_or_else(|| Reply::error("ERR Invalid slot"))?;
    Ok(SlotQuery::CountKeysInSlot { slot })
}

fn get_keys(number: &[u8], count: &[u8]) -> Result<SlotQuery, Reply> {
    let number = integer(number)?;
    let count = integer(count)?;
    match (slot(number), u64::try_from(count)) {
        (Some(slot), Ok(count)) => Ok(SlotQuery::GetKeysInSlot { slot, count }),
        _ => Err(Reply::error("ERR Invalid slot or number of keys")),
    }
}
