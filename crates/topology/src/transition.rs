//! Implements each [`Command`] on a `ClusterState`. A transition may fail half-way, so the caller runs it on
//! a copy; the caller also increments the version and checks the invariants.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Change, ClusterState, Command, FORMAT, Feature, Fronting, Group, GroupId, Proxy, ProxyId, Refused,
    Replica, ReplicaId, ReplyText, SLOT_COUNT, SlotSet, StoreId,
};

/// The maximum number of groups: one for each slot.
const GROUPS_MAX: u32 = SLOT_COUNT as u32;

type Done = Result<(), Refused>;

impl ClusterState {
    /// Applies `cmd` in place. Returns the reply to each change of a [`Command::Cluster`], and none for other
    /// commands.
    pub(crate) fn transition(&mut self, cmd: &Command) -> Result<Vec<Result<ReplyText, Refused>>, Refused> {
        if let Command::Cluster { at, changes } = cmd {
            return Ok(changes.iter().map(|change| self.change_atomically(at, change)).collect());
        }
        self.step(cmd).map(|()| Vec::new())
    }

    /// Applies one CLUSTER change atomically: if it is refused, the state is unchanged.
    fn change_atomically(&mut self, at: &ProxyId, change: &Change) -> Result<ReplyText, Refused> {
        let mut next = self.clone();
        let reply = next.change(at, change)?;
        *self = next;
        Ok(reply)
    }

    fn step(&mut self, cmd: &Command) -> Done {
        if let Command::Init { cluster_id, replication, format } = cmd {
            self.init(cluster_id, *replication, *format);
            return Ok(());
        }
        if self.cluster_id.is_empty() {
            return Err(Refused::NotInitialised);
        }
        match cmd {
            Command::Init { .. } | Command::Cluster { .. } | Command::Libraries { .. } => Ok(()),
            Command::RegisterStore { store, name, rpc_addr } => self.register_store(*store, name, rpc_addr),
            Command::StoreStarted { store, start } => self.store_started(*store, *start),
            Command::AcceptStore { store } => self.accept_store(*store),
            Command::GiveUpStore { store } => self.give_up_store(*store),
            Command::RemoveStore { store } => self.remove_store(*store),
            Command::DrainStore { store, drain } => self.drain_store(*store, *drain),
            Command::RegisterProxy {
                proxy,
                announce_host,
                announce_port,
                announce_hostname,
                incarnation,
                apart,
            } => {
                let new = !self.proxies.contains_key(proxy);
                // A proxy that was forgotten while it was dead starts in its own realm, and must be met
                // again.
                let is_forgotten = self.forgotten.contains(proxy);
                let by_hand = *apart && !is_forgotten;
                let apart = *apart || is_forgotten;
                let realm = if new && apart { self.allocate_id() } else { 0 };
                let entry = self.proxies.entry(proxy.clone()).or_default();
                if new {
                    entry.realm = realm;
                }
                entry.announce_host.clone_from(announce_host);
                entry.announce_port = *announce_port;
                entry.announce_hostname.clone_from(announce_hostname);
                entry.incarnation = *incarnation;
                entry.live = true;
                entry.stopping = false;
                self.slots_by_hand |= by_hand && !self.is_first_format();
                Ok(())
            }
            Command::RecordConfiguration { proxy, configuration, is_shared } => {
                self.record_configuration(proxy, configuration, *is_shared)
            }
            Command::DescribeProxy { proxy, details, is_new } => self.describe_proxy(proxy, details, *is_new),
            Command::ProxyStopping { proxy, incarnation } => {
                self.process_mut(proxy, *incarnation)?.stopping = true;
                Ok(())
            }
            Command::ProxyLeaseExpired { proxy, incarnation } => self.set_live(proxy, *incarnation, false),
            Command::ProxyAlive { proxy, incarnation } => self.set_live(proxy, *incarnation, true),
            Command::ForgetProxy { proxy } => self.forget_proxy(proxy),
            Command::HandOver { proxy } => {
                if self.needs_successor(proxy) {
                    self.hand_over(proxy);
                }
                Ok(())
            }
            Command::DetachedSlotsChecked { group, at, in_use } => {
                self.first_detached_checked(*group, *at, in_use)
            }
            Command::RaiseFormat { format } => self.raise_format(*format),
            Command::ShareEvenly {} => {
                if self.is_first_format() {
                    return Err(Refused::FirstFormat);
                }
                self.slots_by_hand = false;
                self.spread = None;
                self.assign_slots();
                Ok(())
            }
            Command::Announce { one_master } => {
                self.spread = None;
                self.announce(*one_master);
                Ok(())
            }
            Command::AnnounceNearKeys {} => self.announce_near_keys(),
            Command::RecordSpread { leaders, crowded } => {
                if let Some(spread) = &mut self.spread {
                    spread.leaders = leaders.iter().copied().collect();
                    spread.crowded.clone_from(crowded);
                }
                Ok(())
            }
            Command::MoveMaster { proxy } => self.move_master(proxy),
            Command::Bootstrap { groups } => self.bootstrap(*groups),
            Command::GroupFormed { group } => {
                self.group_mut(*group)?.formed = true;
                Ok(())
            }
            Command::RenewGroup { group } => self.renew_group(*group),
            Command::ReplaceReplica { group, old, new_store } => {
                self.replace_replica(*group, *old, *new_store)
            }
            Command::AddReplica { group, store } => self.add_replica(*group, *store),
            Command::RemoveReplica { group, replica } => self.remove_replica(*group, *replica),
            Command::ReplicaLeft { group, replica } => self.replica_left(*group, *replica),
            Command::ReplicaDeleted { group, replica } => {
                self.moves.forget_removed(|removed| removed.id == *replica);
                self.groups.entry(*group).and_modify(|group| group.left.retain(|left| left.id != *replica));
                Ok(())
            }
            Command::SetFronts { roles } => self.set_fronts(roles),
            Command::ChangeUsers(change) => self.change_users(change),
            Command::SetNotifications { classes } => {
                self.notifications = *classes;
                Ok(())
            }
            Command::Configure { settings } => {
                settings.iter().try_for_each(|setting| self.configure(*setting))
            }
            Command::SetParameters { values } => {
                self.parameters.retain(|name, _| !values.contains_key(name));
                self.parameters
                    .extend(values.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
                Ok(())
            }
            Command::SetLeaderZone { zone } => self.set_leader_zone(zone),
            Command::HandOverLeaders(request) => {
                self.leader_places.hand_over = Some(*request);
                self.store_mut(request.store).map(drop)
            }
            Command::SetDistant { replicas } => {
                self.leader_places.distant.clone_from(replicas);
                Ok(())
            }
            Command::SetConverting { key, is_converting } => self.set_converting(key, *is_converting),
            Command::AddNamespace { .. } | Command::RemoveNamespace { .. }
                if !self.moves.listed.is_empty() =>
            {
                Ok(self.moves.check_none()?)
            }
            Command::AddNamespace { rule } => self.add_namespace(rule),
            Command::RemoveNamespace { rule } => {
                self.remove_namespace(rule);
                Ok(())
            }
            Command::SettleNamespace { rule, since, in_use } => {
                self.settle_namespace(rule, *since, *in_use);
                Ok(())
            }
            Command::SetArchive { archive } => self.set_archive(archive),
            Command::SetBackupPolicy { policy } => self.set_backup_policy(*policy),
            Command::RequestBackup(request) => self.request_backup(request),
            Command::BackupEnded(end) => self.end_backup(end),
            Command::SetZone { store, zone } => self.store_mut(*store).map(|node| node.zone.clone_from(zone)),
            Command::BeginCheck(check) => self.begin_check(*check),
            Command::CheckPassed { number } => {
                if self.integrity.check.number == *number {
                    self.integrity.passed = self.integrity.check;
                }
                Ok(())
            }
            Command::RenewReplica { group, old, reason } => self.renew_replica(*group, *old, reason),
            Command::SetLoads { loads } => {
                loads.iter().for_each(|&(id, load)| {
                    _ = self.groups.entry(id).and_modify(|it| it.load_percent = load)
                });
                Ok(())
            }
            Command::RequestMoves(request) => self.request_moves(request),
            Command::StartMove { id } => {
                self.start_move(*id);
                Ok(())
            }
            Command::RecordMove { id } => self.record_move(*id),
            Command::CancelMove { id } => self.cancel_move(*id),
            Command::EndMove { id, phase, failure } => {
                self.end_move(*id, *phase, failure.as_deref());
                Ok(())
            }
            Command::RemoveGroup { group } => {
                self.remove_group(*group);
                Ok(())
            }
            Command::RepairSlots { group, slots } => self.repair_slots(*group, slots),
        }
    }

    fn init(&mut self, cluster_id: &str, replication: u32, format: u32) {
        if self.cluster_id.is_empty() {
            self.format = format;
            self.created_in = self.allows(crate::Feature::CreatedIn).then_some(format);
            self.cluster_id = cluster_id.to_owned();
            self.replication = replication.max(1);
            // Ids start at 1, because 0 is the id of meta's own Raft group.
            self.next_id = 1;
        }
    }

    fn set_live(&mut self, proxy: &ProxyId, incarnation: u64, live: bool) -> Done {
        self.process_mut(proxy, incarnation)?.live = live;
        Ok(())
    }

    /// Returns the record of a proxy, unless another process than `incarnation` has registered since.
    fn process_mut(&mut self, proxy: &ProxyId, incarnation: u64) -> Result<&mut Proxy, Refused> {
        let known = self.proxy_mut(proxy)?;
        if known.incarnation != incarnation {
            return Err(Refused::StaleIncarnation(proxy.clone()));
        }
        Ok(known)
    }

    fn forget_proxy(&mut self, proxy: &ProxyId) -> Done {
        match self.proxies.get(proxy) {
            None => return Ok(()),
            Some(known) if known.live => return Err(Refused::ProxyLive(proxy.clone())),
            Some(_) => self.proxies.remove(proxy),
        };
        for other in self.proxies.values_mut() {
            if other.master_id.as_ref() == Some(proxy) {
                other.master_id = None;
            }
        }
        Ok(())
    }

    fn bootstrap(&mut self, groups: u32) -> Done {
        if !self.groups.is_empty() {
            return Ok(());
        }
        if groups == 0 || groups > GROUPS_MAX {
            return Err(Refused::GroupCount { max: GROUPS_MAX });
        }
        for index in 0..groups as usize {
            self.new_group(SlotSet::share(index, groups as usize))?;
        }
        Ok(())
    }

    /// Creates a group for `slots`. Replicas and initial leaders are spread evenly over hosts. On a single
    /// host one store leads all groups, because groups with the same leader share messages and disk syncs.
    pub(crate) fn new_group(&mut self, slots: SlotSet) -> Result<GroupId, Refused> {
        self.insert_group(Group { slots, ..Group::default() }, self.groups.len())
    }

    /// Places a group's replicas and adds it to the state; `place` selects the initial leader's store. The
    /// order of id allocation must never change, because meta replays logs written by older versions.
    fn insert_group(&mut self, group: Group, place: usize) -> Result<GroupId, Refused> {
        let stores: Vec<StoreId> = self.present_stores().collect();
        if stores.is_empty() {
            return Err(Refused::NoStores);
        }
        let host = |store: &StoreId| self.stores.get(store).and_then(|node| node.rpc_addr.rsplit_once(':'));
        let hosts: BTreeSet<&str> = stores.iter().filter_map(host).map(|(host, _)| host).collect();
        let first = if hosts.len() > 1 { place } else { 0 };
        let copies = stores.len().min(self.replication as usize);
        let id = GroupId(self.allocate_id());
        let replicas =
            (0..copies).map(|copy| self.new_replica(stores[(first + copy) % stores.len()])).collect();
        self.groups.insert(id, Group { replicas, ..group });
        Ok(id)
    }

    /// Moves the replicas of the groups just created (ids from `first_new`) off silent stores, before any
    /// node has seen them.
    pub(crate) fn avoid(&mut self, silent: &BTreeSet<StoreId>, first_new: GroupId) {
        if silent.is_empty() {
            return;
        }
        let present: Vec<StoreId> = self.present_stores().collect();
        let stores = self.stores_for_groups(silent);
        for group in self.groups.range_mut(first_new..).map(|(_, group)| group) {
            let leads = |store: &StoreId| group.replicas.first().is_some_and(|first| first.store == *store);
            let first = present.iter().position(leads).unwrap_or(0);
            for (copy, replica) in group.replicas.iter_mut().enumerate() {
                replica.store = stores[(first + copy) % stores.len()];
            }
        }
    }

    /// Returns the stores for new groups: all that are not silent, plus as many silent ones as the
    /// replication factor needs.
    fn stores_for_groups(&self, silent: &BTreeSet<StoreId>) -> Vec<StoreId> {
        let mut stores: Vec<StoreId> = self.present_stores().collect();
        stores.sort_by_key(|store| silent.contains(store));
        let heard = stores.partition_point(|store| !silent.contains(store));
        stores.truncate(heard.max(self.replication as usize));
        stores.sort_unstable();
        stores
    }

    /// Replaces a group that can never form. The new group gets a new id, so that returning replicas of the
    /// old one cannot join it.
    fn renew_group(&mut self, old: GroupId) -> Done {
        let Some(lost) = self.groups.get(&old).filter(|group| self.can_never_form(group)) else {
            return Ok(());
        };
        let successor = Group {
            slots: lost.slots.clone(),
            detached: lost.detached.clone(),
            replicas: lost.replicas.clone(),
            retired: lost.retired,
            ..Group::default()
        };
        // Use the version to vary the placement, because the number of groups does not change between
        // renewals.
        let new = self.insert_group(successor, self.version.0 as usize)?;
        self.groups.remove(&old);
        self.moves.renew_group(old, new);
        for proxy in self.proxies.values_mut().filter(|proxy| proxy.fronts.contains(&old)) {
            // The list stays sorted, because the new id is the highest.
            proxy.fronts.retain(|group| *group != old);
            proxy.fronts.push(new);
        }
        Ok(())
    }

    /// Returns true if the group can never elect a leader: it has not formed and a majority of its initial
    /// members is impossible, or it has formed and all its replicas were given up.
    pub(crate) fn can_never_form(&self, group: &Group) -> bool {
        let gone = group.replicas.iter().filter(|replica| self.is_gone(replica)).count();
        match group.formed {
            false => 2 * gone >= group.replicas.len(),
            true => self.allows(Feature::StoreLifeCycle) && gone == group.replicas.len(),
        }
    }

    /// Returns true if the replica's store is gone: its data was given up, or it was removed.
    pub(crate) fn is_gone(&self, replica: &Replica) -> bool {
        self.stores.get(&replica.store).is_none_or(|node| node.gone)
    }

    fn replace_replica(&mut self, group: GroupId, old: ReplicaId, new_store: StoreId) -> Done {
        let Some(position) = self.group_mut(group)?.replicas.iter().position(|r| r.id == old) else {
            return Ok(());
        };
        let replica = self.place(group, new_store)?;
        let replaced = std::mem::replace(&mut self.group_mut(group)?.replicas[position], replica);
        self.mark_leaving(group, replaced)
    }

    fn add_replica(&mut self, group: GroupId, store: StoreId) -> Done {
        if self.group_mut(group)?.replicas.iter().any(|r| r.store == store) {
            return Ok(());
        }
        let replica = self.place(group, store)?;
        self.group_mut(group)?.replicas.push(replica);
        Ok(())
    }

    fn remove_replica(&mut self, group: GroupId, replica: ReplicaId) -> Done {
        let target = self.group_mut(group)?;
        if target.replicas.iter().all(|r| r.id != replica) {
            return Ok(());
        }
        if target.replicas.len() == 1 {
            return Err(Refused::LastReplica(group));
        }
        if !target.formed {
            return Err(Refused::NotFormed(group));
        }
        let removed = target.replicas.iter().find(|r| r.id == replica).copied();
        target.replicas.retain(|r| r.id != replica);
        removed.map_or(Ok(()), |removed| self.mark_leaving(group, removed))
    }

    /// Records a replica as leaving its group, until its store has deleted it. A replica on a gone store
    /// needs no cleanup.
    fn mark_leaving(&mut self, group: GroupId, replica: Replica) -> Done {
        if self.allows(Feature::StoreLifeCycle) && !self.is_gone(&replica) {
            self.group_mut(group)?.leaving.push(replica);
        }
        Ok(())
    }

    fn replica_left(&mut self, group: GroupId, replica: ReplicaId) -> Done {
        let target = self.group_mut(group)?;
        if let Some(position) = target.leaving.iter().position(|leaving| leaving.id == replica) {
            let left = target.leaving.remove(position);
            target.left.push(left);
        }
        Ok(())
    }

    /// Allocates a new replica of `group` on `store`. Refused until the group has formed, because all stores
    /// must see the same initial membership.
    fn place(&mut self, group: GroupId, store: StoreId) -> Result<Replica, Refused> {
        let target = self.group_mut(group)?;
        if !target.formed {
            return Err(Refused::NotFormed(group));
        }
        if target.is_on(store) {
            return Err(Refused::StoreHoldsGroup { store, group });
        }
        match self.stores.get(&store) {
            None => Err(Refused::UnknownStore(store)),
            Some(node) if !node.is_member() => Err(Refused::StoreGone(store)),
            Some(_) => Ok(self.new_replica(store)),
        }
    }

    /// Makes each named proxy the master of the slots of the groups in its role.
    fn set_fronts(&mut self, roles: &BTreeMap<ProxyId, Fronting>) -> Done {
        if self.is_first_format() {
            return self.first_set_fronts(roles);
        }
        let mut given = BTreeMap::new();
        for (id, role) in roles {
            self.proxy(id)?;
            let groups = role.fronts.iter().map(|id| self.groups.get(id).ok_or(Refused::UnknownGroup(*id)));
            let groups: Vec<&Group> = groups.collect::<Result<_, _>>()?;
            given.insert(id, SlotSet::union_of(groups.into_iter().map(|group| &group.slots)));
        }
        for (id, slots) in given {
            let proxy = self.proxy_mut(id)?;
            proxy.master_id.clone_from(&roles[id].master);
            if proxy.slots != slots {
                proxy.slots = slots;
                self.slots_by_hand = true;
            }
        }
        Ok(())
    }

    fn raise_format(&mut self, format: u32) -> Done {
        if format > FORMAT {
            return Err(Refused::UnknownFormat(format));
        }
        if crate::Format(format).allows(crate::Feature::UpgradedFrom) {
            self.upgraded_from = self.earlier_format();
        }
        if self.is_first_format() && format > 0 {
            self.leave_first_format();
        }
        let had_loans = self.allows(crate::Feature::Loans);
        self.format = self.format.max(format);
        // The applications of such a cluster expect no order across groups, and so need not pay for it.
        if !had_loans && self.allows(crate::Feature::Loans) && self.across_groups().is_some() {
            self.settings.across_groups = crate::AcrossGroups::Fast;
        }
        Ok(())
    }

    pub(crate) fn group_mut(&mut self, group: GroupId) -> Result<&mut Group, Refused> {
        self.groups.get_mut(&group).ok_or(Refused::UnknownGroup(group))
    }

    pub(crate) fn new_replica(&mut self, store: StoreId) -> Replica {
        Replica { id: ReplicaId(self.allocate_id()), store }
    }

    pub(crate) fn allocate_id(&mut self) -> u64 {
        let id = self.next_id.max(1);
        self.next_id = id + 1;
        id
    }

    /// Returns the stores that may hold replicas: those that are neither gone nor waiting to replace another.
    pub fn present_stores(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.stores.iter().filter(|(_, node)| node.is_member()).map(|(&id, _)| id)
    }

    pub fn live_proxies(&self) -> impl Iterator<Item = (&ProxyId, &Proxy)> + '_ {
        self.proxies.iter().filter(|(_, proxy)| proxy.live)
    }
}
