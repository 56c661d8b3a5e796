//! Tests what nodes know about their peers besides Raft (addresses, clocks, disk states), and its effect on
//! leadership.

use std::{collections::BTreeMap, time::Duration};

use raft_rocks::*;
use test_kit::TIMEOUT;
use topology::GroupId;

use crate::common::cluster::{Cluster, GROUP, Gate, nodes, timings, until};

const DAY: Duration = Duration::from_secs(86_400);
const HOUR_MS: i64 = 3_600_000;

#[tokio::test]
async fn a_moved_node_is_dialled_at_its_new_address() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("first").await;
    cluster.converge(1).await;
    let moved = cluster.leader().await % 3 + 1;
    cluster.node(moved).kill();
    cluster.node(moved).move_away();
    cluster.node(moved).start().await;
    let addresses: BTreeMap<_, _> = cluster.nodes.iter().map(|node| (node.id, node.addr.clone())).collect();
    cluster.nodes.iter().for_each(|node| node.peers().set_addresses(addresses.clone()));
    cluster.write("second").await;
    cluster.converge(2).await;
}

#[tokio::test]
async fn a_connection_to_an_outdated_address_is_closed() {
    let mut nodes = nodes(2);
    for node in &mut nodes {
        node.start().await;
    }
    let gate = Gate::to(nodes[1].addr.clone()).await;
    let behind_it = Member { store: 2, addr: gate.addr.clone() };
    let members = BTreeMap::from([nodes[0].member(), (2, behind_it)]);
    nodes[0].raft().initialize(members).await.expect("initialized");
    let cluster = Cluster { nodes };
    cluster.write("first").await;
    // Pause the relay. The connection stays open, so the leader sees no error.
    gate.there.send_replace(false);
    cluster.nodes[0].peers().set_addresses(BTreeMap::from([(2, cluster.nodes[1].addr.clone())]));
    cluster.write("second").await;
    cluster.converge(2).await;
}

#[tokio::test]
async fn leadership_is_not_transferred_to_a_full_node() {
    let cluster = Cluster::start(3).await;
    cluster.write("first").await;
    cluster.converge(1).await;
    let old = cluster.leader().await;
    let leader = &cluster.nodes[old as usize - 1];
    let [full, other] = [old % 3, (old + 1) % 3].map(|at| &cluster.nodes[at as usize]);
    let has_room = |member: &Member| leader.health().has_room(member.store);
    for node in [full, other] {
        node.health().set_disk_full(true);
        until("news of a full disk", || (!leader.health().has_room(node.id)).then_some(())).await;
    }
    transfer_leadership(leader.raft(), DAY, TIMEOUT, || panic!("nobody has room"), has_room).await;
    other.health().set_disk_full(false);
    until("news of room", || leader.health().has_room(other.id).then_some(())).await;
    transfer_leadership(leader.raft(), DAY, TIMEOUT, || (), has_room).await;
    assert_eq!(cluster.leader_other_than(old).await, other.id);
}

#[tokio::test]
async fn a_leader_corrects_its_clock_by_those_of_the_others() {
    let mut nodes = nodes(3);
    nodes[1].ahead_ms = HOUR_MS as u64;
    let cluster = Cluster::form(nodes).await;
    cluster.write("first").await;
    cluster.converge(1).await;
    for (id, correction, right) in [(2, -HOUR_MS, [true, true]), (1, 0, [false, true])] {
        let old = cluster.leader().await;
        if old != id {
            cluster.nodes[old as usize - 1].raft().trigger().transfer_leader(id).await.expect("triggered");
        }
        let health = cluster.nodes[id as usize - 1].health();
        let others = [3 - id, 3];
        let knows = || {
            let is_right = (health.clock_correction_ms() - correction).abs() < CLOCK_SKEW_MAX_MS;
            (is_right && others.map(|other| health.has_right_time(other)) == right).then_some(())
        };
        until("what the clocks of the others say", knows).await;
    }
}

#[tokio::test]
async fn a_node_at_the_address_of_a_lost_store_counts_as_one_clock() {
    let mut nodes = nodes(2);
    nodes[1].ahead_ms = HOUR_MS as u64;
    let cluster = Cluster::form(nodes).await;
    cluster.write("first").await;
    let leader = cluster.leader().await as usize - 1;
    let (leader, follower) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    let lost = Member { store: 3, addr: follower.addr.clone() };
    leader.raft().add_learner(3, lost, false).await.expect("added");
    for _ in 0..50 {
        cluster.write("entry").await;
        assert!(leader.health().clock_correction_ms() <= 0, "one clock is no majority");
        assert!(!leader.health().has_heard(3, DAY));
    }
}

/// Tests that a new leader with a wrong clock corrects it using the clocks of the dead leader and the
/// remaining follower.
#[tokio::test]
async fn a_new_leader_remembers_the_clock_of_the_one_before() {
    let mut nodes = nodes(3);
    let mut wrong = nodes.remove(2);
    wrong.ahead_ms = HOUR_MS as u64;
    wrong.start().await;
    let mut cluster = Cluster::form(nodes).await;
    let (id, member) = wrong.member();
    cluster.nodes.push(wrong);
    cluster.write("first").await;
    let old = cluster.leader().await;
    let raft = cluster.nodes[old as usize - 1].raft();
    raft.add_learner(id, member, true).await.expect("added");
    raft.change_membership([1, 2, 3], false).await.expect("changed");
    // The new node can win only with the last membership entry, which may have been committed without it.
    cluster.write("second").await;
    cluster.converge(2).await;
    // Disable elections on the other follower, so that the new node wins although it has never dialled a
    // peer.
    cluster.nodes[2 - old as usize].raft().runtime_config().elect(false);
    cluster.node(old).kill();
    assert_eq!(cluster.leader_other_than(old).await, id);
    let correction = cluster.nodes[2].health().clock_correction_ms();
    assert!((correction + HOUR_MS).abs() < CLOCK_SKEW_MAX_MS, "{correction}");
}

#[tokio::test]
async fn a_leader_that_lost_its_vote_has_no_lease() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("first").await;
    let (id, member) = cluster.add().await;
    let old = cluster.leader().await;
    let raft = cluster.nodes[old as usize - 1].raft();
    let leader = leads_as(raft).expect("it leads");
    raft.add_learner(id, member, true).await.expect("added");
    assert!(holds_lease(raft, &leader, DAY));
    let others: Vec<u64> = (1..=4).filter(|id| *id != old).collect();
    raft.change_membership(others, false).await.expect("changed");
    let is_out = |metrics: &RaftMetrics| {
        metrics.committed_membership_config.membership().voter_ids().all(|id| id != old)
    };
    raft.wait(Some(TIMEOUT)).metrics(is_out, "it has no vote").await.expect("it has no vote");
    assert!(!holds_lease(raft, &leader, DAY), "another may lead at any time");
    cluster.leader_other_than(old).await;
    assert!(!holds_lease(raft, &leader, DAY));
}

#[tokio::test]
async fn a_leader_whose_transfer_fails_stands_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("first").await;
    cluster.converge(1).await;
    let old = cluster.leader().await;
    let [behind, successor] = [old % 3 + 1, (old + 1) % 3 + 1];
    cluster.node(behind).kill();
    cluster.write("second").await;
    cluster.node(successor).kill();
    let raft = cluster.nodes[old as usize - 1].raft();
    let is_successor = |member: &Member| member.store == successor;
    transfer_leadership(raft, DAY, Duration::from_millis(100), || (), is_successor).await;
    until("the end of its leadership", || leads_as(raft).is_none().then_some(())).await;
    // Only the old leader has a log that can win.
    cluster.node(behind).start().await;
    cluster.write("third").await;
    cluster.converge(3).await;
}

#[tokio::test]
async fn a_leader_learns_that_it_is_unreachable_and_if_the_others_can_do_without_it() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("first").await;
    cluster.converge(1).await;
    let old = cluster.leader().await;
    let (leader, follower) = (&cluster.nodes[old as usize - 1], &cluster.nodes[old as usize % 3]);
    until("the report", || {
        follower.health().report_unreachable(old);
        leader.health().is_unreachable(old).then_some(())
    })
    .await;
    assert!(has_majority_without_leader(leader.raft(), DAY));
    cluster.node(old % 3 + 1).kill();
    let raft = cluster.nodes[old as usize - 1].raft();
    let is_needed = || !has_majority_without_leader(raft, Duration::from_millis(500));
    until("the loss of a follower", || is_needed().then_some(())).await;
}

/// Kills the leader, and returns the time from its last write until another leads. openraft's own elections are off.
async fn early_failover(cluster: &mut Cluster) -> Duration {
    let old = cluster.leader().await;
    for node in cluster.nodes.iter().filter(|node| node.id != old) {
        node.raft().runtime_config().elect(false);
        let (registry, peers) = (node.registry().clone(), node.peers().clone());
        node.spawn(elect_early(node.raft().clone(), registry, peers, GroupId(GROUP)));
    }
    // The last node has the earliest time.
    let written = cluster.nodes[2].spawn(async { tokio::time::Instant::now() }).await.expect("it runs");
    cluster.write("second").await;
    cluster.converge(2).await;
    cluster.node(old).kill();
    cluster.leader_other_than(old).await;
    let elapsed = written.elapsed();
    cluster.write("third").await;
    cluster.converge(3).await;
    elapsed
}

#[tokio::test]
async fn a_closed_connection_starts_an_election_once_the_lease_has_ended() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("first").await;
    cluster.converge(1).await;
    let elapsed = early_failover(&mut cluster).await;
    assert!(elapsed >= timings().election_max, "the old leader could still hold its lease");
}

#[tokio::test]
async fn a_leader_with_a_short_lease_is_replaced_once_its_shorter_promise_has_ended() {
    let (promise, longest) = (timings().election_min / 2, timings().election_max);
    // A leader on a busy machine may go back to the long lease at any time.
    for _ in 0..50 {
        let mut cluster = Cluster::start(3).await;
        cluster.nodes.iter().for_each(|node| node.health().short_lease().allow(promise));
        cluster.write("first").await;
        cluster.converge(1).await;
        // The first promises are long ones, and must end.
        tokio::time::sleep(2 * longest).await;
        let elapsed = early_failover(&mut cluster).await;
        assert!(elapsed >= promise, "the old leader could still hold its lease");
        if elapsed < longest {
            return;
        }
    }
    panic!("every leader has had the long lease");
}
