//! Tests a standby while servers die, commands are interrupted, and the origin returns on older disks.

use std::time::Duration;

use miraft_tests::{
    copy_directory,
    hosts::text,
    resp::{play, run, send_all},
    wait,
};

use super::{Region, TIMEOUT, Writer, command, count_whole, json, servers, while_writing};
use crate::servers::support::{expect, logs};

/// Waits until a server of the standby has the writes that are acknowledged after a while.
async fn until_followed(standby: &Region, host: u8, writer: &Writer) {
    let goal = writer.until_more().await;
    wait::until("the standby has the writes", TIMEOUT, async || {
        let count = run(&mut standby.hosts.client(host).await, "GET count").await;
        if count.parse().is_ok_and(|count: u64| count >= goal) { Ok(()) } else { Err(logs(&standby.hosts)) }
    })
    .await;
}

// covers: R13
#[tokio::test]
async fn it_goes_on_after_the_death_of_any_server_and_of_all() {
    let (mut east, mut west) = tokio::join!(Region::start(3), Region::start(3));
    west.follow(&east).await;
    let (writer, all) = (Writer::default(), servers(&[&east]));
    let faults = async {
        // The next machine's death would cost the majority unless the restarted one has caught up.
        let restart = async |region: &mut Region, host: u8| {
            region.start_host(host);
            region.hosts.client(host).await;
        };
        for host in 1..=3 {
            east.hosts.kill(host);
            west.hosts.kill(host);
            until_followed(&west, host % 3 + 1, &writer).await;
            tokio::join!(restart(&mut east, host), restart(&mut west, host));
        }
        // A server that hangs closes no connection.
        for host in 1..=test_kit::by_tier(1, 3) {
            east.hosts.signal(host, "STOP");
            until_followed(&west, 1, &writer).await;
            east.hosts.signal(host, "CONT");
        }
        west.kill_all();
        writer.until_more().await;
        east.kill_all();
        west.start_all();
        west.until_problem("cannot connect").await;
        east.start_all();
        until_followed(&west, 1, &writer).await;
    };
    while_writing(&writer, all, faults).await;
    wait::until("the switch succeeds", TIMEOUT, async || west.standby("switch").await).await;
    let count = count_whole(&mut west.hosts.client(1).await).await;
    assert!(count >= writer.acknowledged.get());
    assert_eq!((count_whole(&mut east.hosts.client(1).await).await, east.copies_sent()), (count, 1));
}

// covers: R13
#[tokio::test]
async fn an_interrupted_switch_never_leaves_two_writers_and_can_be_repeated() {
    let (east, west) = tokio::join!(Region::start(1), Region::start(1));
    west.follow(&east).await;
    let (writer, regions) = (Writer::default(), [&west, &east]);
    let switches = async {
        let mut interrupted = 0;
        for round in 0..test_kit::by_tier(8, 40) {
            let (to, from) = (regions[round % 2], regions[1 - round % 2]);
            writer.until_more().await;
            let (mut at_to, mut at_from) = (to.hosts.client(1).await, from.hosts.client(1).await);
            let mut switch = command(&format!("standby switch --to {}", to.at(1))).spawn().unwrap();
            while run(&mut at_from, "INCR probe").await.parse::<u64>().is_ok() {}
            // The pause chooses the step at which the command dies.
            tokio::time::sleep(Duration::from_millis(round as u64 % 8 * 12)).await;
            switch.kill().await.unwrap();
            expect(&mut at_from, &[("INCR probe", "READONLY")]).await;
            if run(&mut at_to, "INCR probe").await.contains("READONLY") {
                interrupted += 1;
                let refusal = from.standby("switch").await.unwrap_err();
                assert!(refusal.contains("has begun to hand its writes"), "{refusal}");
                if interrupted == 1 {
                    tokio::join!(from.until_problem("standby switch`"), to.until_problem("standby switch`"));
                }
            }
            to.standby("switch").await.unwrap();
            expect(&mut at_from, &[("INCR probe", "READONLY")]).await;
            until_followed(from, 1, &writer).await;
        }
        assert!(interrupted > 0);
    };
    while_writing(&writer, servers(&regions), switches).await;
    assert!(count_whole(&mut east.hosts.client(1).await).await >= writer.acknowledged.get());
    assert_eq!((east.copies_sent(), west.copies_sent()), (1, 0));
}

// covers: R14
#[tokio::test]
async fn an_origin_on_older_disks_and_a_new_cluster_at_its_address_are_not_followed() {
    let (mut east, mut west) = tokio::join!(Region::start(1), Region::start(1));
    west.follow(&east).await;
    let (disk, older) = (east.hosts.data_dir(1), east.hosts.dir().join("older"));
    let increments = |count| std::iter::repeat_n("INCR count".to_owned(), count);
    east.hosts.stop(1).await;
    copy_directory(&disk, &older);
    east.start_all();
    send_all(&mut east.hosts.client(1).await, increments(5)).await;
    west.until_reply(1, "GET count", "5").await;

    // The same commands take the journal past the same offsets.
    west.kill_all();
    east.kill_all();
    std::fs::remove_dir_all(&disk).unwrap();
    copy_directory(&older, &disk);
    east.start_all();
    send_all(&mut east.hosts.client(1).await, increments(5)).await;
    play(&mut east.hosts.client(1).await, "INCR count => 6\nACL SETUSER stale => OK").await;
    west.start_all();
    west.until_problem("may lack writes").await;
    assert!(west.standby("switch").await.unwrap_err().contains("has switched nothing"));
    assert!(west.standby(&format!("follow {}", east.url())).await.unwrap_err().contains("--replace"));
    play(&mut west.hosts.client(1).await, "GET count => 5\nACL GETUSER stale => nil").await;
    west.standby(&format!("follow {} --replace --yes", east.url())).await.unwrap();
    play(&mut west.hosts.client(1).await, "GET count => 6").await;

    east.kill_all();
    std::fs::remove_dir_all(&disk).unwrap();
    east.start_all();
    play(&mut east.hosts.client(1).await, "DBSIZE => 0").await;
    west.until_problem("refuses the login").await;
    let refusal = west.standby(&format!("follow {}", east.url())).await.unwrap_err();
    assert!(refusal.contains("--replace"), "{refusal}");
    assert!(west.standby("promote --yes").await.unwrap().contains("had acknowledged by"));
    play(&mut west.hosts.client(1).await, "INCR count => 7").await;
}

#[tokio::test]
async fn a_new_history_of_the_origin_is_copied_without_an_operator() {
    let variables = vec![("MIRAFT_META_ANNOUNCE", "all-masters".to_owned())];
    let (east, west) =
        tokio::join!(Region::start_with(miraft_tests::hosts::Hosts::new(3), 3, variables), Region::start(1));
    let mut plain = miraft_tests::resp::Connection::open(&east.hosts.plain(1)).await.unwrap();
    send_all(&mut plain, (0..100).map(|at| format!("SET key{at} {at}"))).await;
    west.follow(&east).await;
    play(&mut west.hosts.client(1).await, "DBSIZE => 100").await;
    // One of several masters flushes only its own slots, which no command can repeat.
    let mut master = east.hosts.client(2).await;
    run(&mut master, "CLUSTER SLOTS").await;
    play(&mut master, "FLUSHALL => OK").await;
    let left = run(&mut plain, "DBSIZE").await;
    assert!((1..100).contains(&left.parse::<u32>().unwrap()));
    west.until_reply(1, "DBSIZE", &left).await;
    play(&mut plain, "SET after 1 => OK").await;
    west.until_reply(1, "GET after", "1").await;
    let spool = west.hosts.dir().join("spool1");
    wait::until_true("the file is removed", TIMEOUT, async || spool.read_dir().unwrap().count() == 0).await;
    assert_eq!(
        json(west.standby("status --json").await)["phase"],
        "following",
        "{}",
        text(&west.hosts.log(1))
    );
}

#[tokio::test]
#[ignore = "the origin writes more than a gibibyte"]
async fn a_standby_that_has_missed_the_journal_copies_again() {
    let (east, mut west) = tokio::join!(Region::start(1), Region::start(1));
    let mut client = east.hosts.client(1).await;
    play(&mut client, "SET before 1 => OK").await;
    west.follow(&east).await;
    west.kill_all();
    let value = "v".repeat(1 << 20);
    for at in 0..1400 {
        send_all(&mut client, [format!("SET key{} {value}{at}", at % 10)]).await;
    }
    west.start_all();
    west.until_reply(1, "GETRANGE key9 -4 -1", "1399").await;
    assert_eq!(east.copies_sent(), 2);
}
