//! Tests `miraft dev` as a child process, the way that operators and scripts run it.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Read as _},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, ExitStatus, Stdio},
};

use local_cluster::{Config, Listener, Manifest, MemberId, Mode, Role};
use miraft_tests::{binary, cluster::TestCluster, resp::Connection, wait};
use test_kit::TIMEOUT;

fn miraft() -> Command {
    Command::new(binary("miraft"))
}

/// A running `miraft dev` process, which is killed on drop.
struct Dev {
    child: Child,
    out: BufReader<ChildStdout>,
    dir: PathBuf,
}

impl Dev {
    fn start(dir: &Path, flags: &[&str]) -> Self {
        Self::start_program(miraft(), dir, flags)
    }

    fn start_program(mut command: Command, dir: &Path, flags: &[&str]) -> Self {
        command.args(["dev", "--port", "0", "--plain-port", "0", "--dir"]).arg(dir).args(flags);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        Self { child, out, dir: dir.to_owned() }
    }

    /// Reads the next line that `miraft dev` prints.
    fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).unwrap();
        line
    }

    fn manifest(&self) -> Manifest {
        Manifest::read(&self.dir).unwrap()
    }

    fn signal(&self, name: &str) {
        signal(name, self.child.id());
    }

    /// Waits for the process to exit, and returns its exit status and remaining output.
    fn wait(mut self) -> (ExitStatus, String) {
        let mut rest = String::new();
        self.out.read_to_string(&mut rest).unwrap();
        (self.child.wait().unwrap(), rest)
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Ignore errors, because the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn signal(name: &str, pid: u32) {
    let status = Command::new("kill").args([format!("-{name}"), pid.to_string()]).status().unwrap();
    assert!(status.success());
}

fn addresses(manifest: &Manifest, listener: Listener) -> Vec<String> {
    manifest.nodes.iter().filter_map(|node| node.addresses.get(&listener).cloned()).collect()
}

async fn ask(address: &str, command: &str) -> String {
    Connection::open(address).await.unwrap().run(command).await.unwrap().to_string()
}

// covers: O1
#[tokio::test]
async fn one_process_from_start_to_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path(), &[]);
    let line = dev.line();
    assert!(line.starts_with("ready: redis-cli -c "), "{line}");

    let manifest = dev.manifest();
    let count = |role| manifest.nodes.iter().filter(|node| node.role == role).count();
    assert_eq!([count(Role::Meta), count(Role::Storage), count(Role::Proxy)], [3, 3, 3]);
    assert!(manifest.nodes.iter().all(|node| node.pid == dev.child.id()));
    let ids: BTreeSet<&str> = manifest.nodes.iter().map(|node| node.id.as_str()).collect();
    assert_eq!(ids.len(), 9, "{ids:?}");
    assert!(!ids.contains(""));
    assert!(!manifest.cluster_id.is_empty());

    let (cluster, plain) = (addresses(&manifest, Listener::Cluster), addresses(&manifest, Listener::Plain));
    for address in &cluster {
        let info = ask(address, "CLUSTER INFO").await;
        assert!(info.contains("cluster_state:ok") && info.contains("cluster_slots_assigned:16384"), "{info}");
    }
    assert_eq!(ask(&plain[0], "SET kept yes").await, "OK");
    for address in cluster.iter().chain(&plain) {
        assert_eq!(ask(address, "GET kept").await, "yes");
    }

    let second = miraft().arg("dev").arg("--dir").arg(dir.path()).output().unwrap();
    assert!(!second.status.success());
    let complaint = String::from_utf8(second.stderr).unwrap();
    assert!(complaint.contains("another cluster already runs in"), "{complaint}");

    let status = miraft().args(["status", "--json", "--dir"]).arg(dir.path()).output().unwrap();
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!(status["meta"].as_array().unwrap().len(), 3);
    assert_eq!(status["state"]["stores"].as_object().unwrap().len(), 3);

    dev.signal("TERM");
    let (status, rest) = dev.wait();
    assert_eq!((status.code(), rest.as_str()), (Some(0), ""), "one line, then a clean end");
    assert!(Manifest::read(dir.path()).is_err(), "cluster.json is gone with the cluster");

    let mut dev = Dev::start(dir.path(), &[]);
    assert!(dev.line().starts_with("ready:"));
    let again = dev.manifest();
    let kept = |manifest: &Manifest| {
        manifest
            .nodes
            .iter()
            .map(|node| (node.name.clone(), node.id.clone(), node.addresses.clone()))
            .collect::<Vec<_>>()
    };
    assert_eq!(kept(&again), kept(&manifest), "ids and addresses stay");
    assert_eq!(again.cluster_id, manifest.cluster_id);
    assert_eq!(ask(&plain[1], "GET kept").await, "yes");
    dev.signal("INT");
    assert_eq!(dev.wait().0.code(), Some(0));

    child_processes_die_with_their_parent(dir.path()).await;
    a_changed_cluster_starts_again(dir.path()).await;
}

/// Checks that a dev cluster restarts although it has unassigned slots and requires a password.
async fn a_changed_cluster_starts_again(dir: &Path) {
    let mut dev = Dev::start(dir, &[]);
    assert!(dev.line().starts_with("ready:"));
    let address = addresses(&dev.manifest(), Listener::Cluster).swap_remove(0);
    assert_eq!(ask(&address, "CLUSTER DELSLOTS 5").await, "OK");
    assert_eq!(ask(&address, "CONFIG SET requirepass hush").await, "OK");
    dev.signal("INT");
    assert_eq!(dev.wait().0.code(), Some(0));
    let mut dev = Dev::start(dir, &[]);
    assert!(dev.line().starts_with("ready:"));
    let refused = Connection::open(&address).await.unwrap().run("GET kept").await.unwrap();
    assert!(refused.to_string().contains("NOAUTH"), "{refused}");
}

/// Restarts the cluster as child processes, and checks that they exit when their parent does. The program is alone in
/// its directory, as after `cargo install`.
async fn child_processes_die_with_their_parent(dir: &Path) {
    let programs = tempfile::tempdir().unwrap();
    let alone = programs.path().join("miraft");
    // A file that this process has written cannot be run while a child of another test still holds it open.
    assert!(Command::new("cp").args([&binary("miraft"), &alone]).status().unwrap().success());
    for (signal, status) in [("TERM", Some(0)), ("KILL", None)] {
        let mut dev = Dev::start_program(Command::new(&alone), dir, &["--processes"]);
        assert!(dev.line().starts_with("ready:"));
        let manifest = dev.manifest();
        let pids: BTreeSet<u32> = manifest.nodes.iter().map(|node| node.pid).collect();
        assert_eq!(pids.len(), 9);
        assert!(!pids.contains(&dev.child.id()));
        assert_eq!(ask(&addresses(&manifest, Listener::Plain)[2], "GET kept").await, "yes");

        dev.signal(signal);
        assert_eq!(dev.wait().0.code(), status);
        let gone = |pid: &u32| !Path::new(&format!("/proc/{pid}/exe")).exists();
        wait::until_true("all children are gone", TIMEOUT, async || pids.iter().all(gone)).await;
    }
}

#[tokio::test]
async fn servers_in_processes_survive_the_death_of_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path(), &["--servers", "--processes"]);
    assert!(dev.line().starts_with("ready: redis-cli -c "));
    let manifest = dev.manifest();
    assert!(manifest.nodes.iter().all(|node| !node.id.is_empty()), "{manifest:?}");
    let pids: BTreeSet<u32> = manifest.nodes.iter().map(|node| node.pid).collect();
    assert_eq!(pids.len(), 3);
    let plain = addresses(&manifest, Listener::Plain);
    assert_eq!(ask(&plain[0], "INCR kept").await, "1");
    assert_eq!(
        ask(&addresses(&manifest, Listener::Cluster)[0], "CLUSTER NODES").await.matches("master").count(),
        1
    );

    let leader = wait::until("a leader", TIMEOUT, async || {
        let shown =
            miraft_tests::miraft(["cluster", "groups", "--json", "--dir", dir.path().to_str().unwrap()])?;
        let groups: serde_json::Value = serde_json::from_str(&shown).unwrap();
        manifest.nodes.iter().find(|node| groups["groups"][0]["leader"] == node.name).ok_or(shown)
    })
    .await;
    signal("KILL", leader.pid);
    let survivors = manifest.nodes.iter().filter(|node| node.pid != leader.pid);
    for (address, count) in survivors.filter_map(|node| node.addresses.get(&Listener::Plain)).zip(["2", "3"])
    {
        assert_eq!(ask(address, "INCR kept").await, count);
    }
    dev.signal("TERM");
    assert_eq!(dev.wait().0.code(), Some(0));
}

#[tokio::test]
async fn a_server_in_threads_stops_and_returns_with_all_its_roles() {
    let in_threads = |config| Config { mode: Mode::Threads, ..config }.with_servers(3);
    let mut cluster = TestCluster::start_for_faults(in_threads).await;
    let plain = cluster.plain_addresses();
    assert_eq!(ask(&plain[0], "INCR kept").await, "1");
    cluster.terminate(MemberId::proxy(1)).await.unwrap();
    assert_eq!(cluster.pid(MemberId::meta(1)), None);
    assert!(Connection::open(&plain[0]).await.is_err());
    assert_eq!(ask(&plain[1], "INCR kept").await, "2");
    cluster.restart(MemberId::storage(1)).unwrap();
    cluster.wait_ready(|_| ()).await.unwrap();
    assert_eq!(ask(&plain[0], "INCR kept").await, "3");

    let has_storage_threads = || {
        let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let mut names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
        names.any(|name| name.trim() == "raft-watchdog")
    };
    assert!(has_storage_threads());
    drop(cluster);
    assert!(!has_storage_threads(), "no storage node may run while the process exits");
}

#[tokio::test]
async fn a_second_signal_ends_the_process_while_its_databases_are_open() {
    let dir = tempfile::tempdir().unwrap();
    for count in 1..=2 {
        let mut dev = Dev::start(dir.path(), &[]);
        assert!(dev.line().starts_with("ready:"));
        let address = addresses(&dev.manifest(), Listener::Plain).swap_remove(0);
        assert_eq!(ask(&address, "INCR kept").await, count.to_string());
        // A stopped process gets both signals before it can finish.
        ["STOP", "TERM", "INT", "CONT"].into_iter().for_each(|name| dev.signal(name));
        assert_eq!(dev.wait().0.code(), Some(130));
    }
}

#[test]
fn impossible_wishes_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for (flags, complaint) in [
        (["--meta", "2"], "must be odd"),
        (["--nodes", "0"], "at least one of each"),
        (["--port", "65535"], "--port 65535 is too high"),
    ] {
        let output = miraft().arg("dev").arg("--dir").arg(dir.path()).args(flags).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && text.contains(complaint), "{flags:?}: {text}");
    }
}
