//! Function libraries are copied, compared and protected like keys.

use miraft_tests::{
    cluster::{TestCluster, one_server},
    real_redis::RealRedis,
    resp::{Connection, play, run},
};

use super::{
    assert_refused, await_problem, await_reply, connect, import, importing, origin, skipped::REFUSAL,
};

/// Loads a library whose one function returns the library's name.
async fn load(client: &mut Connection, name: &str, function: &str) -> String {
    let code =
        format!("#!lua name={name}\nredis.register_function('{function}', function() return '{name}' end)");
    client.call(["FUNCTION", "LOAD", "REPLACE", &code]).await.unwrap().to_string()
}

/// Imports the libraries `first` and `gone` into a cluster that has the library `own`.
async fn copied(verb: &str, options: &str) -> (RealRedis, TestCluster) {
    let redis = origin("", &[]).await.unwrap();
    let cluster = TestCluster::start_with(|config| importing(one_server(config))).await;
    let old = &mut connect(&redis.address).await;
    load(old, "first", "f").await;
    load(old, "gone", "g").await;
    load(&mut connect(&cluster.plain()).await, "own", "o").await;
    import(&cluster.plain(), &format!("{verb}redis://{}{options}", redis.address)).await.unwrap();
    (redis, cluster)
}

#[tokio::test]
async fn a_second_copy_replaces_only_the_imported_libraries() {
    for verb in ["", "scan "] {
        let (mut redis, cluster) = copied(verb, "").await;
        let proxy = cluster.plain();
        play(&mut connect(&redis.address).await, "SET k v => OK").await;
        import(&proxy, "compare").await.unwrap();
        redis.restart(false).await;
        await_problem(&proxy, "--replace").await;
        load(&mut connect(&redis.address).await, "second", "f").await;
        import(&proxy, &format!("{verb}redis://{} --replace", redis.address)).await.unwrap();
        import(&proxy, "compare").await.unwrap();
        import(&proxy, "close --yes").await.unwrap();
        let script = "FCALL f 0 => second\nFCALL o 0 => own\nFUNCTION LIST LIBRARYNAME gone => []";
        play(&mut connect(&proxy).await, script).await;
    }
}

#[tokio::test]
async fn clients_cannot_change_libraries_and_a_difference_stops_the_cut_over() {
    let (redis, cluster) = copied("", "").await;
    let proxy = cluster.plain();
    let new = &mut connect(&proxy).await;
    assert_eq!(load(new, "first", "f").await, "first");
    assert!(load(new, "first", "other").await.contains("READONLY"));
    for command in ["FUNCTION FLUSH", "FUNCTION DELETE first"] {
        assert!(run(new, command).await.contains("READONLY"), "{command}");
    }
    play(&mut connect(&proxy).await, "MIRAFT.IMPORT INSPECT => OK\nFUNCTION DELETE gone => OK").await;
    assert_refused(import(&proxy, "compare").await, "function library gone");
    assert_refused(import(&proxy, "cutover").await, "function libraries gone");
    play(&mut connect(&redis.address).await, "FUNCTION FLUSH => OK").await;
    import(&proxy, "cutover").await.unwrap();
    play(new, "FCALL o 0 => own\nFUNCTION LIST LIBRARYNAME first => []").await;
    assert!(import(&proxy, "revert").await.unwrap().contains("function libraries own"));
    assert!(load(new, "late", "l").await.contains("READONLY"));
}

#[tokio::test]
async fn a_library_of_the_cluster_gives_way_only_when_it_is_deleted() {
    let (redis, cluster) = copied("", "").await;
    let proxy = cluster.plain();
    load(&mut connect(&redis.address).await, "rival", "o").await;
    await_problem(&proxy, "FUNCTION DELETE own").await;
    let new = &mut connect(&proxy).await;
    play(new, "FUNCTION DELETE own => OK").await;
    import(&proxy, &format!("redis://{}", redis.address)).await.unwrap();
    await_reply(new, "FUNCTION LIST", "rival").await;
}

#[tokio::test]
async fn clients_load_libraries_if_those_of_the_origin_are_skipped_and_never_replace_those() {
    let (_redis, cluster) = copied("", " --skip function").await;
    let new = &mut connect(&cluster.plain()).await;
    assert_eq!(load(new, "first", "ported").await, "first");
    import(&cluster.plain(), "cutover").await.unwrap();
    // From here on, a change would reach the origin's libraries.
    assert_eq!(load(new, "first", "ported").await, "first");
    for (library, function) in [("first", "changed"), ("gone", "new"), ("new", "G")] {
        assert!(load(new, library, function).await.contains(REFUSAL), "{library}");
    }
    for command in ["FUNCTION DELETE first", "FUNCTION FLUSH"] {
        assert!(run(new, command).await.contains(REFUSAL), "{command}");
    }
    play(new, "FUNCTION DELETE own => OK\nFLUSHALL => OK").await;
}

#[tokio::test]
async fn the_way_back_touches_only_the_libraries_that_change() {
    for verb in ["", "scan "] {
        let (redis, cluster) = copied(verb, " --skip function").await;
        let proxy = cluster.plain();
        import(&proxy, "cutover --writers-stopped").await.unwrap();
        let new = &mut connect(&proxy).await;
        load(new, "brief", "b").await;
        // The origin has `brief`, and has never had `own`.
        play(new, "FUNCTION FLUSH => OK").await;
        load(new, "late", "k").await;
        load(new, "late", "l").await;
        import(&proxy, "revert").await.unwrap();
        let script = "FCALL f 0 => first\nFCALL g 0 => gone\nFCALL l 0 => late\n\
                      FUNCTION LIST LIBRARYNAME brief => []\nFUNCTION LIST LIBRARYNAME own => []";
        play(&mut connect(&redis.address).await, script).await;
    }
}

#[tokio::test]
async fn unchecked_libraries_are_named_and_do_not_stop_the_cut_over() {
    let (redis, cluster) = copied("", "").await;
    play(&mut connect(&redis.address).await, "ACL SETUSER default -function|dump => OK").await;
    for step in ["compare", "cutover"] {
        assert!(import(&cluster.plain(), step).await.unwrap().contains("were not checked"), "{step}");
    }
}
