//! Tests the additions of Redis 8.8 and Valkey 9.1 that the scripted command tests cannot reach.

use local_cluster::Role;
use miraft_tests::{
    cluster::{TestCluster, info_field},
    resp::{Connection, Value, encode, play, run},
    wait,
};
use test_kit::TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_has_the_additions() {
    let cluster =
        TestCluster::start_with(|config| config.option(Role::Proxy, "announce_version", "7.4.1")).await;
    let (client, other) = (&mut cluster.connect().await, &mut cluster.connect().await);
    assert_eq!(info_field(client, "INFO server", "redis_version").await.unwrap(), "7.4.1");
    assert!(run(client, "HELLO").await.contains("version 7.4.1"));
    let digest = client.call(["SCRIPT", "LOAD", "return 1"]).await.unwrap().text();
    play(
        client,
        &format!("SCRIPT SHOW {digest} => return 1\nSCRIPT SHOW 0 => -NOSCRIPT No matching script."),
    )
    .await;
    large_commands_are_logged(client).await;
    hot_keys_are_found(client).await;
    blocked_readers_claim_entries(client, other).await;
    events_name_fields(client, other).await;
    expiring_fields_are_counted(client).await;
    the_zone_is_announced(client).await;
    clients_are_filtered(client, other).await;
    new_types_are_evicted(client).await;
}

async fn large_commands_are_logged(client: &mut Connection) {
    play(client, "CONFIG SET commandlog-request-larger-than 200 commandlog-reply-larger-than 150 => OK")
        .await;
    client.call(["SET", "large", &"v".repeat(300)]).await.unwrap();
    client.pipeline(&[encode(["GET", "none"]), encode(["GET", "large"])]).await.unwrap();
    play(client, "COMMANDLOG LEN large-request => 1\nCOMMANDLOG LEN large-reply => 1").await;
    let entries = client.run("COMMANDLOG GET -1 large-reply").await.unwrap();
    let entry = entries.items()[0].items();
    assert_eq!((entry[2].int(), entry[3].to_string()), (Some(308), "[GET large]".to_owned()));
    play(client, "COMMANDLOG RESET large-request => OK\nCOMMANDLOG LEN large-request => 0").await;
}

async fn hot_keys_are_found(client: &mut Connection) {
    play(client, "HOTKEYS GET => nil\nHOTKEYS START METRICS 1 NET COUNT 2 => OK").await;
    let reads = (0..3000).map(|n| {
        encode([
            "GET",
            &match n % 10 {
                0 | 1 => "warm".to_owned(),
                2 => "large".to_owned(),
                _ => n.to_string(),
            },
        ])
    });
    client.pipeline(&reads.collect::<Vec<_>>()).await.unwrap();
    play(
        client,
        "HOTKEYS RESET => -ERR hotkey tracking session in progress, stop tracking first\nHOTKEYS STOP => OK",
    )
    .await;
    let results = run(client, "HOTKEYS GET").await;
    assert!(results.ends_with("by-net-bytes [large 99600 warm 16800]]]"), "{results}");
    play(client, "HOTKEYS RESET => OK\nHOTKEYS GET => nil").await;
}

async fn blocked_readers_claim_entries(client: &mut Connection, reader: &mut Connection) {
    play(client, "XGROUP CREATE s g 0 MKSTREAM => OK\nXADD s 1 f v => 1-0\nXREADGROUP GROUP g a STREAMS s > => [[s [[1-0 [f v]]]]]").await;
    // Time alone wakes the reader.
    let claimed = reader.run("XREADGROUP GROUP g b BLOCK 0 CLAIM 500 STREAMS s >").await.unwrap();
    let entry = claimed.items()[0].items()[1].items()[0].items();
    assert!(entry[0].text() == "1-0" && entry[2].int() >= Some(500), "{claimed}");
    reader.write(&encode("XREADGROUP GROUP g c BLOCK 0 CLAIM 3600000 STREAMS s >".split(' '))).await.unwrap();
    wait::until_true("it blocks", TIMEOUT, async || {
        info_field(client, "INFO clients", "blocked_clients").await.unwrap() == "1"
    })
    .await;
    play(client, "XNACK s g FAIL IDS 1 1 => 1").await;
    assert!(reader.read().await.unwrap().to_string().starts_with("[[s [[1-0 [f v]"));
    play(client, "XPENDING s g => [1 1-0 1-0 [[c 1]]]").await;
}

async fn events_name_fields(client: &mut Connection, subscriber: &mut Connection) {
    play(client, "CONFIG SET notify-keyspace-events SEho => OK").await;
    run(subscriber, "PSUBSCRIBE __*").await;
    play(client, "HSET h a 1 bc 2 => 2\nSET h v => OK").await;
    for expected in
        ["__keyevent@0__:hset h", "__subkeyspace@0__:h hset|1:a,2:bc", "__keyevent@0__:overwritten h"]
    {
        let message = subscriber.read().await.unwrap();
        assert_eq!(message.items()[2..].iter().map(Value::text).collect::<Vec<_>>().join(" "), expected);
    }
    run(subscriber, "RESET").await;
}

async fn expiring_fields_are_counted(client: &mut Connection) {
    play(client, "HSETEX fields EX 1000 FIELDS 3 a 1 b 2 c 3 => 1\nHPEXPIRE fields 1 FIELDS 2 a b => [1 1]")
        .await;
    wait::until_true("they expire", TIMEOUT, async || {
        info_field(client, "INFO stats", "expired_subkeys").await.unwrap() == "2"
    })
    .await;
    assert_eq!(info_field(client, "INFO stats", "expired_keys").await.unwrap(), "0");
    let large = format!("HSETEX many EX 1000 FIELDS 1 a {} => 1", "v".repeat(10_000));
    for (change, hashes) in [
        ("HSET fields stays 1 => 1", 1),
        (&large, 2),
        ("HDEL fields c => 1", 1),
        ("HPERSIST many FIELDS 1 a => [1]", 0),
    ] {
        play(client, change).await;
        let counts = info_field(client, "INFO keyspace", "db0").await.unwrap();
        assert!(counts.ends_with(&format!(",subexpiry={hashes}")), "{counts}");
    }
}

async fn the_zone_is_announced(client: &mut Connection) {
    assert!(run(client, "HELLO").await.ends_with("modules []]"));
    play(client, "CONFIG SET availability-zone eu-west-1a => OK").await;
    for bad in ["a\r\nrole:slave", &"z".repeat(256)] {
        let refusal = client.call(["CONFIG", "SET", "availability-zone", bad]).await.unwrap().to_string();
        assert!(refusal.contains("one line of at most 255 bytes"), "{refusal}");
    }
    assert!(run(client, "HELLO").await.ends_with("availability_zone eu-west-1a]"));
    assert_eq!(info_field(client, "INFO server", "availability_zone").await.unwrap(), "eu-west-1a");
}

async fn clients_are_filtered(client: &mut Connection, other: &mut Connection) {
    play(other, "CLIENT SETNAME other => OK\nCLIENT CAPA redirect => OK\nSELECT 2 => OK\nWATCH k => OK")
        .await;
    for filters in
        ["NAME other", "DB 2 IP 127.0.0.1", "NOT-DB 0 CAPA r", "SKIPME yes NOT-ID 1 2 NOT-TYPE pubsub DB 2"]
    {
        let listed = client.run(&format!("CLIENT LIST {filters}")).await.unwrap().text();
        assert!(
            listed.lines().count() == 1 && listed.contains(" name=other ") && listed.contains(" watch=1 "),
            "{filters}: {listed}"
        );
    }
    play(
        client,
        "CLIENT KILL NAME other IDLE 3600 => 0
CLIENT KILL FLAGS ? => -ERR Unknown flags found in the provided filter: ?
CLIENT KILL NAME other NOT-FLAGS P => 1",
    )
    .await;
    other.closed().await.unwrap();
}

async fn new_types_are_evicted(client: &mut Connection) {
    play(client, "FLUSHALL => OK\nCONFIG SET maxmemory 200kb maxmemory-policy allkeys-lru => OK").await;
    let value = "v".repeat(10_000);
    for n in 0..50 {
        let writes = [
            encode(["ARSET", &format!("array:{n}"), "7", &value]),
            encode(["BF.INSERT", &format!("filter:{n}"), "CAPACITY", "8000", "ITEMS", "x"]),
        ];
        client.pipeline(&writes).await.unwrap();
    }
    for (kind, last) in [("array", "ARCOUNT array:49"), ("filter", "BF.CARD filter:49")] {
        let left = client.run(&format!("KEYS {kind}:*")).await.unwrap().items().len();
        assert!(left < 50 && run(client, last).await == "1", "{left} of {kind}");
    }
}
