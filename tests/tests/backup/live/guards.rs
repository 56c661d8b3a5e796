//! An import harms neither its origin nor another server, and says when one side does not follow the other.

use local_cluster::{Listener, Role};
use miraft_tests::{
    cluster::{TestCluster, info_field, metrics::http_get, one_server},
    real_redis::RealRedis,
    relay::{Link, Relay},
    resp::{Connection, play, run, send_all},
    wait,
};

use super::{
    ORIGIN, TIMEOUT, assert_refused, await_problem, await_reply, connect, import, import_with, importing,
    origin, status,
};

/// An origin with the key `a`, an empty cluster, and a client of each.
struct Sides {
    redis: RealRedis,
    cluster: TestCluster,
    url: String,
    proxy: String,
    old: Connection,
    new: Connection,
}

async fn sides(variable: &str) -> Option<Sides> {
    let redis = origin(variable, &[]).await?;
    let cluster = TestCluster::start_with(|config| {
        importing(one_server(config)).option(Role::Storage, "command_memory_bytes", 8 << 20)
    })
    .await;
    let mut old = connect(&redis.address).await;
    play(&mut old, "SET a 1 => OK").await;
    let url = format!("redis://{}", redis.address);
    Some(Sides { url, proxy: cluster.plain(), old, new: cluster.connect().await, redis, cluster })
}

async fn replica_of(master: &RealRedis, options: &[&str]) -> RealRedis {
    let (host, port) = master.address.split_once(':').unwrap();
    let replica = origin("", &[&["--replicaof", host, port], options].concat()).await.unwrap();
    await_reply(&mut connect(&replica.address).await, "INFO replication", "link_status:up").await;
    replica
}

#[tokio::test]
async fn the_origin_follows_only_this_cluster_and_only_until_the_import_is_closed() {
    let Some(Sides { url, proxy, old, new, .. }) = &mut sides("MIRAFT_RECENT_REDIS").await else { return };
    let neighbour = origin("", &[]).await.unwrap();
    let other = &mut connect(&neighbour.address).await;
    play(other, "SET other 1 => OK").await;
    play(old, "CONFIG SET masterauth own masteruser me => OK").await;
    let unchanged =
        "CONFIG GET masterauth => [masterauth own]\nCONFIG GET masteruser => [masteruser me]\nKEYS * => [a]";
    import(proxy, url).await.unwrap();
    assert_refused(import(proxy, &format!("cutover --back-to {}", neighbour.address)).await, "--back-to");
    play(old, &format!("{unchanged}\nINCR a => 2")).await;

    import(proxy, "cutover").await.unwrap();
    assert_refused(import(proxy, &format!("cutover redis://{}", neighbour.address)).await, "its 1 keys");
    play(other, "INCR other => 2").await;
    assert!(import(proxy, "close --yes").await.unwrap().contains("replica of nobody"));
    play(new, "GET a => 2\nFLUSHALL => OK\nACL USERS => [default]").await;
    assert!(run(old, "ROLE").await.starts_with("[slave 127.0.0.1 0 "));
    play(old, unchanged).await;
}

#[tokio::test]
async fn a_broken_way_back_is_reported_and_a_return_restores_the_origins_login() {
    let Some(Sides { cluster, url, proxy, old, new, .. }) = &mut sides("MIRAFT_VALKEY").await else { return };
    let relay = Relay::start(0..=0).await.unwrap();
    relay.lead_to(proxy.clone());
    let before = run(old, "CONFIG GET masterauth masteruser").await.len();
    import(proxy, url).await.unwrap();
    import(proxy, &format!("cutover --back-to {}", relay.address())).await.unwrap();
    wait::until("the way back is open", TIMEOUT, async || import(proxy, "status").await).await;
    let await_metric = async |value: u8| {
        let http = cluster.addresses(Role::Meta, Listener::Http).remove(0);
        let line = format!("miraft_cluster_import_problem{{direction=\"back\"}} {value}");
        wait::until_true(&line, TIMEOUT, async || http_get(&http, "/metrics").await.unwrap().contains(&line))
            .await;
    };
    await_metric(0).await;
    relay.set(Link::Cut);
    await_problem(proxy, "has no link").await;
    play(new, "INCR a => 2").await;
    assert!(status(proxy).await["behind"].as_u64() > Some(0));
    await_metric(1).await;
    assert_refused(cluster.miraft("doctor"), "miraft import back");
    import(proxy, "back").await.unwrap();
    await_metric(0).await;
    import(proxy, "revert").await.unwrap();
    play(old, "INCR a => 3").await;
    assert_eq!(run(old, "CONFIG GET masterauth masteruser").await.len(), before);
}

#[tokio::test]
async fn a_file_that_a_rewrite_would_break_is_left_as_it_is() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let redis =
        RealRedis::start_with_file(file.path(), &[&ORIGIN[..], &["--user", "app", "on"]].concat()).await;
    let cluster = TestCluster::start_with(|config| importing(one_server(config))).await;
    for words in [&format!("redis://{}", redis.address), "cutover"] {
        assert!(import(&cluster.plain(), words).await.unwrap().contains("its users twice"));
    }
    play(&mut connect(&redis.address).await, "ACL DELUSER app => 1").await;
    for words in ["back --no-config-rewrite", "revert"] {
        assert!(import(&cluster.plain(), words).await.unwrap().contains("role is not saved"));
    }
    assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "");
}

#[tokio::test]
async fn a_scanned_copy_is_kept_when_the_import_ends_without_a_cut_over() {
    let Sides { url, proxy, old, new, .. } = &mut sides("").await.unwrap();
    import(proxy, &format!("scan {url}")).await.unwrap();
    play(old, "INCR a => 2").await;
    play(new, "REPLICAOF NO ONE => OK\nINCR a => 3\nFLUSHALL => OK").await;
    import(proxy, &format!("scan {url}")).await.unwrap();
    old.run("SHUTDOWN NOSAVE").await.unwrap_err();
    await_problem(proxy, "cannot connect").await;
    assert!(import(proxy, "close --yes").await.unwrap().contains("cluster keeps its data"));
    play(new, "INCR a => 3").await;
}

#[tokio::test]
async fn a_replica_is_followed_in_its_database_and_not_switched_without_its_master() {
    let Sides { redis, proxy, old, new, .. } = &mut sides("").await.unwrap();
    play(old, "CONFIG SET requirepass hush => OK").await;
    let replica = replica_of(redis, &["--masterauth", "hush"]).await;
    play(old, "SELECT 3 => OK\nSET n 1 => OK\nWAIT 1 0 => 1").await;
    import(proxy, &format!("redis://{}", replica.address)).await.unwrap();
    play(old, "SET n 2 => OK").await;
    play(new, "SELECT 3 => OK").await;
    await_reply(new, "GET n", "2").await;
    assert_refused(
        import(proxy, "cutover --writers-stopped").await,
        &format!("replica of {}", redis.address),
    );
    play(old, "SET n 3 => OK").await;
    await_reply(new, "GET n", "3").await;
}

#[tokio::test]
async fn skipped_keys_stay_at_the_origin_and_make_no_copied_key() {
    let Some(Sides { url, proxy, old, new, .. }) = &mut sides("MIRAFT_RECENT_REDIS").await else { return };
    play(old, "RPUSH other:list x y => 2\nVADD vectors VALUES 2 1 2 one => 1").await;
    let skips = format!("{url} --skip vectorset --skip-keys other:*");
    import(proxy, &skips).await.unwrap();
    play(old, "MSET a 2 other:a 2 => OK\nLMOVE other:list list LEFT LEFT => x").await;
    await_problem(proxy, "makes \"list\" from the skipped key").await;
    import(proxy, &format!("{skips} --skip-keys list")).await.unwrap();
    play(new, "KEYS * => [a]").await;
    import(proxy, &skips).await.unwrap();
    play(new, "LRANGE list 0 -1 => [x]").await;

    let warning = "only the origin has the skipped data";
    assert!(import(proxy, "cutover").await.unwrap().contains(warning));
    assert!(import(proxy, "status").await.unwrap_or_else(|text| text).contains(warning));
    play(old, "REPLICAOF NO ONE => OK").await;
    assert_refused(import(proxy, "cutover").await, "other:*, vectorset");
    import(proxy, "close --yes").await.unwrap();
    play(new, "FLUSHALL => OK").await;
    import(proxy, &format!("scan {skips}")).await.unwrap();
    for words in ["cutover --writers-stopped", "back --replace", "revert"] {
        import(proxy, words).await.unwrap();
    }
    play(old, "EXISTS a list other:a other:list vectors => 5").await;
}

#[tokio::test]
async fn the_origin_fails_over_and_shuts_down_as_without_an_import() {
    let Sides { redis, url, proxy, old, new, .. } = &mut sides("").await.unwrap();
    import(proxy, url).await.unwrap();
    // Without another replica the failover cannot succeed.
    play(old, "INCR a => 2\nWAIT 1 0 => 1\nFAILOVER => OK\nINCR a => 3").await;
    let replica = replica_of(redis, &["--shutdown-timeout", "1000"]).await;
    play(old, "INCR a => 4\nWAIT 2 0 => 2\nFAILOVER => OK").await;
    let master = &mut connect(&replica.address).await;
    await_reply(master, "ROLE", "[master").await;
    play(master, "INCR a => 5").await;
    await_reply(new, "GET a", "5").await;
    import(proxy, &format!("redis://{}", replica.address)).await.unwrap();
    play(master, "INCR a => 6\nWAIT 2 0 => 2").await;
    assert!(tokio::time::timeout(TIMEOUT, master.run("SHUTDOWN NOSAVE")).await.unwrap().is_err());
}

#[tokio::test]
async fn a_cut_over_is_refused_beside_a_slow_writer_and_without_an_answer_about_sentinels() {
    let Sides { redis, proxy, old, new, .. } = &mut sides("").await.unwrap();
    play(old, "ACL SETUSER mover on >hush ~* +@all -pubsub => OK").await;
    import_with(proxy, &format!("redis://mover@{}", redis.address), "hush").await.unwrap();
    assert_refused(import_with(proxy, "cutover", "hush").await, "PUBSUB");
    play(old, "ACL SETUSER mover -replicaof => OK").await;
    let writing = async {
        loop {
            run(old, "INCR a").await;
            run(old, "XREAD BLOCK 500 STREAMS nothing $").await;
        }
    };
    tokio::select! {
        () = writing => {}
        outcome = import_with(proxy, "cutover --writers-stopped", "hush") => assert_refused(outcome, "stop its writers"),
    }
    let (worker, observer) = (&mut connect(&redis.address).await, &mut connect(&redis.address).await);
    let beside_worker = async {
        await_reply(observer, "CLIENT LIST", "cmd=brpop").await;
        import_with(proxy, "cutover --writers-stopped", "hush").await
    };
    tokio::select! {
        job = run(worker, "BRPOP jobs 0") => panic!("{job}"),
        outcome = beside_worker => assert_refused(outcome, "waits to write"),
    }
    assert!(run(new, "INCR a").await.starts_with("-READONLY"));
}

#[tokio::test]
async fn a_queue_of_large_jobs_is_drained() {
    let Sides { url, proxy, old, new, .. } = &mut sides("").await.unwrap();
    play(old, "CONFIG SET rdbcompression no => OK").await;
    send_all(old, (0..200).map(|at| format!("RPUSH jobs {at}{}", "x".repeat(100_000)))).await;
    import(proxy, url).await.unwrap();
    send_all(old, (0..199).map(|_| "LPOP jobs".to_owned())).await;
    import(proxy, url).await.unwrap();
    play(new, "LLEN jobs => 1").await;
    assert_eq!(info_field(old, "INFO stats", "sync_full").await.unwrap(), "1");
}

#[tokio::test]
async fn an_open_sentinel_does_not_need_the_user_of_its_masters() {
    let Sides { redis, proxy, old, .. } = &mut sides("").await.unwrap();
    play(old, "ACL SETUSER mover on >hush ~* +@all => OK").await;
    let watch = format!("sentinel monitor jobs {} 1", redis.address.replace(':', " "));
    let sentinel = RealRedis::start_sentinel(&watch).await;
    let check = format!("check redis://mover@{}", sentinel.address);
    import_with(proxy, &check, "hush").await.unwrap();
    assert_refused(import_with(proxy, &check, "wrong").await, "refuses the login");
}

#[tokio::test]
async fn a_promoted_replica_is_not_switched_and_a_silent_master_is_reported() {
    let Sides { redis, proxy, old, .. } = &mut sides("").await.unwrap();
    let replica = replica_of(redis, &[]).await;
    assert!(import(proxy, &format!("redis://{}", replica.address)).await.unwrap().contains("at its master"));
    play(&mut connect(&replica.address).await, "REPLICAOF NO ONE => OK").await;
    assert_refused(import(proxy, "cutover").await, "which still takes writes");
    play(old, "CLIENT PAUSE 3600000 ALL => OK").await;
    await_problem(proxy, "does not answer").await;
}

#[tokio::test]
async fn two_cut_overs_at_once_leave_at_most_one_side_writable() {
    for round in 0..test_kit::by_tier(3, 40) {
        let Sides { url, proxy, old, new, .. } = &mut sides("").await.unwrap();
        import(proxy, url).await.unwrap();
        let second = async {
            // The sleep chooses the step at which the two commands meet.
            tokio::time::sleep(std::time::Duration::from_millis(5 * round)).await;
            import(proxy, "cutover").await
        };
        let outcomes = tokio::join!(import(proxy, "cutover"), second);
        let replies = [old.run("INCR a").await.unwrap(), new.run("INCR a").await.unwrap()];
        assert!(replies.iter().any(|reply| reply.int().is_none()), "{outcomes:?}");
    }
}
