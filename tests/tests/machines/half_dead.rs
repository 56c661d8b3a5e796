//! Tests machines that neither work nor close their connections.
//!
//! The deadline of commands is longer than these tests wait, so no reply in them is the work of a timeout.

use miraft_tests::{
    cluster::metrics::http_get,
    network::PREFIX,
    resp::{Connection, encode, run},
    wait,
};

use crate::machines::{ALL, Machines, PROXY_HTTP_PORT, Setup, TIMEOUT, address, ask, block, connect, others};

const CUT_OFF: &str = "-CLUSTERDOWN This proxy cannot reach the leader";

async fn start(variables: &[(&'static str, &'static str)]) -> Option<Machines> {
    let variables = [variables, &[("MIRAFT_PROXY_DEADLINE_MS", "600000")]].concat();
    Machines::start(Setup { variables, ..Setup::default() }).await
}

async fn until_reply(host: u8, command: &str, start: &str) {
    wait::until(&format!("{command} gets {start}"), TIMEOUT, async || {
        let reply = ask(host, command).await;
        if reply.starts_with(start) { Ok(()) } else { Err(reply) }
    })
    .await;
}

async fn next(client: &mut Connection) -> String {
    client.read().await.unwrap().to_string()
}

/// Meta is down throughout, so the proxies get no hint from it, and must not refuse anything because of it.
// covers: R2
#[tokio::test]
async fn waiting_clients_follow_a_silent_leaders_successor_without_meta() {
    let Some(machines) = start(&[]).await else { return };
    ALL.into_iter().for_each(|host| machines.network.drop_packets(host, &["tcp dport 7300"], &[]));

    let leader = machines.leader().await;
    let [near, far] = others(leader);
    let mut popper = block(near, "BLPOP jobs 0").await;
    let mut reader = block(near, "XREAD BLOCK 0 STREAMS events $").await;
    let mut impatient = block(far, "BLMOVE nothing taken LEFT RIGHT 1").await;
    let mut subscriber = connect(near).await.unwrap();
    assert_eq!(run(&mut subscriber, "SUBSCRIBE news").await, "[subscribe news 1]");
    machines.hosts.signal(leader, "STOP");

    assert_eq!(ask(far, "RPUSH jobs first second").await, "2");
    assert_eq!(next(&mut popper).await, "[jobs first]");
    assert_eq!(ask(far, "XADD events 1-1 a b").await, "1-1");
    assert_eq!(next(&mut reader).await, "[[events [[1-1 [a b]]]]]");
    assert_eq!(next(&mut impatient).await, "nil");
    assert!(ask(near, "SCRIPT KILL").await.starts_with("-NOTBUSY"));
    until_reply(far, "PUBLISH news hello", "1").await;
    assert_eq!(next(&mut subscriber).await, "[message news hello]");

    // The old leader still has the blocked commands, and must not serve them again.
    machines.hosts.signal(leader, "CONT");
    until_reply(leader, "LRANGE jobs 0 -1", "[second]").await;
    assert_eq!(ask(leader, "RPUSH nothing kept").await, "1");
    assert_eq!(ask(near, "EXISTS taken").await, "0");
    for host in ALL {
        assert_eq!(ask(host, "PING").await, "PONG");
        assert_eq!(ask(host, "LLEN jobs").await, "1");
    }
}

#[tokio::test]
async fn a_proxy_that_is_cut_off_refuses_until_its_links_return() {
    let Some(machines) = start(&[]).await else { return };
    let leader = machines.leader().await;
    let [host, _] = others(leader);
    let mut popper = block(host, "BLPOP jobs 0").await;
    let mut reader = block(host, "XREAD BLOCK 0 STREAMS events $").await;
    machines.network.isolate(host);
    // The leader hands this job to the blocked command, whose reply is lost.
    assert_eq!(ask(leader, "RPUSH jobs first second").await, "2");

    until_reply(host, "PING", CUT_OFF).await;
    for command in
        ["SET refused 1", "GET refused", "BLPOP jobs 0", "PUBLISH news hello", "SUBSCRIBE news", "DBSIZE"]
    {
        let reply = ask(host, command).await;
        assert!(reply.starts_with(CUT_OFF), "{command}: {reply}");
    }
    let transaction = [encode(["MULTI"]), encode(["SET", "refused", "2"]), encode(["EXEC"])];
    let replies = connect(host).await.unwrap().pipeline(&transaction).await.unwrap();
    assert!(replies[2].to_string().starts_with(CUT_OFF), "{replies:?}");
    assert!(next(&mut reader).await.starts_with(CUT_OFF));
    let readiness = http_get(&address(host, PROXY_HTTP_PORT), "/readyz").await.unwrap_err();
    assert!(readiness.to_string().contains("503"), "{readiness}");

    // An operator can still see what is wrong.
    let mut operator = Connection::open(&address(host, 6379)).await.unwrap();
    assert!(run(&mut operator, "INFO").await.contains("connected_clients:"));
    assert!(run(&mut operator, "CLUSTER INFO").await.contains("cluster_state:fail"));
    assert!(run(&mut operator, "CLUSTER NODES").await.contains("myself"));
    assert_eq!(ask(leader, "PING").await, "PONG");

    machines.network.repair(host);
    until_reply(host, "PING", "PONG").await;
    assert_eq!(next(&mut popper).await, "[jobs first]");
    assert_eq!(ask(host, "LRANGE jobs 0 -1").await, "[second]");
    assert_eq!(ask(host, "EXISTS refused").await, "0");
}

/// The third machine is down, so the leader cannot cure this by handing over.
#[tokio::test]
async fn a_proxy_that_only_lacks_the_link_to_the_leader_refuses() {
    let Some(mut machines) = start(&[]).await else { return };
    let leader = machines.leader().await;
    let [host, third] = others(leader);
    machines.hosts.kill(third);
    machines.network.drop_packets(leader, &[&format!("ip saddr {PREFIX}{host} tcp dport 7400")], &[]);
    until_reply(host, "PING", CUT_OFF).await;
    assert!(ask(host, "SET key refused").await.starts_with(CUT_OFF));
    assert_eq!(ask(leader, "SET key value NX").await, "OK");
    machines.network.repair(leader);
    until_reply(host, "GET key", "value").await;
}

#[tokio::test]
async fn a_leader_that_accepts_no_connections_is_replaced() {
    let Some(machines) = start(&[]).await else { return };
    let leader = machines.leader().await;
    machines.network.drop_packets(leader, &["tcp dport { 7300, 7400 }"], &[]);
    for host in others(leader) {
        until_reply(host, "SET key value", "OK").await;
    }
}

// covers: R2
#[tokio::test]
async fn a_slow_election_is_a_slow_reply() {
    let timeouts = [("MIRAFT_STORAGE_ELECTION_MIN_MS", "5000"), ("MIRAFT_STORAGE_ELECTION_MAX_MS", "5500")];
    let Some(machines) = start(&timeouts).await else { return };
    let leader = machines.leader().await;
    let [host, _] = others(leader);
    machines.network.isolate(leader);
    let pinging = async {
        let is_refused = async || ask(host, "PING").await != "PONG";
        wait::until_true("the election ends", TIMEOUT, is_refused).await;
    };
    tokio::select! {
        replies = async { tokio::join!(ask(host, "INCR counter"), ask(host, "GET key")) } => {
            assert_eq!(replies, ("1".to_owned(), "nil".to_owned()));
        }
        () = pinging => panic!("PING was refused:\n{}", machines.hosts.logs()),
    }
}

#[tokio::test]
async fn the_status_of_meta_names_no_dead_leader() {
    let Some(mut machines) = start(&[]).await else { return };
    let status = async |host| {
        let mut operator = Connection::open(&address(host, 6379)).await.unwrap();
        run(&mut operator, "CLUSTER METARAFT STATUS").await
    };
    let meta = machines.hosts.meta(1);
    let shown = |meta: &str| {
        let report =
            miraft_tests::miraft(["cluster", "metaraft", "status", "--json", "--meta", meta]).unwrap();
        serde_json::from_str::<serde_json::Value>(&report).unwrap()
    };
    let report = shown(&meta);
    let leader = report["leader"].as_u64().unwrap();
    assert!(status(1).await.contains(&format!("metaraft_leader:{leader}\r\n")));

    let members = report["members"].as_array().unwrap();
    let follower = &members.iter().find(|member| member["id"] != leader).unwrap()["addr"];
    let survivor = ALL.into_iter().find(|&host| follower == machines.hosts.meta(host).as_str()).unwrap();
    others(survivor).into_iter().for_each(|host| machines.hosts.kill(host));
    let left = status(survivor).await;
    assert!(left.contains("metaraft_leader:0\r\n") && left.contains("metaraft_voters:3\r\n"), "{left}");
    assert!(shown(&machines.hosts.meta(survivor))["leader"].is_null());
}
