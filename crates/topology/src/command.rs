//! The commands that meta's Raft group replicates to change the cluster state.
//!
//! Every change is a [`Command`], applied by the pure function [`ClusterState::apply`]. Invariants:
//! - apply is total and deterministic: the same state and command (and silent stores, for
//!   [`ClusterState::apply_avoiding`]) give the same result anywhere;
//! - a refused command changes nothing;
//! - a command that is applied again changes nothing and is not refused, with three exceptions:
//!   [`Command::Cluster`] replies as Redis does (a repeated ADDSLOTS is an error), [`Command::RepairSlots`] makes the
//!   groups adopt their slots again, and
//!   [`Command::ChangeUsers`] is refused because its base revision is outdated;
//! - the version grows by one exactly when the rest of the state changed;
//! - no command leads to a state that fails [`check`](crate::check).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    BackupEnd, BackupPolicy, BackupRequest, Change, Classes, ClusterState, DATABASES_MAX, FORMAT, GroupId,
    HandOver, InvariantViolation, LibraryChange, LibraryRefused, MoveId, ProxyDetails, ProxyId, ReplicaId,
    ReplyText, Setting, SlotSet, Start, StoreId, UsersChange, Version, check,
    integrity::Check,
    moves::{MovePhase, MoveRefused, MovesRequest},
    proxies::Configuration,
    version_for,
};

/// One change of the cluster state, serialised as JSON (`{"do": "group_formed", "group": 3}`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Command {
    /// Initialises a new cluster. On an initialised cluster it does nothing.
    Init {
        cluster_id: String,
        replication: u32,
        /// The cluster's initial data format ([`ClusterState::format`]). Older versions omit it, which means
        /// 0.
        #[serde(default)]
        format: u32,
    },
    /// Registers a storage node's data directory. A new store with the name of one that holds replicas waits
    /// until that one is given up, because its disk may only be unmounted. A known store just takes the name.
    RegisterStore {
        store: StoreId,
        name: String,
        rpc_addr: String,
    },
    /// Records a start of a storage node from its data directory. Refused if the directory has missed a
    /// start, which makes it an older copy that lacks acknowledged writes.
    StoreStarted {
        store: StoreId,
        start: Start,
    },
    /// Records an operator's decision to accept the store's next start, even from an older copy of its
    /// directory.
    AcceptStore {
        store: StoreId,
    },
    /// Declares a store's data lost. Its replicas are rebuilt elsewhere, and a store that waits to replace it
    /// takes its name.
    GiveUpStore {
        store: StoreId,
    },
    /// Removes a store permanently at an operator's request. Its replicas are rebuilt elsewhere.
    RemoveStore {
        store: StoreId,
    },
    /// Starts or cancels moving a store's replicas to other stores.
    DrainStore {
        store: StoreId,
        drain: bool,
    },
    /// Registers a proxy process, which counts as live from then on.
    RegisterProxy {
        proxy: ProxyId,
        announce_host: String,
        announce_port: u16,
        #[serde(default)]
        announce_hostname: String,
        incarnation: u64,
        /// True if a new proxy starts in a realm of its own (manual setup). A forgotten proxy always does.
        #[serde(default)]
        apart: bool,
    },
    /// Records the configuration of a proxy, after its edits were applied.
    RecordConfiguration {
        proxy: ProxyId,
        configuration: Configuration,
        is_shared: bool,
    },
    /// Records the details of a proxy that has just registered.
    DescribeProxy {
        proxy: ProxyId,
        details: ProxyDetails,
        /// True if the state did not list the proxy before its registration.
        is_new: bool,
    },
    /// Records that a proxy's process `incarnation` has begun to stop.
    ProxyStopping {
        proxy: ProxyId,
        incarnation: u64,
    },
    /// Marks a proxy as dead because the lease of its process `incarnation` has expired.
    ProxyLeaseExpired {
        proxy: ProxyId,
        incarnation: u64,
    },
    /// Marks a proxy as live again because its process `incarnation` has resumed its heartbeats.
    ProxyAlive {
        proxy: ProxyId,
        incarnation: u64,
    },
    /// Removes a dead proxy from the state.
    ForgetProxy {
        proxy: ProxyId,
    },
    /// Permanently passes a dead proxy's slots and replicas to a live proxy of its realm.
    HandOver {
        proxy: ProxyId,
    },
    /// Applies CLUSTER changes that a client sent to proxy `at`, in order. Each is atomic, and a refused one
    /// does not undo earlier ones.
    Cluster {
        at: ProxyId,
        changes: Vec<Change>,
    },
    /// Switches the cluster to a newer data format, once every process can read it.
    RaiseFormat {
        format: u32,
    },
    /// Assigns slots automatically until they are next assigned by hand: evenly among the live masters, or to
    /// the [one master](ClusterState::one_master).
    ShareEvenly {},
    /// Chooses between one master and an even share for every proxy, and assigns slots automatically.
    Announce {
        one_master: bool,
    },
    /// Assigns each group's slots automatically to the proxies beside its replicas.
    AnnounceNearKeys {},
    /// Replaces the facts of [`Spread`](crate::Spread). Does nothing unless slots are announced near their keys.
    RecordSpread {
        leaders: Vec<(GroupId, StoreId)>,
        crowded: BTreeSet<GroupId>,
    },
    /// Makes a proxy the one master. Does nothing unless the cluster announces one.
    MoveMaster {
        proxy: ProxyId,
    },
    /// Reports which of a group's detached slots still hold keys. It occurs only in logs of format 0.
    #[serde(rename = "parked_found")]
    DetachedSlotsChecked {
        group: GroupId,
        at: Version,
        in_use: SlotSet,
    },
    /// Creates `groups` groups that together store all slots, on the available stores. Does nothing if groups
    /// exist.
    Bootstrap {
        groups: u32,
    },
    /// Records that a group has elected its first leader.
    GroupFormed {
        group: GroupId,
    },
    /// Replaces a group that can never form, because too many of its stores are gone, by a new group on other
    /// stores. Does nothing for any other group.
    RenewGroup {
        group: GroupId,
    },
    /// Replaces the replica `old` of a group by a new replica on `new_store`.
    ReplaceReplica {
        group: GroupId,
        old: ReplicaId,
        new_store: StoreId,
    },
    AddReplica {
        group: GroupId,
        store: StoreId,
    },
    RemoveReplica {
        group: GroupId,
        replica: ReplicaId,
    },
    /// Records that a replaced or removed replica has left the Raft membership, so that its store may delete
    /// it.
    ReplicaLeft {
        group: GroupId,
        replica: ReplicaId,
    },
    /// Records that a store has deleted a replica that had left its group.
    ReplicaDeleted {
        group: GroupId,
        replica: ReplicaId,
    },
    /// Makes each named proxy the master of the slots of the groups in its role. Other proxies keep their
    /// slots.
    SetFronts {
        roles: BTreeMap<ProxyId, Fronting>,
    },
    /// Changes the ACL users. Refused unless it is based on the current revision, so it never applies twice.
    ChangeUsers(UsersChange),
    /// Changes the function libraries. Meta applies this to [`Libraries`](crate::Libraries); the cluster
    /// state ignores it.
    Libraries {
        libraries: LibraryChange,
    },
    /// Sets the enabled classes of keyspace notifications.
    SetNotifications {
        classes: Classes,
    },
    /// Changes cluster-wide settings.
    Configure {
        settings: Vec<Setting>,
    },
    /// Gives parameters of all proxies a value, or with `None` returns them to each proxy's configuration.
    SetParameters {
        values: BTreeMap<String, Option<String>>,
    },
    /// Names the zone in which leaders should be; empty for any. Ends a requested hand-over.
    SetLeaderZone {
        zone: String,
    },
    /// Asks for leaders to go to a storage node or to leave it, instead of any earlier request.
    HandOverLeaders(HandOver),
    /// Records the replicas that are far from their majorities.
    SetDistant {
        replicas: BTreeSet<ReplicaId>,
    },
    /// Begins or ends the conversion of a hash into a namespace. Its rule stays pending until the hash is set aside.
    SetConverting {
        key: String,
        is_converting: bool,
    },
    /// Adds a namespace rule, which becomes active once the groups have found no existing keys that match it.
    AddNamespace {
        rule: String,
    },
    /// Removes a namespace rule, once the groups have found no namespaces that match it.
    RemoveNamespace {
        rule: String,
    },
    /// Completes or cancels the namespace rule change begun at version `since`, after all groups have checked
    /// for conflicting keys.
    SettleNamespace {
        rule: String,
        since: Version,
        in_use: bool,
    },
    /// Records the archive that the backup coordinator is configured with; empty if it has none.
    SetArchive {
        archive: String,
    },
    /// Sets or removes the schedule of backups.
    SetBackupPolicy {
        policy: Option<BackupPolicy>,
    },
    /// Asks for a copy of the cluster. Refused while another request has not ended.
    RequestBackup(BackupRequest),
    /// Records the end of the current request. Does nothing for any other request.
    BackupEnded(BackupEnd),
    SetZone {
        store: StoreId,
        zone: String,
    },
    /// Records the load of groups, in percent of a core.
    SetLoads {
        loads: Vec<(GroupId, u32)>,
    },
    /// Begins a comparison of all replicas, unless the check with this number has begun.
    BeginCheck(Check),
    /// Records that the replicas of all groups were equal in this check.
    CheckPassed {
        number: u64,
    },
    /// Replaces a damaged replica by a new one on the same store.
    RenewReplica {
        group: GroupId,
        old: ReplicaId,
        reason: String,
    },
    /// Lists moves of slots, and creates the groups that they need.
    RequestMoves(MovesRequest),
    /// Starts a requested move, unless one of its groups is in another that has started.
    StartMove {
        id: MoveId,
    },
    /// Records that the target of a move has taken its slots.
    RecordMove {
        id: MoveId,
    },
    /// Asks the groups of a move to leave the slots at the source.
    CancelMove {
        id: MoveId,
    },
    /// Takes a move off the list, unless it has left `phase`.
    EndMove {
        id: MoveId,
        phase: MovePhase,
        failure: Option<String>,
    },
    /// Removes a group that a move has left without slots.
    RemoveGroup {
        group: GroupId,
    },
    /// Gives slots to a group without their keys, and makes every group adopt meta's slots.
    RepairSlots {
        group: GroupId,
        slots: SlotSet,
    },
}

/// The groups or the master that [`Command::SetFronts`] gives to one proxy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Fronting {
    /// The groups whose slots the proxy is the master of, ascending. Empty for a replica or a master without
    /// slots.
    #[serde(default)]
    pub fronts: Vec<GroupId>,
    #[serde(default)]
    pub master: Option<ProxyId>,
}

/// The result of a command that was not refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The version of the state after the command.
    pub version: Version,
    /// True if the command changed the state; false if the requested state already held.
    pub changed: bool,
    /// The reply to each change of a [`Command::Cluster`]; empty for other commands.
    pub replies: Vec<Result<ReplyText, Refused>>,
}

/// The reason why a command was refused. Its text is the error reply that a Redis client gets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("ERR Slot {0} is already busy")]
    SlotBusy(u16),
    #[error("ERR Slot {0} is already unassigned")]
    SlotUnassigned(u16),
    #[error("ERR Invalid or out of range slot")]
    SlotRange,
    #[error("ERR I'm not the owner of hash slot {0}")]
    NotSlotOwner(u16),
    #[error("ERR I'm already the owner of hash slot {0}")]
    AlreadySlotOwner(u16),
    #[error("ERR Please use ADDSLOTS only with masters.")]
    AddSlotsToReplica,
    #[error("ERR Please use SETSLOT only with masters.")]
    SetSlotOnReplica,
    #[error("ERR Unknown node {0}")]
    UnknownNode(String),
    #[error("ERR I don't know about node {0}")]
    DontKnow(String),
    #[error("ERR Target node is not a master")]
    TargetNotMaster,
    #[error("ERR Node {0} is known but not reachable")]
    ProxyNotLive(ProxyId),
    #[error("ERR I tried hard but I can't forget myself...")]
    ForgetMyself,
    #[error("ERR Can't forget my master!")]
    ForgetMyMaster,
    #[error("ERR Can't replicate myself")]
    ReplicateMyself,
    #[error("ERR I can only replicate a master, not a replica.")]
    ReplicateReplica,
    #[error("ERR To set a master the node must be empty and without assigned slots.")]
    NotEmpty,
    #[error("ERR The user can assign a config epoch only when the node does not know any other node.")]
    EpochNotAlone,
    #[error("ERR Node config epoch is already non-zero")]
    EpochSet,
    #[error("ERR You should send CLUSTER FAILOVER to a replica")]
    FailoverOfMaster,
    #[error("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE")]
    MasterDown,
    #[error("ERR The cluster is not initialised")]
    NotInitialised,
    #[error(
        "ERR Slots can change hands once every process of the cluster runs this version: {}",
        version_for(1)
    )]
    FirstFormat,
    #[error("ERR Format {0} is newer than this build reads: it needs {needed}", needed = version_for(*.0))]
    UnknownFormat(u32),
    #[error("ERR Unknown group {0}")]
    UnknownGroup(GroupId),
    #[error("ERR Unknown store {0}")]
    UnknownStore(StoreId),
    #[error("ERR Store {0} was replaced")]
    StoreGone(StoreId),
    #[error(
        "ERR This storage node was removed from the cluster: stop it, or delete its data directory to let it join again"
    )]
    StoreRemoved(StoreId),
    #[error("ERR The data directory of store {0} is an older copy: it lacks what was written since")]
    StoreOutdated(StoreId),
    #[error(
        "ERR This data directory is a copy of that of a running storage node: delete it to join as a new node"
    )]
    StoreCloned,
    #[error(
        "ERR That is possible once every process of the cluster runs this version: {}",
        version_for(FORMAT)
    )]
    EarlierFormat,
    #[error(
        "ERR The cluster was stored by an older version, and serves nothing until every meta node and storage node runs {}; \
         `miraft doctor` names the others",
        version_for(crate::OLDEST_FORMAT)
    )]
    TooOld,
    #[error("ERR Store {store} already holds a replica of group {group}")]
    StoreHoldsGroup { store: StoreId, group: GroupId },
    #[error("ERR Group {0} has not formed yet")]
    NotFormed(GroupId),
    #[error("ERR Group {0} would be left without a replica")]
    LastReplica(GroupId),
    #[error("ERR No storage node to place replicas on")]
    NoStores,
    #[error("ERR The number of groups must be between 1 and {max}")]
    GroupCount { max: u32 },
    #[error("ERR Node {0} is live")]
    ProxyLive(ProxyId),
    #[error("ERR A namespace is named by up to 256 bytes without blanks; `*` may stand at the end")]
    NamespaceText,
    #[error("ERR The namespace overlaps with '{0}'")]
    NamespaceOverlaps(String),
    #[error("ERR There are {max} rules for namespaces already")]
    NamespaceCount { max: usize },
    #[error("ERR Node {0} was started again since")]
    StaleIncarnation(ProxyId),
    /// A change of users was based on an outdated revision, and must be computed again.
    #[error("ERR The users have changed meanwhile, try again")]
    UsersChanged,
    #[error("ERR There would be too many users")]
    TooManyUsers,
    #[error("ERR No archive is configured: set the option `archive` on all storage nodes")]
    NoArchive,
    #[error("ERR Background save already in progress")]
    BackupRunning,
    #[error("ERR The name of a backup has up to {max} letters, digits, `-`, `_` and `.`: choose another")]
    BackupName { max: usize },
    #[error("ERR Only the time for the log may be 0: give the others at least 1s")]
    BackupInterval,
    #[error("ERR The number of databases can only be raised: choose one between {min} and {DATABASES_MAX}")]
    DatabaseCount { min: u8 },
    #[error("ERR No storage node is in that zone: choose one of {0}")]
    UnknownZone(String),
    #[error("ERR No storage node names a zone: set their option `zone` first")]
    NoZones,
    #[error("ERR {0}")]
    Move(#[from] MoveRefused),
    #[error(transparent)]
    Library(#[from] LibraryRefused),
    #[error("ERR {0}")]
    Invariant(#[from] InvariantViolation),
}

impl ClusterState {
    /// Applies `cmd` to the state. A refused command changes nothing.
    pub fn apply(&mut self, cmd: &Command) -> Result<Outcome, Refused> {
        self.apply_avoiding(cmd, &BTreeSet::new())
    }

    /// Applies `cmd` like [`Self::apply`], but places new groups on `silent` (unreachable) stores only if
    /// there are too few others.
    pub fn apply_avoiding(&mut self, cmd: &Command, silent: &BTreeSet<StoreId>) -> Result<Outcome, Refused> {
        let mut next = self.clone();
        let replies = next.transition(cmd)?;
        next.rebalance_if_needed();
        if !matches!(cmd, Command::RequestMoves(_)) {
            next.avoid(silent, GroupId(self.next_id));
        }
        let changed = next != *self;
        if changed {
            next.version.0 += 1;
            check(&next)?;
            *self = next;
        }
        Ok(Outcome { version: self.version, changed, replies })
    }
}
