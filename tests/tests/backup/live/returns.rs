//! After a cut-over, each command says which side may lack writes, and names a step that works.

use miraft_tests::{
    cluster::{TestCluster, one_server},
    real_redis::RealRedis,
    resp::{play, run},
};

use super::{assert_refused, await_problem, await_reply, connect, import, importing, origin};

/// Returns an origin with the key `a`, and an empty cluster.
async fn sides(options: &[&str]) -> (RealRedis, TestCluster) {
    let redis = origin("", options).await.unwrap();
    play(&mut connect(&redis.address).await, "SET a 1 => OK").await;
    (redis, TestCluster::start_with(|config| importing(one_server(config))).await)
}

async fn make_replica(redis: &RealRedis, proxy: &str) {
    let script = format!(
        "CONFIG SET masteruser nobody masterauth wrong => OK\nREPLICAOF {} => OK",
        proxy.replace(':', " ")
    );
    play(&mut connect(&redis.address).await, &script).await;
}

#[tokio::test]
async fn the_side_that_has_the_only_copy_is_named() {
    let (mut redis, cluster) = sides(&[]).await;
    let (proxy, url) = (&cluster.plain(), &format!("redis://{}", redis.address));
    // This is how a reinstalled cluster finds its origin.
    make_replica(&redis, proxy).await;
    assert_refused(import(proxy, url).await, "REPLICAOF NO ONE");
    play(&mut connect(&redis.address).await, "REPLICAOF NO ONE => OK").await;
    import(proxy, url).await.unwrap();
    import(proxy, "cutover").await.unwrap();
    assert_refused(import(proxy, url).await, "has been cut over");
    play(&mut connect(&redis.address).await, "ACL SETUSER default -bgsave => OK").await;
    assert!(import(proxy, "revert").await.unwrap().contains("has not saved the cluster's writes"));
    import(proxy, "status").await.unwrap();

    redis.restart(false).await;
    await_problem(proxy, "restarted since the return").await;
    assert_refused(import(proxy, url).await, "has handed back");
    assert_refused(import(proxy, "compare").await, "only the cluster has it\nof all 1 keys");
    make_replica(&redis, proxy).await;
    assert_refused(import(proxy, "revert").await, "its keys differ");
    import(proxy, "close --yes").await.unwrap();
    assert_refused(import(proxy, url).await, "their only copy");
}

#[tokio::test]
async fn a_return_outlasts_the_crash_of_an_origin_without_an_append_only_file() {
    let (mut redis, cluster) = sides(&[]).await;
    let proxy = &cluster.plain();
    import(proxy, &format!("redis://{}", redis.address)).await.unwrap();
    import(proxy, "cutover").await.unwrap();
    play(&mut connect(proxy).await, "INCR a => 2").await;
    assert!(!import(proxy, "revert").await.unwrap().contains("BGSAVE"));
    redis.restart(true).await;
    await_reply(&mut connect(&redis.address).await, "GET a", "2").await;
}

#[tokio::test]
async fn a_return_awaits_the_append_only_file_and_outlasts_a_restart_as_a_replica() {
    let (mut redis, cluster) = sides(&["--appendonly", "yes", "--appendfsync", "always"]).await;
    let proxy = &cluster.plain();
    import(proxy, &format!("redis://{}", redis.address)).await.unwrap();
    import(proxy, "cutover").await.unwrap();
    let old = &mut connect(&redis.address).await;
    play(old, "CONFIG SET rdb-key-save-delay 900000 => OK").await;
    await_reply(old, "BGREWRITEAOF", "rewriting").await;
    import(proxy, "revert").await.unwrap();
    assert!(run(old, "INFO persistence").await.contains("aof_rewrite_in_progress:0"));

    redis.restart(false).await;
    let old = &mut connect(&redis.address).await;
    await_reply(old, "EXISTS a", "1").await;
    make_replica(&redis, proxy).await;
    await_problem(proxy, "still a Redis replica").await;
    for words in ["revert", "revert", "status"] {
        import(proxy, words).await.unwrap();
    }
    play(old, "INCR a => 2").await;
}

#[tokio::test]
async fn a_reset_of_the_statistics_hides_no_write() {
    let (redis, cluster) = sides(&[]).await;
    let proxy = &cluster.plain();
    let old = &mut connect(&redis.address).await;
    // The origin counts no write and one reset, both now and after the next reset.
    play(old, "ACL SETUSER default -replicaof => OK\nCONFIG RESETSTAT => OK").await;
    import(proxy, &format!("redis://{}", redis.address)).await.unwrap();
    import(proxy, "cutover --writers-stopped").await.unwrap();
    play(old, "MULTI => OK\nSET b 1 => QUEUED\nCONFIG RESETSTAT => QUEUED\nEXEC => [OK OK]").await;
    assert_refused(import(proxy, "back").await, "statistics were reset");
    assert_refused(import(proxy, "compare").await, "only the origin has it");
    import(proxy, "back --replace").await.unwrap();
    await_reply(old, "EXISTS b", "0").await;
}

#[tokio::test]
async fn the_way_back_respects_the_databases_the_memory_and_the_libraries_of_the_origin() {
    let (redis, cluster) = sides(&["--databases", "2", "--maxmemory-policy", "allkeys-lru"]).await;
    let proxy = &cluster.plain();
    import(proxy, &format!("redis://{}", redis.address)).await.unwrap();
    import(proxy, "cutover").await.unwrap();
    let (old, new) = (&mut connect(&redis.address).await, &mut connect(proxy).await);
    for (db, command) in [(2, "SET a 2"), (0, "MOVE a 5"), (0, "COPY a b DB 2"), (0, "SWAPDB 0 2")] {
        play(new, &format!("SELECT {db} => OK")).await;
        assert!(run(new, command).await.contains("this database"), "{command}");
    }
    play(new, "GET a => 1\nSELECT 1 => OK\nSET a 3 => OK").await;

    play(old, "CONFIG SET maxmemory 1 => OK").await;
    assert_refused(import(proxy, "revert").await, "would evict");
    play(new, "INCR a => 4").await;

    play(old, "CONFIG SET maxmemory 0 => OK\nREPLICAOF NO ONE => OK\nFLUSHALL => OK").await;
    let library = "#!lua name=only\nredis.register_function('one', function() return 1 end)";
    old.call(["FUNCTION", "LOAD", library]).await.unwrap();
    assert_refused(import(proxy, "back").await, "its function libraries");
    play(old, "FCALL one 0 => 1").await;
}

#[tokio::test]
async fn a_server_with_fewer_databases_gets_no_copy() {
    let (redis, cluster) = sides(&[]).await;
    let proxy = &cluster.plain();
    import(proxy, &format!("redis://{}", redis.address)).await.unwrap();
    import(proxy, "cutover").await.unwrap();
    let small = origin("", &["--databases", "2"]).await.unwrap();
    assert_refused(
        import(proxy, &format!("back redis://{} --replace", small.address)).await,
        "`databases 16`",
    );
}

#[tokio::test]
async fn evictions_at_the_origin_are_reported_until_it_is_filled_anew() {
    let (redis, cluster) = sides(&["--maxmemory-policy", "allkeys-lru"]).await;
    let (proxy, old) = (&cluster.plain(), &mut connect(&redis.address).await);
    import(proxy, &format!("scan redis://{}", redis.address)).await.unwrap();
    import(proxy, "cutover --writers-stopped").await.unwrap();
    play(old, "CONFIG SET maxmemory 1 => OK").await;
    await_problem(proxy, "has evicted").await;
    play(old, "CONFIG SET maxmemory 0 => OK").await;
    import(proxy, "back --replace").await.unwrap();
    await_reply(old, "EXISTS a", "1").await;
    assert!(!import(proxy, "status").await.unwrap_or_else(|text| text).contains("has evicted"));
}

#[tokio::test]
async fn an_emptied_origin_gets_a_copy_in_a_version_that_it_reads() {
    let (mut redis, cluster) = sides(&[]).await;
    let proxy = &cluster.plain();
    import(proxy, &format!("redis://{}", redis.address)).await.unwrap();
    import(proxy, "cutover").await.unwrap();
    run(&mut connect(proxy).await, "XADD jobs IDMP producer 1 * a 1").await;
    redis.restart(false).await;
    import(proxy, "back").await.unwrap();
    play(&mut connect(&redis.address).await, "XLEN jobs => 1").await;
}
