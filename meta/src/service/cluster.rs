//! The typed description of the cluster that `GetCluster` returns.

use admin::{Health, announcements, names};
use proto::v1::{
    BackupOutcome, BackupSchedule, BackupsInfo, Cluster, ClusterSettings, GroupInfo, NamespaceInfo,
    ProxyInfo, SlotRange, StorageInfo, namespace_info, storage_info,
};
use topology::{
    BackupEnd, Backups, ClusterState, Group, GroupId, SlotSet, StorageNode, StoreId, StorePhase,
    namespace::Phase,
};

pub(super) fn ranges_of(slots: &SlotSet) -> Vec<SlotRange> {
    slots.ranges().iter().map(|&(first, last)| SlotRange { first: first.into(), last: last.into() }).collect()
}

pub(super) fn describe(state: &ClusterState, health: &Health) -> Cluster {
    let proxy = |(id, role): (topology::ProxyId, topology::Announced)| ProxyInfo {
        id: names::shown(&id, &state.proxies[&id]).to_string(),
        addr: names::proxy(state, &id),
        live: state.proxies[&id].live,
        slots: ranges_of(&role.slots),
        master: role.master.map(|master| names::proxy(state, &master)).unwrap_or_default(),
    };
    let namespace = |(rule, topology::namespace::Rule { phase, .. }): (&str, _)| {
        let phase = match phase {
            Phase::Adding => namespace_info::Phase::Adding,
            Phase::Active => namespace_info::Phase::Active,
            Phase::Removing => namespace_info::Phase::Removing,
        };
        NamespaceInfo { rule: rule.to_owned(), phase: phase.into() }
    };
    Cluster {
        id: state.cluster_id.clone(),
        version: state.version.0,
        format: state.format,
        replication: state.replication,
        storage_nodes: state.stores.iter().map(|(&id, node)| store(state, health, id, node)).collect(),
        groups: state.groups.iter().map(|(&id, it)| group(state, health, id, it)).collect(),
        proxies: announcements::all(state).into_iter().map(proxy).collect(),
        one_master: state.one_master,
        near_keys: state.spread_in_force().is_some(),
        leader_zone: state.leader_places.zone.clone(),
        namespaces: state.namespaces.rules().map(namespace).collect(),
        backups: Some(backups(&state.backups)),
        settings: Some(settings(state)),
        users: state.users.by_name.keys().cloned().collect(),
    }
}

fn store(state: &ClusterState, health: &Health, id: StoreId, node: &StorageNode) -> StorageInfo {
    let phase = match node.phase() {
        StorePhase::Waiting(_) => storage_info::Phase::Waiting,
        StorePhase::Active => storage_info::Phase::Active,
        StorePhase::Draining => storage_info::Phase::Draining,
        StorePhase::GivenUp => storage_info::Phase::GivenUp,
        StorePhase::Removed => storage_info::Phase::Removed,
    };
    StorageInfo {
        id: id.0,
        name: node.name.clone(),
        addr: node.rpc_addr.clone(),
        zone: node.zone.clone(),
        phase: phase.into(),
        up: health.is_up(id),
        groups: state.groups.iter().filter(|(_, group)| group.is_on(id)).map(|(group, _)| group.0).collect(),
    }
}

fn group(state: &ClusterState, health: &Health, id: GroupId, group: &Group) -> GroupInfo {
    let report = health.leader_of(id);
    let leader = group
        .replicas
        .iter()
        .chain(&group.leaving)
        .find(|replica| report.is_some_and(|it| it.replica == replica.id));
    GroupInfo {
        id: id.0,
        slots: ranges_of(&group.slots),
        replicas: group.replicas.iter().map(|replica| names::store(state, replica.store)).collect(),
        leader: leader.map(|replica| names::store(state, replica.store)).unwrap_or_default(),
        keys: report.map_or(0, |report| report.keys),
        data_bytes: report.and_then(|report| report.data_bytes).unwrap_or(0),
    }
}

fn backups(backups: &Backups) -> BackupsInfo {
    let outcome = |end: &BackupEnd| {
        let ended =
            BackupOutcome { request: end.request, ended_ms: end.ended_ms, ..BackupOutcome::default() };
        match end.outcome.clone() {
            Ok(copy) => BackupOutcome { moment: copy.moment, keys: copy.keys, bytes: copy.bytes, ..ended },
            Err(error) => BackupOutcome { error, ..ended },
        }
    };
    BackupsInfo {
        archive: backups.archive.clone(),
        policy: backups.policy.map(|policy| BackupSchedule {
            copy_every_s: Some(policy.copy_every_s),
            keep_s: Some(policy.keep_s),
            log_s: Some(policy.log_s),
            moment_every_s: Some(policy.moment_every_s),
        }),
        running_request: backups.requested.as_ref().map(|request| request.id),
        last: backups.last.as_ref().map(outcome),
    }
}

fn settings(state: &ClusterState) -> ClusterSettings {
    let settings = state.settings;
    ClusterSettings {
        maxmemory: Some(settings.maxmemory),
        maxmemory_policy: Some(settings.maxmemory_policy.name().to_owned()),
        maxmemory_samples: Some(settings.maxmemory_samples),
        lfu_log_factor: Some(settings.lfu_log_factor),
        lfu_decay_time: Some(settings.lfu_decay_time),
        databases: Some(settings.databases.into()),
        notify_keyspace_events: Some(state.notifications.to_string()),
        across_groups: Some(settings.across_groups.name().to_owned()),
    }
}
