//! Search indexes and vector sets move with their keys. No other server here has search, so the origin of indexes is a Miraft.

use miraft_tests::{
    cluster::{TestCluster, one_server, three_groups},
    resp::{play, run, send_all},
};

use super::{assert_equal, assert_refused, await_reply, connect, import, importing, origin};

const CREATE: &str =
    "FT.CREATE idx PREFIX 1 doc: SCHEMA n NUMERIC v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";

/// Returns an origin, and a cluster of three groups that imports its changing indexes by this method.
async fn import_indexes(method: &str) -> (TestCluster, TestCluster) {
    let layout = |config| importing(three_groups(one_server(config)));
    let (from, to) = tokio::join!(TestCluster::start_with(one_server), TestCluster::start_with(layout));
    let (proxy, old, new) = (to.plain(), &mut from.connect().await, &mut to.connect().await);
    send_all(old, (0..500).map(|at| format!("HSET doc:{at} n {at} v x"))).await;
    play(old, &format!("{CREATE} => OK\nFT.ALIASADD current idx => OK\nFT.CREATE gone SCHEMA t TAG => OK"))
        .await;
    play(old, "VADD set VALUES 2 1 2 a => 1").await;
    let start = format!("{method}redis://{}", from.plain());
    play(new, "FT.CREATE own SCHEMA t TAG => OK").await;
    assert_refused(import(&proxy, &start).await, "the cluster's index own");
    play(new, "FT.DROPINDEX own => OK").await;
    import(&proxy, &start).await.unwrap();

    play(old, "FT.DROPINDEX gone => OK\nFT.ALTER idx SCHEMA ADD t TAG => OK\nHSET doc:7 t x => 1").await;
    play(
        old,
        "FT.CREATE later SCHEMA n TAG => OK\nFT.ALIASUPDATE latest later => OK\nVADD set VALUES 2 2 1 b => 1",
    )
    .await;
    let report = import(&proxy, "compare").await.unwrap();
    assert!(report.contains("keys are equal") && !report.contains("lacks"), "{report}");
    (from, to)
}

async fn assert_has_indexes(cluster: &TestCluster) {
    let new = &mut cluster.connect().await;
    await_reply(new, "FT.SEARCH current @t:{x} NOCONTENT", "doc:7").await;
    await_reply(new, "FT.SEARCH latest * LIMIT 0 0", "500").await;
    play(new, "FT._LIST => [idx later]\nVSIM set ELE b => [b a]").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_are_followed_into_three_groups() {
    let (_from, to) = import_indexes("").await;
    assert_has_indexes(&to).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_are_scanned_into_three_groups_and_come_back() {
    let (from, to) = import_indexes("scan ").await;
    let (proxy, old, new) = (to.plain(), &mut from.connect().await, &mut to.connect().await);
    import(&proxy, "cutover --writers-stopped").await.unwrap();
    assert_has_indexes(&to).await;
    play(new, "FT.CREATE newest PREFIX 1 new: SCHEMA t TAG => OK\nHSET new:1 t y => 1").await;
    await_reply(old, "FT.SEARCH newest @t:{y}", "new:1").await;

    // A change that the origin already has, as after a restart of the job, does not hold up later ones.
    play(old, "FT.ALTER newest SCHEMA ADD w TAG => OK").await;
    import(&proxy, "back --replace").await.unwrap();
    play(new, "FT.ALTER newest SCHEMA ADD w TAG => OK\nHSET new:2 w y => 1").await;
    await_reply(old, "FT.SEARCH newest @w:{y}", "new:2").await;

    // A full copy back has the definitions too.
    play(old, "FT.DROPINDEX idx => OK").await;
    // The job may notice the write before the comparison does.
    let refusal = import(&proxy, "compare").await.unwrap_err();
    assert!(refusal.contains("lacks the index idx") || refusal.contains("has taken 1 writes"), "{refusal}");
    import(&proxy, "back --replace").await.unwrap();
    await_reply(old, "FT.SEARCH current @t:{x}", "doc:7").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_vector_set_of_redis_moves_and_an_origin_without_search_gets_no_index() {
    let Some(redis) = origin("MIRAFT_RECENT_REDIS", &[]).await else { return };
    let cluster = TestCluster::start_with(|config| importing(one_server(config))).await;
    let (proxy, old, new) =
        (cluster.plain(), &mut connect(&redis.address).await, &mut cluster.connect().await);
    send_all(
        old,
        (0..2000).map(|at| {
            format!("VADD set REDUCE 3 VALUES 4 {at} {} 5 -{} e{at} SETATTR {at}", at % 97, at % 13)
        }),
    )
    .await;
    import(&proxy, &format!("redis://{}", redis.address)).await.unwrap();
    play(old, "VREM set e0 => 1").await;
    assert_equal(&proxy, &[&redis.address], 1).await;
    import(&proxy, "cutover").await.unwrap();
    assert!(run(new, CREATE).await.contains("ft.create"));
    let payload = new.run("DUMP set").await.unwrap();
    assert_eq!(
        new.call([&b"RESTORE"[..], b"copy", b"0", payload.bytes().unwrap()]).await.unwrap().text(),
        "OK"
    );
    play(new, "COPY copy another => 1").await;
    await_reply(old, "VCARD another", "1999").await;
    assert_equal(&proxy, &[&redis.address], 1).await;
    play(old, "REPLICAOF NO ONE => OK").await;
    assert_refused(import(&proxy, "back --replace").await, "some keys are vector sets");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_that_redis_does_not_replicate_stops_the_cut_over_and_is_scanned() {
    let Some(redis) = origin("MIRAFT_RECENT_REDIS", &[]).await else { return };
    let cluster = TestCluster::start_with(|config| importing(one_server(config))).await;
    let (proxy, url, old) =
        (cluster.plain(), format!("redis://{}", redis.address), &mut connect(&redis.address).await);
    play(old, "VADD set VALUES 2 1 0 a => 1").await;
    assert!(import(&proxy, &url).await.unwrap().contains("miraft import scan"));
    play(old, "VADD set VALUES 2 0 1 a => 0").await;
    assert_refused(import(&proxy, "cutover").await, "the vector set \"set\" has changes");
    import(&proxy, &format!("scan {url} --replace")).await.unwrap();
    play(old, "VADD set VALUES 2 0 2 a => 0").await;
    import(&proxy, "cutover --writers-stopped").await.unwrap();
    play(&mut cluster.connect().await, "VEMB set a => [0 2]").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_miraft_of_several_groups_is_scanned_and_gets_its_indexes_back() {
    let (from, to) = tokio::join!(
        TestCluster::start_with(|config| three_groups(one_server(config))),
        TestCluster::start_with(|config| importing(one_server(config)))
    );
    let (proxy, old, new) = (to.plain(), &mut from.connect().await, &mut to.connect().await);
    play(old, &format!("{CREATE} => OK\nFT.ALIASADD current idx => OK\nHSET doc:1 n 1 => 1")).await;
    assert!(import(&proxy, &format!("redis://{}", from.plain())).await.unwrap().contains("by scanning"));
    import(&proxy, "cutover --writers-stopped").await.unwrap();
    import(&proxy, "back --replace").await.unwrap();
    play(new, "HSET doc:2 n 2 => 1").await;
    await_reply(old, "FT.SEARCH current @n:[2]", "doc:2").await;
    import(&proxy, "revert").await.unwrap();
}
