//! Tests that data directories written by earlier builds open without loss and are upgraded to the current
//! format.
//!
//! `tests/formats/<commit>` contains archives of `miraft dev` directories, created by `make.sh` with the
//! programs of that commit. `one` has one meta node, storage node and proxy. `three` has three of each, three
//! groups and the namespace `users*`. The processes of the archives named `killed` were stopped by SIGKILL.
//! `backup` is a backup archive of a cluster like `three`. `one.json` and `three.json` list reads with their expected replies.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use local_cluster::{Config, LocalCluster, Mode, Role};
use miraft_tests::{
    cluster::TestCluster,
    formats::{stored, unpack},
    load::{Load, Plan},
    resp::{Connection, Value},
    wait,
};
use serde::Deserialize;
use topology::{FORMAT, SlotSet};

const TIMEOUT: Duration = Duration::from_secs(30);
const WRITES: u64 = 300;

#[derive(Deserialize)]
struct Row {
    command: Vec<serde_json::Value>,
    reply: serde_json::Value,
}

/// Returns the names of all archives, such as `0c22d61/three`: either those of backups, or those of clusters.
fn archives(of_backups: bool) -> Vec<String> {
    let names = |dir: &Path| {
        let entries = fs::read_dir(dir).into_iter().flatten();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    let mut archives = Vec::new();
    for commit in names(&stored("")) {
        let files = names(&stored(&commit)).into_iter();
        archives.extend(files.filter_map(|file| Some(format!("{commit}/{}", file.strip_suffix(".tar.xz")?))));
    }
    archives.retain(|name| name.ends_with("/backup") == of_backups);
    assert!(!archives.is_empty());
    archives.sort_unstable();
    archives
}

async fn opened(archive: &str, size: u32) -> TestCluster {
    TestCluster::start_with(|config| {
        unpack(archive, &config.dir);
        Config { meta: size, nodes: size, proxies: size, ..config }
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

async fn assert_as_it_was(cluster: &TestCluster, rows: &str) {
    let rows: Vec<Row> = serde_json::from_slice(&fs::read(stored(rows)).unwrap()).unwrap();
    assert!(rows.len() > 20);
    let mut client = cluster.connect().await;
    for Row { command, reply } in rows {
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
        sum += Connection::open(&address).await.unwrap().run("DBSIZE").await.unwrap().int().unwrap();
    }
    (sum, cluster.connect().await.run("DBSIZE").await.unwrap().int().unwrap())
}

/// Each archive is read in its stored format, after an upgrade to the current format, and again after a
/// restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_clusters_open_and_serve_everything() {
    for archive in archives(false) {
        eprintln!("{archive}");
        let (rows, size) = if archive.contains("three") { ("three.json", 3) } else { ("one.json", 1) };
        let mut cluster = opened(&archive, size).await;
        assert_as_it_was(&cluster, rows).await;
        until_raised(&cluster).await;
        let state = cluster.state().await.unwrap();
        assert_eq!(SlotSet::union_of(state.groups.values().map(|group| &group.slots)), SlotSet::all());
        assert_as_it_was(&cluster, rows).await;
        let (sum, all) = sizes(&cluster).await;
        assert!(sum == all && all > 0, "{sum} at the masters, {all} in all");

        let members: Vec<_> = cluster.members().iter().map(|member| member.id).collect();
        members.iter().for_each(|&id| cluster.kill(id).unwrap());
        members.iter().for_each(|&id| cluster.restart(id).unwrap());
        cluster.wait_ready(|_| ()).await.unwrap();
        assert_as_it_was(&cluster, rows).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_backups_restore_everything() {
    for archive in archives(true) {
        let (backup, cluster) = (tempfile::tempdir().unwrap(), TestCluster::start().await);
        unpack(&archive, backup.path());
        let at = backup.path().display();
        cluster.miraft(&format!("backup restore --archive {at}/archive --identity {at}/key")).unwrap();
        assert_as_it_was(&cluster, "three.json").await;
    }
}

/// Upgrading the format under load causes no client errors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_do_not_notice_a_new_format() {
    let cluster = opened("0c22d61/three", 3).await;
    let load = Load::start(Plan::new(cluster.plain_addresses()));
    until_raised(&cluster).await;
    load.more_writes(WRITES).await;
    let mut report = load.stop().await;
    assert_eq!(report.errors(), Vec::<&str>::new());
    report.read_back(&cluster.plain()).await.unwrap();
    report.assert_consistent(&cluster.plain()).await;
}

/// A rolling upgrade in the order of the operator's guide causes no client errors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs of an earlier build, in the directory that MIRAFT_EARLIER_PROGRAMS names"]
async fn a_running_cluster_is_upgraded_one_process_at_a_time() {
    let earlier = PathBuf::from(std::env::var_os("MIRAFT_EARLIER_PROGRAMS").expect("set it"));
    let programs = tempfile::tempdir().unwrap();
    let install = |role: Role, from: &Path| {
        let link = programs.path().join(role.binary());
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(from.join(role.binary()), link).unwrap();
    };
    Role::ALL.iter().for_each(|&role| install(role, &earlier));
    let binaries = programs.path().to_owned();
    let mut cluster =
        TestCluster::start_with(|config| Config { mode: Mode::Processes { binaries }, ..config }).await;
    eprintln!("the earlier build uses format {}", cluster.state().await.unwrap().format);

    let load = Load::start(Plan::new(cluster.plain_addresses()));
    let present = miraft_tests::binary(Role::Meta.binary());
    for role in Role::ALL {
        install(role, present.parent().unwrap());
        let members: Vec<_> = cluster.members().iter().map(|member| member.id).collect();
        for id in members.into_iter().filter(|id| id.role == role) {
            load.more_writes(WRITES).await;
            cluster.terminate(id).await.unwrap();
            load.more_writes(WRITES).await;
            cluster.restart(id).unwrap();
            cluster.wait_ready(|_| ()).await.unwrap();
            eprintln!("{id} is replaced");
        }
    }
    until_raised(&cluster).await;
    load.more_writes(WRITES).await;
    let mut report = load.stop().await;
    assert_eq!(report.errors(), Vec::<&str>::new());
    report.read_back(&cluster.plain()).await.unwrap();
    report.assert_consistent(&cluster.plain()).await;
}
