//! Tests which commands cost a log entry on a real cluster, and how many bytes.

use local_cluster::Listener;
use miraft_tests::{
    cluster::{TestCluster, metrics},
    resp::{encode, play, run, send_all},
};

/// Returns the entries that the leader has applied, and the bytes of its log.
async fn logged(cluster: &TestCluster) -> (u64, u64) {
    let leader = cluster.leader_of("k").await;
    let node = cluster.members().iter().find(|member| member.id == leader).unwrap();
    let address = node.address(Listener::Http).unwrap();
    let value = async |metric| metrics::sum(&address, metric).await.unwrap();
    (value("miraft_storage_group_applied_index").await, value("miraft_storage_group_log_bytes").await)
}

#[tokio::test]
async fn writes_that_change_nothing_and_idle_workers_cost_no_entries() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.connect().await;
    assert_eq!(run(&mut client, "SET lock 1").await, "OK");
    let (before, _) = logged(&cluster).await;
    let worker = async |_| {
        let mut worker = cluster.connect().await;
        for _ in 0..10 {
            assert!(worker.run("BRPOP queue 0.1").await.unwrap().error().is_none());
        }
    };
    futures::future::join_all((0..200).map(worker)).await;
    for _ in 0..100 {
        for command in ["SETNX lock 2", "DEL queue", "EVAL return(redis.call('llen',KEYS[1])) 1 queue"] {
            assert_eq!(run(&mut client, command).await, "0");
        }
    }
    // A new group still writes a few entries of its own.
    let entries = logged(&cluster).await.0 - before;
    assert!(entries < 10, "{entries} entries");
}

#[tokio::test]
async fn expire_does_not_log_the_value() {
    let mut cluster = TestCluster::start_for_faults(|config| config).await;
    let mut client = cluster.connect().await;
    let value = "x".repeat(20_000);
    send_all(&mut client, (0..20).map(|n| format!("SET s{n} {value}"))).await;
    let (_, before) = logged(&cluster).await;
    send_all(&mut client, (0..20).map(|n| format!("EXPIREAT s{n} 9999999999"))).await;
    let bytes = logged(&cluster).await.1.saturating_sub(before);
    assert!(bytes < 20_000, "{bytes} bytes");
    cluster.crash_and_restart();
    cluster.wait_replicated(std::time::Duration::from_secs(30)).await;
    let mut client = cluster.connect().await;
    assert_eq!(run(&mut client, "EXPIRETIME s7").await, "9999999999");
    assert_eq!(run(&mut client, "GET s7").await, value);
}

#[tokio::test]
async fn piped_transactions_share_entries() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.connect().await;
    let (before, _) = logged(&cluster).await;
    let round = ["MULTI", "INCR n", "GET n", "EXEC", "GET n"].map(|line| encode(line.split(' ')));
    let commands: Vec<_> = round.iter().cycle().take(200 * round.len()).cloned().collect();
    for (n, replies) in (1..).zip(client.pipeline(&commands).await.unwrap().chunks(round.len())) {
        assert_eq!(format!("{} {}", replies[3], replies[4]), format!("[{n} {n}] {n}"));
    }
    let entries = logged(&cluster).await.0 - before;
    assert!(entries < 50, "{entries} entries");
}

#[tokio::test]
async fn swapdb_logs_no_keys_and_clients_follow_it() {
    let mut cluster = TestCluster::start_for_faults(|config| config).await;
    let (mut client, mut watcher, mut worker, mut listener) =
        tokio::join!(cluster.connect(), cluster.connect(), cluster.connect(), cluster.connect());
    let members = |first: u32| (first..first + 1000).map(|n| format!(" {n}")).collect::<String>();
    play(
        &mut client,
        "SELECT 3 => OK\nRPUSH jobs a => 1\nSET k 3 => OK\nCONFIG SET notify-keyspace-events Eg => OK",
    )
    .await;
    send_all(&mut client, (0..110).map(|n| format!("SADD large{}", members(n * 1000)))).await;
    play(&mut watcher, "WATCH k => OK\nMULTI => OK\nSET k lost => QUEUED").await;
    worker.write(&encode(["BLPOP", "jobs", "0"])).await.unwrap();
    let (_, before) = logged(&cluster).await;
    play(&mut client, "SWAPDB 0 3 => OK\nDBSIZE => 0\nSELECT 0 => OK\nSCARD large => 110000").await;
    assert!(logged(&cluster).await.1.saturating_sub(before) < 10_000);
    assert_eq!(worker.read().await.unwrap().to_string(), "[jobs a]");
    run(&mut watcher, "EXEC").await;
    assert!(run(&mut client, "INFO keyspace").await.contains("db0:keys=2"));

    run(&mut listener, "PSUBSCRIBE __keyevent@*__:copy_to").await;
    play(&mut client, "COPY k k DB 3 => 1\nINCR k => 4").await;
    assert!(listener.read().await.unwrap().to_string().contains("@3__"));
    let script =
        "redis.call('swapdb', 0, 3) local k = redis.call('get', 'k') redis.call('swapdb', 3, 7) return k";
    assert_eq!(client.call(["EVAL", script, "0"]).await.unwrap().to_string(), "3");
    cluster.crash_and_restart();
    cluster.wait_replicated(std::time::Duration::from_secs(30)).await;
    play(&mut cluster.connect().await, "GET k => 3\nSELECT 7 => OK\nGET k => 4\nSCARD large => 110000").await;
}
