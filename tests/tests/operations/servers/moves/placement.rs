//! Tests what meta does by itself: keeping replicas in different zones, spreading leaders, and splitting large groups.

use super::{super::support::leader, *};

#[tokio::test]
async fn replicas_move_to_a_zone_that_has_none() {
    let mut hosts = Hosts::new(3);
    for (host, zone) in (1..).zip(["east", "east", "west", "north"]) {
        let mut server = hosts.server(host);
        server.env("MIRAFT_STORAGE_ZONE", zone);
        hosts.spawn(host, server);
        if host == 3 {
            play(&mut plain(&hosts, 1).await, "SET greeting hello => OK").await;
        }
    }
    wait::until_true("each zone has a replica", TIMEOUT, async || {
        let replicas = groups(&hosts, 1).await[0]["replicas"].to_string();
        let on = |host| replicas.contains(&format!("{}:7400", hosts.address(host)));
        on(1) != on(2) && on(3) && on(4)
    })
    .await;
    play(&mut plain(&hosts, 4).await, "GET greeting => hello").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for meta, which records the loads once a minute"]
async fn the_host_of_a_busy_group_gives_its_other_groups_away() {
    let mut hosts = Hosts::new(3);
    for host in 1..=3 {
        let mut server = hosts.server(host);
        server.env("MIRAFT_META_GROUPS", "6");
        hosts.spawn(host, server);
    }
    let mut client = plain(&hosts, 1).await;
    let led_beside_the_first = async || {
        let name = format!("{}:7400", hosts.address(leader(&hosts, 1).await));
        groups(&hosts, 1).await.iter().filter(|group| group["leader"] == name).count()
    };
    wait::until_true("leaders are even", 2 * TIMEOUT, async || led_beside_the_first().await == 2).await;
    let key = (0..).map(|n: u32| n.to_string()).find(|key| slot_of(key.as_bytes()).number() < 1000).unwrap();
    let load = tokio::spawn(async move {
        loop {
            let reply = client.call(["EVAL", "for i = 1, 1e6 do end", "1", &key]).await.unwrap();
            assert_eq!(reply.error(), None);
        }
    });
    wait::until_true("it leads alone", 2 * TIMEOUT, async || led_beside_the_first().await == 1).await;
    assert!(!load.is_finished());
}

#[tokio::test]
async fn a_large_group_is_split_automatically_once_there_are_several() {
    let mut hosts = Hosts::new(1);
    let mut server = hosts.server(1);
    server.env("MIRAFT_META_AUTO_SPLIT", "true").env("MIRAFT_META_AUTO_SPLIT_BYTES", "500000");
    server.env("MIRAFT_META_AUTO_SPLIT_PAUSE_S", "1");
    hosts.spawn(1, server);
    let mut client = plain(&hosts, 1).await;
    fill(&mut client, 12_000).await;
    cluster(&hosts, 1, &format!("split {} --yes", group_ids(&hosts, 1).await[0])).await;
    wait::until_true("no group is too large", TIMEOUT, async || group_ids(&hosts, 1).await.len() == 4).await;
    play(&mut client, "DBSIZE => 12000").await;

    hosts.stop(1).await;
    let mut server = hosts.server(1);
    server.env("MIRAFT_META_GROUPS", "6");
    hosts.spawn(1, server);
    until_logged(&hosts, 1, "`miraft cluster grow --groups 6`").await;
}
