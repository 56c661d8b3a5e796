//! Bad input and missing permissions get one sentence, and change neither side.

use std::time::Duration;

use local_cluster::Role;
use miraft_tests::{
    cluster::{TestCluster, info_field, one_server},
    real_redis::RealRedis,
    resp::{encode, play, run, send_all},
    wait,
};
use tokio::time::interval;

use super::{
    TIMEOUT, assert_refused, await_problem, connect, import, import_with, importing, origin, status,
};
use crate::support::{Setup, backup};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_names_the_next_step_and_leaves_the_origin_as_it_was() {
    let redis = origin("", &["--requirepass", "hush"]).await.unwrap();
    let cluster = TestCluster::start_with(|config| importing(one_server(config))).await;
    let (proxy, url) = (cluster.plain(), format!("redis://{}", redis.address));
    let (old, new) = (&mut connect(&redis.address).await, &mut connect(&proxy).await);
    play(old, "AUTH hush => OK\nSET a 1 => OK").await;
    assert_refused(import_with(&proxy, &url, "wrong").await, "MIRAFT_ORIGIN_PASSWORD");
    assert_refused(import(&proxy, &format!("redis://{proxy}")).await, "is this cluster");
    assert_refused(import(&proxy, "cutover").await, "there is no import");
    play(new, "SET own 1 => OK").await;
    assert_refused(import_with(&proxy, &url, "hush").await, "the cluster has 1 keys");
    play(new, "DEL own => 1\nACL SETUSER app on >app ~* +@all -@admin => OK\nACL SETUSER half on >half ~a* +@all => OK").await;
    for user in ["app", "half"] {
        assert_refused(
            import_with(&proxy, &format!("{url} --user {user} --password {user}"), "hush").await,
            "NOPERM",
        );
    }
    import_with(&proxy, &format!("check {url}"), "hush").await.unwrap();
    assert_eq!(status(&proxy).await["phase"], "none");
    assert_eq!(info_field(old, "INFO stats", "sync_full").await.unwrap(), "0");
    play(old, "KEYS * => [a]").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_connects_only_where_its_configuration_allows_it() {
    let redis = origin("", &[]).await.unwrap();
    let follow = format!("REPLICAOF {}", redis.address.replace(':', " "));
    let closed = TestCluster::start_with(one_server).await;
    assert!(run(&mut closed.connect().await, &follow).await.contains("spool_dir"));
    let narrow = TestCluster::start_with(|config| {
        importing(one_server(config)).option(Role::Proxy, "import_from", "127.0.0.1:1")
    })
    .await;
    assert!(run(&mut narrow.connect().await, &follow).await.contains("import_from"));
    // The two connections are those of this test.
    assert_eq!(
        info_field(&mut connect(&redis.address).await, "INFO stats", "total_connections_received")
            .await
            .unwrap(),
        "2"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_miraft_lacks_stops_the_import_until_it_is_skipped() {
    let Some(redis) = origin("MIRAFT_RECENT_REDIS", &["--rename-command", "INCRBY", "OTHER"]).await else {
        return;
    };
    let cluster = TestCluster::start_with(|config| importing(one_server(config))).await;
    let (proxy, url) = (cluster.plain(), format!("redis://{}", redis.address));
    let (old, new) = (&mut connect(&redis.address).await, &mut connect(&proxy).await);
    play(old, "SET a 1 => OK\nVADD vectors REDUCE 1 VALUES 1 1 one => 1").await;
    // The matrix of this set becomes one that Miraft cannot project by, as those of Redis 8.0 are.
    let mut payload = old.run("DUMP vectors").await.unwrap().bytes().unwrap().to_vec();
    let (matrix, checksum) =
        (payload.windows(4).position(|it| it == 1f32.to_le_bytes()).unwrap(), payload.len() - 8);
    payload[matrix + 2] = 0;
    payload[checksum..].fill(0);
    assert_eq!(
        old.call([&b"RESTORE"[..], b"vectors", b"0", &payload, b"REPLACE"]).await.unwrap().text(),
        "OK"
    );
    assert_refused(import(&proxy, &url).await, "--skip vectorset");
    import(&proxy, &format!("{url} --skip vectorset")).await.unwrap();
    play(old, "INCR a => 2\nVADD new VALUES 2 1 3 two => 1\nOTHER b 1 => 1\nINCR a => 3").await;
    await_problem(&proxy, "--skip").await;
    play(new, "GET a => 2").await;
    let report = import(&proxy, &format!("{url} --skip vectorset,other")).await.unwrap();
    wait::until_true(&report, TIMEOUT, async || run(new, "GET a").await == "3").await;
    play(new, "KEYS * => [a]").await;
    assert!(status(&proxy).await["skipped"].as_u64().unwrap() >= 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_spool_stops_the_import_and_a_closed_load_leaves_no_keys() {
    let redis = origin("", &["--rdbcompression", "no"]).await.unwrap();
    let cluster = TestCluster::start_with(|config| {
        importing(one_server(config)).option(Role::Proxy, "spool_bytes", 20_000)
    })
    .await;
    let (proxy, filler) = (cluster.plain(), "x".repeat(1000));
    send_all(&mut connect(&redis.address).await, (0..20_000).map(|at| format!("SET {at} {filler}"))).await;
    assert_refused(import(&proxy, &format!("redis://{}", redis.address)).await, "spool_bytes");
    play(&mut connect(&proxy).await, "REPLICAOF NO ONE => OK\nDBSIZE => 0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_origin_that_writes_too_fast_is_reported() {
    let (redis, cluster) = (
        origin("", &["--set-max-intset-entries", "5000"]).await.unwrap(),
        TestCluster::start_with(|config| importing(one_server(config))).await,
    );
    let (proxy, old) = (cluster.plain(), &mut connect(&redis.address).await);
    send_all(old, (0..5000).map(|member| format!("SADD numbers {member}"))).await;
    import(&proxy, &format!("redis://{}", redis.address)).await.unwrap();
    // A fast cluster follows the pushes and pops. But Redis copies this set as one array, and the cluster member by member.
    let script = "for at = 1, 500 do redis.call('lpush', 'list', ARGV[1]) redis.call('rpop', 'list') end \
                  for at = 1, 5 do redis.call('copy', 'numbers', 'copy', 'replace') end";
    let writing = async {
        // The pace keeps the backlog small.
        let mut pace = interval(Duration::from_millis(50));
        loop {
            pace.tick().await;
            old.pipeline(&vec![encode(["EVAL", script, "0", &"x".repeat(50)]); 20]).await.unwrap();
        }
    };
    let reported = async {
        await_problem(&proxy, "writes faster than the cluster can follow").await;
        let check = format!("check redis://{}", redis.address);
        let warns = async || import(&proxy, &check).await.unwrap().contains("that small machines can follow");
        wait::until_true("the check warns", TIMEOUT, warns).await;
    };
    tokio::select! {
        () = writing => {}
        () = reported => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_not_evicted_and_can_be_backed_up() {
    let (redis, archive) = (origin("", &[]).await.unwrap(), tempfile::tempdir().unwrap());
    let setup = Setup::directory(&archive).groups(2).option(Role::Storage, "command_memory_bytes", 8 << 20);
    let cluster = TestCluster::start_with(|config| importing(setup.configure(config))).await;
    let (proxy, old, new) =
        (cluster.plain(), &mut connect(&redis.address).await, &mut cluster.connect().await);
    play(new, "CONFIG SET maxmemory-policy allkeys-random maxmemory 300000 => OK").await;
    send_all(old, (0..12_000).map(|at| format!("RPUSH large {at:01000}"))).await;
    import(&proxy, &format!("redis://{}", redis.address)).await.unwrap();
    send_all(old, (0..1000).map(|at| format!("SET {at} {at:01000}"))).await;
    assert!(import(&proxy, "compare").await.unwrap().contains("all 1001 keys are equal"));
    assert_refused(import(&proxy, "cutover --writers-stopped").await, "`maxmemory`");

    play(new, "CONFIG SET maxmemory 0 => OK").await;
    backup(&cluster, "now").await.ok();
    let restored = Setup::without_archive().start().await;
    backup(&restored, &format!("restore --archive {}", setup.archive())).await.ok();
    play(&mut restored.connect().await, "DBSIZE => 1001\nRPUSH large last => 12001").await;

    import(&proxy, "cutover --writers-stopped").await.unwrap();
    play(new, "RPUSH large last => 12001").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_origin_that_returns_empty_does_not_delete_the_copy() {
    let (redis, cluster) = (
        origin("", &[]).await.unwrap(),
        TestCluster::start_with(|config| importing(one_server(config))).await,
    );
    let (proxy, empty) = (cluster.plain(), origin("", &[]).await.unwrap());
    play(&mut connect(&redis.address).await, "SET a 1 => OK").await;
    import(&proxy, &format!("redis://{}", redis.address)).await.unwrap();
    let (url, new) = (format!("redis://{}", empty.address), &mut connect(&proxy).await);
    assert_refused(import(&proxy, &url).await, "--replace");
    play(new, "GET a => 1").await;
    import(&proxy, &format!("{url} --replace")).await.unwrap();
    wait::until_true("the copy is replaced", TIMEOUT, async || run(new, "DBSIZE").await == "0").await;
}

#[tokio::test]
async fn a_login_that_does_not_suffice_gets_advice_that_works() {
    let redis = origin("", &["--requirepass", "hush"]).await.unwrap();
    let cluster = TestCluster::start_with(|config| importing(one_server(config))).await;
    let (proxy, old) = (&cluster.plain(), &mut connect(&redis.address).await);
    let watched = format!("sentinel monitor jobs {} 1", redis.address.replace(':', " "));
    let sentinel = RealRedis::start_sentinel(&watched).await;
    let refusal = import_with(proxy, &format!("check redis://{}", sentinel.address), "other").await;
    assert_refused(refusal, &format!("import from redis://{}", redis.address));

    play(old, "AUTH hush => OK\nMSET a 1 b 2 => OK\nACL SETUSER half on >half ~a* &* +@all => OK").await;
    let scan = format!("scan redis://half@{}", redis.address);
    for words in [&scan[..], "cutover", "compare"] {
        assert_refused(import_with(proxy, words, "half").await, "the origin refuses DUMP of \"b\"");
    }
    import_with(proxy, &format!("{scan} --skip-keys b*"), "half").await.unwrap();
}
