//! Runs the examples of `docs/operating/admin-grpc.md` and meta's other typed calls with grpcurl, against servers with
//! the secret and with TLS.

use std::{env, fs, path::PathBuf, process::Command};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use miraft_tests::{
    binary,
    hosts::Hosts,
    miraft,
    resp::{play, run},
    wait,
};
use serde_json::Value;

use super::support::{TIMEOUT, until_logged};

const WITH_SECRET: &str = "With the secret";
const WITH_TLS: &str = "With TLS";

/// Returns the shell code under a heading of the page.
fn examples(heading: &str) -> String {
    let page = test_kit::repository_path("docs/operating/admin-grpc.md");
    let page = fs::read_to_string(page).unwrap();
    let section =
        page.split_once(&format!("\n## {heading}\n")).expect(heading).1.split("\n## ").next().unwrap();
    section.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect()
}

/// A cluster of servers, and a shell in the directory with its secret and its certificates.
struct Shell {
    hosts: Hosts,
    grpcurl: PathBuf,
    /// The heading of the example that connects.
    connection: &'static str,
    /// The host that the page's address of meta stands for.
    called: u8,
}

impl Shell {
    /// Starts `count` servers, of which at most three found the cluster.
    async fn start(connection: &'static str, count: u8) -> Option<Self> {
        let grpcurl = test_kit::named_program("MIRAFT_GRPCURL")?;
        let mut hosts = Hosts::new(count.min(3));
        let dir = hosts.dir().to_owned();
        fs::write(dir.join("miraft.secret"), "a secret of some length\n").unwrap();
        fs::create_dir(dir.join("archive")).unwrap();
        let mut flags = "--cluster-secret-file miraft.secret";
        if connection == WITH_TLS {
            miraft(["certs", "--hosts", &hosts.join(), "--dir", dir.join("miraft-certs").to_str().unwrap()])
                .unwrap();
            flags = "--tls-cluster yes --tls-cert-file miraft-certs/server.crt --tls-key-file miraft-certs/server.key \
                     --tls-ca-cert-file miraft-certs/ca.crt";
        }
        hosts.flags = flags.split(' ').map(str::to_owned).collect();
        let mut shell = Self { hosts, grpcurl, connection, called: 1 };
        for host in 1..=count {
            shell.start_host(host);
            if host == count.min(3) {
                shell.hosts.client(host).await;
            }
        }
        shell
            .until("GetCluster", |it| {
                it["storageNodes"][usize::from(count) - 1]["up"] == true
                    && it["backups"]["archive"].is_string()
            })
            .await;
        Some(shell)
    }

    /// Starts a server, with the archive if that directory exists.
    fn start_host(&mut self, host: u8) {
        let (mut command, dir) = (self.hosts.server(host), self.hosts.dir());
        let archive = Some(dir.join("archive")).filter(|archive| archive.exists());
        command.current_dir(dir).envs(archive.map(|archive| ("MIRAFT_STORAGE_ARCHIVE", archive)));
        self.hosts.spawn(host, command);
    }

    /// Runs the code after the example that connects. Returns its output, as an error if a command fails.
    fn run(&self, code: &str) -> Result<String, String> {
        let script = format!("{}{code}", examples(self.connection))
            .replace("10.0.0.1:7300", &self.hosts.meta(self.called))
            .replace("10.0.0.4", &self.hosts.address(4));
        let dirs =
            [binary("miraft"), self.grpcurl.clone()].map(|program| program.parent().unwrap().to_owned());
        let path =
            env::join_paths(dirs.into_iter().chain(env::split_paths(&env::var_os("PATH").unwrap()))).unwrap();
        let mut command = Command::new("timeout");
        command.args(["120", "bash", "-e", "-c", &script]).env("PATH", path).env("NO_PROXY", "*");
        let output = command.current_dir(self.hosts.dir()).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Repeats a call until its reply is as wanted, at the leader that a follower names. Returns that reply.
    async fn until(&mut self, call: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait::until(call, TIMEOUT, async || {
            let reply = self.run(&format!("admin {call}")).inspect_err(|said| {
                let is_named =
                    |host: &u8| said.contains("FailedPrecondition") && said.contains(&self.hosts.meta(*host));
                self.called = (1..=4).find(is_named).unwrap_or(self.called);
            })?;
            Some(serde_json::from_str(&reply).unwrap()).filter(&holds).ok_or(reply)
        })
        .await
    }

    #[track_caller]
    fn expect_refusal(&self, code: &str, words: &str) {
        let said = self.run(code).expect_err(code);
        assert!(said.contains(words), "{code}: {said}");
    }
}

// covers: O9
#[tokio::test]
async fn the_examples_work_with_the_secret() {
    let Some(mut shell) = Shell::start(WITH_SECRET, 4).await else { return };
    let mut client = shell.hosts.client(1).await;
    assert_eq!(run(&mut client, "SET greeting hello").await, "OK");
    assert!(shell.run(&examples("Look")).unwrap().contains("rpc DrainStorage"));
    shell.run(&examples("Back up")).unwrap();
    shell
        .until("GetCluster", |it| {
            it["backups"]["last"]["keys"] == "1" && it["backups"]["policy"]["keepS"] == "2592000"
        })
        .await;
    shell.run(&examples("Change a setting")).unwrap();
    assert_eq!(run(&mut client, "CONFIG GET maxmemory-policy").await, "[maxmemory-policy allkeys-lru]");
    shell.run(&examples("Split a group")).unwrap();
    shell.until("GetCluster", |it| it["groups"][1]["slots"].is_array()).await;
    shell.run(&examples("Take a storage node out")).unwrap();
    shell.until("GetCluster", |it| it["storageNodes"].to_string().matches("ACTIVE").count() == 3).await;
    assert_eq!(run(&mut client, "GET greeting").await, "hello");

    slips_are_refused(&shell);
    the_other_calls_take_effect(&mut shell).await;
    slots_and_proxies_change(&mut shell).await;
    let call = |header: &str| format!("grpcurl -plaintext {header} $META miraft.v1.MetaAdmin/GetCluster");
    shell.expect_refusal(&call(""), "miraft token");
    let foreign = "-H \"authorization: Bearer $(miraft token --cluster-secret another-secret-entirely)\"";
    shell.expect_refusal(&call(foreign), "not made with this cluster's secret");
}

fn slips_are_refused(shell: &Shell) {
    let host = shell.hosts.address(1);
    for (call, words) in [
        (format!(r#"RemoveStorage '{{"node": "{host}:7400"}}'"#), "drain"),
        (format!(r#"DrainStorage '{{"node": "{host}:7400"}}'"#), "replicas"),
        (format!(r#"RemoveProxy '{{"proxy": "{host}:6379"}}'"#), "is running"),
        (r#"DrainStorage '{"node": "nobody"}'"#.into(), "nobody"),
        (r#"SetBackupPolicy '{"policy": {"keep_s": 86400, "log_s": 3600}}'"#.into(), "delete_backups"),
        (r#"RepairSlots '{"group": 1, "slots": [{"first": 0, "last": 9}]}'"#.into(), "hide_keys"),
        (r#"Configure '{"maxmemory_policy": "lru"}'"#.into(), "allkeys-lru"),
        (r#"SetUser '{"name": "app", "rules": ["+nonsense"]}'"#.into(), "not valid"),
        (r#"RestoreLibraries '{"stored": ["cmV0dXJuIDE="]}'"#.into(), "FUNCTION LOAD"),
        (format!(r#"AcceptStorage '{{"node": "{host}:7400"}}'"#), "already up"),
        (format!(r#"ChangeProxy '{{"proxy": "{host}:6379"}}'"#), "name one"),
    ] {
        shell.expect_refusal(&format!("admin {call}"), words);
    }
}

async fn the_other_calls_take_effect(shell: &mut Shell) {
    for (call, pointer, expected) in [
        (r#"AddNamespace '{"rule": "big:*"}'"#, "/namespaces/0/phase", "\"ACTIVE\""),
        (r#"RemoveNamespace '{"rule": "big:*"}'"#, "/namespaces/0", ""),
        (r#"SetUser '{"name": "app", "rules": ["on", ">word", "+get", "~*"]}'"#, "/users/0", "\"app\""),
        (r#"Announce '{"one_master": true}'"#, "/oneMaster", "true"),
        (r#"SetBackupPolicy '{"off": true}'"#, "/backups/policy", ""),
    ] {
        shell.run(&format!("admin {call}")).unwrap();
        shell
            .until("GetCluster", |it| {
                it.pointer(pointer).map(ToString::to_string).unwrap_or_default() == expected
            })
            .await;
    }
    let field = |text: &str| format!("{}{text}", char::from(text.len() as u8));
    let code = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    let stored = STANDARD.encode(format!("\x01{}{}\x01{}\0\0", field("lib"), field(code), field("seven")));
    shell.run(&format!(r#"admin RestoreLibraries '{{"stored": ["{stored}"]}}'"#)).unwrap();
    play(&mut shell.hosts.client(2).await, "FCALL seven 0 => 7\nAUTH app word => OK").await;
}

/// Returns a field of the group or proxy that has slot 0, or of one that does not.
fn with_first_slot(items: &Value, has_it: bool, field: &str) -> Value {
    let is_meant =
        |item: &&Value| (item["slots"][0].is_object() && item["slots"][0]["first"].is_null()) == has_it;
    items.as_array().unwrap().iter().find(is_meant).map_or(Value::Null, |item| item[field].clone())
}

async fn slots_and_proxies_change(shell: &mut Shell) {
    let master = |cluster: &Value| with_first_slot(&cluster["proxies"], true, "addr");
    let [first, second] = [1, 2].map(|host| format!("{}:6379", shell.hosts.address(host)));
    shell.run("admin Announce").unwrap();
    play(&mut shell.hosts.client(1).await, "CLUSTER DELSLOTS 0 => OK").await;
    shell.until("GetCluster", |it| master(it).is_null()).await;
    let addition = format!(r#"{{"proxy": "{second}", "add_slots": {{"ranges": [{{}}]}}}}"#);
    shell.run(&format!("admin ChangeProxy '{addition}'")).unwrap();
    shell.until("GetCluster", |it| master(it) == second).await;
    shell.run("admin ShareSlots").unwrap();
    let cluster = shell.until("GetCluster", |it| master(it) == first).await;

    let group = with_first_slot(&cluster["groups"], false, "id");
    shell
        .run(&format!(r#"admin RepairSlots '{{"group": {group}, "slots": [{{}}], "hide_keys": true}}'"#))
        .unwrap();
    shell.until("GetCluster", |it| with_first_slot(&it["groups"], true, "id") == group).await;

    shell.hosts.kill(4);
    shell.until(r#"RemoveProxy '{"proxy": "10.0.0.4:6379"}'"#, |_| true).await;
    shell.until("GetCluster", |it| it["proxies"].as_array().unwrap().len() == 3).await;
}

// covers: O9
#[tokio::test]
async fn an_older_directory_is_accepted_and_a_lost_one_given_up() {
    let Some(mut shell) = Shell::start(WITH_SECRET, 1).await else { return };
    let (storage, older) = (shell.hosts.data_dir(1).join("storage"), shell.hosts.dir().join("older"));
    let node = format!(r#""node": "{}:7400""#, shell.hosts.address(1));
    play(&mut shell.hosts.client(1).await, "SET early 1 => OK").await;
    shell.hosts.stop(1).await;
    assert!(Command::new("cp").arg("-a").args([&storage, &older]).status().unwrap().success());
    shell.start_host(1);
    play(&mut shell.hosts.client(1).await, "SET late 1 => OK").await;
    shell.hosts.stop(1).await;
    fs::remove_dir_all(&storage).unwrap();
    fs::rename(older, &storage).unwrap();
    shell.start_host(1);
    until_logged(&shell.hosts, 1, "storage accept").await;
    shell.until(&format!("AcceptStorage '{{{node}}}'"), |_| true).await;
    play(&mut shell.hosts.client(1).await, "KEYS * => [early]").await;

    shell.hosts.stop(1).await;
    fs::remove_dir_all(&storage).unwrap();
    fs::remove_dir_all(shell.hosts.dir().join("archive")).unwrap();
    shell.start_host(1);
    shell.until("GetCluster", |it| it["storageNodes"].to_string().contains("WAITING")).await;
    shell.expect_refusal(&format!("admin ReplaceStorage '{{{node}}}'"), "last replica");
    shell.run(&format!(r#"admin ReplaceStorage '{{{node}, "lose_data": true}}'"#)).unwrap();
    play(&mut shell.hosts.client(1).await, "SET new 1 => OK\nDBSIZE => 1").await;

    shell.run("admin ForgetArchive").unwrap();
    shell.run("admin Verify").unwrap();
    shell.until("GetCluster", |it| it["backups"]["archive"].is_null()).await;
}

// covers: O9
#[tokio::test]
async fn the_examples_work_with_tls_and_a_follower_names_the_leader() {
    let Some(mut shell) = Shell::start(WITH_TLS, 4).await else { return };
    assert!(shell.run(&examples("Look")).unwrap().contains("storageNodes"));
    shell.run(&examples("Change a setting")).unwrap();
    shell.expect_refusal("flags=(\"${flags[@]/admin./proxy.}\"); admin GetCluster", "may not");
    let leader = shell.hosts.meta(shell.called);
    shell.called = shell.called % 3 + 1;
    shell.expect_refusal("admin GetCluster", &leader);
}

#[tokio::test]
async fn health_checks_need_no_login() {
    let Some(shell) = Shell::start(WITH_SECRET, 1).await else { return };
    for port in [7300, 7400] {
        let address = format!("{}:{port}", shell.hosts.address(1));
        let mut call = Command::new(&shell.grpcurl);
        // Reflection needs a login.
        call.arg("-import-path").arg(test_kit::repository_path("proto/proto"));
        call.args(["-proto", "grpc/health/v1/health.proto"]);
        call.args(["-plaintext", &address, "grpc.health.v1.Health/Check"]);
        wait::until("it is ready", TIMEOUT, async || {
            let output = call.output().unwrap();
            assert!(output.status.success(), "{port}: {output:?}");
            String::from_utf8_lossy(&output.stdout)
                .contains("\"SERVING\"")
                .then_some(())
                .ok_or(format!("{output:?}"))
        })
        .await;
    }
}
