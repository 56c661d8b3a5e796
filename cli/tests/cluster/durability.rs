//! Tests that acknowledged writes outlast a killed leader and a crash of all servers, and come back from a backup.

use local_cluster::Role;
use miraft_tests::{
    cluster::{TestCluster, long_timeouts_if_quick, one_server},
    keys::Keys,
    resp::{Connection, Value, encode, play},
    wait,
};
use test_kit::TIMEOUT;

// covers: R1, R2
#[tokio::test]
async fn a_killed_leader_loses_and_repeats_no_increment() {
    const INCREMENTS: usize = 2000;
    let mut cluster = TestCluster::start_for_faults(long_timeouts_if_quick).await;
    let (leader, [other, _]) = cluster.leader_and_others("orders").await;
    let mut client = Connection::open(&other).await.unwrap();
    let half = encode(["INCR", "orders"]).repeat(INCREMENTS / 2);
    client.write(&half).await.unwrap();
    for count in 1..=INCREMENTS as i64 {
        assert_eq!(client.read().await.unwrap(), Value::Int(count));
        if count == 1 {
            client.write(&half).await.unwrap();
            cluster.kill(leader).unwrap();
        }
    }
    play(&mut client, &format!("INCR orders => {}", INCREMENTS + 1)).await;

    cluster.restart(leader).unwrap();
    cluster.wait_replicated(TIMEOUT).await;
}

#[tokio::test]
async fn all_servers_restart_after_a_crash_with_all_keys() {
    let mut cluster = TestCluster::start_for_faults(long_timeouts_if_quick).await;
    let mut keys = Keys::default();
    keys.write(&cluster.plain()).await;
    cluster.crash_and_restart();
    cluster.wait_ready(|_| ()).await.unwrap();
    for address in cluster.plain_addresses() {
        keys.assert_there(&address).await;
    }
}

#[tokio::test]
async fn a_backup_fills_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().display();
    let source = TestCluster::start_with(|config| config.option(Role::Storage, "archive", &archive)).await;
    let has_archive = async || source.state().await.is_ok_and(|state| !state.backups.archive.is_empty());
    wait::until_true("the cluster uses its archive", TIMEOUT, has_archive).await;
    let mut keys = Keys::default();
    keys.write(&source.plain()).await;
    play(&mut source.connect().await, "RPUSH jobs a b => 2\nEXPIREAT jobs 33177117420 => 1").await;
    source.miraft("backup now").unwrap();
    drop(source);

    let target = TestCluster::start_with(one_server).await;
    target.miraft(&format!("backup restore --archive {archive}")).unwrap();
    keys.assert_there(&target.plain()).await;
    play(&mut target.connect().await, "LRANGE jobs 0 -1 => [a b]\nEXPIRETIME jobs => 33177117420").await;
}
