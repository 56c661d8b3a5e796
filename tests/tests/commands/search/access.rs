//! Tests that an index shows a user no key that the user may not read.

use super::*;

#[tokio::test]
async fn a_user_needs_all_keys_that_an_index_covers() {
    let cluster = TestCluster::start_with(one_server).await;
    let (mut admin, mut user) = (cluster.connect().await, cluster.connect().await);
    let users = [
        "ACL SETUSER reader on nopass %R~doc:* ~own:* +@all",
        "ACL SETUSER plain on nopass ~* +@all -@search",
    ];
    let indexes = [CREATE, "FT.CREATE all SCHEMA n NUMERIC", "FT.ALIASADD every all"];
    send_all(&mut admin, users.into_iter().chain(indexes).map(str::to_owned)).await;
    fill(&mut admin, 3).await;
    let cursor = admin.run("FT.AGGREGATE all * WITHCURSOR COUNT 1").await.unwrap().items()[1].int().unwrap();
    let denied = "-NOPERM No permissions to access a key";
    play(
        &mut user,
        &format!(
            "AUTH reader x => OK
             FT.SEARCH idx * LIMIT 0 0 => [3]
             FT.SEARCH all * LIMIT 0 0 => {denied}
             FT.AGGREGATE every * => {denied}
             FT.AGGREGATE all * SORTBY 1 @unknown => {denied}
             FT.INFO all => {denied}
             FT.CURSOR READ all {cursor} => -Cursor not found
             FT.CREATE wide PREFIX 2 own: d SCHEMA n NUMERIC => {denied}
             FT.CREATE own PREFIX 1 own:x SCHEMA n NUMERIC => OK
             FT.ALIASUPDATE every own => {denied}
             FT.ALIASADD new own => OK
             FT.ALTER all SCHEMA ADD t TAG => {denied}
             FT.DROPINDEX every => {denied}
             FT.DROPINDEX idx => {denied}
             FT.ALTER idx SCHEMA ADD t TAG => {denied}
             FT.DROPINDEX own DD => OK
             FT._LIST => [all idx]
             MULTI => OK
             FT.SEARCH all * => {denied}
             DISCARD => OK"
        ),
    )
    .await;
    let own = user.run("FT.AGGREGATE idx * WITHCURSOR COUNT 1").await.unwrap().items()[1].int().unwrap();
    play(&mut user, &format!("FT.CURSOR READ idx {own} => [[3 []] {own}]")).await;
    play(&mut admin, "ACL SETUSER reader resetkeys => OK").await;
    play(&mut user, &format!("FT.CURSOR READ idx {own} => -Cursor not found")).await;
    let script = run(&mut user, "EVAL return(redis.call('FT.SEARCH','all','*')) 0").await;
    assert!(script.contains("ACL failure in script"), "{script}");
    play(&mut user, "AUTH plain x => OK\n FT._LIST => -NOPERM User plain has no permissions to run the 'ft._list' command").await;
    assert!(run(&mut admin, "ACL LOG").await.contains("reason key context toplevel object all"));
}
