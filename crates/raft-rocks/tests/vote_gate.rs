//! Tests that replicas whose directory may be an older copy neither vote nor lead.

use std::{fs, path::Path, time::Duration};

use openraft::{
    network::{RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::VoteRequest,
};
use proto::OwnCluster;
use raft_rocks::*;
use test_kit::TIMEOUT;
use topology::GroupId;

use crate::common::cluster::{Cluster, GROUP, Node, dial, nodes};

/// Sends the node a pre-vote and a vote request, and returns for each whether the node replied.
async fn answers_candidates(node: &Node) -> [bool; 2] {
    let mut network = Peers::new(dial(), OwnCluster::default()).network(GroupId(GROUP));
    let (id, member) = node.member();
    let mut client = network.new_client(id, &member).await;
    // The request has a low term and an empty log, so it cannot win an election.
    let request = || VoteRequest::new(Vote::new(1, 9), None);
    let would = client.pre_vote(request(), RPCOption::new(TIMEOUT)).await.is_ok();
    [would, client.vote(request(), RPCOption::new(TIMEOUT)).await.is_ok()]
}

async fn until_it_answers_candidates(node: &Node) {
    let answers = async {
        while answers_candidates(node).await != [true; 2] {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, answers).await.expect("answered in time");
}

#[tokio::test]
async fn a_possibly_older_copy_neither_votes_nor_leads() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("first").await;
    cluster.converge(1).await;
    (1..=3).for_each(|id| cluster.node(id).kill());
    for id in 1..=3 {
        cluster.node(id).may_be_older_copy = id < 3;
        cluster.node(id).start().await;
    }
    // Node 3 started last, so once it replies, the restart delay of the other nodes has passed too.
    until_it_answers_candidates(&cluster.nodes[2]).await;
    for node in &cluster.nodes[..2] {
        assert_eq!(answers_candidates(node).await, [false; 2]);
        assert_eq!(leads_as(node.raft()), None);
    }
    cluster.nodes[0].registry().allow_votes();
    cluster.write("second").await;
    cluster.converge(2).await;
    // Node 2 may vote now, because a leader has brought it up to date.
    until_it_answers_candidates(&cluster.nodes[1]).await;
}

#[tokio::test]
async fn a_new_group_forms_while_votes_are_withheld() {
    let mut nodes = nodes(1);
    nodes[0].may_be_older_copy = true;
    let cluster = Cluster::form(nodes).await;
    cluster.write("first").await;
    assert_eq!(answers_candidates(&cluster.nodes[0]).await, [true; 2]);
}

fn copy(from: &Path, to: &Path) {
    for file in fs::read_dir(to).expect("listed") {
        fs::remove_file(file.expect("listed").path()).expect("removed");
    }
    for file in fs::read_dir(from).expect("listed") {
        let file = file.expect("listed");
        fs::copy(file.path(), to.join(file.file_name())).expect("copied");
    }
}

#[tokio::test]
async fn an_older_copy_does_not_help_elect_a_leader_that_lacks_entries() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("first").await;
    cluster.converge(1).await;
    let old = cluster.leader().await;
    let (copied, behind) = (old % 3 + 1, (old + 1) % 3 + 1);
    cluster.node(copied).kill();
    drop(cluster.node(copied).log().await);
    let kept = tempfile::tempdir().expect("temporary directory");
    copy(cluster.node(copied).dir.path(), kept.path());
    cluster.node(copied).start().await;
    cluster.node(behind).kill();
    cluster.write("acknowledged by the leader and the one that forgets it").await;

    cluster.node(old).kill();
    cluster.node(copied).kill();
    drop(cluster.node(copied).log().await);
    copy(kept.path(), cluster.node(copied).dir.path());
    cluster.node(copied).may_be_older_copy = true;
    cluster.node(copied).start().await;
    cluster.node(behind).start().await;
    until_it_answers_candidates(&cluster.nodes[behind as usize - 1]).await;
    assert_eq!(answers_candidates(&cluster.nodes[copied as usize - 1]).await, [false; 2]);

    cluster.node(old).start().await;
    cluster.converge(2).await;
    until_it_answers_candidates(&cluster.nodes[copied as usize - 1]).await;
    cluster.node(old).kill();
    cluster.write("without the leader of before").await;
    cluster.converge(3).await;
}
