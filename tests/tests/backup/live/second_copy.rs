//! A complete copy outlasts a second one that is interrupted.

use std::{os::unix::fs::PermissionsExt as _, path::PathBuf};

use local_cluster::{Config, Role};
use miraft_tests::{
    cluster::{TestCluster, info_field, one_server, three_groups},
    real_redis::RealRedis,
    resp::{play, run},
    wait,
};

use super::{
    TIMEOUT, assert_refused, await_problem, await_reply, connect, import, importing, origin, status,
};

const KEEPS_COPY: &str = "keeps its full copy";

fn with_small_spool(config: Config) -> Config {
    one_server(config).option(Role::Proxy, "spool_bytes", 20_000)
}

/// Makes the origin's file larger than the small spool, by a short command.
async fn outgrow_spool(redis: &RealRedis) {
    let script = "CONFIG SET rdbcompression no => OK\nSETRANGE large 50000 x => 50001";
    play(&mut connect(&redis.address).await, script).await;
}

async fn copied(verb: &str, shape: fn(Config) -> Config) -> (RealRedis, TestCluster) {
    let redis = origin("", &["--enable-debug-command", "yes", "--databases", "17"]).await.unwrap();
    let cluster = TestCluster::start_with(|config| importing(shape(config))).await;
    play(&mut connect(&redis.address).await, "MSET a 1 b 2 c 3 => OK").await;
    import(&cluster.plain(), &format!("{verb}redis://{}", redis.address)).await.unwrap();
    (redis, cluster)
}

/// Makes a scan begin again, and stop at its first SCAN.
async fn interrupt_scan(redis: &RealRedis, proxy: &str) {
    let old = &mut connect(&redis.address).await;
    play(old, "ACL SETUSER default -scan => OK").await;
    run(old, "CLIENT KILL TYPE normal").await;
    await_problem(proxy, "NOPERM").await;
}

async fn assert_kept(proxy: &str, values: &str) {
    assert!(import(proxy, "close --yes").await.unwrap().contains("cluster keeps its data"));
    assert_eq!(run(&mut connect(proxy).await, "MGET a b c").await, values);
}

#[tokio::test]
async fn a_copy_outlasts_a_restart_during_the_next_file() {
    let (mut redis, cluster) = copied("", one_server).await;
    let proxy = cluster.plain();
    let old = &mut connect(&redis.address).await;
    play(old, "CONFIG SET rdb-key-save-delay 100000000 => OK\nDEBUG CHANGE-REPL-ID => OK").await;
    // The import drops its first request for a file. With these settings the origin gives that file up at once.
    old.call(["CONFIG", "SET", "repl-diskless-sync", "no", "save", ""]).await.unwrap();
    run(old, "CLIENT KILL TYPE replica").await;
    wait::until_true("the second copy begins", TIMEOUT, async || status(&proxy).await["phase"] == "loading")
        .await;
    // This also ends the process that writes the file.
    old.run("SHUTDOWN NOSAVE NOW").await.unwrap_err();
    redis.restart(false).await;
    await_problem(&proxy, "--replace").await;
    assert_kept(&proxy, "[1 2 3]").await;
}

#[tokio::test]
async fn a_copy_outlasts_a_restart_during_the_next_scan() {
    let (mut redis, cluster) = copied("scan ", one_server).await;
    let proxy = cluster.plain();
    interrupt_scan(&redis, &proxy).await;
    redis.restart(false).await;
    assert_refused(import(&proxy, &format!("scan redis://{}", redis.address)).await, "--replace");
    assert_kept(&proxy, "[1 2 3]").await;
}

#[tokio::test]
async fn a_second_scan_brings_the_changes_and_deletions_that_were_missed() {
    let (redis, cluster) = copied("scan ", three_groups).await;
    let proxy = cluster.plain();
    interrupt_scan(&redis, &proxy).await;
    let old = &mut connect(&redis.address).await;
    play(old, "DEL a => 1\nSET b 5 => OK\nACL SETUSER default +scan => OK").await;
    import(&proxy, &format!("scan redis://{}", redis.address)).await.unwrap();
    assert_kept(&proxy, "[nil 5 3]").await;
}

#[tokio::test]
async fn an_older_dump_does_not_refill_a_copy_whose_keys_were_all_deleted() {
    let (mut redis, cluster) = copied("", one_server).await;
    let proxy = cluster.plain();
    let old = &mut connect(&redis.address).await;
    await_reply(old, "SAVE", "OK").await;
    play(old, "DEL a b c => 3").await;
    await_reply(&mut connect(&proxy).await, "DBSIZE", "0").await;
    redis.restart(true).await;
    await_problem(&proxy, "deleted ones").await;
    assert!(import(&proxy, "close --yes").await.unwrap().contains("not up to date"));
    assert_eq!(run(&mut connect(&proxy).await, "DBSIZE").await, "0");
}

#[tokio::test]
async fn a_file_that_exceeds_the_spool_replaces_a_copy_only_with_consent() {
    let (redis, cluster) = copied("", with_small_spool).await;
    let proxy = cluster.plain();
    outgrow_spool(&redis).await;
    let old = &mut connect(&redis.address).await;
    play(old, "DEBUG CHANGE-REPL-ID => OK").await;
    run(old, "CLIENT KILL TYPE replica").await;
    await_problem(&proxy, KEEPS_COPY).await;
    let url = format!("redis://{}", redis.address);
    assert_refused(import(&proxy, &url).await, KEEPS_COPY);
    play(&mut connect(&proxy).await, "MGET a b c => [1 2 3]").await;
    import(&proxy, &format!("{url} --replace")).await.unwrap();
    play(&mut connect(&proxy).await, "STRLEN large => 50001").await;
}

#[tokio::test]
async fn a_scanned_copy_stays_until_a_file_has_arrived() {
    let (redis, cluster) = copied("scan ", with_small_spool).await;
    let proxy = cluster.plain();
    outgrow_spool(&redis).await;
    assert_refused(import(&proxy, &format!("redis://{}", redis.address)).await, KEEPS_COPY);
    assert_kept(&proxy, "[1 2 3]").await;
}

#[tokio::test]
async fn a_scan_replaces_a_followed_copy_only_with_consent() {
    let (redis, cluster) = copied("", one_server).await;
    let proxy = cluster.plain();
    let url = format!("redis://{}", redis.address);
    assert_refused(import(&proxy, &format!("scan {url}")).await, KEEPS_COPY);
    play(&mut connect(&redis.address).await, "SET b 5 => OK").await;
    await_reply(&mut connect(&proxy).await, "MGET a b c", "[1 5 3]").await;
    import(&proxy, &format!("scan {url} --replace")).await.unwrap();
    import(&proxy, &url).await.unwrap();
    play(&mut connect(&proxy).await, "MGET a b c => [1 5 3]").await;
}

fn spooled(cluster: &TestCluster) -> Vec<PathBuf> {
    std::fs::read_dir(cluster.dir().join("spool")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Kills the cluster after it has deleted its copy. A database that it lacks for a while keeps the load from ending before that.
async fn crashed_during_second_load() -> (RealRedis, TestCluster) {
    let (redis, mut cluster) = copied("", one_server).await;
    let proxy = cluster.plain();
    let old = &mut connect(&redis.address).await;
    // The import is cut off before the write, which therefore arrives in the file.
    for command in
        ["MULTI", "DEBUG CHANGE-REPL-ID", "CLIENT KILL TYPE replica", "SELECT 16", "SET d 4", "EXEC"]
    {
        run(old, command).await;
    }
    await_problem(&proxy, "database 16").await;
    play(&mut connect(&proxy).await, "CONFIG SET databases 17 => OK").await;
    cluster.crash_and_restart();
    cluster.wait_ready(|_| ()).await.unwrap();
    assert_eq!(spooled(&cluster).len(), 1);
    (redis, cluster)
}

#[tokio::test]
async fn the_named_commands_load_the_saved_file_after_both_sides_have_crashed() {
    let (mut redis, cluster) = crashed_during_second_load().await;
    let (proxy, file) = (cluster.plain(), spooled(&cluster).remove(0));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);
    redis.restart(false).await;
    let advice = status(&proxy).await["saved"].as_str().unwrap().to_owned();
    assert_refused(import(&proxy, "status").await, &advice);
    assert_refused(import(&proxy, &format!("redis://{}", redis.address)).await, &advice);
    for command in advice.split('`').skip(1).step_by(2) {
        let script = format!("miraft() {{ \"$PROGRAM\" \"$@\"; }}; {command}");
        let mut shell = tokio::process::Command::new("sh");
        shell.arg("-c").arg(script).env("PROGRAM", miraft_tests::binary("miraft"));
        let output = shell.output().await.unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
    play(&mut connect(&proxy).await, "MGET a b c => [1 2 3]\nSELECT 16 => OK\nGET d => 4").await;
    assert!(!file.exists());
}

#[tokio::test]
async fn the_file_of_a_crashed_proxy_is_removed_once_a_copy_is_complete() {
    let (redis, cluster) = crashed_during_second_load().await;
    // A scan leaves the removal to the proxy's sweep.
    import(&cluster.plain(), &format!("scan redis://{}", redis.address)).await.unwrap();
    wait::until_true("the file is removed", TIMEOUT, async || spooled(&cluster).is_empty()).await;
}

#[tokio::test]
async fn a_following_copy_is_replaced_only_if_it_differs() {
    let (redis, cluster) = copied("", one_server).await;
    let (proxy, replace) = (cluster.plain(), format!("redis://{} --replace", redis.address));
    let old = &mut connect(&redis.address).await;
    // Replicas do not get these keys.
    play(old, "DEBUG POPULATE 5 => OK").await;
    assert_refused(import(&proxy, "compare").await, "--replace");
    import(&proxy, &replace).await.unwrap();
    play(&mut connect(&proxy).await, "DBSIZE => 8").await;
    wait::until_true("the file is removed", TIMEOUT, async || spooled(&cluster).is_empty()).await;
    let copies = info_field(old, "INFO stats", "sync_full").await.unwrap();
    assert!(import(&proxy, &replace).await.unwrap().contains("keys are equal"));
    assert_eq!(info_field(old, "INFO stats", "sync_full").await.unwrap(), copies);
}
