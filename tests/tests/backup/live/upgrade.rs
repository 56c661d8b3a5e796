//! An import that the last release has begun goes on after a rolling upgrade.

use miraft_tests::{
    cluster::{TestCluster, three_groups},
    formats::Installation,
    resp::{play, run, send_all},
    wait,
};

use super::{TIMEOUT, await_reply, connect, import, importing, origin};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the last release"]
async fn servers_with_an_open_import_are_upgraded_one_at_a_time() {
    for is_cut_over in [false, true] {
        let Some(programs) = Installation::of_last_release() else { return };
        let redis = origin("", &["--databases", "2"]).await.unwrap();
        let mut cluster = TestCluster::start_with(|config| programs.configure(importing(config))).await;
        let proxy = cluster.plain();
        let url = format!("redis://{}", redis.address);
        let old = &mut connect(&redis.address).await;
        play(old, "INCR n => 1").await;
        for step in [&url[..], "cutover"].into_iter().take(1 + usize::from(is_cut_over)) {
            let mut earlier = tokio::process::Command::new(programs.program());
            let output = earlier.args(["import", step, "--to", &proxy]).output().await.unwrap();
            assert!(output.status.success(), "{output:?}");
        }

        programs.upgrade();
        let writable = if is_cut_over { &proxy } else { &redis.address };
        for (count, id) in (2..).zip(cluster.processes()) {
            cluster.terminate(id).await.unwrap();
            cluster.restart(id).unwrap();
            cluster.wait_ready(|_| ()).await.unwrap();
            play(&mut connect(writable).await, &format!("INCR n => {count}")).await;
        }
        let is_raised = async || cluster.state().await.is_ok_and(|state| state.format == topology::FORMAT);
        wait::until_true("the format is raised", TIMEOUT, is_raised).await;

        if !is_cut_over {
            import(&proxy, &url).await.unwrap();
            import(&proxy, "cutover").await.unwrap();
        }
        assert!(run(&mut connect(&proxy).await, "MOVE n 2").await.contains("this database"));
        for command in ["FT.CREATE idx SCHEMA n NUMERIC", "VADD set VALUES 1 1 a"] {
            assert!(run(&mut connect(&proxy).await, command).await.contains("way back"), "{command}");
        }
        play(&mut connect(&proxy).await, "INCR n => 5").await;
        await_reply(&mut connect(&redis.address).await, "GET n", "5").await;
        import(&proxy, "revert").await.unwrap();
        play(&mut connect(&redis.address).await, "INCR n => 6").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the last release"]
async fn an_index_answers_while_servers_are_upgraded_one_at_a_time() {
    let Some(programs) = Installation::of_last_release() else { return };
    let mut cluster = TestCluster::start_with(|config| programs.configure(three_groups(config))).await;
    send_all(&mut cluster.connect().await, (0..1000).map(|at| format!("HSET doc:{at} n {at}"))).await;
    play(&mut cluster.connect().await, "FT.CREATE idx SCHEMA n NUMERIC => OK").await;
    programs.upgrade();
    for (count, id) in (1001..).zip(cluster.processes()) {
        cluster.terminate(id).await.unwrap();
        cluster.restart(id).unwrap();
        cluster.wait_ready(|_| ()).await.unwrap();
        let script = format!("HSET doc:{count} n 0 => 1\nFT.SEARCH idx * LIMIT 0 0 => [{count}]");
        play(&mut cluster.connect().await, &script).await;
    }
}
