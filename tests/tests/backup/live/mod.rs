//! A running Redis or Valkey moves into a real cluster and back, and the change stream reports what the cluster does.

mod by_client;
mod changes;
mod checks;
mod events;
mod guards;
mod indexes;
mod libraries;
mod origins;
mod planted;
mod random;
mod refusals;
mod replicas;
mod returns;
mod second_copy;
mod skipped;
mod upgrade;

use std::{collections::BTreeMap, process::Command};

use local_cluster::{Config, Role};
use miraft_tests::{
    binary,
    cluster::TestCluster,
    real_redis::RealRedis,
    resp::{Connection, Value, encode, run},
    wait,
};
use serde_json::Value as Json;
use test_kit::TIMEOUT;

/// The options with which an origin begins a copy at once, keeps enough for a broken link, and ends short waits in time.
const ORIGIN: [&str; 6] = ["--repl-diskless-sync-delay", "0", "--repl-backlog-size", "64mb", "--hz", "500"];
/// The refusal of a switch for which a busy machine needs longer than writes are paused. The operator then repeats it.
const NOT_MET: &str = "the two sides have not met within";

/// Lets the proxies of a cluster import. Their commands outlast a slow election.
fn importing(config: Config) -> Config {
    let spool = config.dir.join("spool");
    config.option(Role::Proxy, "spool_dir", spool.display()).option(Role::Proxy, "deadline_ms", 60_000)
}

/// Starts the server that the variable names, or for an empty one the installed Redis.
async fn origin(variable: &str, options: &[&str]) -> Option<RealRedis> {
    let options = [&ORIGIN, options].concat();
    if variable.is_empty() {
        Some(RealRedis::start(&options).await)
    } else {
        RealRedis::start_named(variable, &options).await
    }
}

async fn connect(address: &str) -> Connection {
    Connection::open(address).await.unwrap()
}

/// Runs `miraft import` with these words against a proxy. Returns all that it has printed.
async fn import_with(proxy: &str, words: &str, password: &str) -> Result<String, String> {
    let mut command = Command::new(binary("miraft"));
    command
        .arg("import")
        .args(words.split(' '))
        .args(["--to", proxy])
        .env("MIRAFT_ORIGIN_PASSWORD", password);
    let mut command = tokio::process::Command::from(command);
    wait::until(words, TIMEOUT, async || {
        let output = command.output().await.unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        match output.status.success() {
            true => Ok(Ok(text)),
            false if text.contains(NOT_MET) => Err(text),
            false => Ok(Err(text)),
        }
    })
    .await
}

async fn import(proxy: &str, words: &str) -> Result<String, String> {
    import_with(proxy, words, "").await
}

async fn status(proxy: &str) -> Json {
    wait::until("the cluster shows the import", TIMEOUT, async || {
        let text = import(proxy, "status --json").await.unwrap_or_else(|text| text);
        serde_json::from_str::<Json>(&text).map_err(|error| format!("{error}: {text}"))
    })
    .await
}

/// Repeats a command until its reply has this fragment.
async fn await_reply(client: &mut Connection, command: &str, fragment: &str) {
    wait::until(fragment, TIMEOUT, async || match run(client, command).await {
        reply if reply.contains(fragment) => Ok(()),
        reply => Err(reply),
    })
    .await;
}

/// Waits until the import has stopped or stalled for a reason with this fragment.
async fn await_problem(proxy: &str, fragment: &str) {
    wait::until(fragment, TIMEOUT, async || {
        let status = status(proxy).await;
        if status["problem"].as_str().is_some_and(|text| text.contains(fragment)) {
            Ok(())
        } else {
            Err(status)
        }
    })
    .await;
}

#[track_caller]
fn assert_refused(outcome: Result<String, String>, fragment: &str) {
    let message = outcome.unwrap_err();
    assert!(message.contains(fragment), "{fragment:?} in {message}");
}

/// Kills the server that leads the group of slot 0, and starts it again once another one leads.
async fn replace_leader(cluster: &mut TestCluster) {
    let leader = cluster.leader_of("").await;
    cluster.kill(leader).unwrap();
    wait::until_true("another server leads", TIMEOUT, async || cluster.leader_of("").await != leader).await;
    cluster.restart(leader).unwrap();
    cluster.wait_ready(|_| ()).await.unwrap();
}

/// Returns every key of the first `databases` with its value and expiry time, as ordinary commands show them.
async fn contents(address: &str, databases: u8) -> BTreeMap<(u8, String), String> {
    let (client, mut all) = (&mut connect(address).await, BTreeMap::new());
    for db in 0..databases {
        assert_eq!(run(client, &format!("SELECT {db}")).await, "OK");
        let mut keys = Vec::from_iter(client.run("KEYS *").await.unwrap().items().iter().map(Value::text));
        keys.retain(|key| !key.starts_with("__miraft__"));
        for keys in keys.chunks(500) {
            let kinds =
                client.pipeline(&Vec::from_iter(keys.iter().map(|key| encode(["TYPE", key])))).await.unwrap();
            let kinds = Vec::from_iter(kinds.iter().map(Value::text));
            let read = |(key, kind): (&String, &String)| {
                let words: &[&str] = match &kind[..] {
                    "list" => &["LRANGE", key, "0", "-1"],
                    "set" => &["SMEMBERS", key],
                    "zset" => &["ZRANGE", key, "0", "-1", "WITHSCORES"],
                    "hash" => &["HGETALL", key],
                    "stream" => &["XRANGE", key, "-", "+"],
                    "array" => &["ARCOUNT", key],
                    "vectorset" => &["VRANGE", key, "-", "+"],
                    _ => &["GET", key],
                };
                [encode(words), encode(["PEXPIRETIME", key])]
            };
            let replies =
                client.pipeline(&Vec::from_iter(keys.iter().zip(&kinds).flat_map(read))).await.unwrap();
            // KEYS lists a hash whose fields have all expired until it is deleted, and nothing is deleted after a revert.
            let found =
                keys.iter().zip(&kinds).zip(replies.chunks(2)).filter(|((_, kind), _)| *kind != "none");
            for ((key, kind), pair) in found {
                all.insert((db, key.clone()), format!("{kind} {} until {}", shown(kind, &pair[0]), pair[1]));
            }
        }
    }
    all
}

fn shown(kind: &str, value: &Value) -> String {
    let mut parts: Vec<String> = match kind {
        // The servers keep other caches in a HyperLogLog.
        "string" if value.text().starts_with("HYLL") => return "HYLL".to_owned(),
        "set" => value.items().iter().map(Value::text).collect(),
        "hash" => value.items().chunks(2).map(|pair| format!("{}={}", pair[0], pair[1])).collect(),
        "zset" => value
            .items()
            .chunks(2)
            .map(|pair| format!("{}={}", pair[0], pair[1].text().parse::<f64>().unwrap() + 0.0))
            .collect(),
        _ => return value.to_string(),
    };
    parts.sort();
    parts.join(" ")
}

/// Checks that the servers of an origin together have what a proxy shows, by `compare` and by reading every key.
async fn assert_equal(proxy: &str, origins: &[&str], databases: u8) {
    wait::until("compare finds all keys equal", TIMEOUT, async || {
        let report = import(proxy, "compare")
            .await
            .inspect_err(|report| assert!(report.contains("has not copied all"), "{report}"))?;
        if report.contains("keys are equal on both sides") { Ok(()) } else { Err(report) }
    })
    .await;
    assert_same_contents(proxy, origins, databases).await;
}

async fn assert_same_contents(proxy: &str, origins: &[&str], databases: u8) {
    // Keys that are about to expire differ for a moment.
    wait::until("both sides have the same keys", TIMEOUT, async || {
        let (ours, mut theirs) = (contents(proxy, databases).await, BTreeMap::new());
        for origin in origins {
            theirs.extend(contents(origin, databases).await);
        }
        let differing = ours.keys().chain(theirs.keys()).find(|key| ours.get(key) != theirs.get(key));
        differing.map_or(Ok(()), |key| {
            Err(format!("{key:?}: here {:?}, there {:?}", ours.get(key), theirs.get(key)))
        })
    })
    .await;
}
