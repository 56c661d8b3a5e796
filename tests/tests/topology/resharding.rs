//! Tests that `redis-cli --cluster` moves slots that contain keys while clients are writing.

use local_cluster::{Bootstrap, Config, Listener, Role};
use miraft_tests::{resp::encode, wait};
use test_kit::TIMEOUT;

use super::{writers::Writers, *};

/// Starts a cluster in manual mode with `groups` groups, and writes `keys` keys before any slot is assigned.
async fn with_keys(groups: u32, servers: u32, keys: usize) -> TestCluster {
    let cluster = TestCluster::start_with(|config| {
        let config = Config { bootstrap: Bootstrap::Manual, ..config.with_servers(servers) };
        config.option(Role::Meta, "groups", groups)
    })
    .await;
    let mut plain = cluster.connect().await;
    let numbers: Vec<usize> = (0..keys).collect();
    for some in numbers.chunks(1000) {
        let set = |number: &usize| encode(["SET", &format!("key:{number}"), &number.to_string()]);
        let replies = plain.pipeline(&some.iter().map(set).collect::<Vec<_>>()).await.unwrap();
        assert!(replies.iter().all(|reply| reply.to_string() == "OK"), "the plain listener serves every key");
    }
    cluster
}

async fn create(addresses: &[String]) {
    let arguments = ["--cluster", "create", "--cluster-yes"].into_iter();
    redis_cli_ok(&arguments.chain(addresses.iter().map(String::as_str)).collect::<Vec<_>>()).await;
}

async fn manage(command: &str, address: &str, options: &[&str]) -> String {
    redis_cli_ok(&[&["--cluster", command, address][..], options].concat()).await
}

/// Asserts that the key counts of the masters add up to the total number of keys.
async fn assert_all_counted(cluster: &TestCluster, nodes: &[String]) {
    let mut sum = 0;
    for address in nodes {
        sum += ask_knowing_slots(address, "DBSIZE").await.parse::<usize>().unwrap();
    }
    let all = ask(&cluster.plain(), "DBSIZE").await;
    assert_eq!(sum.to_string(), all);
}

async fn slots_of(address: &str) -> usize {
    slots_in(&nodes(address).await[&my_id(address).await]).len()
}

// covers: T15
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_come_and_go_while_clients_write() {
    for groups in [1, 3] {
        let cluster = with_keys(groups, 5, by_tier(2000, 1_000_000)).await;
        let addresses = cluster.cluster_addresses();
        let [one, two, three, four, five] = &addresses[..] else { panic!("five proxies") };
        assert_eq!(ask_knowing_slots(one, "DBSIZE").await, "0", "keys that nobody announces");
        create(&addresses[..3]).await;
        assert_all_counted(&cluster, &addresses[..3]).await;
        let writers = Writers::start(cluster.plain_addresses().into_iter().chain(addresses.clone()));

        manage("add-node", four, &[one]).await;
        let moved = by_tier(100, 1000).to_string();
        let (from, to) = (my_id(one).await, my_id(four).await);
        let options = ["--cluster-from", &from, "--cluster-to", &to, "--cluster-slots", &moved];
        manage("reshard", two, &[&options[..], &["--cluster-yes"]].concat()).await;
        assert_eq!(slots_of(four).await.to_string(), moved);
        let output = manage("check", three, &[]).await;
        assert!(output.contains("[OK] All 16384 slots covered."), "{output}");
        assert!(output.contains("keys in 4 masters"), "{output}");

        manage("add-node", five, &[one]).await;
        let weights = [(&from, "1"), (&to, "0"), (&my_id(five).await, "0.02")];
        let weights = weights.map(|(id, weight)| format!("{id}={weight}"));
        let mut options = vec!["--cluster-use-empty-masters", "--cluster-threshold", "1", "--cluster-weight"];
        options.extend(weights.iter().map(String::as_str));
        manage("rebalance", one, &options).await;
        assert_eq!(slots_of(four).await, 0, "it weighs nothing");
        assert!((50..200).contains(&slots_of(five).await));
        assert_all_counted_soon(&cluster, &addresses).await;

        let waiting = tokio::spawn({
            let four = four.clone();
            async move { ask(&four, "BLPOP {waits}list 0").await }
        });
        wait::until_true("a client waits", TIMEOUT, async || {
            text(four, "INFO clients").await.contains("blocked_clients:1")
        })
        .await;
        manage("del-node", one, &[&to]).await;
        assert!(waiting.await.unwrap().starts_with("-MOVED "), "it is sent to who has the slot");
        assert_eq!(nodes(two).await.len(), 4);
        assert!(writers.finish().await > 0);
        manage("check", two, &[]).await;
        let left = [one, two, three, five].map(Clone::clone);
        assert_all_counted(&cluster, &left).await;
        every_key_is_there(&cluster).await;
    }
}

/// Waits until the key counts of the masters add up to the total. That happens once the writers have created
/// all their counters.
async fn assert_all_counted_soon(cluster: &TestCluster, nodes: &[String]) {
    wait::until("the masters count all keys", TIMEOUT, async || {
        let mut sum = 0;
        for address in nodes {
            sum += ask_knowing_slots(address, "DBSIZE").await.parse::<usize>().unwrap();
        }
        let all = ask(&cluster.plain(), "DBSIZE").await;
        if sum.to_string() == all { Ok(()) } else { Err(format!("{sum} of {all}")) }
    })
    .await;
}

async fn every_key_is_there(cluster: &TestCluster) {
    let mut plain = Connection::open(&cluster.proxy_address(1, Listener::Plain)).await.unwrap();
    let keys = plain.run("KEYS key:*").await.unwrap();
    assert_eq!(keys.items().len(), by_tier(2000, 1_000_000));
    for some in keys.items().chunks(1000) {
        let gets: Vec<_> = some.iter().map(|key| encode(["GET", &key.text()])).collect();
        for (key, value) in some.iter().zip(plain.pipeline(&gets).await.unwrap()) {
            assert_eq!(key.text(), format!("key:{}", value.text()));
        }
    }
}
