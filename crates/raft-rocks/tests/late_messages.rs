//! Tests a follower with messages that newer ones have overtaken, or that meet a restart or a stuck disk.

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::stream;
use openraft::{
    network::{RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::{AppendEntriesRequest, VoteRequest},
};
use proto::OwnCluster;
use raft_rocks::*;
use test_kit::TIMEOUT;
use topology::GroupId;

use crate::{
    common::{
        MemoryMachine,
        cluster::{dial, timings, until},
        entry, id,
    },
    executor::{Watch, open},
};

/// Starts a replica whose leases outlast the test.
async fn replica(log: GroupLog) -> Raft<MemoryMachine> {
    let config = raft_config(RaftTimings { election_max: 10 * TIMEOUT, ..timings() });
    let network = Peers::new(dial(), OwnCluster::default()).network(GroupId(1));
    Raft::new(9, config, network, log, MemoryMachine::default()).await.expect("started")
}

/// Starts a follower with the entries 0 and 1 of the leader 1 of term 1.
async fn follower(dir: &Path, watch: &Arc<Watch>) -> Raft<MemoryMachine> {
    let raft = replica(open(dir, watch).group(GroupId(1))).await;
    for index in 0..2 {
        raft.append_entries(append(index)).await.expect("it runs").expect("appended");
    }
    raft
}

/// Returns a request with one entry that the other replicas have committed already.
fn append(index: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: index.checked_sub(1).map(|index| id(1, index)),
        entries: vec![entry(1, index, b"x")],
        leader_commit: Some(id(1, index)),
    }
}

#[tokio::test]
async fn a_transfer_ends_only_the_lease_of_the_leader_that_began_it() {
    for (leader, is_granted) in [(Vote::new_committed(1, 1), true), (Vote::new_committed(2, 2), false)] {
        let dir = tempfile::tempdir().expect("temporary directory");
        let raft = follower(dir.path(), &Arc::default()).await;
        raft.append_entries(AppendEntriesRequest { vote: leader, ..append(1) })
            .await
            .expect("it runs")
            .expect("accepted");
        let request = VoteRequest {
            vote: Vote::new(2, 3),
            last_log_id: Some(id(1, 1)),
            leadership_transfer_from: Some(Vote::new_committed(1, 1)),
        };
        assert_eq!(raft_handle(raft).vote(request).await.expect("answered").vote_granted, is_granted);
    }
}

#[tokio::test]
async fn a_snapshot_that_the_log_covers_is_acknowledged_after_the_sync() {
    let (dir, watch) = (tempfile::tempdir().expect("temporary directory"), Arc::<Watch>::default());
    // A slow disk is written on a thread of its own.
    watch.slow.store(true, Relaxed);
    let raft = follower(dir.path(), &watch).await;
    watch.stuck.store(true, Relaxed);
    let sender = raft.clone();
    tokio::spawn(async move { sender.append_entries(append(2)).await });
    raft.wait(Some(TIMEOUT)).log_index(Some(2), "the entry has arrived").await.expect("in time");
    let meta = SnapshotMeta { last_log_id: Some(id(1, 2)), last_membership: StoredMembership::default() };
    let snapshot = Snapshot { meta, snapshot: SnapshotData::new(stream::empty()) };
    let mut installed = raft_handle(raft).install_snapshot(Vote::new_committed(1, 1), snapshot);
    let early = tokio::time::timeout(Duration::from_millis(200), &mut installed).await;
    watch.stuck.store(false, Relaxed);
    assert!(early.is_err(), "{early:?}");
    installed.await.expect("acknowledged");
}

#[tokio::test]
async fn a_restarted_follower_honours_the_lease_that_it_has_granted() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let log = open(dir.path(), &Arc::default()).group(GroupId(1));
    let raft = replica(log.clone()).await;
    raft.append_entries(append(0)).await.expect("it runs").expect("appended");
    raft.shutdown().await.expect("stopped");
    let raft = replica(log).await;
    let request = || VoteRequest::new(Vote::new(2, 3), Some(id(1, 0)));
    assert!(!raft.pre_vote(request()).await.expect("answered").vote_granted);
    assert!(!raft.vote(request()).await.expect("answered").vote_granted);
}

#[tokio::test]
async fn a_follower_answers_no_heartbeat_while_its_log_is_stuck() {
    let (dir, watch) = (tempfile::tempdir().expect("temporary directory"), Arc::<Watch>::default());
    // A slow disk is written on a thread of its own.
    watch.slow.store(true, Relaxed);
    let store = open(dir.path(), &watch);
    let raft = replica(store.group(GroupId(1))).await;
    for index in 0..2 {
        raft.append_entries(append(index)).await.expect("it runs").expect("appended");
    }
    let registry = Registry::default();
    registry.watch_log(store.progress());
    registry.insert(GroupId(1), 9, raft_handle(raft.clone()), false);
    let member = serve(registry).await;
    let mut network = Peers::new(dial(), OwnCluster::default()).network(GroupId(1));
    let mut client = network.new_heartbeat_client(9, &member).await;
    let mut until_answering = async |answers: bool| {
        let heartbeat = || AppendEntriesRequest { entries: Vec::new(), ..append(1) };
        let beats = async {
            while client.append_entries(heartbeat(), RPCOption::new(TIMEOUT)).await.is_ok() != answers {
                tokio::time::sleep(timings().heartbeat).await;
            }
        };
        tokio::time::timeout(TIMEOUT, beats).await
    };

    until_answering(true).await.expect("it answers");
    watch.stuck.store(true, Relaxed);
    tokio::spawn(async move { raft.append_entries(append(2)).await });
    let fell_silent = until_answering(false).await;
    watch.stuck.store(false, Relaxed);
    fell_silent.expect("it stops answering");
    until_answering(true).await.expect("it answers again");
}

#[tokio::test]
async fn the_closed_connection_of_a_watchdog_starts_no_election() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let store = open(dir.path(), &Arc::default());
    let registry = Registry::default();
    let member = serve(registry.clone()).await;
    let peers = Peers::new(dial(), OwnCluster::default());
    let of_watchdog =
        AppendEntriesRequest { prev_log_id: None, entries: Vec::new(), leader_commit: None, ..append(0) };
    let mut clients = Vec::new();
    for (group, request) in [(GroupId(1), of_watchdog), (GroupId(2), append(0))] {
        registry.insert(group, 9, raft_handle(replica(store.group(group)).await), false);
        let mut client = peers.network(group).new_heartbeat_client(9, &member).await;
        // A busy disk can outlast the wait for an answer.
        while client.append_entries(request.clone(), RPCOption::new(TIMEOUT)).await.is_err() {
            tokio::time::sleep(timings().heartbeat).await;
        }
        clients.push(client);
    }
    // A new address closes the connection with both its streams, and the groups are told in their order.
    peers.set_addresses([(9, serve(Registry::default()).await.addr)].into());
    until("the end of the leader's stream", || registry.has_lost_leader(GroupId(2)).then_some(())).await;
    assert!(!registry.has_lost_leader(GroupId(1)));
}

/// Answers the peers of the replicas in `registry`, as store 9.
async fn serve(registry: Registry) -> Member {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let member = Member { store: 9, addr: listener.local_addr().expect("address").to_string() };
    let server = tonic::transport::Server::builder().add_service(PeerService::server(registry));
    tokio::spawn(server.serve_with_incoming(tokio_stream::wrappers::TcpListenerStream::new(listener)));
    member
}
