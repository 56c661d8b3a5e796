//! Tests servers whose data directories are missing, stale or appear late.

use std::fs;

use miraft_tests::{copy_directory, hosts::Hosts, keys::Keys};

use super::support::{
    mount, stored_id, unmount, until_healthy, until_logged, until_members, until_meta_works,
};

async fn three_servers() -> (Hosts, Keys) {
    let (mut hosts, mut keys) = (Hosts::new(3), Keys::default());
    (1..=3).for_each(|host| hosts.start(host));
    keys.write(&hosts.plain(1)).await;
    assert!(
        (1..=3).all(|host| stored_id(&hosts, host).is_some()),
        "meta has its voters before the first write"
    );
    until_members(&hosts, &[1, 2, 3], &[]).await;
    (hosts, keys)
}

// covers: R8
#[tokio::test]
async fn a_voter_gets_its_place_back_with_an_empty_a_stale_or_an_older_directory() {
    let (mut hosts, keys) = three_servers().await;
    let first = stored_id(&hosts, 3);
    unmount(&mut hosts, 3);
    hosts.start(3);
    until_members(&hosts, &[1, 2, 3], &[]).await;
    let second = stored_id(&hosts, 3);

    // The disk is mounted over the directory that the running server has made meanwhile.
    mount(&hosts, 3);
    until_logged(&hosts, 3, "meta has gone on without this node").await;
    until_members(&hosts, &[1, 2, 3], &[]).await;
    let third = stored_id(&hosts, 3);
    assert!(first != second && second != third && third != first, "no id votes with two directories");
    until_healthy(&hosts, 1).await;

    // The meta directory is rolled back to a copy that lacks a change.
    let (meta, older) = (hosts.data_dir(3).join("meta"), hosts.dir().join("older"));
    hosts.signal(3, "STOP");
    copy_directory(&meta, &older);
    hosts.signal(3, "CONT");
    until_meta_works(&hosts, 1, "after-the-copy").await;
    hosts.kill(3);
    fs::remove_dir_all(&meta).unwrap();
    fs::rename(&older, &meta).unwrap();
    hosts.start(3);
    until_healthy(&hosts, 1).await;

    hosts.kill(2);
    until_meta_works(&hosts, 3, "without-the-second").await;
    keys.assert_there(&hosts.plain(3)).await;
}

// covers: R8
#[tokio::test]
async fn servers_without_their_disks_create_nothing_and_go_on_once_they_are_mounted() {
    let (mut hosts, keys) = three_servers().await;
    let ids = [1, 2, 3].map(|host| stored_id(&hosts, host));
    // The first host has an empty mount point, and the second none.
    (1..=2).for_each(|host| unmount(&mut hosts, host));
    fs::create_dir(hosts.data_dir(1)).unwrap();
    (1..=2).for_each(|host| hosts.start(host));
    for host in 1..=2 {
        until_logged(&hosts, host, "mount the disk").await;
    }
    assert!(fs::read_dir(hosts.data_dir(1)).unwrap().next().is_none() && !hosts.data_dir(2).exists());
    mount(&hosts, 1);
    mount(&hosts, 2);
    until_members(&hosts, &[1, 2, 3], &[]).await;
    keys.assert_there(&hosts.plain(2)).await;
    assert_eq!([1, 2, 3].map(|host| stored_id(&hosts, host)), ids);

    // With all disks missing nothing shows that there is a cluster, so each server says what it does.
    (1..=3).for_each(|host| unmount(&mut hosts, host));
    (1..=3).for_each(|host| hosts.start(host));
    for host in 1..=3 {
        until_logged(&hosts, host, "begins a new, empty cluster").await;
        until_logged(&hosts, host, "ready: redis-cli").await;
    }
    for host in 1..=3 {
        mount(&hosts, host);
    }
    for host in 1..=3 {
        until_logged(&hosts, host, "starting anew").await;
    }
    until_members(&hosts, &[1, 2, 3], &[]).await;
    keys.assert_there(&hosts.plain(1)).await;
}
