//! Tests that data directories written by earlier builds open without loss and are upgraded to the current
//! format.
//!
//! `tests/formats/<format>/<commit>` contains archives of `miraft dev` directories, written by the programs of that
//! commit. `one` has one meta node, storage node and proxy. `three` has three of each and three groups, and `servers`
//! has those in three servers. The processes of the archives named `killed` were stopped by SIGKILL. `three-archive` is
//! a backup of `three`, and `backup` an encrypted one.
//!
//! `one.json` and `three.json` list commands with their expected replies. Those at the top are for the data of `make.sh`,
//! and a commit with other data in `one` and `three` has its own. `releases.txt` lists the format and commit of each
//! release.

use std::fs;

use local_cluster::{Config, LocalCluster, MemberId, Mode};
use miraft_tests::{
    cluster::{TestCluster, long_timeouts_if_quick, separate, three_groups},
    formats::{Installation, stored, unpack},
    load::{Load, Plan},
    resp::{Connection, Value},
    wait,
};
use serde::Deserialize;
use test_kit::TIMEOUT;
use topology::{FORMAT, SlotSet};

/// The first format in which commands over several groups are strict by default.
const WITH_LOANS: u32 = 12;
const WRITES: u64 = 300;

#[derive(Deserialize)]
struct Row {
    command: Vec<serde_json::Value>,
    reply: serde_json::Value,
    /// True if the command writes, or reads such a write, and so gets this reply only once.
    #[serde(default)]
    once: bool,
}

/// Returns the names of the archives below `folder`, such as `0/0c22d61/three`.
fn archives(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(stored(folder)).into_iter().flatten() {
        let name = format!("{folder}/{}", entry.unwrap().file_name().display());
        found.extend(
            name.strip_suffix(".tar.xz").map_or_else(|| archives(&name), |name| vec![name.to_owned()]),
        );
    }
    found.sort_unstable();
    found
}

fn is_backup(archive: &str) -> bool {
    archive.ends_with("/backup") || archive.ends_with("-archive")
}

/// Returns the commands that show the contents of an archive.
fn rows_of(archive: &str) -> Vec<Row> {
    let (folder, name) = archive.rsplit_once('/').unwrap();
    let kind = name.split('-').next().unwrap();
    let common = if kind == "one" { "one.json" } else { "three.json" };
    let json = fs::read(stored(&format!("{folder}/{kind}.json"))).or_else(|_| fs::read(stored(common)));
    serde_json::from_slice(&json.unwrap()).unwrap()
}

async fn opened(archive: &str) -> TestCluster {
    TestCluster::start_for_faults(|config| {
        unpack(archive, &config.dir);
        let size = if archive.contains("/one") { 1 } else { 3 };
        Config { servers: archive.contains("/servers"), ..long_timeouts_if_quick(config.with_servers(size)) }
    })
    .await
}

fn word(argument: &serde_json::Value) -> String {
    argument.as_str().map_or_else(|| argument.to_string(), str::to_owned)
}

fn as_json(reply: &Value) -> serde_json::Value {
    match reply {
        Value::Nil => serde_json::Value::Null,
        Value::Int(number) => (*number).into(),
        Value::Error(text) => vec!["ERR".to_owned(), text.clone()].into(),
        Value::Array(items) => items.iter().map(as_json).collect(),
        // The expected replies encode each byte as the character with that code point.
        text => text.bytes().unwrap_or_default().iter().copied().map(char::from).collect::<String>().into(),
    }
}

async fn assert_as_it_was(cluster: &TestCluster, archive: &str) {
    assert_replies(&cluster.plain(), rows_of(archive).into_iter().filter(|row| !row.once).collect()).await;
}

async fn assert_replies(proxy: &str, rows: Vec<Row>) {
    assert!(rows.len() > 20);
    let mut client = Connection::open(proxy).await.unwrap();
    for Row { command, reply, .. } in rows {
        let words: Vec<String> = command.iter().map(word).collect();
        assert_eq!(as_json(&client.call(&words).await.unwrap()), reply, "{words:?}");
    }
}

async fn until_raised(cluster: &LocalCluster) {
    wait::until("every process reads the present format", TIMEOUT, async || {
        let state = cluster.state().await?;
        anyhow::ensure!(state.format == FORMAT, "format {}", state.format);
        anyhow::Ok(())
    })
    .await;
}

/// Returns the number of keys twice: summed over all masters, and as reported by the plain listener.
async fn sizes(cluster: &TestCluster) -> (i64, i64) {
    let mut sum = 0;
    for address in cluster.cluster_addresses() {
        let mut client = Connection::open(&address).await.unwrap();
        client.run("CLUSTER SLOTS").await.unwrap();
        sum += client.run("DBSIZE").await.unwrap().int().unwrap();
        if cluster.state().await.unwrap().announces_one_master() {
            // Every listener then serves all keys.
            break;
        }
    }
    (sum, cluster.connect().await.run("DBSIZE").await.unwrap().int().unwrap())
}

#[test]
fn every_release_has_left_data() {
    /// The first format that has backups.
    const WITH_BACKUPS: u32 = 3;
    let releases = fs::read_to_string(stored("releases.txt")).unwrap();
    assert!(releases.lines().count() >= 5, "{releases}");
    for (format, commit) in releases.lines().map(|line| line.split_once(' ').unwrap()) {
        let archives = archives(&format!("{format}/{commit}"));
        let has = |name: &str| archives.iter().any(|archive| archive.ends_with(name));
        assert!(has("/one") && has("/three-killed"), "{commit}: {archives:?}");
        let has_backup = archives.iter().any(|archive| is_backup(archive));
        assert_eq!(has_backup, format.parse::<u32>().unwrap() >= WITH_BACKUPS, "{commit}: {archives:?}");
    }
}

/// Returns true if this tier opens the stored cluster. The quick tier opens one of each release.
fn is_in_tier(archive: &str) -> bool {
    let releases = fs::read_to_string(stored("releases.txt")).unwrap().replace(' ', "/");
    let is_sample = releases.lines().any(|release| archive.ends_with(&format!("/{release}/one")));
    test_kit::rounds(is_sample, true, true)
}

/// Each archive is read after its upgrade to the current format, and again after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_clusters_open_and_serve_everything() {
    for archive in archives(".").into_iter().filter(|archive| !is_backup(archive) && is_in_tier(archive)) {
        eprintln!("{archive}");
        let mut cluster = opened(&archive).await;
        until_raised(&cluster).await;
        let state = cluster.state().await.unwrap();
        assert_eq!(SlotSet::union_of(state.groups.values().map(|group| &group.slots)), SlotSet::all());
        assert_as_it_was(&cluster, &archive).await;
        let (sum, all) = sizes(&cluster).await;
        assert!(sum == all && all > 0, "{sum} at the masters, {all} in all");

        cluster.crash_and_restart();
        cluster.wait_ready(|_| ()).await.unwrap();
        assert_replies(&cluster.plain(), rows_of(&archive)).await;

        let format: u32 = archive.split('/').nth(1).unwrap().parse().unwrap();
        let promise = if state.groups.len() > 1 && format < WITH_LOANS { "fast" } else { "strict" };
        let spread = "MSETNX {a}new 1 {b}new 2 {c}new 3 => 1\nMGET {a}new {b}new {c}new => [1 2 3]";
        let script = format!("CONFIG GET across-groups => [across-groups {promise}]\n{spread}");
        miraft_tests::resp::play(&mut cluster.connect().await, &script).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_backups_restore_everything() {
    for archive in archives(".").into_iter().filter(|archive| is_backup(archive)) {
        eprintln!("{archive}");
        let backup = tempfile::tempdir().unwrap();
        let cluster = TestCluster::start_with(|config| config.with_servers(test_kit::rounds(1, 3, 3))).await;
        unpack(&archive, backup.path());
        let at = backup.path().display();
        let is_encrypted = archive.ends_with("/backup");
        let source = if is_encrypted { format!("{at}/archive --identity {at}/key") } else { at.to_string() };
        cluster.miraft(&format!("backup restore --archive {source}")).unwrap();
        assert_replies(&cluster.plain(), rows_of(&archive)).await;
    }
}

/// Storage nodes of an older version may still run, so the cluster must not write what they would misread.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_cluster_serves_nothing_until_its_lost_storage_node_is_removed() {
    const ARCHIVE: &str = "3/4abb563/three-killed";
    let dir = tempfile::tempdir().unwrap();
    unpack(ARCHIVE, dir.path());
    let mode = Mode::Processes { binaries: miraft_tests::binary("miraft").with_file_name("") };
    let config = Config { mode, port_timeout: TIMEOUT, ..Config::on_free_ports(dir.path().to_owned()) };
    let config = Config { servers: false, ..long_timeouts_if_quick(config.with_servers(3)) };
    let mut cluster = LocalCluster::launch(config).await.unwrap();
    cluster.kill(MemberId::storage(3)).unwrap();
    let meta = cluster.meta_addresses().join(",");
    let miraft = |words: &str| miraft_tests::miraft(words.split(' ').chain(["--meta", &meta]));

    let advice = "miraft cluster storage remove storage-3 --lost";
    wait::until("the doctor names the node", TIMEOUT, async || {
        let (Ok(said) | Err(said)) = miraft("doctor");
        anyhow::ensure!(said.contains("stored by an older version") && said.contains(advice), "{said}");
        anyhow::Ok(())
    })
    .await;
    let proxy = &cluster.plain_addresses()[0];
    let refused = miraft_tests::resp::run(&mut Connection::open(proxy).await.unwrap(), "SET early 1").await;
    assert!(refused.starts_with('-'), "{refused}");
    assert_eq!(cluster.state().await.unwrap().format, 3);

    let remove = async || miraft("cluster storage remove storage-3 --lost").map_err(anyhow::Error::msg);
    wait::until("the node is removed", TIMEOUT, remove).await;
    until_raised(&cluster).await;
    wait::until_true("keys are served", TIMEOUT, async || {
        miraft_tests::resp::run(&mut Connection::open(proxy).await.unwrap(), "EXISTS early").await == "0"
    })
    .await;
    assert_replies(proxy, rows_of(ARCHIVE)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the last release"]
async fn running_servers_are_upgraded_one_at_a_time() {
    upgrade_under_load(three_groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the last release"]
async fn a_running_cluster_is_upgraded_one_process_at_a_time() {
    upgrade_under_load(separate).await;
}

/// Upgrades a cluster in the order of the operator's guide, which must cause no client errors.
async fn upgrade_under_load(layout: fn(Config) -> Config) {
    let Some(programs) = Installation::of_last_release() else { return };
    let mut cluster = TestCluster::start_for_faults(|config| programs.configure(layout(config))).await;
    eprintln!("the earlier build uses format {}", cluster.state().await.unwrap().format);
    let present = miraft_tests::binary("miraft").canonicalize().unwrap();
    let is_upgraded = |pid: Option<u32>| {
        fs::read_link(format!("/proc/{}/exe", pid.unwrap())).unwrap().parent() == present.parent()
    };

    let load = Load::start(Plan::new(cluster.plain_addresses()));
    programs.upgrade();
    for id in cluster.processes() {
        load.more_writes(WRITES).await;
        assert!(!is_upgraded(cluster.pid(id)), "{id} does not run the earlier build");
        cluster.terminate(id).await.unwrap();
        load.more_writes(WRITES).await;
        cluster.restart(id).unwrap();
        cluster.wait_ready(|_| ()).await.unwrap();
        assert!(is_upgraded(cluster.pid(id)), "{id} still runs the earlier build");
    }
    until_raised(&cluster).await;
    load.more_writes(WRITES).await;
    let mut report = load.stop().await;
    assert_eq!(report.errors(), Vec::<&str>::new());
    report.read_back(&cluster.plain()).await.unwrap();
    report.assert_consistent(&cluster.plain()).await;
}
