//! Tests of `ClusterState::apply`, partly with random command sequences: every state keeps the invariants,
//! and commands are idempotent, atomic and increment the version by one.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use topology::{
    Change, ClusterState, Command, FORMAT, Fronting, GroupId, ProxyId, Refused, ReplicaId, Slot, SlotMark,
    SlotSet, Start, StoreId, UsersChange, Version, check,
};

fn proxy(n: u16) -> ProxyId {
    ProxyId::of_address("127.0.0.1", 7000 + n)
}

fn proxies() -> impl Strategy<Value = ProxyId> {
    (0u16..4).prop_map(proxy)
}

fn role() -> impl Strategy<Value = Fronting> {
    let fronts = prop::collection::vec((1u64..20).prop_map(GroupId), 0..3);
    (fronts, prop::option::of(proxies())).prop_map(|(fronts, master)| Fronting { fronts, master })
}

fn slots() -> impl Strategy<Value = SlotSet> {
    prop::collection::vec(0u16..64, 1..4)
        .prop_map(|n| SlotSet::from_slots(n.into_iter().filter_map(Slot::new)))
}

fn change() -> impl Strategy<Value = Change> {
    let node = || proxies().prop_map(|id| id.to_string());
    prop_oneof![
        proxies().prop_map(|node| Change::Meet { node }),
        node().prop_map(|node| Change::Forget { node }),
        slots().prop_map(|slots| Change::AddSlots { slots }),
        slots().prop_map(|slots| Change::DelSlots { slots }),
        Just(Change::FlushSlots),
        (0u16..64, mark()).prop_map(|(slot, to)| Change::SetSlot { slot, to }),
        (slots(), node()).prop_map(|(slots, node)| Change::MoveSlots { slots, node }),
        node().prop_map(|master| Change::Replicate { master }),
        any::<bool>().prop_map(|hard| Change::Reset { hard }),
        (1u64..5).prop_map(|epoch| Change::SetConfigEpoch { epoch }),
        Just(Change::BumpEpoch),
        any::<bool>().prop_map(|force| Change::Failover { force }),
    ]
}

fn mark() -> impl Strategy<Value = SlotMark> {
    let node = || proxies().prop_map(|id| id.to_string());
    prop_oneof![
        node().prop_map(SlotMark::Migrating),
        node().prop_map(SlotMark::Importing),
        Just(SlotMark::Stable),
        node().prop_map(SlotMark::Owner),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    let store = || (1u64..8).prop_map(StoreId);
    let group = || (1u64..20).prop_map(GroupId);
    let replica = || (1u64..40).prop_map(ReplicaId);
    prop_oneof![
        (1u32..4).prop_map(|replication| Command::Init { cluster_id: "c".into(), replication, format: 1 }),
        (0..=FORMAT + 1).prop_map(|format| Command::RaiseFormat { format }),
        Just(Command::ShareEvenly {}),
        (store(), 0u8..4).prop_map(|(store, n)| Command::RegisterStore {
            store,
            name: format!("s{n}"),
            rpc_addr: format!("10.0.0.{n}:1"),
        }),
        store().prop_map(|store| Command::RemoveStore { store }),
        store().prop_map(|store| Command::GiveUpStore { store }),
        store().prop_map(|store| Command::AcceptStore { store }),
        (store(), 1u64..4, 1u64..4, 0u64..4).prop_map(|(store, number, id, previous)| {
            Command::StoreStarted { store, start: Start { number, id, previous } }
        }),
        (store(), any::<bool>()).prop_map(|(store, drain)| Command::DrainStore { store, drain }),
        (group(), replica()).prop_map(|(group, replica)| Command::ReplicaLeft { group, replica }),
        (group(), replica()).prop_map(|(group, replica)| Command::ReplicaDeleted { group, replica }),
        (0u16..4, 1u64..3).prop_map(|(n, incarnation)| Command::RegisterProxy {
            proxy: proxy(n),
            announce_host: "127.0.0.1".into(),
            announce_port: 7000 + n,
            announce_hostname: String::new(),
            incarnation,
            apart: n % 2 == 0,
        }),
        (proxies(), 1u64..3)
            .prop_map(|(proxy, incarnation)| Command::ProxyLeaseExpired { proxy, incarnation }),
        (proxies(), 1u64..3).prop_map(|(proxy, incarnation)| Command::ProxyAlive { proxy, incarnation }),
        proxies().prop_map(|proxy| Command::ForgetProxy { proxy }),
        (0u32..5).prop_map(|groups| Command::Bootstrap { groups }),
        group().prop_map(|group| Command::GroupFormed { group }),
        group().prop_map(|group| Command::RenewGroup { group }),
        proxies().prop_map(|proxy| Command::HandOver { proxy }),
        (proxies(), prop::collection::vec(change(), 1..3))
            .prop_map(|(at, changes)| Command::Cluster { at, changes }),
        (group(), 0u64..80, slots()).prop_map(|(group, at, in_use)| Command::DetachedSlotsChecked {
            group,
            at: Version(at),
            in_use
        }),
        (group(), replica(), store()).prop_map(|(group, old, new_store)| Command::ReplaceReplica {
            group,
            old,
            new_store
        }),
        (group(), store()).prop_map(|(group, store)| Command::AddReplica { group, store }),
        (group(), replica()).prop_map(|(group, replica)| Command::RemoveReplica { group, replica }),
        prop::collection::btree_map(proxies(), role(), 1..3).prop_map(|roles| Command::SetFronts { roles }),
        users_change().prop_map(Command::ChangeUsers),
    ]
}

fn users_change() -> impl Strategy<Value = UsersChange> {
    let name = || (0u8..3).prop_map(|n| format!("user{n}"));
    let rules = prop::option::of((0u8..3).prop_map(|n| format!("on ~{n}*")));
    (0u64..4, prop::collection::btree_map(name(), rules, 0..3), prop::option::of(name()))
        .prop_map(|(seen, rules, anew_but)| UsersChange { seen, rules, anew_but })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::cases(400), ..ProptestConfig::default() })]

    #[test]
    fn every_reachable_state_is_sound(commands in prop::collection::vec(command(), 1..60), format in 0u32..=FORMAT) {
        let mut state = ClusterState::default();
        let init = Command::Init { cluster_id: "c".into(), replication: 3, format };
        for cmd in std::iter::once(&init).chain(&commands) {
            prop_assert_eq!(check(&state), Ok(()));
            let before = state.clone();
            match state.apply(cmd) {
                Ok(outcome) => {
                    prop_assert_eq!(outcome.version, state.version);
                    prop_assert_eq!(outcome.changed, state != before);
                    prop_assert_eq!(state.version.0 - before.version.0, u64::from(outcome.changed));
                    if matches!(cmd, Command::Cluster { .. }) {
                        continue;
                    }
                    // While meta shares the slots, a master to which SetFronts assigns none gets a share like any other.
                    // A repetition takes that share away by hand, and only then has nothing left to change.
                    if let Command::SetFronts { roles } = cmd && state.format > 0 && !state.slots_by_hand {
                        let got_share = |(id, role): (&ProxyId, &Fronting)| {
                            let assigned = SlotSet::union_of(role.fronts.iter().map(|group| &state.groups[group].slots));
                            (&state.proxies[id].slots, &state.proxies[id].master_id) != (&assigned, &role.master)
                        };
                        if roles.iter().any(got_share) {
                            state.apply(cmd).expect("what was accepted is accepted again");
                        }
                    }
                    let after = state.clone();
                    if matches!(cmd, Command::ChangeUsers(_)) {
                        prop_assert_eq!(state.apply(cmd), Err(Refused::UsersChanged));
                        continue;
                    }
                    let again = state.apply(cmd).expect("what was accepted is accepted again");
                    prop_assert!(!again.changed, "applied twice: {:?}", cmd);
                    prop_assert_eq!(&state, &after);
                }
                Err(_) => prop_assert_eq!(&state, &before),
            }
            prop_assert!(state.next_id >= before.next_id);
        }
        prop_assert_eq!(check(&state), Ok(()));
    }

    #[test]
    fn commands_survive_json(cmd in command()) {
        let text = serde_json::to_vec(&cmd).unwrap();
        prop_assert_eq!(serde_json::from_slice::<Command>(&text).unwrap(), cmd);
    }
}

fn initialised(stores: u64) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&Command::Init { cluster_id: "c".into(), replication: 3, format: FORMAT }).unwrap();
    for n in 1..=stores {
        let (name, rpc_addr) = (format!("s{n}"), format!("10.0.0.{n}:1"));
        state.apply(&Command::RegisterStore { store: StoreId(n), name, rpc_addr }).unwrap();
    }
    state
}

#[test]
fn bootstrap_spreads_groups_and_shares_all_slots() {
    let mut state = initialised(5);
    state.apply(&Command::Bootstrap { groups: 4 }).unwrap();
    assert_eq!(state.groups.values().map(|g| g.slots.len()).sum::<usize>(), 16384);
    assert!(state.groups.values().all(|g| g.replicas.len() == 3 && !g.formed));
    let firsts: BTreeSet<_> = state.groups.values().map(|g| g.replicas[0].store).collect();
    assert_eq!(firsts.len(), 4, "first leaders on different stores");
    let ids: Vec<u64> = state.groups.keys().map(|id| id.0).collect();
    assert_eq!(ids, [1, 5, 9, 13], "a log of an earlier build gives the same");
    let version = state.version;
    state.apply(&Command::Bootstrap { groups: 7 }).unwrap();
    assert_eq!(state.version, version, "groups exist: nothing to do");
}

#[test]
fn new_groups_avoid_silent_stores_while_there_are_others() {
    let stores_used = |stores: u64, silent: &[u64]| -> BTreeSet<u64> {
        let mut state = initialised(stores);
        let silent: BTreeSet<StoreId> = silent.iter().map(|&id| StoreId(id)).collect();
        state.apply_avoiding(&Command::Bootstrap { groups: 4 }, &silent).unwrap();
        assert!(state.groups.values().all(|group| group.replicas.len() == 3));
        state.groups.values().flat_map(|group| &group.replicas).map(|replica| replica.store.0).collect()
    };
    assert_eq!(stores_used(5, &[1, 4]), [2, 3, 5].into());
    assert_eq!(stores_used(5, &[1, 2, 3]), [1, 4, 5].into(), "two are too few");
}

#[test]
fn older_copies_of_a_directory_are_refused() {
    let mut state = initialised(1);
    let store = StoreId(1);
    let mut start = |number, id, previous| {
        let started = state.apply(&Command::StoreStarted { store, start: Start { number, id, previous } });
        started.map(|outcome| outcome.changed)
    };
    let outdated = Err(Refused::StoreOutdated(store));
    assert_eq!(start(7, 71, 61), Ok(true), "whatever the first one says");
    assert_eq!(start(7, 71, 61), Ok(false), "told again");
    assert_eq!(start(8, 81, 71), Ok(true));
    assert_eq!(start(8, 82, 71), outdated, "a copy from before the last start");
    assert_eq!(start(9, 92, 82), outdated, "however often it is tried");
    assert_eq!(start(12, 121, 111), Ok(true), "meta has missed some");
}

#[test]
fn the_newer_directory_is_the_outdated_one_once_a_copy_is_accepted() {
    let mut state = initialised(1);
    let store = StoreId(1);
    for missed in [1, 5] {
        let at = state.stores[&store].start.map_or(10, |start| start.number);
        let started =
            |number, id, previous| Command::StoreStarted { store, start: Start { number, id, previous } };
        state.apply(&started(at, at, 0)).expect("it runs");
        let newer = started(at + 1, at + 1, at);
        state.apply(&newer).expect("it goes on");
        assert_eq!(state.apply(&started(at + 1 - missed, 7, 6)), Err(Refused::StoreOutdated(store)));
        state.apply(&Command::AcceptStore { store }).expect("a person says so");
        assert!(state.apply(&started(at + 1 - missed, 7, 6)).expect("accepted").changed);
        assert_eq!(state.apply(&started(at + 2, at + 2, at + 1)), Err(Refused::StoreOutdated(store)));
        assert!(state.apply(&started(at + 2 - missed, 8, 7)).expect("the copy goes on").changed);
        state.apply(&Command::AcceptStore { store }).expect("for the next round");
    }
}

#[test]
fn a_removed_store_cannot_register_again() {
    let mut state = initialised(2);
    let register =
        |n| Command::RegisterStore { store: StoreId(n), name: format!("s{n}"), rpc_addr: "h:1".into() };
    state.apply(&Command::GiveUpStore { store: StoreId(1) }).unwrap();
    assert_eq!(state.apply(&register(1)), Err(Refused::StoreGone(StoreId(1))));
    state.apply(&Command::RemoveStore { store: StoreId(2) }).unwrap();
    assert_eq!(state.apply(&register(2)), Err(Refused::StoreRemoved(StoreId(2))));
}

#[test]
fn a_known_name_under_a_new_id_means_a_lost_disk() {
    let mut state = initialised(3);
    let again =
        Command::RegisterStore { store: StoreId(9), name: "s2".into(), rpc_addr: "10.0.0.2:1".into() };
    state.apply(&again).unwrap();
    assert!(state.stores[&StoreId(2)].gone && !state.stores[&StoreId(9)].gone);
    let old = Command::RegisterStore { store: StoreId(2), name: "s2".into(), rpc_addr: "10.0.0.2:1".into() };
    assert_eq!(state.apply(&old), Err(Refused::StoreGone(StoreId(2))));
}

#[test]
fn stores_that_exchange_their_names_are_all_kept() {
    let mut state = initialised(3);
    let moved = [(1, 2), (2, 3), (3, 1)].map(|(store, place)| Command::RegisterStore {
        store: StoreId(store),
        name: format!("s{place}"),
        rpc_addr: format!("10.0.0.{place}:1"),
    });
    for register in &moved {
        assert!(state.apply(register).unwrap().changed);
        assert_eq!(state.present_stores().count(), 3);
    }
    for register in &moved {
        assert!(!state.apply(register).unwrap().changed, "each has the name that it asked for");
    }
}

#[test]
fn replicas_of_a_group_that_has_not_formed_stay() {
    let mut state = initialised(4);
    state.apply(&Command::Bootstrap { groups: 1 }).unwrap();
    let (&group, entry) = state.groups.iter().next().unwrap();
    let old = entry.replicas[0].id;
    let replace = Command::ReplaceReplica { group, old, new_store: StoreId(4) };
    assert_eq!(state.apply(&replace), Err(Refused::NotFormed(group)));
    state.apply(&Command::GroupFormed { group }).unwrap();
    state.apply(&replace).unwrap();
    let replaced = state.groups[&group].replicas[0];
    assert!(replaced.store == StoreId(4) && replaced.id != old);
}

fn register(n: u16) -> Command {
    Command::RegisterProxy {
        proxy: proxy(n),
        announce_host: "127.0.0.1".into(),
        announce_port: 7000 + n,
        announce_hostname: String::new(),
        incarnation: 1,
        apart: false,
    }
}

/// Checks that SetFronts, a command of format 0 that the admin service still accepts, works in the current
/// format.
#[test]
fn the_slots_of_groups_can_be_given_to_a_proxy() {
    let mut state = initialised(3);
    state.apply(&Command::Bootstrap { groups: 2 }).unwrap();
    (0..2).for_each(|n| drop(state.apply(&register(n)).unwrap()));
    let groups: Vec<GroupId> = state.groups.keys().copied().collect();
    let role = |n: u16, fronts: Vec<GroupId>| (proxy(n), Fronting { fronts, master: None });
    let roles = BTreeMap::from([role(0, vec![]), role(1, groups)]);
    state.apply(&Command::SetFronts { roles }).unwrap();
    assert_eq!(state.announced_slots(&proxy(1)), SlotSet::all());
    assert_eq!(state.announced_slots(&proxy(0)), SlotSet::default(), "an emptied master stays empty");
}

#[test]
fn a_recreated_user_gets_a_new_id() {
    let mut state = initialised(1);
    let mut change = |seen, rules: &[(&str, Option<&str>)], anew_but: Option<&str>| {
        let rules =
            rules.iter().map(|(name, rules)| ((*name).to_owned(), rules.map(str::to_owned))).collect();
        let change = UsersChange { seen, rules, anew_but: anew_but.map(str::to_owned) };
        state.apply(&Command::ChangeUsers(change)).map(|_| {
            let ids = state.users.by_name.iter().map(|(name, user)| (name.clone(), user.id));
            ids.collect::<Vec<_>>()
        })
    };
    let of = |users: &[(&str, u64)]| -> Vec<(String, u64)> {
        users.iter().map(|(name, id)| ((*name).to_owned(), *id)).collect()
    };
    let both = [("a", Some("on")), ("b", Some("off"))];
    assert_eq!(change(0, &both, None), Ok(of(&[("a", 1), ("b", 1)])));
    assert_eq!(
        change(1, &[("a", Some("off"))], None),
        Ok(of(&[("a", 1), ("b", 1)])),
        "changed, but the same"
    );
    assert_eq!(change(1, &[("a", None)], None), Err(Refused::UsersChanged));
    assert_eq!(change(2, &[("a", None)], None), Ok(of(&[("b", 1)])));
    assert_eq!(change(3, &[("a", Some("on"))], None), Ok(of(&[("a", 4), ("b", 1)])));
    assert_eq!(change(4, &both, Some("a")), Ok(of(&[("a", 4), ("b", 5)])), "loaded anew");
    let long = "x".repeat(topology::users::USERS_BYTES_MAX);
    assert_eq!(change(5, &[("a", Some(&long))], None), Err(Refused::TooManyUsers));
}
