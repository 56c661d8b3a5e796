//! Tests of setup plans for clusters at every stage. Each plan is also applied, and must leave nothing more
//! to plan.

use topology::{FORMAT, StoreId, check};

use super::*;

const HOST: &str = "10.0.0.1";

fn id(port: u16) -> ProxyId {
    ProxyId::of_address(HOST, port)
}

fn run(state: &mut ClusterState, command: &Command) {
    let outcome = state.apply(command).unwrap();
    assert!(outcome.replies.iter().all(Result::is_ok), "{command:?}: {:?}", outcome.replies);
}

/// Returns a state with registered storage nodes and live proxies. Unless `automatic`, the proxies do not
/// know each other.
fn registered(stores: u64, ports: impl IntoIterator<Item = u16>, automatic: bool) -> ClusterState {
    let mut state = ClusterState::default();
    run(&mut state, &Command::Init { cluster_id: "c".to_owned(), replication: 3, format: FORMAT });
    for store in 1..=stores {
        let name = format!("storage-{store}");
        let rpc_addr = format!("{HOST}:{store}");
        run(&mut state, &Command::RegisterStore { store: StoreId(store), name, rpc_addr });
    }
    for port in ports {
        register(&mut state, port, automatic);
    }
    state
}

fn register(state: &mut ClusterState, port: u16, automatic: bool) {
    let command = Command::RegisterProxy {
        proxy: id(port),
        announce_host: HOST.to_owned(),
        announce_port: port,
        announce_hostname: String::new(),
        incarnation: 1,
        apart: !automatic,
    };
    run(state, &command);
}

fn islands(ports: impl IntoIterator<Item = u16>) -> ClusterState {
    registered(3, ports, false)
}

fn desired(masters: usize, replicas: usize) -> Desired {
    Desired { masters: Some(masters), replicas }
}

/// Applies the setup plan to `state`, and asserts that a second plan is empty.
fn set_up(state: &mut ClusterState, desired: Desired) -> Vec<Command> {
    let commands = plan(state, desired).unwrap();
    for command in &commands {
        run(state, command);
    }
    check(state).unwrap();
    assert_eq!(plan(state, desired), Ok(Vec::new()), "the second time there is nothing to do");
    commands
}

fn sizes(state: &ClusterState) -> Vec<usize> {
    let mut sizes: Vec<usize> = state.proxies.keys().map(|id| state.announced_slots(id).len()).collect();
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    sizes
}

fn replicas_of(state: &ClusterState, master: &ProxyId) -> usize {
    state.proxies.values().filter(|proxy| proxy.master_id.as_ref() == Some(master)).count()
}

fn cluster(state: &mut ClusterState, at: u16, change: Change) {
    run(state, &Command::Cluster { at: id(at), changes: vec![change] });
}

fn kill(state: &mut ClusterState, port: u16) {
    run(state, &Command::ProxyLeaseExpired { proxy: id(port), incarnation: 1 });
}

#[test]
fn islands_become_a_cluster() {
    let mut state = islands(7000..7006);
    let commands = set_up(&mut state, Desired { masters: None, replicas: 1 });
    assert_eq!(sizes(&state), [5462, 5461, 5461, 0, 0, 0]);
    assert_eq!(commands.len(), 1 + 3 + 3, "one to meet, one a master, one a replica");
    let masters = [7000, 7001, 7002].map(id);
    assert_eq!(masters.each_ref().map(|master| replicas_of(&state, master)), [1, 1, 1]);
    assert_eq!(state.announced_slots(&masters[0]).ranges(), [(0, 5461)]);
    let mut epochs = masters.each_ref().map(|master| state.proxies[master].config_epoch);
    epochs.sort_unstable();
    assert_eq!(epochs, [1, 2, 3]);
    assert_eq!(state.groups.len(), 1);
}

#[test]
fn by_default_every_proxy_is_a_master() {
    let mut state = islands([7000, 7001]);
    set_up(&mut state, Desired::default());
    assert_eq!(sizes(&state), [8192, 8192]);
}

#[test]
fn surplus_proxies_become_replicas() {
    let mut state = islands(7000..7005);
    set_up(&mut state, desired(2, 1));
    assert_eq!([7000, 7001].map(|port| replicas_of(&state, &id(port))), [2, 1]);
}

#[test]
fn every_cut_between_two_commands_is_mended() {
    let whole = plan(&islands(7000..7006), desired(3, 1)).unwrap();
    for done in 0..whole.len() {
        let mut state = islands(7000..7006);
        for command in &whole[..done] {
            run(&mut state, command);
        }
        let rest = set_up(&mut state, desired(3, 1));
        assert_eq!(rest.len(), whole.len() - done, "{rest:?}");
        assert_eq!(sizes(&state), [5462, 5461, 5461, 0, 0, 0]);
    }
}

#[test]
fn owned_slots_stay_where_they_are() {
    let mut state = islands(7000..7003);
    let mine = SlotSet::from_slots((0..10_000).filter_map(topology::Slot::new));
    cluster(&mut state, 7002, Change::AddSlots { slots: mine.clone() });
    set_up(&mut state, Desired::default());
    assert_eq!(state.announced_slots(&id(7002)), mine);
    assert_eq!(sizes(&state), [10_000, 3192, 3192]);
}

#[test]
fn a_proxy_that_comes_later_becomes_a_replica() {
    let mut state = islands(7000..7002);
    set_up(&mut state, Desired::default());
    register(&mut state, 7002, false);
    set_up(&mut state, Desired::default());
    assert_eq!(sizes(&state), [8192, 8192, 0]);
    assert_eq!(state.proxies[&id(7002)].realm, state.proxies[&id(7000)].realm);
    assert_eq!(replicas_of(&state, &id(7000)), 1);
}

#[test]
fn a_master_without_a_replica_gets_one_that_another_can_spare() {
    let mut state = islands(7000..7004);
    set_up(&mut state, desired(2, 1));
    let first = id(7000);
    let second = id(7001);
    let stray = state.proxies.iter().find(|(_, p)| p.master_id.as_ref() == Some(&second)).unwrap().0.clone();
    let changes = vec![Change::Replicate { master: first.to_string() }];
    run(&mut state, &Command::Cluster { at: stray, changes });
    assert_eq!(replicas_of(&state, &first), 2);
    set_up(&mut state, desired(2, 1));
    assert_eq!([&first, &second].map(|master| replicas_of(&state, master)), [1, 1]);
}

#[test]
fn an_automatic_cluster_is_left_to_meta() {
    let mut state = registered(3, 7000..7003, true);
    assert_eq!(plan(&state, desired(2, 0)), Ok(Vec::new()), "before its groups are made");
    run(&mut state, &Command::Bootstrap { groups: 3 });
    assert_eq!(plan(&state, desired(2, 0)), Ok(Vec::new()));
    assert_eq!(sizes(&state), [5462, 5461, 5461]);
}

#[test]
fn an_automatic_cluster_gets_lost_slots_back() {
    let mut state = registered(3, [7000], true);
    run(&mut state, &Command::Bootstrap { groups: 1 });
    cluster(&mut state, 7000, Change::FlushSlots);
    assert_eq!(sizes(&state), [0]);
    set_up(&mut state, Desired::default());
    assert_eq!(sizes(&state), [16384]);
}

#[test]
fn impossible_requests_are_refused() {
    assert_eq!(plan(&islands([]), Desired::default()), Err(Problem::NoProxy));
    assert_eq!(plan(&registered(0, [7000], false), Desired::default()), Err(Problem::NoStorage));
    let few = |masters, replicas, live| Err(Problem::TooFewProxies { masters, replicas, live });
    assert_eq!(plan(&islands(7000..7003), desired(4, 0)), few(4, 0, 3));
    assert_eq!(plan(&islands(7000..7003), desired(2, 1)), few(2, 1, 3));
    assert_eq!(plan(&islands([7000]), Desired { masters: None, replicas: 1 }), few(1, 1, 1));

    let mut state = islands(7000..7004);
    set_up(&mut state, desired(2, 1));
    assert_eq!(plan(&state, desired(3, 0)), Err(Problem::SlotsTaken { owners: 2, wanted: 3 }));
    cluster(&mut state, 7000, Change::DelSlots { slots: SlotSet::from_slots(topology::Slot::new(5)) });
    assert_eq!(plan(&state, desired(3, 0)), Err(Problem::Replicas { free: 2, wanted: 3 }));
    set_up(&mut state, Desired::default());
}

#[test]
fn a_dead_isolated_slot_owner_is_reported() {
    let mut state = islands(7000..7002);
    let slots = SlotSet::from_slots(topology::Slot::new(5));
    cluster(&mut state, 7001, Change::AddSlots { slots });
    kill(&mut state, 7001);
    let address = "10.0.0.1:7001".to_owned();
    let slots = "5".to_owned();
    let id = id(7001).to_string();
    let dead = Problem::OwnerDead { address, slots, id: id.clone() };
    assert_eq!(plan(&state, Desired::default()), Err(dead));
    cluster(&mut state, 7000, Change::Forget { node: id });
    set_up(&mut state, Desired::default());
}

#[test]
fn dead_proxies_are_not_counted_on() {
    let mut state = islands(7000..7003);
    kill(&mut state, 7000);
    set_up(&mut state, Desired::default());
    assert_eq!(sizes(&state), [8192, 8192, 0]);
}
