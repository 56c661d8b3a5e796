//! Tests a meta that is lost, or set back to before a move.

use std::{fs, process::Command};

use super::*;

/// Starts one server with 2,000 keys in two groups, and returns the ids of these.
async fn split_server(hosts: &mut Hosts) -> Vec<u64> {
    start(hosts, 1, 0);
    fill(&mut plain(hosts, 1).await, 2000).await;
    cluster(hosts, 1, &format!("split {} --yes", group_ids(hosts, 1).await[0])).await;
    group_ids(hosts, 1).await
}

#[tokio::test]
async fn meta_is_rebuilt_in_the_middle_of_a_move_and_slots_move_again() {
    let mut hosts = Hosts::new(1);
    let ids = split_server(&mut hosts).await;
    hosts.stop(1).await;
    start(&mut hosts, 1, 5000);
    cluster(&hosts, 1, &format!("merge {} {} --yes --no-wait", ids[0], ids[1])).await;
    until_last_move(&hosts, 1, "it copies", |it| it["copied_bytes"].as_u64() > Some(2000)).await;
    hosts.stop(1).await;
    fs::remove_dir_all(hosts.data_dir(1).join("meta")).unwrap();
    miraft(["recover", hosts.data_dir(1).to_str().unwrap(), "--write", "--yes"]).unwrap();

    start(&mut hosts, 1, 0);
    let mut client = plain(&hosts, 1).await;
    play(&mut client, "DBSIZE => 2000").await;
    assert!(miraft(["audit", "recover", "--meta", &hosts.meta(1)]).unwrap().contains("miraft recover group"));
    cluster(&hosts, 1, &format!("merge {} {} --yes", ids[0], ids[1])).await;
    assert_eq!(group_ids(&hosts, 1).await, ids[..1]);
    assert_eq!(client.run("KEYS *").await.unwrap().items().len(), 2000);
}

#[tokio::test]
async fn slots_on_which_an_older_meta_disagrees_are_named_and_repaired() {
    let mut hosts = Hosts::new(1);
    let ids = split_server(&mut hosts).await;
    let (meta, older) = (hosts.data_dir(1).join("meta"), hosts.dir().join("older"));
    hosts.stop(1).await;
    assert!(Command::new("cp").arg("-a").args([&meta, &older]).status().unwrap().success());
    start(&mut hosts, 1, 0);
    cluster(&hosts, 1, &format!("move 0-999 {} --yes", ids[1])).await;
    // Meta takes a storage node that is only one start ahead for a copy.
    hosts.stop(1).await;
    start(&mut hosts, 1, 0);
    plain(&hosts, 1).await;
    hosts.stop(1).await;
    fs::remove_dir_all(&meta).unwrap();
    fs::rename(older, meta).unwrap();

    start(&mut hosts, 1, 0);
    let names_them =
        async || ask(&hosts, 1, "doctor").is_err_and(|said| said.contains("move 0-999 GROUP --repair"));
    wait::until_true("the doctor names the slots", TIMEOUT, names_them).await;
    cluster(&hosts, 1, &format!("move 0-999 {} --repair --yes", ids[1])).await;
    let mut client = plain(&hosts, 1).await;
    play(&mut client, "DBSIZE => 2000").await;
    until_healthy(&hosts, 1).await;
    cluster(&hosts, 1, &format!("merge {} {} --yes", ids[0], ids[1])).await;
    assert_eq!(client.run("KEYS *").await.unwrap().items().len(), 2000);
}
