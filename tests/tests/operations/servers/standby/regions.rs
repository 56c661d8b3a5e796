//! Tests that two regions never both take writes while they reach each other, and that an origin remembers its standby.

use miraft_tests::{
    cluster::metrics::http_get,
    copy_directory,
    hosts::Hosts,
    real_redis::RealRedis,
    resp::{Connection, Value as Reply, encode, play, run, send_all},
    wait,
};
use prost::Message as _;
use proto::v1::{Greeting, RegionRoute, StandbyRead, region::Relation};

use super::{Region, TIMEOUT, assert_refused, command, said};
use crate::servers::support::{ask, expect, logs, until_doctor_says, until_healthy, until_logged};

const FENCED: &str =
    "READONLY You can't write against a read only replica. The standby of this cluster has been promoted";

/// Returns an origin with the key `order`, and its standby.
async fn pair(east: Vec<(&'static str, String)>, west: Vec<(&'static str, String)>) -> (Region, Region) {
    let (east, west) =
        tokio::join!(Region::start_with(Hosts::new(1), 1, east), Region::start_with(Hosts::new(1), 1, west));
    play(&mut east.hosts.client(1).await, "INCR order => 1").await;
    west.follow(&east).await;
    (east, west)
}

/// Returns the option with which a cluster connects to no other.
fn calls_nobody() -> (&'static str, String) {
    ("MIRAFT_PROXY_IMPORT_FROM", "nobody".to_owned())
}

/// Starts a region, and writes to it from its first moment until it is fenced. No write may succeed, and no master be named.
async fn start_until_fenced(region: &mut Region) {
    region.start_all();
    wait::until("it is fenced", TIMEOUT, async || {
        let mut client = Connection::open(&region.at(1)).await.map_err(|error| error.to_string())?;
        let commands = ["INCR order", "SENTINEL MASTERS", "ROLE"].map(|it| encode(it.split(' ')));
        let replies = client.pipeline(&commands).await.map_err(|error| error.to_string())?;
        let shown = Vec::from_iter(replies.iter().map(Reply::to_string)).join("; ");
        assert!(
            replies[0].error().is_some() && !shown.contains("master"),
            "{shown}\n{}",
            logs(&region.hosts)
        );
        if shown.contains(FENCED) { Ok(()) } else { Err(format!("{shown}\n{}", logs(&region.hosts))) }
    })
    .await;
}

/// Waits until `miraft standby status` says these words, whatever its exit status.
async fn until_status(region: &Region, words: &str) {
    wait::until(words, TIMEOUT, async || match region.standby("status").await {
        Ok(said) | Err(said) if said.contains(words) => Ok(()),
        said => Err(format!("{said:?}\n{}", logs(&region.hosts))),
    })
    .await;
}

async fn until_metric(region: &Region, name: &str, least: f64) {
    wait::until(name, TIMEOUT, async || {
        let metrics = http_get(&format!("{}:8080", region.hosts.address(1)), "/metrics").await.unwrap();
        let line = metrics.lines().find(|line| line.starts_with(name));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        if value >= Some(least) { Ok(()) } else { Err(format!("{line:?}")) }
    })
    .await;
}

// covers: R15
#[tokio::test]
async fn a_promoted_cluster_fences_its_origin_through_restarts() {
    let (mut east, mut west) = pair(vec![calls_nobody()], Vec::new()).await;
    east.kill_all();
    let promoted = west.standby("promote --yes").await.unwrap();
    assert!(!promoted.contains("still answers") && promoted.contains("is not fenced yet"), "{promoted}");
    until_doctor_says(&west.hosts, 1, &["is not fenced yet", "miraft standby forget"]).await;
    west.kill_all();
    west.start_all();
    play(&mut west.hosts.client(1).await, "INCR order => 2").await;
    start_until_fenced(&mut east).await;
    until_status(&west, "is fenced").await;

    // The fence needs neither the other cluster nor the process that has received it.
    west.kill_all();
    east.kill_all();
    start_until_fenced(&mut east).await;
    let mut at_east = east.hosts.client(1).await;
    play(&mut at_east, "GET order => 1").await;
    let changes =
        ["FLUSHALL", "ACL SETUSER own", "CONFIG SET requirepass own", "FUNCTION DELETE own", "BLPOP jobs 0"];
    expect(&mut at_east, &changes.map(|command| (command, FENCED))).await;
    expect(&mut at_east, &[("ROLE", "slave"), ("REPLICAOF NO ONE", "ERR the standby")]).await;
    assert!(east.standby("promote --yes").await.unwrap_err().contains("is fenced"));
    until_doctor_says(&east.hosts, 1, &["is fenced and refuses writes", "--replace"]).await;
    until_metric(&east, "miraft_cluster_fenced{", 1.0).await;
    for change in
        ["cluster grow --groups 2 --drop-replicas --yes", "cluster namespaces add big --drop-replicas"]
    {
        assert!(ask(&east.hosts, 1, change).unwrap_err().contains("is fenced"), "{change}");
    }

    west.start_all();
    west.hosts.client(1).await;
    let refusal = west.standby(&format!("follow {} --replace --yes", east.url())).await.unwrap_err();
    assert!(refusal.contains("takes no writes"), "{refusal}");
}

async fn until_console_shows(region: &Region, words: &[&str]) {
    wait::until("the console shows it", TIMEOUT, async || {
        let page = http_get(&format!("{}:8080", region.hosts.address(1)), "/").await.unwrap();
        if words.iter().all(|words| page.contains(words)) { Ok(()) } else { Err(page) }
    })
    .await;
}

#[tokio::test]
async fn the_console_names_the_role_and_who_has_changed_it() {
    let (east, mut west) = pair(Vec::new(), Vec::new()).await;
    let own = format!("Cluster <b>{} (", west.hosts.address(1));
    until_console_shows(&west, &[&own, "standby of redis://", "All up"]).await;
    west.standby("switch").await.unwrap();
    play(&mut west.hosts.client(1).await, "FLUSHALL => OK").await;
    let events = ["default at 127.", "has switched the writes to this cluster", "has run FLUSHALL"];
    until_console_shows(&west, &[&events[..], &["origin of the standby redis://"]].concat()).await;
    until_console_shows(&east, &["has switched the writes to the standby"]).await;
    west.kill_all();
    until_console_shows(&east, &["Needs attention"]).await;
    east.standby("promote --yes").await.unwrap();
    until_console_shows(&east, &["has promoted this cluster"]).await;
}

#[tokio::test]
async fn an_origin_on_disks_from_before_a_switch_is_fenced() {
    let (mut east, west) = pair(Vec::new(), Vec::new()).await;
    let (disk, older) = (east.hosts.data_dir(1), east.hosts.dir().join("older"));
    east.hosts.stop(1).await;
    copy_directory(&disk, &older);
    east.start_all();
    east.until_reply(1, "INCR order", "2").await;
    west.until_reply(1, "GET order", "2").await;
    west.standby("switch").await.unwrap();
    east.kill_all();
    std::fs::remove_dir_all(&disk).unwrap();
    copy_directory(&older, &disk);
    start_until_fenced(&mut east).await;
    play(&mut west.hosts.client(1).await, "INCR order => 3").await;
}

// covers: R15
#[tokio::test]
async fn an_origin_that_starts_asks_its_standby_and_can_follow_it() {
    let (mut east, mut west) = pair(Vec::new(), Vec::new()).await;
    east.kill_all();
    west.kill_all();
    west.variables.push(calls_nobody());
    west.start_all();
    play(&mut west.hosts.client(1).await, "REPLICAOF NO ONE => OK\nINCR order => 2").await;
    start_until_fenced(&mut east).await;
    play(&mut east.hosts.client(1).await, "GET order => 1").await;

    west.kill_all();
    west.variables.clear();
    west.start_all();
    west.hosts.client(1).await;
    east.standby(&format!("follow {} --replace --yes", west.url())).await.unwrap();
    until_status(&west, "follows").await;
    east.standby("switch").await.unwrap();
    play(&mut east.hosts.client(1).await, "INCR order => 3").await;
    west.until_reply(1, "GET order", "3").await;
    tokio::join!(until_healthy(&east.hosts, 1), until_healthy(&west.hosts, 1));
}

// covers: R15
#[tokio::test]
async fn a_running_origin_is_fenced_first_and_takes_writes_again_only_on_request() {
    let (east, west) = pair(Vec::new(), Vec::new()).await;
    let (mut at_east, mut subscriber) = (east.hosts.client(1).await, east.hosts.client(1).await);
    run(&mut subscriber, "SUBSCRIBE news").await;
    let mut worker = east.hosts.client(1).await;
    worker.write(&encode(["BLPOP", "jobs", "0"])).await.unwrap();
    let promoted = west.standby("promote --yes").await.unwrap();
    assert!(promoted.contains("still answers") && promoted.contains("is fenced"), "{promoted}");
    expect(&mut at_east, &[("INCR order", FENCED)]).await;
    assert_eq!(worker.read().await.unwrap().error().map(|error| error.starts_with(FENCED)), Some(true));
    subscriber.closed().await.unwrap();

    assert!(east.standby("forget").await.unwrap_err().contains("takes writes again beside"));
    expect(&mut at_east, &[("INCR order", FENCED)]).await;
    east.standby("forget --yes").await.unwrap();
    for region in [&east, &west] {
        region.until_reply(1, "ACL USERS", "[default]").await;
        play(&mut region.hosts.client(1).await, "INCR order => 2").await;
        until_healthy(&region.hosts, 1).await;
    }
}

#[tokio::test]
async fn a_cluster_that_has_only_its_own_data_fences_nobody() {
    let small = vec![("MIRAFT_PROXY_SPOOL_BYTES", (1 << 20).to_string())];
    let (east, west) = tokio::join!(Region::start(1), Region::start_with(Hosts::new(1), 1, small));
    play(&mut east.hosts.client(1).await, "SETRANGE large 3000000 x => 3000001").await;
    play(&mut west.hosts.client(1).await, "SET own 1 => OK").await;
    west.standby(&format!("follow {} --replace --yes", east.url())).await.unwrap_err();
    assert_refused(west.standby("promote --yes").await, "only its own earlier data");
    play(&mut west.hosts.client(1).await, "REPLICAOF NO ONE => OK\nINCR own => 2").await;
    east.until_reply(1, "ACL USERS", "[default]").await;
    play(&mut east.hosts.client(1).await, "INCR order => 1").await;
}

#[tokio::test]
async fn a_standby_that_ends_during_a_second_copy_fences_nobody() {
    let (east, west) = pair(Vec::new(), Vec::new()).await;
    let mut at_east = east.hosts.client(1).await;
    send_all(&mut at_east, (0..20_000).map(|number| format!("SET key{number} {number}"))).await;
    let mut at_west = west.hosts.client(1).await;
    let follow = format!("follow {} --replace --yes", east.url());
    let end_it = async {
        while !run(&mut at_west, "GET order").await.contains("`miraft standby status`") {}
        play(&mut at_west, "REPLICAOF NO ONE => OK\nDBSIZE => 0").await;
    };
    let (_, ended) = tokio::join!(west.standby(&follow), tokio::time::timeout(TIMEOUT, end_it));
    ended.unwrap();
    east.until_reply(1, "ACL USERS", "[default]").await;
    play(&mut at_east, "INCR order => 2").await;
}

#[tokio::test]
async fn a_fence_ends_with_the_data_that_it_was_meant_for() {
    let ((east, mut west), north) = tokio::join!(pair(Vec::new(), Vec::new()), Region::start(1));
    west.standby("promote --yes").await.unwrap();
    west.kill_all();
    east.standby(&format!("follow {} --replace --yes", north.url())).await.unwrap();
    east.standby("switch").await.unwrap();
    play(&mut east.hosts.client(1).await, "INCR order => 1").await;
}

// covers: R15
#[tokio::test]
async fn an_origin_gets_no_second_standby() {
    let ((east, mut west), north) = tokio::join!(pair(Vec::new(), Vec::new()), Region::start(1));
    west.follow(&east).await;
    west.kill_all();
    let users = run(&mut east.hosts.client(1).await, "ACL USERS").await;
    let forget = format!("`miraft standby forget redis://{}:", west.hosts.address(1));
    assert_refused(north.standby(&format!("follow {}", east.url())).await, &forget);
    // A switch back would give this origin its standby and the other cluster.
    assert_refused(east.standby(&format!("follow {} --replace --yes", north.url())).await, &forget);
    play(&mut north.hosts.client(1).await, "SET own 1 => OK\nDEL own => 1\nACL USERS => [default]").await;
    play(&mut east.hosts.client(1).await, &format!("INCR order => 2\nACL USERS => {users}")).await;

    east.standby("forget --yes").await.unwrap();
    north.follow(&east).await;
}

// covers: R15
#[tokio::test]
async fn of_two_standbys_that_are_attached_at_once_one_stays() {
    let (east, west, north) = tokio::join!(Region::start(1), Region::start(1), Region::start(1));
    let follow = format!("follow {}", east.url());
    let results = <[_; 2]>::from(tokio::join!(west.standby(&follow), north.standby(&follow)));
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1, "{results:?}");
    let mut client = east.hosts.client(1).await;
    wait::until_true("one standby can log in", TIMEOUT, async || {
        run(&mut client, "ACL USERS").await.matches("miraft-standby-").count() == 1
    })
    .await;
}

fn id_of(region: &Region) -> String {
    ask(&region.hosts, 1, "status").unwrap()["summary"]["cluster_id"].as_str().unwrap().to_owned()
}

/// Returns the argument of MIRAFT.STANDBY by which a cluster at this URL names its relation to one that has never switched.
fn greeting(sender_id: &str, url: String, receiver: &Region, relation: Relation) -> Vec<u8> {
    let greeting = Greeting {
        sender_id: sender_id.to_owned(),
        receiver_id: id_of(receiver),
        relation: relation.into(),
        receiver_attempt: Some(0),
        route: Some(RegionRoute { url, ..RegionRoute::default() }),
        ..Greeting::default()
    };
    StandbyRead { greeting: Some(greeting), ..StandbyRead::default() }.encode_to_vec()
}

#[tokio::test]
async fn a_second_standby_of_an_earlier_version_is_reported_and_fences_the_origin() {
    let (east, west) = pair(vec![calls_nobody()], Vec::new()).await;
    let mut other = east.hosts.client(1).await;
    let login =
        "ACL SETUSER miraft-standby-other on >other ~* +@all => OK\nAUTH miraft-standby-other other => OK";
    play(&mut other, login).await;
    let mut greet = async |relation| {
        let read = greeting("other", west.url(), &east, relation);
        assert_eq!(other.call([&b"MIRAFT.STANDBY"[..], &read]).await.unwrap().first_error(), None);
    };
    greet(Relation::Origin).await;
    until_doctor_says(&east.hosts, 1, &["several standbys", "miraft standby forget"]).await;
    west.follow(&east).await;
    greet(Relation::EarlierOrigin).await;
    assert_refused(west.standby("switch").await, "has been promoted, and takes the writes");
    expect(&mut west.hosts.client(1).await, &[("INCR order", "READONLY")]).await;
}

// covers: R15
#[tokio::test]
async fn no_move_of_slots_makes_a_promoted_cluster_forget_its_origin() {
    let (mut east, west) = pair(vec![calls_nobody()], Vec::new()).await;
    east.kill_all();
    west.standby("promote --yes").await.unwrap();
    let change = async |words: &str| {
        wait::until(words, TIMEOUT, async || ask(&west.hosts, 1, &format!("cluster {words}"))).await
    };
    change("grow --groups 2 --yes").await;
    let groups = change("groups").await;
    let newest = groups["groups"].as_array().unwrap().iter().filter_map(|it| it["id"].as_u64()).max();
    let all = format!("cluster move 0-16383 {} --force --yes", newest.unwrap());
    let refusal = ask(&west.hosts, 1, &all).unwrap_err();
    assert!(refusal.contains(&format!("stop fencing the earlier origin {}", east.url())), "{refusal}");
    change("shrink --groups 1 --yes").await;

    east.start_all();
    until_status(&east, "is fenced").await;
    play(&mut west.hosts.client(1).await, "INCR order => 2").await;
}

/// Returns a lost origin, its promoted standby, and the standby of that one.
async fn chain() -> (Region, Region, Region) {
    let ((mut east, west), north) = tokio::join!(pair(vec![calls_nobody()], Vec::new()), Region::start(1));
    east.kill_all();
    west.standby("promote --yes").await.unwrap();
    north.follow(&west).await;
    (east, west, north)
}

// covers: R15
#[tokio::test]
async fn a_second_promotion_fences_both_earlier_origins() {
    let (mut east, mut west, north) = chain().await;
    west.kill_all();
    let promoted = north.standby("promote --yes").await.unwrap();
    assert_eq!(promoted.matches("is not fenced yet").count(), 2, "{promoted}");
    play(&mut north.hosts.client(1).await, "INCR order => 2").await;
    start_until_fenced(&mut east).await;
    start_until_fenced(&mut west).await;
    until_status(&north, &format!("the earlier origin {} is fenced", east.url())).await;

    // Both have called the first origin through one link, and so one command lets it go.
    east.standby("forget --yes").await.unwrap();
    east.until_reply(1, "ACL USERS", "[default]").await;
    play(&mut east.hosts.client(1).await, "INCR order => 2").await;
}

// covers: R15
#[tokio::test]
async fn an_earlier_origin_does_not_fence_the_one_before_it_once_that_has_new_data() {
    let (mut east, mut west, mut north) = chain().await;
    west.kill_all();
    north.standby("promote --yes").await.unwrap();
    east.variables.clear();
    start_until_fenced(&mut east).await;
    east.standby(&format!("follow {} --replace --yes", north.url())).await.unwrap();
    let status = east.standby("status").await.unwrap_or_else(|said| said);
    assert!(!status.contains("the cluster is fenced"), "{status}");
    east.standby("switch").await.unwrap();

    // Only the first origin can tell the second one now, and each takes the other for its earlier origin.
    north.kill_all();
    start_until_fenced(&mut west).await;
    until_status(&east, &format!("the earlier origin {} is fenced", west.url())).await;
    play(&mut east.hosts.client(1).await, "INCR order => 2").await;
    let status = west.standby("status").await.unwrap_or_else(|said| said);
    assert!(!status.contains("earlier origin"), "{status}");
    let said = east.standby(&format!("forget {} --yes", west.url())).await.unwrap();
    assert!(said.contains("stays fenced") && !said.contains("there too"), "{said}");
}

// covers: R15
#[tokio::test]
async fn a_switch_hands_an_unfenced_origin_on() {
    let (mut east, mut west, north) = chain().await;
    north.standby("switch").await.unwrap();
    west.kill_all();
    start_until_fenced(&mut east).await;

    east.kill_all();
    east.variables.clear();
    start_until_fenced(&mut east).await;
    north.standby(&format!("forget redis://{} --yes", west.hosts.plain(1))).await.unwrap();
    east.standby(&format!("follow {} --replace --yes", north.url())).await.unwrap();
    east.standby("switch").await.unwrap();
    play(&mut east.hosts.client(1).await, "INCR order => 2").await;
    north.until_reply(1, "GET order", "2").await;

    // The forgotten cluster still has the login of the first link.
    assert_eq!(run(&mut east.hosts.client(1).await, "ACL USERS").await.matches("miraft-standby-").count(), 1);
    west.start_all();
    until_logged(&west.hosts, 1, "refuses the login of the user").await;
    play(&mut east.hosts.client(1).await, "INCR order => 3").await;
}

#[tokio::test]
async fn a_lost_origin_is_forgotten_before_the_new_one_at_its_address() {
    let (mut east, west) = pair(Vec::new(), Vec::new()).await;
    east.kill_all();
    west.standby("promote --yes").await.unwrap();
    std::fs::remove_dir_all(east.hosts.data_dir(1)).unwrap();
    east.start_all();
    east.hosts.client(1).await;
    east.follow(&west).await;
    until_status(&east, "is not fenced yet").await;
    let forget = format!("forget {} --yes", east.url());
    assert_refused(east.standby(&forget).await, &format!("run this command at {}", west.url()));
    west.standby(&forget).await.unwrap();
    until_healthy(&east.hosts, 1).await;
    east.standby("switch").await.unwrap();
    play(&mut east.hosts.client(1).await, "INCR order => 2").await;
    west.until_reply(1, "GET order", "2").await;
    until_healthy(&west.hosts, 1).await;
}

#[tokio::test]
async fn no_user_of_an_earlier_link_outlasts_a_parting() {
    let (east, west) = pair(Vec::new(), Vec::new()).await;
    west.standby("promote --yes").await.unwrap();
    east.standby(&format!("follow {} --replace --yes", west.url())).await.unwrap();
    east.standby("forget --yes").await.unwrap();
    for region in [east, west] {
        region.until_reply(1, "ACL USERS", "[default]").await;
    }
}

#[tokio::test]
async fn a_fenced_cluster_gives_no_writes_back_to_its_redis() {
    let redis = RealRedis::start(&["--repl-diskless-sync-delay", "0"]);
    let (east, west, redis) = tokio::join!(Region::start(1), Region::start(1), redis);
    let import =
        async |words: &str| said(command(&format!("import {words} --to {}", east.hosts.plain(1)))).await;
    import(&format!("redis://{}", redis.address)).await.unwrap();
    import("cutover").await.unwrap();
    west.follow(&east).await;
    west.standby("promote --yes").await.unwrap();
    assert_refused(import("revert").await, "has been promoted");
    expect(&mut Connection::open(&redis.address).await.unwrap(), &[("SET a 1", "READONLY")]).await;
}

#[tokio::test]
async fn a_standby_that_forgets_its_origin_fences_nobody() {
    let (east, west) = pair(Vec::new(), Vec::new()).await;
    assert!(west.standby("forget redis://north:6379 --yes").await.unwrap_err().contains(&east.url()));
    west.standby("forget --yes").await.unwrap();
    for region in [&east, &west] {
        region.until_reply(1, "ACL USERS", "[default]").await;
        play(&mut region.hosts.client(1).await, "INCR order => 2").await;
    }
    assert!(west.standby("forget --yes").await.unwrap().contains("remembers no other"));
    west.standby(&format!("follow {} --replace --yes", east.url())).await.unwrap();
    until_status(&east, "follows").await;
}

#[tokio::test]
async fn an_origin_misses_a_dead_standby_and_does_not_cut_it_off_unnamed() {
    let (mut east, mut west) = pair(Vec::new(), Vec::new()).await;
    west.kill_all();
    east.kill_all();
    east.start_all();
    east.until_reply(1, "SET started 1", "OK").await;
    let name = format!("redis://{}:", west.hosts.address(1));
    until_doctor_says(&east.hosts, 1, &[&name, "has not followed for"]).await;
    until_metric(&east, "miraft_cluster_standby_unseen_seconds{", 10.0).await;
    let remembered = &ask(&east.hosts, 1, "status").unwrap()["summary"]["regions"][0];
    assert_eq!((&remembered["relation"], &remembered["ok"]), (&"standby".into(), &false.into()));
    for change in ["cluster grow --groups 2 --yes", "cluster split 1 --yes", "cluster namespaces add big"] {
        let refusal = ask(&east.hosts, 1, change).unwrap_err();
        assert!(refusal.contains(&name) && refusal.contains("--drop-replicas"), "{refusal}");
    }

    east.standby("forget --yes").await.unwrap();
    until_healthy(&east.hosts, 1).await;
    west.start_all();
    west.until_problem("refuses the login").await;
    assert!(west.standby("promote --yes").await.unwrap().contains("is not fenced yet"));
    west.standby("forget --yes").await.unwrap();
    play(&mut east.hosts.client(1).await, "INCR order => 2").await;
}

#[tokio::test]
async fn only_the_user_of_a_standby_speaks_for_it() {
    let (east, west) = pair(Vec::new(), Vec::new()).await;
    let read = greeting(&id_of(&west), west.url(), &east, Relation::EarlierOrigin);
    let mut client = east.hosts.client(1).await;
    play(&mut client, "ACL SETUSER miraft-standby-other on >other ~* +@all => OK").await;
    for login in ["AUTH default any", "AUTH miraft-standby-other other"] {
        run(&mut client, login).await;
        let reply = client.call([&b"MIRAFT.STANDBY"[..], &read]).await.unwrap();
        assert!(reply.error().is_some_and(|error| error.starts_with("NOPERM only the user")), "{reply}");
    }
    play(&mut client, "INCR order => 2").await;
}
