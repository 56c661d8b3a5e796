//! Starts clusters with an archive, runs `miraft backup`, and compares the contents of clusters.
//!
//! Every child process gets dummy S3 credentials, and an S3 archive must be on the loopback address, so that
//! no test can reach AWS or ask for a machine's role.

use std::{
    fmt::Display,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use local_cluster::{Config, MemberId, Mode, Role};
use miraft_tests::{
    binary,
    cluster::{TestCluster, separate},
    resp::{Connection, Value, encode, send_all},
};
use serde_json::Value as Json;
pub use test_kit::TIMEOUT;

pub const SECRET_ACCESS_KEY: &str = "dummy-secret-that-must-not-be-shown";
pub const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "dummy"), ("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY)];
/// The variables that leave a process without any trusted authority, as in a minimal system.
const NO_AUTHORITIES: [(&str, &str); 2] = [("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "")];
/// The highest number of a storage node that gets the credentials.
const NODES_MAX: u32 = 9;

/// The description of a cluster.
#[derive(Debug, Clone)]
pub struct Setup {
    archive: String,
    groups: u32,
    nodes: u32,
    threads: bool,
    is_separate: bool,
    options: Vec<(Role, String, String)>,
}

impl Setup {
    /// Describes one group on one server, in a child process, without an archive.
    pub fn without_archive() -> Self {
        Self {
            archive: String::new(),
            groups: 1,
            nodes: 1,
            threads: false,
            is_separate: false,
            options: Vec::new(),
        }
    }

    /// Describes the same cluster with its archive in `directory`.
    pub fn directory(directory: impl AsRef<Path>) -> Self {
        Self { archive: directory.as_ref().display().to_string(), ..Self::without_archive() }
    }

    /// Describes the same cluster with its archive in a bucket of the S3 server at the loopback `address`.
    pub fn s3(address: &str, bucket: &str) -> Self {
        assert!(address.starts_with("127.0.0.1:"), "{address} is not on this machine");
        Self {
            archive: format!("s3://{bucket}/backups?endpoint=http://{address}"),
            ..Self::without_archive()
        }
    }

    pub fn groups(self, groups: u32) -> Self {
        Self { groups, ..self }
    }

    /// Sets the number of storage nodes. Groups have as many replicas, up to three.
    pub fn nodes(self, nodes: u32) -> Self {
        Self { nodes, ..self }
    }

    /// Runs the storage nodes as separate programs, beside one meta node and one proxy that outlive them.
    pub fn separate(self) -> Self {
        Self { is_separate: true, ..self }
    }

    /// Runs the servers as threads of the test, which cannot be killed.
    pub fn threads(self) -> Self {
        assert!(!self.archive.starts_with("s3:"), "only child processes get the dummy credentials");
        Self { threads: true, ..self }
    }

    /// Encrypts the backups for these public keys.
    pub fn recipients(self, keys: &[&str]) -> Self {
        self.option(Role::Storage, "archive_recipients", keys.join(","))
    }

    pub fn option(mut self, role: Role, key: &str, value: impl Display) -> Self {
        self.options.push((role, key.to_owned(), value.to_string()));
        self
    }

    /// Returns the archive as `--archive` takes it.
    pub fn archive(&self) -> &str {
        &self.archive
    }

    /// Starts the cluster, and waits until it is ready.
    pub async fn start(&self) -> TestCluster {
        match self.is_separate {
            true => TestCluster::start_for_faults(|config| self.configure(config)).await,
            false => TestCluster::start_with(|config| self.configure(config)).await,
        }
    }

    /// Applies the description to the configuration of a cluster that the caller starts.
    pub fn configure(&self, config: Config) -> Config {
        let mut config = config.with_servers(self.nodes).option(Role::Meta, "groups", self.groups);
        if self.is_separate {
            config = Config { meta: 1, proxies: 1, ..separate(config) };
        }
        if self.threads {
            config.mode = Mode::Threads;
        }
        if !self.archive.is_empty() {
            config = config.option(Role::Storage, "archive", &self.archive);
        }
        config.options.extend(self.options.iter().cloned());
        for node in (1..=NODES_MAX).map(MemberId::storage) {
            let variables = CREDENTIALS.into_iter().chain(NO_AUTHORITIES);
            config.variables.extend(variables.map(|(name, value)| (node, name.into(), value.into())));
        }
        config
    }
}

/// The exit status and output of a `miraft backup` command.
#[derive(Debug, Clone)]
pub struct Ran {
    /// The exit status, or `None` if a signal ended the command.
    pub status: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Ran {
    pub fn is_ok(&self) -> bool {
        self.status == Some(0)
    }

    /// Returns the standard output. Panics if the command failed.
    #[track_caller]
    pub fn ok(self) -> String {
        assert!(self.is_ok(), "{self:?}");
        self.stdout
    }

    /// Returns all output. Panics if the command succeeded.
    #[track_caller]
    pub fn failed(self) -> String {
        assert!(!self.is_ok(), "{self:?}");
        self.stdout + &self.stderr
    }

    /// Parses the standard output of a command with `--json`, whatever its exit status.
    #[track_caller]
    pub fn json(&self) -> Json {
        match serde_json::from_str(&self.stdout) {
            Ok(json) => json,
            Err(error) => panic!("{error}: {self:?}"),
        }
    }
}

/// A `miraft backup` command that runs in the background, and is killed when this is dropped.
pub struct Running {
    child: Child,
    outputs: [tempfile::NamedTempFile; 2],
}

impl Running {
    /// Starts `miraft backup` with the space-separated arguments `words`, against `cluster` if there is one.
    pub fn start(cluster: Option<&TestCluster>, words: &str) -> Self {
        let outputs = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let mut command = Command::new(binary("miraft"));
        command.arg("backup").args(words.split_whitespace()).envs(CREDENTIALS).envs(NO_AUTHORITIES);
        command.stdin(Stdio::null());
        command.stdout(outputs[0].reopen().unwrap()).stderr(outputs[1].reopen().unwrap());
        if let Some(cluster) = cluster {
            command.args(["--meta", &cluster.meta_addresses().join(",")]);
        }
        Self { child: command.spawn().unwrap(), outputs }
    }

    pub fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Sends the signal of Ctrl-C, unless the command has ended.
    pub fn interrupt(&mut self) {
        if !self.has_ended() {
            Command::new("kill").args(["-INT", &self.child.id().to_string()]).status().unwrap();
        }
    }

    /// Waits for the end of the command.
    pub async fn end(self) -> Ran {
        self.end_within(2 * TIMEOUT).await
    }

    pub async fn end_within(mut self, patience: Duration) -> Ran {
        let ended = async || if self.has_ended() { Ok(()) } else { Err(self.output(1)) };
        miraft_tests::wait::until("the command ends", patience, ended).await;
        Ran { status: self.child.wait().unwrap().code(), stdout: self.output(0), stderr: self.output(1) }
    }

    fn output(&self, which: usize) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.outputs[which]).unwrap()).into_owned()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _has_ended_already = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Runs `miraft backup` with the space-separated arguments `words` against `cluster`.
pub async fn backup(cluster: &TestCluster, words: &str) -> Ran {
    Running::start(Some(cluster), words).end().await
}

/// Runs `miraft backup` with the space-separated arguments `words`, without naming a cluster.
pub async fn backup_alone(words: &str) -> Ran {
    Running::start(None, words).end().await
}

/// Runs `miraft backup` with `--json` against `cluster`, and returns its output. Panics if it fails.
pub async fn backup_json(cluster: &TestCluster, words: &str) -> Json {
    let ran = backup(cluster, &format!("{words} --json")).await;
    assert!(ran.is_ok(), "backup {words}: {ran:?}");
    ran.json()
}

/// Returns a sorted line for every key of all 16 databases, with its expiry time and all its contents.
/// Namespaces are not keys, so they are left out.
pub async fn contents(cluster: &TestCluster) -> Vec<String> {
    let (mut client, mut lines) = (cluster.connect().await, Vec::new());
    for db in 0..16 {
        send_all(&mut client, [format!("SELECT {db}")]).await;
        let listed = client.run("KEYS *").await.unwrap();
        assert_eq!(listed.error(), None);
        let keys: Vec<_> = listed.items().iter().filter_map(Value::bytes).collect();
        let types = ask_each(&mut client, &keys, |_| "TYPE ?").await;
        let expiries = ask_each(&mut client, &keys, |_| "PEXPIRETIME ?").await;
        let values = ask_each(&mut client, &keys, |at| match types[at].text().as_str() {
            "string" => "GET ?",
            "list" => "LRANGE ? 0 -1",
            "set" => "SMEMBERS ?",
            "hash" => "HGETALL ?",
            "zset" => "ZRANGE ? 0 -1 WITHSCORES",
            "stream" => "XINFO STREAM ? FULL COUNT 0",
            "array" | "MBbloom--" | "vectorset" => "DUMP ?",
            other => panic!("{} has the type {other}", keys[at].escape_ascii()),
        })
        .await;
        for (at, key) in keys.iter().enumerate() {
            let sorted = |width| {
                let mut items: Vec<_> =
                    values[at].items().chunks(width).map(|item| format!("{item:?}")).collect();
                items.sort();
                items.concat()
            };
            let value = match types[at].text().as_str() {
                "set" => sorted(1),
                "hash" => sorted(2),
                _ => format!("{:?}", values[at]),
            };
            lines.push(format!("{db} {} {} {} {value}", key.escape_ascii(), types[at], expiries[at]));
        }
    }
    lines.sort();
    lines
}

/// Sends one command for each key. `command` gets the key's position, and marks its place with `?`.
async fn ask_each(
    client: &mut Connection,
    keys: &[&[u8]],
    command: impl Fn(usize) -> &'static str,
) -> Vec<Value> {
    let of = |(at, key): (usize, &&[u8])| {
        encode(command(at).split(' ').map(|word| if word == "?" { *key } else { word.as_bytes() }))
    };
    let replies = client.pipeline(&keys.iter().enumerate().map(of).collect::<Vec<_>>()).await.unwrap();
    assert_eq!(replies.iter().find_map(Value::error), None);
    replies
}

/// Panics at the first difference between two results of [`contents`].
#[track_caller]
pub fn assert_same(found: &[String], expected: &[String]) {
    for (found, expected) in found.iter().zip(expected) {
        assert!(found == expected, "{}", difference(found, expected));
    }
    let unmatched = found.get(expected.len()).or(expected.get(found.len())).map_or("", String::as_str);
    assert_eq!(found.len(), expected.len(), "the number of keys; only one side has {unmatched:.300}");
}

/// Describes two lines by their beginning, which names the key, and by the text around their first difference.
fn difference(found: &str, expected: &str) -> String {
    let at = found.chars().zip(expected.chars()).take_while(|(found, expected)| found == expected).count();
    let around = |line: &str| String::from_iter(line.chars().skip(at.saturating_sub(100)).take(300));
    format!(
        "{expected:.80} differs at character {at}:\nfound      {}\ninstead of {}",
        around(found),
        around(expected)
    )
}

#[test]
fn a_difference_is_shown_with_its_key_however_late_it_comes() {
    let [found, expected] = [1, 2].map(|count| format!("0 jobs {} count {count}", "é".repeat(1000)));
    let shown = difference(&found, &expected);
    for part in ["0 jobs", "character 1014", "count 1\n", "count 2"] {
        assert!(shown.contains(part), "{shown}");
    }
}

/// Panics unless two clusters have the same keys.
pub async fn assert_same_contents(found: &TestCluster, expected: &TestCluster) {
    assert_same(&contents(found).await, &contents(expected).await);
}
