//! Tests that a client of the cluster listener gets all keys or an error, however the announced masters change.

use miraft_tests::{
    hosts::Hosts,
    resp::{Connection, play, run, send_all},
    wait,
};

use super::support::{TIMEOUT, ask, expect, flat};

const KEYS: i64 = 90;
const UNREAD: &str = "CLUSTERDOWN This node answers for only a part of the keys";

/// Starts the three founders of a cluster with one master, and fills it.
async fn start() -> Hosts {
    let mut hosts = Hosts::new(3);
    (1..=3).for_each(|host| start_host(&mut hosts, host));
    for host in 1..=3 {
        hosts.wait_for_vote(host).await;
    }
    send_all(&mut hosts.client(1).await, (0..KEYS).map(|number| format!("SET key:{number} v"))).await;
    hosts
}

fn start_host(hosts: &mut Hosts, host: u8) {
    let mut server = hosts.server(host);
    server.env("MIRAFT_PROXY_DEADLINE_MS", "60000").env("MIRAFT_META_PROXY_LEASE_MS", "20000");
    hosts.spawn(host, server);
}

/// Opens a connection to a cluster listener. Those with the same library count as one client.
async fn open(hosts: &Hosts, host: u8, library: &str) -> Connection {
    let mut client = hosts.client(host).await;
    play(&mut client, &format!("CLIENT SETINFO LIB-NAME {library} => OK")).await;
    client
}

/// Waits until each of the hosts shows so many masters.
async fn until_masters(hosts: &Hosts, among: &[u8], count: usize) {
    for &host in among {
        let mut watcher = open(hosts, host, "watcher").await;
        wait::until_true("the masters are announced", TIMEOUT, async || {
            run(&mut watcher, "CLUSTER NODES").await.matches("master - ").count() == count
        })
        .await;
    }
}

async fn announce(hosts: &Hosts, mode: &str, masters: usize) {
    wait::until(mode, TIMEOUT, async || ask(hosts, 1, &format!("cluster announce {mode}"))).await;
    until_masters(hosts, &[1, 2, 3], masters).await;
}

/// Returns the sum of DBSIZE at some masters, each on a new connection, or the first error.
async fn sum(hosts: &Hosts, masters: &[u8], library: &str) -> Result<i64, String> {
    let mut sum = 0;
    for &host in masters {
        let mut client = open(hosts, host, library).await;
        let mut reply = client.run("DBSIZE").await.unwrap();
        if library == "redis-py" && flat(&reply).contains("TRYAGAIN") {
            reply = client.run("DBSIZE").await.unwrap();
        }
        sum += reply.int().ok_or_else(|| flat(&reply))?;
    }
    Ok(sum)
}

/// Reads the slots at the first host, and then expects all keys from the masters.
async fn read_and_count(hosts: &Hosts, masters: &[u8], library: &str) {
    open(hosts, 1, library).await.run("CLUSTER SLOTS").await.unwrap();
    let counted =
        wait::until("all proxies know of it", TIMEOUT, async || sum(hosts, masters, library).await).await;
    assert_eq!(counted, KEYS);
}

// covers: T21
#[tokio::test]
async fn a_client_that_has_not_read_the_slots_gets_no_part_of_the_keys() {
    let hosts = start().await;
    let mut old = open(&hosts, 2, "plain").await;
    let mut queued = open(&hosts, 2, "plain").await;
    let mut subscriber = open(&hosts, 2, "plain").await;
    let mut sibling = open(&hosts, 2, "cluster").await;
    expect(&mut queued, &[("MULTI", "OK"), ("SCAN 0", "QUEUED")]).await;
    expect(&mut subscriber, &[("PSUBSCRIBE __key*__:*", "psubscribe")]).await;
    let mut listener = open(&hosts, 2, "plain").await;
    expect(&mut listener, &[("PSUBSCRIBE *:set", "psubscribe")]).await;
    let cursor = old.run("SCAN 0 COUNT 5").await.unwrap().items()[0].text();
    announce(&hosts, "all-masters", 3).await;

    expect(&mut open(&hosts, 3, "plain").await, &[("PSUBSCRIBE *", "psubscribe")]).await;
    expect(&mut old, &[("CONFIG SET notify-keyspace-events Ex", "OK")]).await;
    subscriber.closed().await.unwrap();
    listener.closed().await.unwrap();
    expect(&mut open(&hosts, 3, "plain").await, &[("PSUBSCRIBE news.*", "psubscribe")]).await;
    expect(&mut queued, &[("EXEC", "EXECABORT")]).await;
    expect(&mut old, &[(&format!("SCAN {cursor}"), "ERR The slots were reassigned")]).await;
    let script = "EVAL redis.call('SET',KEYS[1],1)return(redis.call('KEYS','*')) 1 written";
    for mut plain in [old, open(&hosts, 3, "plain").await] {
        for command in [
            "DBSIZE",
            "KEYS *",
            "SCAN 0",
            "RANDOMKEY",
            "FLUSHALL",
            "FLUSHDB",
            "SYNC",
            "SUBSCRIBE __keyevent@0__:del",
            "PSUBSCRIBE *",
            "PSUBSCRIBE _?keyevent*",
            script,
        ] {
            expect(&mut plain, &[(command, UNREAD)]).await;
        }
        expect(&mut plain, &[("MULTI", "OK"), ("FLUSHDB", UNREAD), ("EXEC", "EXECABORT")]).await;
        expect(&mut plain, &[("MULTI", "OK"), (script, "QUEUED"), ("EXEC", UNREAD)]).await;
        expect(&mut plain, &[("EVAL return(7) 0", "7"), ("FT._LIST", "")]).await;
    }
    assert!(
        sum(&hosts, &[3], "plain")
            .await
            .unwrap_err()
            .ends_with(&format!("plain listener at {}", hosts.plain(3)))
    );

    read_and_count(&hosts, &[1, 2, 3], "cluster").await;
    assert!(
        open(&hosts, 3, "cluster").await.run("EVAL return(redis.call('DBSIZE')) 0").await.unwrap().int()
            > Some(0)
    );
    // The reading may be that of another process, so a connection from before the change is refused once.
    expect(&mut sibling, &[("DBSIZE", UNREAD)]).await;
    assert!(sibling.run("DBSIZE").await.unwrap().int() < Some(KEYS));

    // On the way back, each former master would answer for all keys.
    announce(&hosts, "one-master", 1).await;
    assert!(sum(&hosts, &[1, 2, 3], "cluster").await.unwrap_err().starts_with("CLUSTERDOWN One master"));
    assert_eq!(sum(&hosts, &[1], "cluster").await, Ok(KEYS));
    assert_eq!(sum(&hosts, &[3], "plain").await, Ok(KEYS));
}

// covers: T21
#[tokio::test]
async fn a_client_learns_of_a_further_master_and_a_restarted_one_knows_the_client() {
    let mut hosts = start().await;
    announce(&hosts, "all-masters", 3).await;
    read_and_count(&hosts, &[1, 2, 3], "cluster").await;
    let mut scanner = open(&hosts, 1, "cluster").await;
    let cursor = scanner.run("SCAN 0 COUNT 5").await.unwrap().items()[0].text();

    start_host(&mut hosts, 4);
    until_masters(&hosts, &[1, 2, 3, 4], 4).await;
    assert!(sum(&hosts, &[1, 2, 3], "cluster").await.unwrap_err().starts_with(UNREAD));
    read_and_count(&hosts, &[1, 2, 3, 4], "cluster").await;
    expect(&mut scanner, &[(&format!("SCAN {cursor}"), "ERR The slots were reassigned")]).await;

    hosts.kill(4);
    start_host(&mut hosts, 4);
    until_masters(&hosts, &[1, 2, 3, 4], 4).await;
    let counted =
        wait::until("it has asked the others", TIMEOUT, async || sum(&hosts, &[1, 2, 3, 4], "cluster").await)
            .await;
    assert_eq!(counted, KEYS);
}

// covers: T21
#[tokio::test]
async fn a_look_at_the_nodes_does_not_count_for_the_next_run_of_a_tool() {
    let hosts = start().await;
    announce(&hosts, "all-masters", 3).await;
    let first = hosts.address(1);
    let cli = |words: String| {
        let output = test_kit::tool("redis-cli").args(words.split(' ')).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let idle = hosts.client(1).await;
    let counts = cli(format!("--cluster call {first}:6379 DBSIZE"));
    let count_of = |line: &str| line.rsplit(' ').next()?.parse::<i64>().ok();
    assert_eq!(counts.lines().filter_map(count_of).sum::<i64>(), KEYS, "{counts}");
    for look in [format!("--cluster check {first}:6379"), format!("-h {first} CLUSTER NODES")] {
        assert!(cli(look).contains("master"));
        for command in ["FLUSHALL", "DBSIZE"] {
            let said = cli(format!("-h {first} {command}"));
            assert!(said.contains(UNREAD), "{said}");
        }
    }
    drop(idle);

    // A library without a name keeps the connection of its reading.
    let mut library = hosts.client(1).await;
    library.run("CLUSTER NODES").await.unwrap();
    let count_at_second = async || hosts.client(2).await.run("DBSIZE").await.unwrap().int();
    wait::until_true("its reading counts", TIMEOUT, async || count_at_second().await.is_some()).await;
    drop(library);
    wait::until_true("its reading has lapsed", TIMEOUT, async || count_at_second().await.is_none()).await;

    // The next runs of a script may ask each master, but those of a later one may not.
    let is_refused = || cli(format!("-h {first} DBSIZE")).contains(UNREAD);
    let reads_and_counts =
        async || cli(format!("-h {first} CLUSTER SLOTS")).contains("16383") && !is_refused();
    wait::until_true("the tool's reading counts", TIMEOUT, reads_and_counts).await;
    wait::until_true("the tool's reading has lapsed", TIMEOUT, async || is_refused()).await;
}

// covers: T21
#[tokio::test]
async fn a_library_without_a_name_keeps_its_reading_by_any_connection_of_that_time() {
    let hosts = start().await;
    announce(&hosts, "all-masters", 3).await;
    for command in ["CLUSTER SLOTS", "CLUSTER NODES"] {
        hosts.client(1).await.run(command).await.unwrap();
        let pooled = hosts.client(3).await;
        // A reading by itself counts for two seconds.
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        let count = async || hosts.client(2).await.run("DBSIZE").await.unwrap().int();
        wait::until_true("its reading counts", TIMEOUT, async || count().await.is_some()).await;
        drop(pooled);
        wait::until_true("its reading has lapsed", TIMEOUT, async || count().await.is_none()).await;
    }
}

// covers: T21
#[tokio::test]
async fn the_reading_of_redis_py_does_not_count_for_its_plain_client() {
    let hosts = start().await;
    announce(&hosts, "all-masters", 3).await;
    let mut busy = open(&hosts, 2, "redis-py").await;
    let mut watcher = open(&hosts, 2, "watcher").await;
    watcher.run("CLUSTER SLOTS").await.unwrap();
    let mut with_two_keys = open(&hosts, 2, "redis-py").await;
    let own = watcher.run("KEYS *").await.unwrap();
    for (number, key) in own.items().iter().enumerate() {
        play(&mut busy, &format!("GET {} => v", key.text())).await;
        play(&mut with_two_keys, &format!("GET {} => v", own.items()[number % 2].text())).await;
    }
    let mut plain = open(&hosts, 2, "redis-py").await;
    send_all(&mut plain, (0..KEYS).map(|number| format!("GET key:{number}"))).await;

    // As the library does, this reads the slots again after a refusal.
    let count = async || {
        open(&hosts, 1, "redis-py").await.run("CLUSTER SLOTS").await.unwrap();
        sum(&hosts, &[1, 2, 3], "redis-py").await
    };
    assert_eq!(wait::until("a cluster client counts", TIMEOUT, count).await, KEYS);
    // This plain client starts right after a cluster client, and so takes its reading.
    open(&hosts, 1, "redis-py").await.run("CLUSTER SLOTS").await.unwrap();
    let mut early = open(&hosts, 2, "redis-py").await;
    send_all(&mut early, (0..KEYS).map(|number| format!("GET key:{number}"))).await;
    for mut other in [plain, early, with_two_keys, open(&hosts, 2, "redis-py").await] {
        expect(&mut other, &[("FLUSHALL", UNREAD), ("DBSIZE", UNREAD), ("SCAN 0", UNREAD)]).await;
        let said = other.run("EVAL return(redis.call('FLUSHALL')) 0").await.unwrap().to_string();
        assert!(said.contains(UNREAD), "{said}");
    }
    assert!(busy.run("DBSIZE").await.unwrap().int() > Some(0));
}
