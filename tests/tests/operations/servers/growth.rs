//! Tests clusters that begin on one machine and grow.

use std::{fs, process::Command};

use miraft_tests::{
    binary,
    hosts::{Hosts, text},
    keys::Keys,
};

use super::support::{
    mount, stored_id, unmount, until_healthy, until_logged, until_members, until_meta_works,
};

/// All hosts have `join = [first host]`.
// covers: R6
#[tokio::test]
async fn a_cluster_grown_from_one_machine_outlives_it_and_takes_its_replacement() {
    let (mut hosts, mut keys) = (Hosts::new(1), Keys::default());
    hosts.start(1);
    keys.write(&hosts.plain(1)).await;
    hosts.start(2);
    until_members(&hosts, &[1], &[2]).await;
    hosts.kill(2);
    until_meta_works(&hosts, 1, "without-the-second").await;
    hosts.start(2);
    hosts.start(3);
    until_members(&hosts, &[1, 2, 3], &[]).await;
    until_healthy(&hosts, 3).await;

    let founder = stored_id(&hosts, 1);
    unmount(&mut hosts, 1);
    // The host restarts although the only address in its `join` is dead.
    hosts.kill(3);
    hosts.start(3);
    until_meta_works(&hosts, 3, "without-the-founder").await;
    keys.write(&hosts.plain(3)).await;

    hosts.start(1);
    until_members(&hosts, &[2, 3, 1], &[]).await;
    assert_ne!(stored_id(&hosts, 1), founder, "an id that has voted is not used again");
    keys.assert_there(&hosts.plain(1)).await;
    assert!(!text(&hosts.log(1)).contains("new, empty cluster"));
}

#[tokio::test]
async fn a_founder_without_its_disk_keeps_no_cluster_of_its_own_while_a_second_server_lives() {
    let (mut hosts, mut keys) = (Hosts::new(1), Keys::default());
    (1..=2).for_each(|host| hosts.start(host));
    keys.write(&hosts.plain(2)).await;
    until_members(&hosts, &[1], &[2]).await;
    unmount(&mut hosts, 1);
    hosts.start(1);
    until_logged(&hosts, 1, "waits because its cluster exists").await;
    assert!(!hosts.data_dir(1).exists());

    // The second server cannot be heard while the founder starts again.
    hosts.kill(1);
    hosts.signal(2, "STOP");
    fs::remove_file(hosts.log(1)).unwrap();
    hosts.start(1);
    until_logged(&hosts, 1, "ready: redis-cli").await;
    hosts.signal(2, "CONT");
    until_logged(&hosts, 1, "gives up the empty cluster").await;
    until_logged(&hosts, 1, "waits because its cluster exists").await;
    mount(&hosts, 1);
    keys.assert_there(&hosts.plain(1)).await;
}

#[tokio::test]
async fn a_standalone_machine_keeps_its_keys_when_empty_ones_join_it() {
    let (mut hosts, mut keys) = (Hosts::new(3), Keys::default());
    let (joined, mut alone) = (hosts.server(2), Command::new(binary("miraft")));
    alone.args(["server", "--advertise", &hosts.address(2), "--data-dir"]).arg(hosts.data_dir(2));
    alone.envs(joined.get_envs().filter_map(|(name, value)| Some((name, value?))));
    hosts.spawn(2, alone);
    keys.write(&hosts.plain(2)).await;
    until_logged(&hosts, 2, "begins a new, empty cluster").await;
    hosts.stop(2).await;
    fs::remove_file(hosts.log(2)).unwrap();

    // The empty hosts are a majority of the list, and start first.
    hosts.start(1);
    hosts.start(3);
    until_logged(&hosts, 1, &format!("no answer from {}", hosts.meta(2))).await;
    hosts.start(2);
    until_members(&hosts, &[2, 1, 3], &[]).await;
    keys.assert_there(&hosts.plain(1)).await;
    assert!(!hosts.logs().contains("new, empty cluster"));
}
