//! Origins of each kind: alone, under Sentinel, as a cluster, behind TLS, and one that refuses replicas.

use std::process::Command;

use miraft_tests::{
    cluster::{TestCluster, info_field, one_server, three_groups},
    free_port, miraft,
    real_redis::RealRedis,
    resp::{Connection, encode, play, run, send_all},
    wait,
};

use super::{
    TIMEOUT, assert_equal, assert_refused, assert_same_contents, await_problem, await_reply, connect, import,
    import_with, importing, origin, random::Writer, status,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_at_a_cut_over_or_a_return() {
    let (redis, cluster) = (origin("", &[]).await.unwrap(), TestCluster::start_with(importing).await);
    let (proxy, old) = (cluster.plain(), &mut connect(&redis.address).await);
    let library = "#!lua name=old\nredis.register_function('one', function() return 1 end)";
    old.call(["FUNCTION", "LOAD", library]).await.unwrap();
    let report = import(&proxy, &format!("redis://{}", redis.address)).await.unwrap();
    assert!(report.contains("next: `miraft import compare`"), "{report}");
    let new = &mut connect(&proxy).await;
    assert!(run(new, "SET k v").await.starts_with("-READONLY"));
    // A proxy shows an import only if the group answers soon.
    await_reply(new, "ROLE", "[slave 127.0.0.1").await;
    await_reply(new, "INFO replication", "slave_priority:0").await;

    // Each side is asked in turn, so the counter would repeat or skip a value if both or neither had a write.
    let (mut sides, is_done) =
        ([connect(&redis.address).await, connect(&proxy).await], std::cell::Cell::new(false));
    let writing = async {
        let (mut count, mut taken) = (0, [0, 0]);
        while !is_done.get() {
            for (side, taken) in sides.iter_mut().zip(&mut taken) {
                let reply = side.run("INCR counter").await.unwrap();
                if !reply
                    .error()
                    .is_some_and(|text| text.starts_with("READONLY") || text.starts_with("UNBLOCKED"))
                {
                    (count, *taken) = (count + 1, *taken + 1);
                    assert_eq!(reply.int(), Some(count), "{reply}");
                }
            }
        }
        assert!(taken[0] > 0 && taken[1] > 0, "{taken:?}");
    };
    let switching = async {
        for step in ["cutover", "cutover", "compare", "revert", "revert"] {
            import(&proxy, step).await.unwrap();
        }
        is_done.set(true);
    };
    tokio::join!(writing, switching);
    assert_eq!(info_field(old, "INFO replication", "role").await.unwrap(), "master");
    import(&proxy, "close --yes").await.unwrap();
    play(new, "SET k v => OK\nFCALL one 0 => 1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicaof_follows_and_any_proxy_resumes_after_a_stall() {
    let redis = origin("", &["--requirepass", "hush-origin"]).await.unwrap();
    let mut cluster = TestCluster::start_for_faults(importing).await;
    let (proxies, old) = (cluster.plain_addresses(), &mut connect(&redis.address).await);
    play(old, "AUTH hush-origin => OK\nSET a 1 => OK\nSELECT 3 => OK\nRPUSH list x => 1").await;
    let follow = async |client: &mut Connection| {
        play(client, "CONFIG SET masterauth hush-origin => OK").await;
        // This is refused while meta has no leader.
        await_reply(client, &format!("REPLICAOF {}", redis.address.replace(':', " ")), "OK").await;
    };
    follow(&mut connect(&proxies[0]).await).await;
    let new = &mut connect(&proxies[1]).await;
    wait::until_true("the copy is there", TIMEOUT, async || run(new, "GET a").await == "1").await;

    let first = cluster.processes()[0];
    cluster.kill(first).unwrap();
    play(old, "RPUSH list y => 2\nSWAPDB 3 4 => OK\nFLUSHDB => OK").await;
    await_problem(&proxies[1], "no proxy works on the import").await;
    let finds_stall = async || cluster.miraft("doctor").unwrap_or_else(|report| report).contains("import");
    wait::until_true("the doctor reports the stall", TIMEOUT, finds_stall).await;
    follow(new).await;
    play(new, "SELECT 4 => OK").await;
    wait::until_true("the rest is there", TIMEOUT, async || run(new, "LRANGE list 0 -1").await == "[x y]")
        .await;
    assert_eq!(info_field(old, "INFO stats", "sync_full").await.unwrap(), "1");
    play(new, "REPLICAOF NO ONE => OK\nRPUSH list z => 3").await;

    let shown =
        [run(new, "SLOWLOG GET").await, run(new, "CONFIG GET *").await, run(new, "INFO everything").await];
    let logs = cluster.processes().into_iter().map(|id| miraft_tests::hosts::text(&cluster.log(id)));
    assert!(!logs.chain(shown).any(|text| text.contains("hush-origin")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_over_is_finished_after_its_proxy_has_died() {
    let (redis, mut cluster) =
        (origin("", &[]).await.unwrap(), TestCluster::start_for_faults(importing).await);
    let (proxies, old) = (cluster.plain_addresses(), &mut connect(&redis.address).await);
    play(old, "SET a 1 => OK").await;
    import(&proxies[0], &format!("redis://{}", redis.address)).await.unwrap();
    // This is the step after which neither side takes writes.
    play(old, &format!("REPLICAOF {} => OK", proxies[0].replace(':', " "))).await;
    let position = info_field(old, "INFO replication", "master_repl_offset").await.unwrap();
    let new = &mut connect(&proxies[1]).await;
    let has_all = async || {
        info_field(new, "INFO replication", "slave_repl_offset").await.is_ok_and(|it| it == position)
    };
    wait::until_true("the cluster has all commands", TIMEOUT, has_all).await;
    let has_called =
        async || new.call(["MIRAFT.IMPORT", "MARK", ""]).await.unwrap().text().contains("caller");
    wait::until_true("the origin has reached the cluster", TIMEOUT, has_called).await;
    let first = cluster.processes()[0];
    cluster.kill(first).unwrap();
    await_reply(new, "INFO replication", "no proxy works on the import").await;
    await_problem(&proxies[1], "a cut-over has begun and not ended").await;
    wait::until("the cut-over succeeds", TIMEOUT, async || import(&proxies[1], "cutover").await).await;
    play(new, "INCR a => 2").await;
    wait::until_true("the write goes back", TIMEOUT, async || run(old, "GET a").await == "2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_arrive_in_pieces_and_compare_finds_each_difference() {
    let (redis, cluster) = (
        origin("", &[]).await.unwrap(),
        TestCluster::start_with(|config| importing(one_server(config))).await,
    );
    let (proxy, old, filler) = (cluster.plain(), &mut connect(&redis.address).await, "x".repeat(100));
    let large = |at| {
        [
            format!("RPUSH list {at}{filler}"),
            format!("SADD set {at}{filler}"),
            format!("ZADD zset {at} {at}{filler}"),
            format!("HSET hash {at} {filler}"),
            format!("XADD stream 1-{} f {filler}", at + 1),
            format!("APPEND string {at}{filler}"),
        ]
    };
    send_all(old, (0..11_000).flat_map(large)).await;
    let small = [
        "XGROUP CREATE stream g 0",
        "XREADGROUP GROUP g c COUNT 5 STREAMS stream >",
        "EXPIRE list 9000",
        "SET a 1",
        "SET b 1 EX 9000",
        "SET c 1",
        "SET d 1",
        "SET e 1 EX 9000",
        "RPUSH f 1 2",
        "SADD g 1",
        "ZADD h 1 a",
        "HSET i a 1",
        "XADD j 1 a 1",
        "XADD k 1 a 1",
        "XADD l 1 a 1",
        // The stream's last id is below that of a deleted entry.
        "XADD m 1 a 1",
        "XADD m 5 a 1",
        "XDEL m 5",
        "XSETID m 5 MAXDELETEDID 1",
        "XSETID m 2",
    ];
    send_all(old, small.map(str::to_owned)).await;
    let url = format!("redis://{}", redis.address);
    import(&proxy, &url).await.unwrap();
    assert_equal(&proxy, &[&redis.address], 1).await;

    import(&proxy, "close --yes").await.unwrap();
    let differences = [
        "LSET list 9000 y",
        "SADD set y",
        "ZINCRBY zset 1 y",
        "HSET hash 7 y",
        "XACK stream g 1-2",
        "SETRANGE string 1100000 y",
        "SET a 2",
        "PERSIST b",
        "EXPIRE c 9000",
        "DEL d",
        "EXPIRE e 8000",
        "LMOVE f f LEFT RIGHT",
        "SADD g 2",
        "ZINCRBY h 0.5 a",
        "HSET i b 1",
        "XGROUP CREATE j g 0",
        "XSETID k 5",
        "XDEL l 1",
        "SET more 1",
    ];
    let new = &mut connect(&proxy).await;
    send_all(new, differences.into_iter().chain(["SELECT 2", "SET elsewhere 1"]).map(str::to_owned)).await;
    assert_refused(import(&proxy, &format!("compare {url}")).await, "20 differ and 0 could not be checked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_moves_into_three_groups_and_back() {
    move_cluster("MIRAFT_VALKEY").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "four more imports"]
async fn each_server_is_followed_as_a_cluster_and_under_sentinel() {
    move_cluster("").await;
    move_cluster("MIRAFT_RECENT_REDIS").await;
    move_from_sentinel("MIRAFT_RECENT_REDIS").await;
    move_from_sentinel("MIRAFT_VALKEY").await;
}

/// Moves slots atomically from the first master to the last, if the servers can, and waits until the cluster follows again.
async fn migrate_slots(variable: &str, old: &[&str], proxy: &str) {
    let (source, target) = (&mut connect(old[0]).await, &mut connect(old[2]).await);
    // The key `b` has the slot 3300.
    play(source, "RPUSH {b}moved 1 2 => 2").await;
    let id = run(target, "CLUSTER MYID").await;
    let reply = match variable {
        "" => return,
        "MIRAFT_VALKEY" => run(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {id}")).await,
        _ => run(target, "CLUSTER MIGRATION IMPORT 3300 3300").await,
    };
    assert!(!reply.starts_with('-'), "{reply}");
    await_reply(target, "LRANGE {b}moved 0 -1", "[1 2]").await;
    play(target, "RPUSH {b}moved 3 => 3").await;
    await_reply(&mut connect(proxy).await, "LRANGE {b}moved 0 -1", "[1 2 3]").await;
    assert_equal(proxy, old, 1).await;
}

async fn move_cluster(variable: &str) {
    let mut masters = Vec::new();
    for _ in 0..3 {
        let Some(master) =
            origin(variable, &["--cluster-enabled", "yes", "--cluster-port", &free_port().to_string()]).await
        else {
            return;
        };
        masters.push(master);
    }
    let old = Vec::from_iter(masters.iter().map(|master| &master.address[..]));
    let created = test_kit::tool("redis-cli")
        .args(["--cluster", "create"])
        .args(&old)
        .arg("--cluster-yes")
        .output()
        .unwrap();
    assert!(created.status.success(), "{created:?}");
    for master in &old {
        let client = &mut connect(master).await;
        wait::until_true("the origin is up", TIMEOUT, async || {
            run(client, "CLUSTER INFO").await.contains("state:ok")
        })
        .await;
    }
    let cluster = TestCluster::start_with(|config| importing(three_groups(config))).await;
    let (proxy, mut writer, url) =
        (cluster.plain(), Writer::new(old[0], true), format!("redis://{}", old[1]));
    writer.write(&old, 3000).await;
    let (report, ()) = tokio::join!(import(&proxy, &url), writer.write(&old, 3000));
    assert!(report.unwrap().contains("with 3 masters"));
    play(&mut connect(old[2]).await, "FLUSHALL => OK").await;
    writer.write(&old, 3000).await;
    assert_equal(&proxy, &old, 1).await;
    let (publisher, subscriber) = (&mut connect(old[2]).await, &mut connect(&proxy).await);
    play(subscriber, "SUBSCRIBE news => [subscribe news 1]").await;
    wait::until_true("a message is passed on", TIMEOUT, async || {
        run(publisher, "PUBLISH news hello").await;
        run(subscriber, "PING").await == "[message news hello]"
    })
    .await;
    assert_refused(cluster.miraft("cluster shrink --yes"), "import");
    migrate_slots(variable, &old, &proxy).await;

    assert_refused(import(&proxy, "cutover").await, "--writers-stopped");
    import(&proxy, "cutover --writers-stopped").await.unwrap();
    writer.write(&[&proxy], 3000).await;
    play(&mut connect(&proxy).await, "MSET a 1 b 2 c 3 => OK\nRENAME a d => OK").await;
    import(&proxy, "revert").await.unwrap();
    assert_same_contents(&proxy, &old, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_that_refuses_replicas_is_scanned() {
    let denied = "app on >hush ~* &* +@all -psync -sync -replconf -replicaof -slaveof -config";
    let Some(redis) =
        origin("MIRAFT_RECENT_REDIS", &[&["--user"], &Vec::from_iter(denied.split(' '))[..]].concat()).await
    else {
        return;
    };
    let cluster = TestCluster::start_with(importing).await;
    let (proxy, old, mut writer) =
        (cluster.plain(), [&redis.address[..]], Writer::new(&redis.address, false));
    let client = &mut connect(&redis.address).await;
    play(client, "XADD jobs 1-1 a 1 => 1-1\nXGROUP CREATE jobs g 0 => OK\nXREADGROUP GROUP g c STREAMS jobs > => [[jobs [[1-1 [a 1]]]]]").await;
    writer.write(&old, 4000).await;
    let url = format!("redis://app:hush@{}", redis.address);
    let (report, ()) = tokio::join!(import(&proxy, &url), writer.write(&old, 4000));
    assert!(report.as_ref().unwrap().contains("the cut-over will pause writes for about"), "{report:?}");
    assert!(run(&mut connect(&proxy).await, "GET a").await.starts_with("-LOADING"));
    writer.write(&old, 4000).await;
    // The origin announces this change to nobody.
    play(client, "XACK jobs g 1-1 => 1").await;
    import_with(&proxy, "compare", "hush").await.unwrap();
    import_with(&proxy, "cutover --writers-stopped", "hush").await.unwrap();
    play(&mut connect(&proxy).await, "XPENDING jobs g - + 9 => []").await;
    assert_same_contents(&proxy, &old, 3).await;
    writer.write(&[&proxy], 4000).await;
    import_with(&proxy, "revert", "hush").await.unwrap();
    assert_same_contents(&proxy, &old, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_origin_under_sentinel_is_followed_through_its_failover() {
    move_from_sentinel("").await;
}

async fn move_from_sentinel(variable: &str) {
    let Some(master) = origin(variable, &[]).await else { return };
    let (host, port) = master.address.split_once(':').unwrap();
    let replica = origin(variable, &["--replicaof", host, port]).await.unwrap();
    let old = &mut connect(&master.address).await;
    play(old, "SET a 1 => OK\nWAIT 1 30000 => 1").await;
    let sentinel = RealRedis::start_sentinel(&format!("sentinel monitor jobs {host} {port} 1")).await;
    let (cluster, watcher) =
        (TestCluster::start_with(importing).await, &mut connect(&sentinel.address).await);
    let proxy = cluster.plain();
    import(&proxy, &format!("redis://{}", sentinel.address)).await.unwrap();
    wait::until_true("the failover begins", TIMEOUT, async || {
        run(watcher, "SENTINEL FAILOVER jobs").await == "OK"
    })
    .await;
    // The Sentinel closes the clients of the replica that it promotes.
    let new_master = async |command: &str| {
        let reply = connect(&replica.address).await.run(command).await;
        reply.map(|reply| reply.to_string()).unwrap_or_default()
    };
    wait::until_true("the replica takes writes", TIMEOUT, async || new_master("SET b 2").await == "OK").await;
    let new = &mut connect(&proxy).await;
    wait::until_true("the write arrives", TIMEOUT, async || run(new, "MGET a b").await == "[1 2]").await;

    // An application may list the Sentinels of both sides.
    let ask_for_master = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";
    await_reply(new, ask_for_master, "nil").await;
    assert_refused(import(&proxy, "cutover").await, "SENTINEL REMOVE");
    play(watcher, "SENTINEL REMOVE jobs => OK").await;
    let check = format!("check redis://{}", sentinel.address);
    wait::until("the Sentinel's URL still works", TIMEOUT, async || import(&proxy, &check).await).await;
    wait::until("the cut-over succeeds", TIMEOUT, async || import(&proxy, "cutover").await).await;
    play(new, "SET c 3 => OK").await;
    await_reply(new, ask_for_master, "[127.").await;
    wait::until_true("the write goes back", TIMEOUT, async || new_master("GET c").await == "3").await;
    assert_eq!(status(&proxy).await["phase"], "finished");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_origin_is_reached_with_tls_and_its_password_leaves_the_process_list() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, port) = (dir.path().join("certs").display().to_string(), free_port().to_string());
    miraft(["certs", "--dir", &certs, "--hosts", "127.0.0.1"]).unwrap();
    let [ca, cert, key] = ["ca.crt", "proxy.crt", "proxy.key"].map(|name| format!("{certs}/{name}"));
    let tls = [
        "--tls-port",
        &port,
        "--tls-cert-file",
        &cert,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
        "--requirepass",
        "hush-origin",
    ];
    // The delay keeps the command running.
    let redis = origin("", &[&tls[..], &["--repl-diskless-sync-delay", "3"]].concat()).await.unwrap();
    let old = &mut connect(&redis.address).await;
    old.pipeline(&[encode(["AUTH", "hush-origin"]), encode(["SET", "a", "1"])]).await.unwrap();
    let cluster = TestCluster::start_with(|config| importing(one_server(config))).await;
    let (proxy, url) = (cluster.plain(), format!("rediss://:hush-origin@127.0.0.1:{port}"));
    assert_refused(import(&proxy, &url).await, "--origin-cacert");

    let mut child = Command::new(miraft_tests::binary("miraft"))
        .args(["import", &url, "--origin-cacert", &ca, "--to", &proxy])
        .spawn()
        .unwrap();
    wait::until_true("the import has begun", TIMEOUT, async || status(&proxy).await["phase"] != "none").await;
    let listed = std::fs::read_to_string(format!("/proc/{}/cmdline", child.id())).unwrap();
    assert!(!listed.contains("hush"), "{listed}");
    assert!(child.wait().unwrap().success());
    play(&mut connect(&proxy).await, "GET a => 1").await;

    play(old, &format!("CONFIG SET tls-ca-cert-file {ca} tls-replication yes => OK")).await;
    let step = async |words: &str| import(&proxy, &format!("{words} {url} --origin-cacert {ca}")).await;
    assert!(step("check").await.unwrap().contains("--back-without-tls"));
    for has_tls in ["no", "yes"] {
        play(old, &format!("CONFIG SET tls-replication {has_tls} => OK")).await;
        assert_refused(step("cutover").await, "--back-without-tls");
        play(old, &format!("CONFIG GET tls-replication => [tls-replication {has_tls}]\nSET a 2 => OK")).await;
    }
    step("cutover --back-without-tls").await.unwrap();
    step("back").await.unwrap();
    play(old, "CONFIG SET tls-replication yes => OK").await;
    assert_refused(step("back").await, "--back-without-tls");
    play(old, "CONFIG SET tls-auth-clients yes => OK").await;
    assert_refused(import(&proxy, &format!("compare {url} --origin-cacert {ca}")).await, "--origin-key");
}
