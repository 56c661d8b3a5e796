//! Tests blocking commands on a real cluster: serving order, timeouts, multiple proxies and leader failure.

use std::time::{Duration, Instant};

use miraft_tests::{
    cluster::{TestCluster, separate},
    resp::{Connection, Value, encode, run},
    wait,
};

const WAIT_MAX: Duration = Duration::from_secs(20);

/// Sends a blocking command on a new connection and waits until CLIENT LIST shows the client as blocked.
async fn waiting(address: &str, command: &str) -> Connection {
    let mut client = Connection::open(address).await.unwrap();
    let id = client.run("CLIENT ID").await.unwrap().int().unwrap();
    client.write(&encode(command.split_whitespace())).await.unwrap();
    let mut other = Connection::open(address).await.unwrap();
    wait::until_true("the client is blocked", WAIT_MAX, async || {
        run(&mut other, &format!("CLIENT LIST ID {id}")).await.contains(" flags=b ")
    })
    .await;
    client
}

/// Makes a round trip to the key's leader, so that the leader has registered earlier blocked clients. `CLIENT
/// LIST` shows a client as blocked before the leader knows of it. No write is missed in between, because the
/// blocking command's own first attempt sees it, but the order of two clients is only fixed once the leader
/// knows both.
async fn settled(address: &str, key: &str) {
    let mut client = Connection::open(address).await.unwrap();
    run(&mut client, &format!("EXISTS {key}")).await;
}

// covers: D3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_blocked_client_is_served_first_through_any_proxy() {
    let cluster = TestCluster::start().await;
    let plain = cluster.plain_addresses();
    let mut pusher = Connection::open(&plain[0]).await.unwrap();

    let mut first = waiting(&plain[1], "BLPOP {b}list {b}other 0").await;
    settled(&plain[1], "{b}list").await;
    let mut second = waiting(&plain[0], "BRPOP {b}list 0").await;
    settled(&plain[0], "{b}list").await;
    assert_eq!(run(&mut pusher, "RPUSH {b}list 1").await, "1");
    assert_eq!(first.read().await.unwrap().to_string(), "[{b}list 1]");
    // Blocked clients are not served during a transaction, but after it, in order.
    for command in ["MULTI", "RPUSH {b}list 2 3", "LPOP {b}list", "EXEC"] {
        run(&mut pusher, command).await;
    }
    assert_eq!(second.read().await.unwrap().to_string(), "[{b}list 3]");
    assert_eq!(run(&mut pusher, "EXISTS {b}list").await, "0");

    // An element moved by a served command serves the next blocked client.
    let mut last = waiting(&plain[1], "BLPOP {b}to 0").await;
    settled(&plain[1], "{b}to").await;
    let mut mover = waiting(&plain[0], "BLMOVE {b}from {b}to LEFT RIGHT 0").await;
    settled(&plain[0], "{b}from").await;
    run(&mut pusher, "RPUSH {b}from x").await;
    assert_eq!(mover.read().await.unwrap().to_string(), "x");
    assert_eq!(last.read().await.unwrap().to_string(), "[{b}to x]");

    // A value of the wrong type does not unblock the client; one of the right type does.
    let mut popper = waiting(&plain[1], "BZPOPMIN {b}z 0").await;
    settled(&plain[1], "{b}z").await;
    run(&mut pusher, "SET {b}z text").await;
    run(&mut pusher, "DEL {b}z").await;
    run(&mut pusher, "ZADD {b}z 2 b 1 a").await;
    assert_eq!(popper.read().await.unwrap().to_string(), "[{b}z a 1]");

    // A blocked client gets WRONGTYPE if its element arrives but another of its keys has the wrong type.
    run(&mut pusher, "SET {b}text x").await;
    let refused = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    for command in
        ["BRPOPLPUSH {b}l {b}text 0", "BLMOVE {b}l {b}text LEFT LEFT 0", "BLMPOP 0 2 {b}first {b}l LEFT"]
    {
        let mut waiter = waiting(&plain[1], command).await;
        settled(&plain[1], "{b}l").await;
        run(&mut pusher, "SET {b}first x").await;
        assert_eq!(run(&mut pusher, "RPUSH {b}l a").await, "1");
        assert_eq!(waiter.read().await.unwrap().to_string(), refused, "{command}");
        assert_eq!(run(&mut pusher, "LRANGE {b}l 0 -1").await, "[a]");
        run(&mut pusher, "DEL {b}l {b}first").await;
    }

    // Later commands of the same client wait for the blocked one.
    let mut reader = waiting(&plain[0], "BLPOP {b}q 0").await;
    reader.write(&encode(["GET", "{b}none"])).await.unwrap();
    run(&mut pusher, "RPUSH {b}q v").await;
    assert_eq!(reader.read().await.unwrap().to_string(), "[{b}q v]");
    assert_eq!(reader.read().await.unwrap(), Value::Nil);

    ended(&plain).await;
}

/// Checks that a client stops waiting on timeout, CLIENT UNBLOCK or disconnect, and consumes no element
/// pushed afterwards.
async fn ended(plain: &[String]) {
    let mut client = Connection::open(&plain[0]).await.unwrap();
    let begun = Instant::now();
    assert_eq!(run(&mut client, "BLPOP {b}e 0.2").await, "nil");
    assert!(begun.elapsed() >= Duration::from_millis(200));
    for (how, expected) in [("TIMEOUT", "nil"), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")] {
        let mut blocked = Connection::open(&plain[0]).await.unwrap();
        let id = blocked.run("CLIENT ID").await.unwrap().int().unwrap();
        blocked.write(&encode(["BLPOP", "{b}e", "0"])).await.unwrap();
        wait::until_true("its command is read", WAIT_MAX, async || {
            run(&mut client, &format!("CLIENT LIST ID {id}")).await.contains(" cmd=blpop ")
        })
        .await;
        // UNBLOCK may arrive before the proxy knows whether the command blocks.
        assert_eq!(run(&mut client, &format!("CLIENT UNBLOCK {id} {how}")).await, "1");
        let clients = run(&mut client, "INFO clients").await;
        assert!(clients.contains("blocked_clients:0"), "{clients}");
        assert_eq!(blocked.read().await.unwrap().to_string(), expected);
    }
    drop(waiting(&plain[1], "BLPOP {b}e 0").await);
    let mut other = Connection::open(&plain[1]).await.unwrap();
    wait::until_true("nobody is blocked", WAIT_MAX, async || {
        run(&mut other, "INFO clients").await.contains("blocked_clients:0")
    })
    .await;
    // Pushed elements stay in the list once the storage node has learned of the disconnect.
    wait::until_true("what is pushed stays", WAIT_MAX, async || {
        run(&mut client, "RPUSH {b}e kept").await;
        run(&mut client, "LLEN {b}e").await != "0"
    })
    .await;
}

// covers: R1, R2, D7
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_command_outlives_its_leader_and_pops_once() {
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let address = cluster.plain();
    let mut popper = waiting(&address, "BLPOP {f}list 0").await;
    let mut reader = waiting(&address, "XREAD BLOCK 0 STREAMS {f}stream $").await;
    settled(&address, "{f}list").await;
    let mut pusher = cluster.connect().await;
    // A key of the wrong type does not unblock a client, even after a leader change.
    assert_eq!(run(&mut pusher, "SET {f}stream text").await, "OK");
    let leader = cluster.leader_of("{f}list").await;
    cluster.kill(leader).unwrap();
    assert_eq!(run(&mut pusher, "RPUSH {f}list a b").await, "2");
    assert_eq!(popper.read().await.unwrap().to_string(), "[{f}list a]");
    assert_eq!(run(&mut pusher, "LRANGE {f}list 0 -1").await, "[b]");
    assert_eq!(run(&mut pusher, "DEL {f}stream").await, "1");
    assert_eq!(run(&mut pusher, "XADD {f}stream 5-0 field value").await, "5-0");
    assert_eq!(reader.read().await.unwrap().to_string(), "[[{f}stream [[5-0 [field value]]]]]");
    cluster.restart(leader).unwrap();

    // Under load and leader failures, each element is either popped exactly once or still in the list.
    let poppers: Vec<_> = (0..4).map(|_| tokio::spawn(pop_until_told(address.clone()))).collect();
    let mut pushed = Vec::new();
    for number in 0..300 {
        if number == 100 {
            let leader = cluster.leader_of("{f}work").await;
            cluster.kill(leader).unwrap();
            cluster.restart(leader).unwrap();
        }
        assert!(pusher.run(&format!("RPUSH {{f}}work {number}")).await.unwrap().int().is_some());
        pushed.push(number.to_string());
    }
    for _ in &poppers {
        run(&mut pusher, "RPUSH {f}work stop").await;
    }
    let mut popped = Vec::new();
    for popper in poppers {
        popped.extend(popper.await.unwrap());
    }
    popped.sort_by_key(|number| number.parse::<u32>().unwrap());
    assert_eq!(popped, pushed);
}

async fn pop_until_told(address: String) -> Vec<String> {
    let mut client = Connection::open(&address).await.unwrap();
    let mut popped = Vec::new();
    loop {
        let reply = client.run("BLPOP {f}work 0").await.unwrap();
        match reply.items() {
            [_, element] if element.text() == "stop" => return popped,
            [_, element] => popped.push(element.text()),
            _ => panic!("{reply}"),
        }
    }
}
