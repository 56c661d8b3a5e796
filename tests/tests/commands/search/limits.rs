//! Tests large indexes: their construction, long queries, and `maxmemory`.

use miraft_tests::{
    cluster::{info_field, metrics},
    wait,
};
use test_kit::{TIMEOUT, by_tier};

use super::*;

#[tokio::test]
async fn a_large_index_is_built_in_the_background_and_outlasts_a_crash() {
    let count = by_tier(10_000, 200_000);
    for mut cluster in both_layouts().await {
        let mut client = cluster.connect().await;
        fill(&mut client, count).await;
        send_all(&mut client, [CREATE.to_owned()]).await;
        cluster.crash_and_restart();
        let connect = async || {
            let mut client = Connection::open(&cluster.plain()).await?;
            let reply = client.run("FT.SEARCH idx * LIMIT 0 0").await?;
            reply.error().map_or(Ok(client), |error| Err(std::io::Error::other(error)))
        };
        let mut client = wait::until("the index answers", TIMEOUT, connect).await;
        assert_eq!(info(&mut client, "idx", "percent_indexed").await, "1");
        // These queries go to readers, which must see the write before them.
        for left in (count - 5..count).rev() {
            let commands =
                [format!("DEL doc:{left}"), "FT.AGGREGATE idx * GROUPBY 0 REDUCE MAX 1 @n AS n".to_owned()];
            let replies = client.pipeline(&commands.map(|line| encode(line.split(' ')))).await.unwrap();
            assert_eq!(replies[1].to_string(), format!("[1 [n {}]]", left - 1));
        }
        let late = run(&mut client, "FT.AGGREGATE idx * LOAD * TIMEOUT 1").await;
        assert!(late.starts_with("-Timeout limit was reached"), "{late}");
        play(&mut client, "SET kept 1 => OK\n FT.DROPINDEX idx DD => OK\n DBSIZE => 1").await;
    }
}

#[tokio::test]
async fn the_wait_for_a_busy_leader_does_not_count_towards_the_timeout() {
    let cluster = TestCluster::start_with(one_server).await;
    let (mut client, mut other) = tokio::join!(cluster.connect(), cluster.connect());
    send_all(&mut client, [CREATE.to_owned()]).await;
    fill(&mut client, 10_000).await;
    play(&mut client, "CONFIG SET busy-reply-threshold 60000 => OK").await;
    let script = "local begun = os.clock() while os.clock() - begun < 4 do end";
    other.write(&encode(["EVAL", script, "0"])).await.unwrap();
    wait::until_true("the script runs", TIMEOUT, async || {
        run(&mut client, "FUNCTION STATS").await.contains("duration_ms")
    })
    .await;
    play(&mut client, "FT.AGGREGATE idx * GROUPBY 0 REDUCE MAX 1 @n AS n TIMEOUT 3000 => [1 [n 9999]]").await;
}

#[tokio::test]
async fn an_index_counts_towards_maxmemory_and_loses_evicted_keys() {
    let cluster = TestCluster::start_with(one_server).await;
    let mut client = cluster.connect().await;
    let used = async |client: &mut Connection| {
        info_field(client, "INFO memory", "used_memory").await.unwrap().parse::<u64>().unwrap()
    };
    fill(&mut client, 3000).await;
    let without = used(&mut client).await;
    play(&mut client, &format!("{CREATE} => OK\n FT.SEARCH idx * LIMIT 0 0 => [3000]")).await;
    let with = used(&mut client).await;
    assert!(with > without + 3000 * 100, "{with} and {without}");
    send_all(&mut client, [format!("CONFIG SET maxmemory {with} maxmemory-policy allkeys-random")]).await;
    fill(&mut client, 6000).await;
    let reply = client
        .call([
            "EVAL",
            "return {redis.call('DBSIZE'), redis.call('FT.SEARCH', 'idx', '*', 'LIMIT', 0, 0)[1]}",
            "0",
        ])
        .await
        .unwrap();
    let [keys, found] = [0, 1].map(|at| reply.items()[at].int().unwrap());
    assert!(keys == found && (2000..3500).contains(&keys), "{reply}");
}

#[tokio::test]
async fn the_metrics_show_each_index_and_a_check_finds_it_right() {
    let cluster = TestCluster::start_with(|config| three_groups(one_server(config))).await;
    let mut client = cluster.connect().await;
    send_all(&mut client, [CREATE, "FT.CREATE a\"b SCHEMA text NUMERIC"].map(str::to_owned)).await;
    fill(&mut client, 3000).await;
    play(&mut client, "FT.AGGREGATE idx * GROUPBY 0 REDUCE MAX 1 @n AS n => [1 [n 2999]]").await;
    cluster.miraft("cluster verify").unwrap();
    let address = cluster.addresses(local_cluster::Role::Storage, Listener::Http).remove(0);
    let sum = async |name: &str| metrics::sum(&address, &format!("miraft_storage_{name}")).await.unwrap();
    assert_eq!([sum("index_documents").await, sum("index_failures").await], [3000, 3000]);
    assert_eq!([sum("index_stale_slots").await, sum("group_rebuilt_indexes_total").await], [0, 0]);
    assert!(sum("index_bytes").await > 300_000 && sum("index_long_queries_total").await > 0);
    // The label is the beginning of the SHA-1 of the name a"b.
    assert!(metrics::http_get(&address, "/metrics").await.unwrap().contains("index=\"8915d4188662\""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_queries_are_answered_beside_a_stream_of_large_writes() {
    let cluster = TestCluster::start_with(one_server).await;
    let (mut writer, mut reader) = (cluster.connect().await, cluster.connect().await);
    play(&mut reader, &format!("{CREATE} => OK")).await;
    fill(&mut reader, 3000).await;
    let write = async {
        let script = "for at = 1, 600 do redis.call('HSET', 'doc:' .. at, 'kind', ARGV[1]) end";
        for round in 0..u64::MAX {
            writer.call(["EVAL", script, "0", &format!("r{round}")]).await.unwrap();
        }
    };
    let query = async {
        for _ in 0..5 {
            let sum = "FT.AGGREGATE idx * GROUPBY 0 REDUCE SUM 1 @n AS sum => [1 [sum 4498500]]";
            play(&mut reader, sum).await;
        }
    };
    tokio::select! {
        () = write => unreachable!("the writes do not end"),
        () = query => {}
    }
}

#[tokio::test]
async fn an_aggregation_that_grows_in_the_proxy_is_refused() {
    let cluster = TestCluster::start_with(one_server).await;
    let mut client = cluster.connect().await;
    play(&mut client, &format!("{CREATE} => OK\n HSET doc:1 text {} => 1", "x".repeat(1 << 20))).await;
    let doubling = " GROUPBY 0 REDUCE COLLECT 2 FIELDS * AS a REDUCE COLLECT 2 FIELDS * AS b".repeat(40);
    let refusal = run(&mut client, &format!("FT.AGGREGATE idx * LOAD *{doubling}")).await;
    assert!(refusal.contains("bytes of rows in a proxy"), "{refusal:.200}");
    play(&mut client, "FT.SEARCH idx * LIMIT 0 0 => [1]").await;
}

#[tokio::test]
async fn a_long_query_sees_what_was_written_while_another_server_led() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.connect().await;
    play(&mut client, &format!("{CREATE} => OK")).await;
    fill(&mut client, 3000).await;
    let first = cluster.leader_of("doc:0").await;
    let other = cluster.members().iter().find(|it| it.id != first && it.id.role == first.role).unwrap().id;
    let lead = async |id| {
        let address =
            |id| cluster.members().iter().find(|it| it.id == id).unwrap().address(Listener::Rpc).unwrap();
        miraft_tests::miraft([
            "cluster",
            "leaders",
            "--to",
            &address(id),
            "--meta",
            &cluster.meta_addresses().join(","),
        ])
        .unwrap();
        wait::until_true("the leader has changed", TIMEOUT, async || cluster.leader_of("doc:0").await == id)
            .await;
    };
    let sum = "FT.AGGREGATE idx * GROUPBY 0 REDUCE SUM 1 @n AS sum";
    play(&mut client, &format!("{sum} => [1 [sum 4498500]]")).await;
    lead(other).await;
    play(&mut client, "HSET doc:0 n 1 => 0").await;
    lead(first).await;
    play(&mut client, &format!("{sum} => [1 [sum 4498501]]")).await;
}

#[tokio::test]
async fn a_long_expression_or_list_is_refused_with_its_limit() {
    let cluster = TestCluster::start_with(one_server).await;
    let mut client = cluster.connect().await;
    play(&mut client, &format!("{CREATE} => OK\n VADD set VALUES 1 1 a => 1")).await;
    let script = "EVAL return(redis.call('FT.AGGREGATE','idx','*','FILTER',('1+'):rep(2e6))) 0";
    for (command, expected) in [
        (format!("FT.AGGREGATE idx * APPLY {}1 AS sum", "1+".repeat(2_000_000)), "10000 terms"),
        (script.to_owned(), "10000 terms"),
        (format!("FT.SEARCH idx * RETURN 5000 {}", "n ".repeat(5000)), "1024 properties"),
        (format!("FT.SEARCH idx * INKEYS 100000 {}", "k ".repeat(100_000)), "100000 arguments"),
        (format!("FT.SEARCH idx {}", "x".repeat(9 << 20)), "8388608 bytes"),
        (format!("VSIM set ELE a FILTER {}1", "1+".repeat(40_000)), "65536 bytes"),
    ] {
        let refusal = run(&mut client, &command).await;
        assert!(
            refusal.contains(&format!("exceeds the limit of {expected}")),
            "{command:.60}: {refusal:.200}"
        );
    }
    play(&mut client, "FT.SEARCH idx * LIMIT 0 0 => [0]").await;
}
