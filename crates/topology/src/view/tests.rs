//! Tests of the CLUSTER output against golden texts and the rules of its format.

use proptest::prelude::*;

use super::*;
use crate::{Group, GroupId, Slot};

fn proxy(port: u16, slots: SlotSet) -> Proxy {
    Proxy {
        announce_host: "10.0.0.1".to_owned(),
        announce_port: port,
        slots,
        config_epoch: u64::from(port - 6999),
        live: true,
        ..Proxy::default()
    }
}

fn id(port: u16) -> ProxyId {
    ProxyId::of_address("10.0.0.1", port)
}

/// Returns a state with two masters that own all slots, and one replica of the first.
fn state() -> ClusterState {
    let mut state = ClusterState { version: Version(9), current_epoch: 3, ..ClusterState::default() };
    let two_thirds = SlotSet::share(0, 3).union(&SlotSet::share(1, 3));
    state.proxies.insert(id(7000), proxy(7000, two_thirds));
    state.proxies.insert(id(7001), proxy(7001, SlotSet::share(2, 3)));
    let replica = Proxy {
        master_id: Some(id(7000)),
        announce_hostname: "p3.example".to_owned(),
        ..proxy(7002, SlotSet::default())
    };
    state.proxies.insert(id(7002), replica);
    let group = Group { slots: SlotSet::all(), formed: true, ..Group::default() };
    state.groups.insert(GroupId(1), group);
    state
}

fn view<'a>(state: &'a ClusterState, id: &'a ProxyId) -> View<'a> {
    static NOBODY: std::sync::LazyLock<Proxy> = std::sync::LazyLock::new(Proxy::default);
    View::new(state, id, &NOBODY)
}

/// Returns a proxy's CLUSTER INFO text while all groups are reachable.
fn info(state: &ClusterState, id: &ProxyId) -> String {
    view(state, id).info_text(&BTreeSet::new())
}

// covers: T3, T14
#[test]
fn nodes_text_as_redis_writes_it() {
    let (state, me) = (state(), id(7000));
    let (a, b, c) = (id(7000), id(7001), id(7002));
    let myself = format!("{a} 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-10921\n");
    let master = format!("{b} 10.0.0.1:7001@17001 master - 0 0 2 connected 10922-16383\n");
    let replica = format!("{c} 10.0.0.1:7002@17002,p3.example slave {a} 0 0 1 connected\n");
    let mut lines = [myself, master, replica];
    lines.sort();
    assert_eq!(view(&state, &me).nodes_text(), lines.concat());
}

// covers: T14
#[test]
fn info_text_as_redis_writes_it() {
    let (state, me) = (state(), id(7002));
    let expected = "cluster_state:ok\r\n\
        cluster_slots_assigned:16384\r\n\
        cluster_slots_ok:16384\r\n\
        cluster_slots_pfail:0\r\n\
        cluster_slots_fail:0\r\n\
        cluster_known_nodes:3\r\n\
        cluster_size:2\r\n\
        cluster_current_epoch:3\r\n\
        cluster_my_epoch:1\r\n\
        cluster_stats_messages_sent:0\r\n\
        cluster_stats_messages_received:0\r\n\
        total_cluster_links_buffer_limit_exceeded:0\r\n";
    assert_eq!(info(&state, &me), expected);
}

// covers: T14
#[test]
fn slots_and_shards_name_master_and_replicas() {
    let (state, me) = (state(), id(7001));
    let view = view(&state, &me);
    let (a, b, c) = (id(7000), id(7001), id(7002));
    let ranges: Vec<_> = view
        .slot_ranges()
        .into_iter()
        .map(|r| (r.first, r.last, r.nodes.iter().map(|n| n.id.clone()).collect::<Vec<_>>()))
        .collect();
    let expected = [(0, 10921, vec![a.clone(), c.clone()]), (10922, 16383, vec![b.clone()])];
    assert_eq!(ranges, expected);
    let shards: Vec<_> =
        view.shards().into_iter().map(|s| (s.slots.ranges().to_vec(), s.nodes.len())).collect();
    assert_eq!(shards, [(vec![(0, 10921)], 2), (vec![(10922, 16383)], 1)]);
}

// covers: T14
#[test]
fn replicas_are_listed_for_masters_only() {
    let (state, me) = (state(), id(7001));
    let view = view(&state, &me);
    let master = id(7000).to_string().to_uppercase();
    let lines = view.replicas_of(master.as_bytes()).expect("a master");
    assert_eq!(lines.len(), 1);
    assert!(lines[0].starts_with(id(7002).as_str()) && lines[0].ends_with("connected"));
    assert_eq!(view.replicas_of(me.as_str().as_bytes()), Ok(vec![]));
    assert_eq!(view.replicas_of(id(7002).as_str().as_bytes()), Err(NodeError::NotMaster));
    assert_eq!(view.replicas_of(b"nope"), Err(NodeError::Unknown("nope".to_owned())));
}

#[test]
fn a_shard_has_one_id() {
    let state = state();
    let shard = |port| view(&state, &id(port)).my_shard_id();
    assert_eq!(shard(7000), shard(7002));
    assert_ne!(shard(7000), shard(7001));
    assert!(shard(7000).len() == 40 && ProxyId::parse(&shard(7000)).is_some());
    assert_eq!(view(&state, &id(7002)).my_slots().ranges(), [(0, 10921)]);
}

// covers: T17
#[test]
fn the_dead_are_not_announced() {
    let mut state = state();
    state.proxies.get_mut(&id(7000)).expect("there").live = false;
    let text = view(&state, &id(7001)).nodes_text();
    assert!(!text.contains(id(7000).as_str()), "neither as a node nor as somebody's master:\n{text}");
    let replica = text.lines().find(|l| l.contains(":7002@")).expect("announced");
    assert!(replica.contains(" master - ") && replica.ends_with(" 0-10921"), "stands in for it: {replica}");
    state.proxies.get_mut(&id(7002)).expect("there").live = false;
    let text = view(&state, &id(7001)).nodes_text();
    assert!(text.ends_with(" connected 0-16383\n"), "the last one has all slots:\n{text}");
}

#[test]
fn a_proxy_that_is_not_registered_yet_shows_itself() {
    let state = ClusterState::default();
    let (me, own) = (id(7000), proxy(7000, SlotSet::default()));
    let view = View::new(&state, &me, &own);
    let expected = format!("{me} 10.0.0.1:7000@17000 myself,master - 0 0 1 connected\n");
    assert_eq!(view.nodes_text(), expected);
    assert!(info(&state, &me).starts_with("cluster_state:fail\r\ncluster_slots_assigned:0\r\n"));
}

#[test]
fn nothing_is_served_before_the_groups_have_formed() {
    const NOTHING: &str = "cluster_state:fail\r\n\
        cluster_slots_assigned:16384\r\n\
        cluster_slots_ok:0\r\n\
        cluster_slots_pfail:0\r\n\
        cluster_slots_fail:16384\r\n";
    let mut state = state();
    state.groups.values_mut().for_each(|group| group.formed = false);
    for _ in 0..2 {
        assert!(info(&state, &id(7000)).starts_with(NOTHING));
        state.groups.clear();
    }
}

#[test]
fn slots_fail_with_a_group_that_does_not_answer() {
    let mut state = state();
    for (id, half) in [(1, 0), (2, 1)] {
        state.groups.insert(GroupId(id), Group { formed: true, ..Group::of(SlotSet::share(half, 2)) });
    }
    let expected = "cluster_state:fail\r\n\
        cluster_slots_assigned:16384\r\n\
        cluster_slots_ok:8192\r\n\
        cluster_slots_pfail:0\r\n\
        cluster_slots_fail:8192\r\n";
    let me = id(7001);
    assert!(view(&state, &me).info_text(&[GroupId(2)].into()).starts_with(expected));
    assert!(info(&state, &me).starts_with("cluster_state:ok\r\n"));
}

// covers: T10
#[test]
fn one_unowned_slot_fails_the_cluster() {
    let mut state = state();
    let proxy = state.proxies.get_mut(&id(7000)).expect("there");
    proxy.slots = proxy.slots.difference(&SlotSet::from_slots(Slot::new(6000)));
    let me = state.proxies.keys().next().expect("some");
    assert!(info(&state, me).contains("cluster_state:fail\r\ncluster_slots_assigned:16383\r\n"));
    assert!(view(&state, me).nodes_text().contains(" 0-5999 6001-10921"));
}

/// Generates random states with a few live or dead proxies: masters that own some of the slots, and their
/// replicas.
fn any_state() -> impl Strategy<Value = ClusterState> {
    let proxies = proptest::collection::vec((any::<bool>(), 0u64..9, 0usize..12), 1..6);
    let owners = proptest::collection::vec(0usize..7, 40);
    (proxies, owners).prop_map(|(proxies, owners)| {
        let mut state = ClusterState { version: Version(1), ..ClusterState::default() };
        let is_master = |at: usize| proxies.get(at).is_some_and(|(_, _, master)| *master >= proxies.len());
        for (at, &(live, epoch, master)) in proxies.iter().enumerate() {
            let own = |slot: &Slot| owners[usize::from(slot.number()) * owners.len() / 16384] == at;
            let slots = SlotSet::from_slots(SlotSet::all().iter().filter(own));
            let port = 7000 + at as u16;
            let master_id = (!is_master(at) && is_master(master)).then(|| id(7000 + master as u16));
            let slots = if is_master(at) { slots } else { SlotSet::default() };
            let proxy = Proxy { live, config_epoch: epoch, master_id, ..proxy(port, slots) };
            state.proxies.insert(id(port), proxy);
        }
        state
    })
}

// covers: T3
proptest! {
    #[test]
    fn every_line_keeps_the_rules(state in any_state()) {
        let mut agreed: Option<Vec<String>> = None;
        for (me, proxy) in state.proxies.iter().filter(|(_, p)| p.live) {
            let text = View::new(&state, me, proxy).nodes_text();
            prop_assert!(text.ends_with('\n') && !text.contains("\n\n"));
            prop_assert_eq!(text.matches("myself,").count(), 1);
            prop_assert!(text.lines().any(|line| line.starts_with(me.as_str()) && line.contains(" myself,")));
            for line in text.lines() {
                let fields: Vec<_> = line.split(' ').collect();
                prop_assert!(fields.len() >= 8 && fields.iter().all(|f| !f.is_empty()), "{}", line);
                prop_assert!(ProxyId::parse(fields[0]).is_some());
                prop_assert!(fields[2].ends_with("master") == (fields[3] == "-"));
                let master_line = format!("{} 10.", fields[3]);
                prop_assert!(fields[3] == "-" || text.contains(&master_line));
                prop_assert_eq!(fields[7], "connected");
            }
            let plain: Vec<_> = text.lines().map(|l| l.replace("myself,", "")).collect();
            prop_assert_eq!(&plain, agreed.get_or_insert_with(|| plain.clone()));
        }
    }

    #[test]
    fn nodes_slots_and_shards_agree(state in any_state()) {
        let me = state.proxies.keys().next().expect("at least one");
        let view = View::new(&state, me, &state.proxies[me]);
        let ranges = view.slot_ranges();
        prop_assert!(ranges.windows(2).all(|w| w[0].last < w[1].first));
        for node in view.nodes() {
            let own: Vec<_> =
                ranges.iter().filter(|r| r.nodes[0].id == node.id).map(|r| (r.first, r.last)).collect();
            prop_assert_eq!(&own[..], node.slots.ranges());
            prop_assert!(node.is_master() || node.slots.is_empty());
            let shards = view.shards();
            prop_assert_eq!(shards.iter().filter(|s| s.nodes.iter().any(|n| n.id == node.id)).count(), 1);
        }
    }
}
