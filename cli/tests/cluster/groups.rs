//! Tests commands on keys of several groups, and a move of slots. Of three groups, each has one of the keys a, b and c.

use miraft_tests::{
    cluster::{TestCluster, three_groups},
    keys::Keys,
    resp::play,
    wait,
};
use test_kit::TIMEOUT;

/// Returns the number of groups that store at least one of the keys a, b and c.
async fn groups_with_keys(cluster: &TestCluster) -> usize {
    let slots = [b"a", b"b", b"c"].map(|key| topology::slot_of(key));
    let state = cluster.state().await.unwrap();
    state.groups.values().filter(|group| slots.iter().any(|&slot| group.slots.contains(slot))).count()
}

#[tokio::test]
async fn commands_transactions_and_scripts_take_keys_of_several_groups() {
    let cluster = TestCluster::start_with(three_groups).await;
    assert_eq!(groups_with_keys(&cluster).await, 3);
    let script = "
        MSETNX a 10 b 0 => 1
        MSETNX c 1 b 1 => 0
        MULTI => OK
        DECRBY a 3 => QUEUED
        INCRBY b 3 => QUEUED
        EXEC => [7 3]
        EVAL return(redis.call('RENAME',KEYS[1],'c')) 1 a => OK
        MGET a b c => [nil 3 7]
        DBSIZE => 2";
    play(&mut cluster.connect().await, script).await;
}

#[tokio::test]
async fn slots_move_to_a_new_group_while_a_client_writes() {
    let cluster = TestCluster::start().await;
    let mut keys = Keys::default();
    keys.write(&cluster.plain()).await;
    let mut client = cluster.connect().await;
    let mut count = 0;
    cluster.miraft("cluster split 1 --yes --force --no-wait").unwrap();
    wait::until_true("the new group has its slots", TIMEOUT, async || {
        let has_moved = groups_with_keys(&cluster).await == 2;
        count += 1;
        play(&mut client, &format!("INCR a => {count}\nINCR b => {count}\nINCR c => {count}")).await;
        has_moved
    })
    .await;
    cluster.miraft("cluster moves --wait").unwrap();
    keys.assert_there(&cluster.plain()).await;
    play(&mut client, &format!("MGET a b c => [{count} {count} {count}]")).await;
}
