//! Tests the role that the servers of a standby and of its origin show while their group does not answer, and after a restart.

use std::time::Duration;

use miraft_tests::{
    hosts::{Hosts, text},
    resp::{Connection, encode, play, run},
    wait,
};

use super::{Region, TIMEOUT, command, said};
use crate::servers::support::{ask, expect, flat, leader, until_healthy};

/// Checks that no command calls the server a master.
async fn assert_no_master(client: &mut Connection) {
    assert!(!run(client, "ROLE").await.contains("master"));
    assert!(client.run("INFO replication").await.unwrap().text().contains("role:slave"));
    assert!(flat(&client.run("HELLO 2").await.unwrap()).contains("role replica"));
    play(client, "SENTINEL MASTERS => []").await;
}

#[tokio::test]
async fn a_busy_standby_does_not_act_as_an_origin() {
    let (east, west) = tokio::join!(Region::start(1), Region::start(1));
    west.follow(&east).await;
    let (mut client, mut busy) = (west.hosts.client(1).await, west.hosts.client(1).await);
    play(&mut client, "CONFIG SET busy-reply-threshold 0 => OK").await;
    let transaction = ["MULTI", "ROLE", "SENTINEL MASTERS", "EXEC"].map(|it| encode(it.split(' ')));
    let replies = client.pipeline(&transaction).await.unwrap().pop().unwrap().to_string();
    assert!(replies.contains("slave") && !replies.contains("master"), "{replies}");

    // A transaction that only reads and has watched a key is no job, and so blocks its group.
    play(&mut busy, "WATCH key => OK\nMULTI => OK").await;
    busy.write(&[encode(["EVAL_RO", "while true do end", "0"]), encode(["EXEC"])].concat()).await.unwrap();
    wait::until_true("the script runs", TIMEOUT, async || {
        let mut reader = Connection::open(&west.at(1)).await.unwrap();
        tokio::time::timeout(Duration::from_secs(1), reader.run("GET key")).await.is_err()
    })
    .await;
    for _ in 0..2 {
        assert_no_master(&mut client).await;
        expect(
            &mut client,
            &[("ACL SETUSER leaked", "READONLY"), ("CONFIG SET requirepass own", "READONLY")],
        )
        .await;
    }
    play(&mut client, "SCRIPT KILL => OK\nACL GETUSER leaked => nil").await;
}

#[tokio::test]
async fn an_election_keeps_the_roles_and_an_unknown_one_is_no_master() {
    let (mut east, mut west) = tokio::join!(Region::start(3), Region::start(1));
    west.follow(&east).await;
    let dead = leader(&east.hosts, 1).await;
    let alive = dead % 3 + 1;
    let mut client = Connection::open(&east.hosts.plain(alive)).await.unwrap();
    east.hosts.kill(dead);
    expect(&mut client, &[("ROLE", "master"), ("INCR count", "1")]).await;
    wait::until("meta takes the user", TIMEOUT, async || match run(&mut client, "ACL SETUSER shop").await {
        reply if reply == "OK" => Ok(()),
        reply if reply.contains("meta") => Err(reply),
        reply => panic!("{reply}"),
    })
    .await;

    // One server of three cannot read the marker.
    west.kill_all();
    for host in (1..=3).filter(|&host| host != dead) {
        east.hosts.kill(host);
    }
    east.start_host(alive);
    let open = async || Connection::open(&east.hosts.plain(alive)).await.map_err(|error| error.to_string());
    assert_no_master(&mut wait::until("it listens", TIMEOUT, open).await).await;
}

#[tokio::test]
async fn a_standby_with_its_own_password_is_healthy_after_a_restart() {
    let own = vec![("MIRAFT_PROXY_REQUIREPASS", "west".to_owned())];
    let (east, mut west) = tokio::join!(Region::start(1), Region::start_with(Hosts::new(1), 1, own));
    play(&mut east.hosts.client(1).await, "CONFIG SET requirepass east => OK").await;
    let mut follow = command(&format!("standby follow {} --to {}", east.url(), west.at(1)));
    follow.env("REDISCLI_AUTH", "west").env("MIRAFT_ORIGIN_PASSWORD", "east");
    said(follow).await.unwrap();
    west.kill_all();
    west.start_all();
    wait::until_true("it has compared the passwords", TIMEOUT, async || {
        text(&west.hosts.log(1)).contains("which is right for a standby")
    })
    .await;
    until_healthy(&west.hosts, 1).await;
    assert!(!text(&west.hosts.log(1)).contains("NOT in force"));
    let report = ask(&west.hosts, 1, "doctor").map_or_else(|said| said, |report| report.to_string());
    assert!(!report.contains("reset-password") && !report.contains("standby switch"), "{report}");
}
