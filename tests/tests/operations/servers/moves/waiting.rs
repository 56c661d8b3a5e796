//! Tests commands on a whole database that still wait in the proxy when a move divides their slots.

use miraft_tests::{
    hosts::Hosts,
    resp::{Connection, encode, play, run},
    wait,
};

use super::{TIMEOUT, cluster, fill, group_ids, plain, start, until_last_move};

const KEYS: usize = 1000;

/// Starts a server with two groups, and returns a client and the second group.
async fn start_two_groups(hosts: &mut Hosts) -> (Connection, u64) {
    start(hosts, 1, 0);
    let mut client = plain(hosts, 1).await;
    fill(&mut client, KEYS).await;
    cluster(hosts, 1, "grow --groups 2 --yes").await;
    (client, group_ids(hosts, 1).await[1])
}

/// Sends commands behind an endless script, and kills that once meta has listed the move.
async fn send_before_move(hosts: &Hosts, client: &mut Connection, commands: &[&str], wish: &str) {
    let (mut other, script) = (plain(hosts, 1).await, encode(["EVAL", "while true do end", "0"]));
    let pipeline = Vec::from_iter(commands.iter().flat_map(|command| encode(command.split(' '))));
    client.write(&[script, pipeline].concat()).await.unwrap();
    cluster(hosts, 1, &format!("{wish} --yes --no-wait")).await;
    wait::until_true("the script is killed", TIMEOUT, async || run(&mut other, "SCRIPT KILL").await == "OK")
        .await;
    assert!(client.read().await.unwrap().to_string().contains("killed"));
}

#[tokio::test]
async fn waiting_reads_of_a_database_see_each_key_once_after_a_move_has_divided_their_slots() {
    let mut hosts = Hosts::new(1);
    let (mut client, group) = start_two_groups(&mut hosts).await;
    let commands = ["DBSIZE", "KEYS *", "RANDOMKEY", "SET later 1", "SCAN 0 MATCH key:* COUNT 10000"];
    send_before_move(&hosts, &mut client, &commands, &format!("move 100-4000 {group}")).await;
    assert_eq!(client.read().await.unwrap().to_string(), KEYS.to_string());
    assert_eq!(client.read().await.unwrap().items().len(), KEYS);
    assert!(client.read().await.unwrap().text().starts_with("key:"));
    assert_eq!(client.read().await.unwrap().to_string(), "OK");
    let page = client.read().await.unwrap();
    assert!(matches!(page.items(), [_, keys] if keys.items().len() == KEYS), "{page}");
}

#[tokio::test]
async fn under_fast_a_waiting_swap_and_flush_reach_each_key_once_after_a_move_has_divided_their_slots() {
    let mut hosts = Hosts::new(1);
    let (mut client, group) = start_two_groups(&mut hosts).await;
    play(&mut client, "CONFIG SET across-groups fast => OK").await;
    // The key b is in one of the moving slots.
    let commands = ["SWAPDB 0 1", "DBSIZE", "SELECT 1", "DBSIZE", "FLUSHDB", "SET b 1", "DBSIZE"];
    send_before_move(&hosts, &mut client, &commands, &format!("move 100-4000 {group}")).await;
    for expected in ["OK", "0", "OK", &KEYS.to_string(), "OK", "OK", "1"] {
        assert_eq!(client.read().await.unwrap().to_string(), expected);
    }
    until_last_move(&hosts, 1, "the move is done", |last| last["phase"] == "done").await;
    play(&mut client, "KEYS * => [b]").await;
}
