//! Tests the reconciler against a model of the cluster: it must reach its goal in a few steps and then
//! propose nothing more.

mod placement;

use std::collections::{BTreeMap, BTreeSet};

use topology::{
    Change, ClusterState, Command, FORMAT, GroupId, ProxyId, Refused, Slot, SlotMark, SlotSet, StoreId,
    namespace::{ConflictCheck, Phase},
    reconcile::{LeaderReport, Observed, Policy, next_step, too_few_stores},
};

const STEPS_MAX: usize = 50;

fn policy(groups: u32) -> Policy {
    Policy { expected_stores: 3, groups, replication: 3, one_master: false }
}

/// A model cluster whose storage nodes instantly do what the state requires.
struct Model {
    state: ClusterState,
    healthy: BTreeSet<StoreId>,
    policy: Policy,
    /// True if new proxies start in realms of their own, as in manual setup.
    manual: bool,
    /// The namespace rules for which the groups report conflicting keys.
    namespaces_in_use: BTreeSet<String>,
    /// The groups that have not checked for conflicting keys yet.
    blind: BTreeSet<GroupId>,
    /// The stores that hold data of groups that formed before meta heard of it.
    holding: BTreeSet<StoreId>,
}

impl Model {
    fn new(groups: u32) -> Self {
        Self::with_policy(policy(groups))
    }

    fn with_policy(policy: Policy) -> Self {
        let mut model = Self {
            state: ClusterState::default(),
            healthy: BTreeSet::new(),
            policy,
            manual: false,
            namespaces_in_use: BTreeSet::new(),
            blind: BTreeSet::new(),
            holding: BTreeSet::new(),
        };
        model.settle();
        model
    }

    fn add_store(&mut self, id: u64, name: &str) {
        let rpc_addr = format!("{name}:7100");
        let cmd = Command::RegisterStore { store: StoreId(id), name: name.into(), rpc_addr };
        self.state.apply(&cmd).unwrap();
        self.healthy.insert(StoreId(id));
    }

    fn add_proxy(&mut self, port: u16) -> ProxyId {
        let proxy = ProxyId::of_address("h", port);
        let cmd = Command::RegisterProxy {
            proxy: proxy.clone(),
            announce_host: "h".into(),
            announce_port: port,
            announce_hostname: String::new(),
            incarnation: 1,
            apart: self.manual,
        };
        self.state.apply(&cmd).unwrap();
        proxy
    }

    fn observe(&self) -> Observed {
        let mut leaders = BTreeMap::new();
        for (&id, group) in &self.state.groups {
            let voters: BTreeSet<_> = group.replicas.iter().map(|r| r.id).collect();
            let Some(leader) = group.replicas.iter().find(|r| self.healthy.contains(&r.store)) else {
                continue;
            };
            let report = LeaderReport {
                moved: Default::default(),
                store: leader.store,
                replica: leader.id,
                term: 1,
                voters,
                learners: BTreeSet::new(),
                cut_off: BTreeSet::new(),
                namespaces: match self.blind.contains(&id) {
                    true => ConflictCheck::default(),
                    false => {
                        ConflictCheck { version: self.state.version, in_use: self.namespaces_in_use.clone() }
                    }
                },
            };
            leaders.insert(id, report);
        }
        let unformed = self.state.groups.values().filter(|group| !group.formed);
        let blank = unformed
            .flat_map(|group| &group.replicas)
            .filter(|r| self.healthy.contains(&r.store) && !self.holding.contains(&r.store));
        Observed {
            fresh_cluster_id: "c".into(),
            healthy_stores: self.healthy.clone(),
            leaders,
            blank: blank.map(|r| r.id).collect(),
            silent_stores: self
                .state
                .present_stores()
                .filter(|store| !self.healthy.contains(store))
                .collect(),
            informed_stores: self.healthy.clone(),
            ..Observed::default()
        }
    }

    /// Applies the reconciler's commands until it proposes no more, and returns them.
    fn settle(&mut self) -> Vec<Command> {
        self.settle_seeing(|_| {})
    }

    fn settle_seeing(&mut self, adjust: impl Fn(&mut Observed)) -> Vec<Command> {
        let mut all = Vec::new();
        for _ in 0..STEPS_MAX {
            let mut observed = self.observe();
            adjust(&mut observed);
            let steps = next_step(&self.state, &observed, &self.policy);
            if steps.is_empty() {
                return all;
            }
            for cmd in steps {
                let outcome = self.state.apply(&cmd).unwrap_or_else(|e| panic!("{cmd:?}: {e}"));
                assert!(outcome.changed, "a needless command: {cmd:?}");
                all.push(cmd);
            }
        }
        panic!("does not settle: {all:#?}");
    }

    /// Returns the number of announced slots of each live proxy, in ascending order.
    fn shares(&self) -> Vec<usize> {
        let mut shares: Vec<usize> =
            self.state.live_proxies().map(|(id, _)| self.state.announced_slots(id).len()).collect();
        shares.sort_unstable();
        shares
    }
}

fn ready(groups: u32, proxies: u16) -> Model {
    let mut model = Model::new(groups);
    for n in 1..=3 {
        model.add_store(n, &format!("s{n}"));
    }
    for n in 0..proxies {
        model.add_proxy(7000 + n);
    }
    model.settle();
    model
}

#[test]
fn groups_are_created_once_enough_stores_are_healthy() {
    let mut model = Model::new(0);
    assert_eq!(model.state.cluster_id, "c");
    model.add_store(1, "s1");
    model.add_store(2, "s2");
    model.settle();
    assert!(model.state.groups.is_empty());
    assert_eq!(too_few_stores(&model.state, &model.observe(), &model.policy), Some(2));
    model.add_store(3, "s3");
    model.settle();
    assert_eq!(model.state.groups.len(), 3);
    assert!(model.state.groups.values().all(|g| g.formed));
}

#[test]
fn the_format_is_raised_once_all_processes_support_it() {
    let mut model = Model::new(1);
    model.state.format = 0;
    (1..=3).for_each(|id| model.add_store(id, &format!("s{id}")));
    assert_eq!(model.settle(), [], "nothing is done in a format that is too old");
    assert_eq!(model.state.format, 0, "somebody has not said that it reads more");
    let steps = model.settle_seeing(|observed| observed.format = FORMAT + 1);
    assert_eq!(steps[0], Command::RaiseFormat { format: FORMAT });
    assert_eq!(model.state.format, FORMAT);
}

fn replacements(steps: &[Command]) -> usize {
    steps.iter().filter(|step| matches!(step, Command::ReplaceReplica { .. })).count()
}

fn renewals(steps: &[Command]) -> usize {
    steps.iter().filter(|step| matches!(step, Command::RenewGroup { .. })).count()
}

#[test]
fn a_lost_disk_is_replaced_in_every_group() {
    let mut model = ready(4, 0);
    model.healthy.remove(&StoreId(2));
    assert_eq!(model.settle(), [], "a silent store is not a lost one");
    model.add_store(9, "s2");
    let steps = model.settle();
    assert_eq!(replacements(&steps), 4);
    for group in model.state.groups.values() {
        assert!(group.replicas.iter().any(|r| r.store == StoreId(9)));
        assert!(group.replicas.iter().all(|r| r.store != StoreId(2)));
    }
}

#[test]
fn a_group_changes_only_while_its_others_are_well() {
    let mut model = ready(1, 0);
    model.healthy.remove(&StoreId(2));
    model.add_store(9, "s2");
    model.healthy.remove(&StoreId(3));
    assert_eq!(model.settle(), [], "one of the others is silent: the data of the second may be needed");
    model.healthy.insert(StoreId(3));
    let pending = |observed: &mut Observed| {
        for report in observed.leaders.values_mut() {
            report.voters.pop_last();
        }
    };
    assert_eq!(model.settle_seeing(pending), [], "its last change is under way");
    assert_eq!(replacements(&model.settle()), 1);
}

#[test]
fn a_replica_that_is_lost_while_it_is_built_is_replaced() {
    let mut model = ready(1, 0);
    let formed: BTreeSet<_> = model.state.groups.values().flat_map(|g| &g.replicas).map(|r| r.id).collect();
    let before_the_change = |observed: &mut Observed| {
        observed.leaders.values_mut().for_each(|report| report.voters = formed.clone());
    };
    let replaced = |model: &mut Model, store, name| {
        model.healthy.retain(|id| model.state.stores[id].name != name);
        model.add_store(store, name);
        replacements(&model.settle_seeing(before_the_change))
    };
    assert_eq!(replaced(&mut model, 9, "s2"), 1);
    assert_eq!(replaced(&mut model, 11, "s2"), 1);
    assert_eq!(replaced(&mut model, 10, "s3"), 0, "its copy is needed until the change is through");
    let group = model.state.groups.values().next().unwrap();
    assert!(group.replicas.iter().all(|r| r.store != StoreId(9)));
}

#[test]
fn groups_that_can_never_form_are_recreated() {
    let mut model = Model::new(2);
    (1..=3).for_each(|id| model.add_store(id, &format!("s{id}")));
    let proxy = model.add_proxy(7000);
    let unled = |observed: &mut Observed| observed.leaders.clear();
    model.settle_seeing(unled);
    let before = model.state.groups.clone();
    assert_eq!(before.len(), 2);
    model.healthy = [StoreId(1)].into();
    model.add_store(12, "s2");
    assert_eq!(model.settle_seeing(unled), [], "the other two may form them yet");
    model.add_store(13, "s3");
    assert_eq!(renewals(&model.settle_seeing(unled)), 2);
    for (id, group) in &model.state.groups {
        assert!(!before.contains_key(id) && group.replicas.iter().all(|r| model.healthy.contains(&r.store)));
    }
    let firsts: BTreeSet<_> = model.state.groups.values().map(|group| group.replicas[0].store).collect();
    assert_eq!(firsts.len(), 2, "first leaders on different stores");
    model.settle();
    assert!(model.state.groups.values().all(|group| group.formed));
    assert_eq!(model.state.announced_slots(&proxy), SlotSet::all());
}

#[test]
fn replicas_of_a_group_that_formed_unnoticed_are_kept() {
    let mut model = Model::with_policy(Policy { expected_stores: 2, ..policy(1) });
    (1..=2).for_each(|id| model.add_store(id, &format!("s{id}")));
    let unled = |observed: &mut Observed| observed.leaders.clear();
    model.settle_seeing(unled);
    model.holding.insert(StoreId(1));
    model.healthy = [StoreId(1)].into();
    model.add_store(12, "s2");
    assert_eq!(model.settle_seeing(unled), [], "the first may have keys");
    model.holding.clear();
    model.healthy.remove(&StoreId(1));
    assert_eq!(model.settle_seeing(unled), [], "the first has not been heard");
    model.healthy.insert(StoreId(1));
    assert_eq!(renewals(&model.settle_seeing(unled)), 1);
}

/// Checks that when two of three disks are not mounted, the empty stores started in their place get no
/// replicas until the disks are back.
#[test]
fn a_copy_that_a_group_needs_is_kept_for_the_store_that_has_it() {
    let mut model = ready(1, 0);
    let before = model.state.groups.clone();
    let unled = |observed: &mut Observed| observed.leaders.clear();
    model.healthy = [StoreId(1)].into();
    for (id, name) in [(12, "s2"), (13, "s3"), (22, "s2")] {
        model.add_store(id, name);
        assert_eq!(model.state.stores[&StoreId(id)].waits_for, Some(StoreId(id % 10)));
        assert_eq!(model.settle_seeing(unled), []);
    }
    assert!(!model.state.stores.contains_key(&StoreId(12)), "the newer directory waits in its place");
    model.healthy.retain(|store| store.0 < 10);
    for id in [2, 3] {
        model.add_store(id, &format!("s{id}"));
        assert_eq!(model.state.stores[&StoreId(id)].name, format!("s{id}"));
    }
    assert_eq!(model.settle(), []);
    assert_eq!((model.state.stores.len(), &model.state.groups), (3, &before));
}

/// Checks that a group's only replica is given up only by an operator, after which the group restarts empty.
#[test]
fn a_person_gives_up_the_last_copy() {
    let mut model = Model::with_policy(Policy { expected_stores: 1, ..policy(1) });
    model.add_store(1, "s1");
    model.settle();
    model.healthy.clear();
    model.add_store(11, "s1");
    assert_eq!(model.settle(), []);
    model.state.apply(&Command::GiveUpStore { store: StoreId(1) }).unwrap();
    assert_eq!(model.state.stores[&StoreId(11)].name, "s1");
    assert_eq!(renewals(&model.settle()), 1);
    let group = model.state.groups.values().next().unwrap();
    assert!(group.formed && group.replicas.iter().all(|replica| replica.store == StoreId(11)));
    assert_eq!(group.slots, SlotSet::all());
}

#[test]
fn a_store_is_emptied_and_others_get_their_share() {
    let mut model = ready(4, 0);
    model.add_store(4, "s4");
    model.settle();
    let count = |model: &Model, store: u64| {
        let replicas = model.state.groups.values().flat_map(|group| &group.replicas);
        replicas.filter(|replica| replica.store == StoreId(store)).count()
    };
    assert_eq!([1, 2, 3, 4].map(|store| count(&model, store)), [3; 4], "all have the same share");

    model.state.apply(&Command::DrainStore { store: StoreId(2), drain: true }).unwrap();
    model.settle();
    assert_eq!([1, 2, 3, 4].map(|store| count(&model, store)), [4, 0, 4, 4]);
    assert!(model.state.groups.values().all(|group| group.leaving.is_empty() && group.left.is_empty()));

    model.state.apply(&Command::DrainStore { store: StoreId(1), drain: true }).unwrap();
    assert_eq!(model.settle(), [], "too few would remain");
}

#[test]
fn a_replica_is_deleted_once_it_is_no_member() {
    let mut model = ready(1, 0);
    let (&group, before) = model.state.groups.iter().next().unwrap();
    let old = before.replicas[1];
    model.add_store(4, "s4");
    model.state.apply(&Command::DrainStore { store: old.store, drain: true }).unwrap();
    let still_member = |observed: &mut Observed| {
        observed.leaders.values_mut().for_each(|report| {
            report.learners.insert(old.id);
        });
        observed.hosted.insert(old.id);
    };
    assert_eq!(replacements(&model.settle_seeing(still_member)), 1);
    assert_eq!(model.state.groups[&group].leaving, [old]);
    let still_there = |observed: &mut Observed| observed.hosted = [old.id].into();
    assert_eq!(model.settle_seeing(still_there), [Command::ReplicaLeft { group, replica: old.id }]);
    assert_eq!(model.state.groups[&group].left, [old]);
    assert_eq!(model.settle(), [Command::ReplicaDeleted { group, replica: old.id }]);
}

#[test]
fn replicas_of_a_long_silent_store_are_rebuilt() {
    let mut model = ready(2, 0);
    model.healthy.remove(&StoreId(3));
    let long_silent = |observed: &mut Observed| observed.long_silent = [StoreId(3)].into();
    assert_eq!(model.settle_seeing(long_silent), [], "there is no room elsewhere");
    model.add_store(4, "s4");
    assert_eq!(model.settle(), [], "it may come back");
    assert_eq!(replacements(&model.settle_seeing(long_silent)), 2);
    assert!(!model.state.holds_replicas(StoreId(3)));
}

/// Checks that after `miraft recover` has restarted a group from the first store, the other replicas are
/// replaced.
#[test]
fn replicas_excluded_by_recovery_are_given_up() {
    let mut model = ready(1, 0);
    let members: Vec<_> =
        model.state.groups.values().flat_map(|group| &group.replicas).map(|r| r.id).collect();
    model.healthy = [StoreId(1)].into();
    let alone = |observed: &mut Observed| {
        for report in observed.leaders.values_mut() {
            report.voters = [members[0]].into();
            report.cut_off = members[1..].iter().copied().collect();
        }
    };
    let lost = |store| Command::GiveUpStore { store: StoreId(store) };
    assert_eq!(model.settle_seeing(alone), [lost(2), lost(3)]);
    for (id, name) in [(12, "s2"), (13, "s3")] {
        model.add_store(id, name);
        assert_eq!(replacements(&model.settle_seeing(alone)), 1);
    }
    let group = model.state.groups.values().next().unwrap();
    assert_eq!(group.replicas.iter().map(|replica| replica.store.0).collect::<Vec<_>>(), [1, 12, 13]);
}

#[test]
fn missing_replicas_are_added() {
    let mut model = Model::new(1);
    model.policy.expected_stores = 1;
    model.add_store(1, "s1");
    model.settle();
    assert_eq!(model.state.groups.values().next().unwrap().replicas.len(), 1);
    model.add_store(2, "s2");
    model.add_store(3, "s3");
    model.settle();
    assert_eq!(model.state.groups.values().next().unwrap().replicas.len(), 3);
}

#[test]
fn every_proxy_is_a_master_with_an_even_share_however_many_groups_there_are() {
    for groups in [1, 4] {
        let mut model = ready(groups, 3);
        assert_eq!(model.shares(), [5461, 5461, 5462]);
        let first = ProxyId::of_address("h", 7000);
        assert_eq!(
            model.state.announced_slots(&first),
            SlotSet::share(0, 3),
            "in the order of their addresses"
        );
        model.add_proxy(7003);
        assert_eq!(model.settle(), []);
        assert_eq!(model.shares(), [4096; 4]);
    }
}

// covers: T17
#[test]
fn another_stands_in_for_a_dead_proxy_until_it_is_back() {
    let mut model = ready(1, 3);
    let dead = model.state.proxies.keys().next().unwrap().clone();
    let shares = |model: &Model| -> BTreeMap<ProxyId, SlotSet> {
        model.state.live_proxies().map(|(id, _)| (id.clone(), model.state.announced_slots(id))).collect()
    };
    let before = shares(&model);
    model.die(&dead);
    for (id, slots) in shares(&model) {
        assert!(before[&id].is_subset(&slots), "others keep what they have");
    }
    assert_eq!(SlotSet::union_of(shares(&model).values()), SlotSet::all());
    let back = |observed: &mut Observed| observed.returned_proxies = vec![(dead.clone(), 1)];
    model.settle_seeing(back);
    assert_eq!(shares(&model), before);
}

#[test]
fn the_last_proxy_keeps_its_slots_when_it_dies() {
    let mut model = ready(2, 1);
    let only = model.state.proxies.keys().next().unwrap().clone();
    let observed = |observed: &mut Observed| observed.expired_proxies = vec![(only.clone(), 1)];
    let steps = model.settle_seeing(observed);
    assert_eq!(steps, [Command::ProxyLeaseExpired { proxy: only.clone(), incarnation: 1 }]);
    assert_eq!(model.state.proxies[&only].slots, SlotSet::all());
}

#[test]
fn shares_are_even_until_a_command_gives_a_slot_away() {
    let mut model = ready(1, 3);
    let [a, b] = [7000, 7001].map(|port| ProxyId::of_address("h", port));
    for slot in SlotSet::share(1, 3).iter() {
        let to = SlotMark::Owner(a.to_string());
        assert_eq!(model.change(&a, Change::SetSlot { slot: slot.number(), to }), "OK");
    }
    assert_eq!(model.shares(), [0, 5462, 10922]);
    let new = model.add_proxy(7003);
    assert_eq!(model.settle(), []);
    assert!([&b, &new].map(|id| model.state.announced_slots(id)).iter().all(SlotSet::is_empty));
    model.state.apply(&Command::ShareEvenly {}).unwrap();
    assert_eq!(model.shares(), [4096; 4]);
}

#[test]
fn proxies_that_never_come_back_are_forgotten() {
    let mut model = ready(2, 2);
    let by_hand = model.add_proxy(6_000);
    let slots = SlotSet::share(6, 7);
    assert_eq!(model.change(&by_hand, Change::MoveSlots { slots, node: by_hand.to_string() }), "OK");
    model.die(&by_hand);
    for port in 8_000..9_000 {
        let proxy = model.add_proxy(port);
        model.die(&proxy);
    }
    assert!(model.state.proxies.contains_key(&by_hand), "its slots are to be kept");
    assert!(model.state.proxies.len() < 100, "{}", model.state.proxies.len());
}

fn manual() -> (Model, Vec<ProxyId>) {
    let mut model = Model::new(1);
    model.manual = true;
    for n in 1..=3 {
        model.add_store(n, &format!("s{n}"));
    }
    let proxies = (0..6).map(|n| model.add_proxy(7000 + n)).collect();
    model.settle();
    (model, proxies)
}

impl Model {
    /// Applies one CLUSTER change, lets the reconciler settle, and returns the change's reply text.
    fn change(&mut self, at: &ProxyId, change: Change) -> String {
        let outcome = self.state.apply(&Command::Cluster { at: at.clone(), changes: vec![change] }).unwrap();
        self.settle();
        match outcome.replies.into_iter().next().unwrap() {
            Ok(reply) => reply,
            Err(refused) => refused.to_string(),
        }
    }

    fn created(&mut self, proxies: &[ProxyId]) {
        for (n, proxy) in proxies[..3].iter().enumerate() {
            assert_eq!(self.change(proxy, Change::AddSlots { slots: SlotSet::share(n, 3) }), "OK");
        }
        for proxy in &proxies[1..] {
            assert_eq!(self.change(proxy, Change::Meet { node: proxies[0].clone() }), "OK");
        }
        for (replica, master) in proxies[3..].iter().zip(proxies) {
            assert_eq!(self.change(replica, Change::Replicate { master: master.to_string() }), "OK");
        }
    }

    fn die(&mut self, proxy: &ProxyId) {
        self.state.apply(&Command::ProxyLeaseExpired { proxy: proxy.clone(), incarnation: 1 }).unwrap();
        self.settle();
    }
}

fn slots(numbers: impl IntoIterator<Item = u16>) -> SlotSet {
    SlotSet::from_slots(numbers.into_iter().filter_map(Slot::new))
}

// covers: T1
#[test]
fn islands_become_a_cluster_by_hand() {
    let (mut model, proxies) = manual();
    assert!(model.shares().iter().all(|slots| *slots == 0), "nobody is given any");
    let realms: BTreeSet<u64> = model.state.proxies.values().map(|p| p.realm).collect();
    assert_eq!(realms.len(), 6, "nobody knows anybody");
    assert_eq!(model.change(&proxies[0], Change::SetConfigEpoch { epoch: 1 }), "OK");
    model.created(&proxies);
    assert_eq!(model.state.groups.len(), 1);
    assert_eq!(model.state.realm_slots(model.state.proxies[&proxies[5]].realm), SlotSet::all());
    assert_eq!(model.state.proxies[&proxies[4]].master_id.as_ref(), Some(&proxies[1]));
    let refused = model.change(&proxies[0], Change::SetConfigEpoch { epoch: 9 });
    assert!(refused.contains("only when the node does not know any other"), "{refused}");
    let version = model.state.version;
    assert_eq!(model.change(&proxies[0], Change::Meet { node: proxies[3].clone() }), "OK");
    assert_eq!(model.state.version, version, "they know each other");
}

// covers: T6
#[test]
fn a_slot_is_taken_once_also_among_strangers() {
    let (mut model, proxies) = manual();
    assert_eq!(model.change(&proxies[0], Change::AddSlots { slots: slots([5]) }), "OK");
    let refused = model.change(&proxies[1], Change::AddSlots { slots: slots([4, 5]) });
    assert_eq!(refused, "ERR Slot 5 is already busy");
    assert!(model.state.announced_slots(&proxies[1]).is_empty(), "all or nothing");
}

#[test]
fn an_unassigned_slot_stays_in_its_group() {
    let (mut model, proxies) = manual();
    model.created(&proxies);
    let homes = model.state.groups.clone();
    assert_eq!(model.change(&proxies[1], Change::DelSlots { slots: slots([7, 8]) }), "OK");
    let told_another = model.change(&proxies[2], Change::DelSlots { slots: slots([8]) });
    assert_eq!(told_another, "OK", "each has its own table in a Redis Cluster");
    assert_eq!(model.change(&proxies[1], Change::AddSlots { slots: slots([8]) }), "OK");
    assert_eq!(model.change(&proxies[0], Change::AddSlots { slots: slots([7]) }), "OK");
    assert_eq!(model.state.announced_slots(&proxies[0]), SlotSet::share(0, 3).difference(&slots([8])));
    assert_eq!(model.state.groups, homes);
}

// covers: T15
#[test]
fn a_slot_moves_in_three_changes_and_the_rest_of_a_reshard_changes_nothing() {
    let (mut model, proxies) = manual();
    model.created(&proxies);
    let (source, target) = (&proxies[0], &proxies[2]);
    let mut mark = |at: &ProxyId, to| model.change(at, Change::SetSlot { slot: 3, to });
    assert_eq!(mark(target, SlotMark::Importing(source.to_string())), "OK");
    assert_eq!(mark(source, SlotMark::Migrating(target.to_string())), "OK");
    assert_eq!(mark(target, SlotMark::Owner(target.to_string())), "OK");
    let version = model.state.version;
    for at in &proxies[..3] {
        let to = SlotMark::Owner(target.to_string());
        assert_eq!(model.change(at, Change::SetSlot { slot: 3, to }), "OK");
    }
    assert_eq!(model.state.version, version);
    assert!(model.state.announced_slots(target).contains(Slot::new(3).unwrap()));
    assert!(model.state.proxies.values().all(|p| p.migrating.is_empty() && p.importing.is_empty()));
}

#[test]
fn slots_are_given_to_masters_only() {
    let (mut model, proxies) = manual();
    model.created(&proxies);
    let nobody = "0".repeat(40);
    let replica = proxies[4].to_string();
    for (at, to, refusal) in [
        (0, SlotMark::Owner(nobody.clone()), format!("ERR Unknown node {nobody}")),
        (0, SlotMark::Migrating(nobody.clone()), format!("ERR I don't know about node {nobody}")),
        (0, SlotMark::Owner(replica.clone()), "ERR Target node is not a master".to_owned()),
        (1, SlotMark::Importing(replica), "ERR Target node is not a master".to_owned()),
        (4, SlotMark::Stable, "ERR Please use SETSLOT only with masters.".to_owned()),
        (1, SlotMark::Migrating(proxies[0].to_string()), "ERR I'm not the owner of hash slot 3".to_owned()),
        (
            0,
            SlotMark::Importing(proxies[1].to_string()),
            "ERR I'm already the owner of hash slot 3".to_owned(),
        ),
    ] {
        assert_eq!(model.change(&proxies[at], Change::SetSlot { slot: 3, to }), refusal);
    }
    assert_eq!(model.state.announced_slots(&proxies[0]), SlotSet::share(0, 3));
}

// covers: T17
#[test]
fn a_replica_stands_in_for_its_master() {
    let (mut model, proxies) = manual();
    model.created(&proxies);
    model.die(&proxies[0]);
    assert_eq!(model.state.announced_slots(&proxies[3]), SlotSet::share(0, 3));
    model.die(&proxies[3]);
    let owners = proxies.iter().filter(|p| !model.state.announced_slots(p).is_empty()).count();
    assert_eq!((owners, model.shares().iter().sum::<usize>()), (2, 16384), "another master stands in");
    model.state.apply(&Command::ProxyAlive { proxy: proxies[0].clone(), incarnation: 1 }).unwrap();
    assert_eq!(model.state.announced_slots(&proxies[0]), SlotSet::share(0, 3), "its slots return with it");
}

#[test]
fn a_stand_in_that_is_given_slots_stays_a_master() {
    let (mut model, proxies) = manual();
    model.created(&proxies);
    model.die(&proxies[0]);
    let to = SlotMark::Owner(proxies[3].to_string());
    assert_eq!(model.change(&proxies[1], Change::SetSlot { slot: 6000, to }), "OK");
    model.state.apply(&Command::ProxyAlive { proxy: proxies[0].clone(), incarnation: 1 }).unwrap();
    assert_eq!(model.state.proxies[&proxies[0]].master_id.as_ref(), Some(&proxies[3]));
    assert_eq!(model.state.announced_slots(&proxies[3]).len(), 5462);
}

#[test]
fn a_replica_whose_master_died_without_slots_may_own_some() {
    let (mut model, proxies) = manual();
    let (master, replica) = (&proxies[0], &proxies[1]);
    assert_eq!(model.change(replica, Change::Meet { node: master.clone() }), "OK");
    assert_eq!(model.change(replica, Change::Replicate { master: master.to_string() }), "OK");
    model.die(master);
    assert_eq!(model.change(replica, Change::AddSlots { slots: slots([5]) }), "OK");
    assert_eq!(model.state.proxies[master].master_id.as_ref(), Some(replica));
}

// covers: T11
#[test]
fn reset_makes_an_island_and_the_cluster_can_be_made_again() {
    let (mut model, proxies) = manual();
    model.created(&proxies);
    for proxy in &proxies {
        assert_eq!(model.change(proxy, Change::Reset { hard: true }), "OK");
    }
    assert!(model.state.proxies.values().all(|p| p.config_epoch == 0 && p.alias.is_some()));
    for (n, proxy) in proxies[..3].iter().rev().enumerate() {
        assert_eq!(model.change(proxy, Change::AddSlots { slots: SlotSet::share(n, 3) }), "OK");
    }
    assert_eq!(model.shares(), [0, 0, 0, 5461, 5461, 5462]);
}

#[test]
fn forgetting_is_idempotent_and_hands_over() {
    let (mut model, proxies) = manual();
    model.created(&proxies);
    let forget = |id: &ProxyId| Change::Forget { node: id.to_string() };
    for at in [0, 2, 3] {
        assert_eq!(model.change(&proxies[at], forget(&proxies[1])), "OK");
    }
    assert_eq!(model.state.announced_slots(&proxies[4]), SlotSet::share(1, 3), "its replica");
    assert_eq!(model.change(&proxies[1], forget(&proxies[0])), "OK", "told to both sides");
    assert!(model.change(&proxies[0], forget(&proxies[0])).contains("can't forget myself"));
    assert!(model.change(&proxies[3], forget(&proxies[0])).contains("Can't forget my master"));
    let stranger = ProxyId::of_address("x", 1);
    for at in [0, 1] {
        assert_eq!(model.change(&proxies[at], forget(&stranger)), format!("ERR Unknown node {stranger}"));
    }
    assert_eq!(model.change(&proxies[0], Change::Meet { node: proxies[1].clone() }), "OK");
    assert_eq!(model.change(&proxies[0], forget(&proxies[1])), "OK", "known again, and forgotten again");
}

#[test]
fn a_proxy_forgotten_while_dead_must_be_met_again() {
    let mut model = ready(3, 3);
    let (away, other) = (ProxyId::of_address("h", 7002), ProxyId::of_address("h", 7000));
    model.die(&away);
    assert_eq!(model.change(&other, Change::Forget { node: away.to_string() }), "OK");
    assert!(!model.state.proxies.contains_key(&away));
    model.add_proxy(7002);
    assert_eq!(model.settle(), []);
    assert_ne!(model.state.proxies[&away].realm, 0, "nobody knows it");
    assert_eq!(model.shares(), [0, 8192, 8192]);
    assert_eq!(model.change(&other, Change::Meet { node: away }), "OK");
    assert_eq!(model.shares(), [5461, 5461, 5462]);
}

#[test]
fn slots_of_a_forgotten_node_get_an_owner_and_lose_their_marks() {
    let (mut model, proxies) = manual();
    model.created(&proxies);
    let migrating = SlotMark::Migrating(proxies[1].to_string());
    assert_eq!(model.change(&proxies[0], Change::SetSlot { slot: 3, to: migrating }), "OK");
    // All proxies are marked as dead, including the one that receives the FORGET.
    for proxy in &proxies {
        model.state.apply(&Command::ProxyLeaseExpired { proxy: proxy.clone(), incarnation: 1 }).unwrap();
    }
    assert_eq!(model.change(&proxies[0], Change::Forget { node: proxies[1].to_string() }), "OK");
    assert_eq!(model.state.proxies[&proxies[0]].slots.len(), 2 * 5461);
    assert!(model.state.proxies[&proxies[0]].migrating.is_empty());
}

#[test]
fn proxies_with_new_addresses_take_over_the_old_slots() {
    let (mut model, old) = manual();
    model.created(&old);
    old.iter().for_each(|proxy| model.die(proxy));
    let new: Vec<ProxyId> = (0..3).map(|n| model.add_proxy(8000 + n)).collect();
    let refused = model.change(&new[0], Change::AddSlots { slots: slots([0]) });
    assert_eq!(refused, "ERR Slot 0 is already busy");
    for (new, old) in new.iter().cycle().zip(&old) {
        assert_eq!(model.change(new, Change::Forget { node: old.to_string() }), "OK");
    }
    for proxy in &new {
        assert_eq!(model.change(&new[0], Change::Meet { node: proxy.clone() }), "OK");
    }
    let announced: Vec<SlotSet> = new.iter().map(|proxy| model.state.announced_slots(proxy)).collect();
    assert_eq!(SlotSet::union_of(&announced), SlotSet::share(0, 1));
}

// covers: T8
#[test]
fn an_emptied_master_may_replicate_another_and_take_its_place() {
    let mut model = ready(1, 3);
    let [a, b] = [7000, 7001].map(|port| ProxyId::of_address("h", port));
    let replicate = Change::Replicate { master: a.to_string() };
    let refused = model.change(&b, replicate.clone());
    assert_eq!(refused, Refused::NotEmpty.to_string());
    let slots = model.state.announced_slots(&b);
    assert_eq!(model.change(&b, Change::MoveSlots { slots, node: a.to_string() }), "OK");
    assert_eq!(model.change(&b, replicate), "OK");
    assert_eq!(model.state.proxies[&b].master_id.as_ref(), Some(&a));
    assert_eq!(model.change(&b, Change::Failover { force: false }), "OK");
    assert_eq!(model.state.proxies[&a].master_id.as_ref(), Some(&b));
    assert_eq!(model.shares(), [0, 5462, 10922]);
}

#[test]
fn namespace_rules_change_once_every_group_has_checked() {
    let mut model = Model::new(2);
    (1..=3).for_each(|id| model.add_store(id, &format!("s{id}")));
    model.settle();
    let phase = |model: &Model| model.state.namespaces.get("users").map(|rule| rule.phase);
    let (add, remove) =
        (Command::AddNamespace { rule: "users".into() }, Command::RemoveNamespace { rule: "users".into() });
    let blind = *model.state.groups.keys().next().unwrap();
    model.blind.insert(blind);
    model.state.apply(&add).unwrap();
    model.settle();
    assert_eq!(phase(&model), Some(Phase::Adding), "one group has not looked");
    model.blind.clear();
    model.settle();
    assert_eq!(phase(&model), Some(Phase::Active));

    model.namespaces_in_use.insert("users".into());
    model.state.apply(&remove).unwrap();
    model.settle();
    assert_eq!(phase(&model), Some(Phase::Active), "there are such namespaces");
    model.namespaces_in_use.clear();
    model.state.apply(&remove).unwrap();
    model.settle();
    assert_eq!(phase(&model), None);

    model.namespaces_in_use.insert("users".into());
    model.state.apply(&add).unwrap();
    model.settle();
    assert_eq!(phase(&model), None, "there are such keys");
}
