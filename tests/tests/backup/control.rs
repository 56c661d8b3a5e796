//! Asks for copies, lists and deletes them, and sets the policy, with `miraft backup` and with BGSAVE.

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Child, Command, Stdio},
};

use local_cluster::{Config, Listener, MemberId, Role};
use miraft_tests::{
    binary,
    cluster::{TestCluster, info_field},
    miraft,
    resp::{Connection, run, send_all},
    wait,
};
use serde_json::{Value as Json, json};
use test_kit::tool;

use crate::support::{Running, Setup, TIMEOUT, backup, backup_alone, backup_json};

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in: {text}");
}

/// Waits until the coordinator has named its archive in the cluster state.
async fn with_archive(cluster: TestCluster) -> TestCluster {
    let is_named = async || cluster.state().await.is_ok_and(|state| !state.backups.archive.is_empty());
    wait::until_true("the cluster knows its archive", TIMEOUT, is_named).await;
    cluster
}

async fn copies(cluster: &TestCluster) -> Vec<Json> {
    backup_json(cluster, "list").await["copies"].as_array().unwrap().clone()
}

/// Returns the doctor's findings about backups, other than notices and that all is well.
pub fn findings(cluster: &TestCluster) -> String {
    findings_of(cluster, "unknown warning error")
}

/// Returns the doctor's findings about backups that have one of the space-separated `severities`.
pub fn findings_of(cluster: &TestCluster, severities: &str) -> String {
    let meta = cluster.meta_addresses().join(",");
    let output = Command::new(binary("miraft")).args(["doctor", "--json", "--meta", &meta]).output().unwrap();
    let report: Json = serde_json::from_slice(&output.stdout).unwrap();
    let is_wanted = |finding: &&Json| {
        finding["check"] == "backups" && severities.contains(finding["severity"].as_str().unwrap())
    };
    report["findings"].as_array().unwrap().iter().filter(is_wanted).map(Json::to_string).collect()
}

async fn persistence(client: &mut Connection, field: &str) -> String {
    info_field(client, "INFO persistence", field).await.unwrap()
}

async fn until_saved(client: &mut Connection) {
    let has_ended = async || persistence(client, "rdb_bgsave_in_progress").await == "0";
    wait::until_true("the save ends", TIMEOUT, has_ended).await;
}

// covers: R7
#[tokio::test(flavor = "multi_thread")]
async fn copies_are_made_listed_and_deleted() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let key_file = keys.path().join("backup.key");
    let keygen = format!("keygen {}", key_file.display());
    let public = backup_alone(&keygen).await.ok();
    let secret = fs::read_to_string(&key_file).unwrap();
    assert_eq!(key_file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_has(&backup_alone(&keygen).await.failed(), "already exists");
    assert_eq!(fs::read_to_string(&key_file).unwrap(), secret);

    let setup = Setup::directory(dir.path()).groups(2).recipients(&[public.trim()]);
    let cluster = with_archive(setup.start().await).await;
    let id = cluster.state().await.unwrap().cluster_id;
    assert_has(&backup(&cluster, "list").await.ok(), "no copies yet");
    send_all(&mut cluster.connect().await, (0..100).map(|number| format!("SET key:{number} value"))).await;
    let printed = backup(&cluster, "now --name first").await.ok();
    assert!(printed.starts_with("complete: 100 keys") && printed.contains("writes waited"), "{printed}");
    assert_has(&backup(&cluster, "now --name first").await.failed(), "there is already a copy named first");
    assert_has(&backup(&cluster, "now --name a/b").await.failed(), "letters, digits");
    let second = backup_json(&cluster, "now").await;
    let listed = copies(&cluster).await;
    let facts = |copy: &Json| json!([copy["name"], copy["keys"], copy["encrypted"], copy["complete"]]);
    let expected = [json!(["first", 100, true, true]), json!(["", 100, true, true])];
    assert_eq!(listed.iter().map(facts).collect::<Vec<_>>(), expected);
    assert_eq!((&listed[1]["id"], &listed[1]["bytes"]), (&second["moment"], &second["bytes"]));

    let second = second["moment"].as_str().unwrap();
    let data = dir.path().join(&id).join("copy-data").join(second);
    fs::write(data.join("settings"), "cut").unwrap();
    let printed = backup(&cluster, "list").await.ok();
    assert!(printed.matches("complete").count() == 1 && printed.contains("is damaged"), "{printed}");
    assert_has(&backup(&cluster, &format!("delete {second}")).await.failed(), "add --yes");
    assert_has(&backup(&cluster, "delete third --yes").await.failed(), "has no copy `third`");
    backup(&cluster, &format!("delete {second} --yes")).await.ok();
    assert!(!data.exists() && copies(&cluster).await.len() == 1);

    // The archive alone is enough, until it has several clusters.
    let alone = format!("list --archive {} --dir {}", setup.archive(), keys.path().display());
    assert_has(&backup_alone(&alone).await.ok(), "first");
    let other = "f".repeat(32);
    fs::create_dir_all(dir.path().join(&other).join("copies")).unwrap();
    assert_has(&backup_alone(&alone).await.failed(), "name one with --from");
    assert_has(&backup_alone(&format!("{alone} --from {}", &id[..8])).await.ok(), "first");
    assert_eq!(backup_json(&cluster, "list").await["other_clusters"], json!([other]));
    backup(&cluster, "delete first --yes").await.ok();
    assert!(copies(&cluster).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_policy_records_moments_and_deletes_old_copies() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = with_archive(Setup::directory(dir.path()).start().await).await;
    assert_eq!(backup_json(&cluster, "policy").await["policy"], Json::Null);
    let named = backup_json(&cluster, "now --name kept").await["moment"].clone();
    let unnamed = backup_json(&cluster, "now").await["moment"].clone();
    for wrong in ["--keep 7", "--copy-every 0", "--off --log 1d"] {
        assert_eq!(backup(&cluster, &format!("policy {wrong}")).await.status, Some(2), "{wrong}");
    }
    assert_has(&backup(&cluster, "policy --moment-every 1s").await.ok(), "a moment every 1s, kept for 7d");
    let policy = json!({"copy_every_s": 86_400, "keep_s": 1_209_600, "log_s": 604_800, "moment_every_s": 1});
    assert_eq!(backup_json(&cluster, "policy --keep 2w").await["policy"], policy);

    let mut client = cluster.connect().await;
    wait::until_true("moments follow on a copy", TIMEOUT, async || {
        run(&mut client, "INCR counter").await;
        backup_json(&cluster, "list").await["ranges"][0]["moments"].as_u64() >= Some(3)
    })
    .await;
    let report = backup_json(&cluster, "list --moments").await;
    assert!(report["moments"].as_array().unwrap().contains(&report["ranges"][0]["last"]), "{report}");
    assert_eq!(findings(&cluster), "");
    let base = report["ranges"][0]["first"].as_str().unwrap();
    assert_has(&backup(&cluster, &format!("delete {base}")).await.failed(), "cannot be restored without it");

    let refusal = backup(&cluster, "policy --keep 1s --log 0").await.failed();
    assert!(refusal.contains("this policy deletes 1 copy and ") && refusal.contains("--yes"), "{refusal}");
    assert_eq!(backup_json(&cluster, "policy").await["policy"], policy);
    backup(&cluster, "policy --keep 1s --log 0 --copy-every 1s --yes").await.ok();
    let has = |copies: &[Json], id: &Json| copies.iter().any(|copy| copy["id"] == *id);
    let are_deleted = async || {
        let copies = copies(&cluster).await;
        !has(&copies, &unnamed) && !has(&copies, &json!(base))
    };
    wait::until_true("old copies are deleted", TIMEOUT, are_deleted).await;
    assert_has(&backup(&cluster, "policy --off").await.ok(), "no policy");
    let left = copies(&cluster).await;
    assert!(has(&left, &named) && left.len() > 1, "{left:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bgsave_is_one_copy_for_all_proxies() {
    let dir = tempfile::tempdir().unwrap();
    let configure =
        |config| Config { proxies: 2, ..Setup::directory(dir.path()).separate().configure(config) };
    let mut cluster = with_archive(TestCluster::start_for_faults(configure).await).await;
    let mut one = cluster.connect().await;
    let mut other = Connection::open(&cluster.proxy_address(2, Listener::Plain)).await.unwrap();
    run(&mut one, "SET key value").await;
    let knows_archive = async || other.run("LASTSAVE").await.unwrap().int() == Some(1);
    wait::until_true("nothing was ever saved", TIMEOUT, knows_archive).await;

    // No copy can end while the only storage node stands still.
    cluster.pause(MemberId::storage(1)).unwrap();
    assert_eq!(run(&mut other, "BGSAVE").await, "Background saving started");
    for client in [&mut one, &mut other] {
        assert_eq!(persistence(client, "rdb_bgsave_in_progress").await, "1");
        assert_ne!(persistence(client, "rdb_current_bgsave_time_sec").await, "-1");
        for command in ["BGSAVE", "BGSAVE SCHEDULE", "SAVE"] {
            assert_eq!(
                client.run(command).await.unwrap().error(),
                Some("ERR Background save already in progress")
            );
        }
    }
    let queued = Running::start(Some(&cluster), "now --name behind");
    cluster.resume(MemberId::storage(1)).unwrap();
    assert_has(&queued.end().await.ok(), "complete: 1 key");
    for client in [&mut one, &mut other] {
        until_saved(client).await;
        assert_eq!(persistence(client, "rdb_saves").await, "2");
        assert_eq!(persistence(client, "rdb_last_bgsave_status").await, "ok");
        assert_ne!(persistence(client, "rdb_last_bgsave_time_sec").await, "-1");
        let saved_s = cluster.state().await.unwrap().backups.completed_ms / 1000;
        assert_eq!(client.run("LASTSAVE").await.unwrap().int(), Some(saved_s.cast_signed()));
        assert_eq!(persistence(client, "rdb_last_save_time").await, saved_s.to_string());
    }

    assert_eq!(run(&mut one, "SAVE").await, "OK");
    assert_eq!(copies(&cluster).await.len(), 3);
    send_all(&mut one, ["MULTI", "SET second value", "BGSAVE"].map(str::to_owned)).await;
    assert_has(&run(&mut one, "EXEC").await, "Background saving scheduled");
    until_saved(&mut one).await;
    assert_eq!(copies(&cluster).await[3]["keys"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_outlives_its_command_and_the_leaders() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = with_archive(Setup::directory(dir.path()).separate().start().await).await;
    let (meta, storage) = (MemberId::meta(1), MemberId::storage(1));
    cluster.kill(storage).unwrap();
    assert_eq!(backup_json(&cluster, "now --no-wait").await["complete"], false);
    cluster.restart(storage).unwrap();
    wait::until_true("the copy is made", TIMEOUT, async || copies(&cluster).await.len() == 1).await;

    let is_requested =
        async |cluster: &TestCluster| cluster.state().await.unwrap().backups.requested.is_some();
    wait::until_true("the request ends", TIMEOUT, async || !is_requested(&cluster).await).await;
    cluster.kill(storage).unwrap();
    let waiting = Running::start(Some(&cluster), "now");
    wait::until_true("the copy is requested", TIMEOUT, async || is_requested(&cluster).await).await;
    cluster.kill(meta).unwrap();
    cluster.restart(meta).unwrap();
    cluster.restart(storage).unwrap();
    assert_has(&waiting.end().await.ok(), "complete");
    assert_eq!(copies(&cluster).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_are_reported_until_the_archive_is_back_or_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("not-mounted");
    let mut cluster = with_archive(Setup::directory(&archive).separate().start().await).await;
    let mut client = cluster.connect().await;
    let is_reported = async || findings(&cluster).contains("no copy can be made");
    wait::until_true("the doctor reports the missing directory", TIMEOUT, is_reported).await;
    let failure = backup(&cluster, "now").await.failed();
    assert!(failure.contains("create or mount it") && !failure.contains("complete"), "{failure}");
    assert_has(client.run("SAVE").await.unwrap().error().unwrap(), "create or mount it");
    assert_eq!(persistence(&mut client, "rdb_last_bgsave_status").await, "err");
    assert_has(&findings(&cluster), "the last copy failed");
    backup(&cluster, "policy --moment-every 1s").await.ok();
    let is_reported = async || findings(&cluster).contains("backups are not being recorded");
    wait::until_true("the doctor reports the coordinator's error", TIMEOUT, is_reported).await;
    fs::create_dir(&archive).unwrap();
    backup(&cluster, "now").await.ok();
    wait::until_true("the doctor is content", TIMEOUT, async || findings(&cluster).is_empty()).await;

    let without_archive = |mut config: Config| {
        config.options.retain(|(role, key, _)| (*role, key.as_str()) != (Role::Storage, "archive"));
        config
    };
    cluster.reconfigure(without_archive).unwrap();
    cluster.kill(MemberId::storage(1)).unwrap();
    cluster.restart(MemberId::storage(1)).unwrap();
    assert_has(&backup(&cluster, "now").await.failed(), "has no `archive`");
    assert_has(&backup(&cluster, "policy --forget-archive").await.ok(), "no archive and no policy");
    for command in ["now", "list", "policy --keep 1d"] {
        assert_has(&backup(&cluster, command).await.failed(), "the cluster has no archive; set the option");
    }
    assert_eq!(run(&mut client, "SAVE").await, "OK");
    assert_eq!(persistence(&mut client, "rdb_last_bgsave_status").await, "ok");
    assert_eq!(findings(&cluster), "");
}

/// A child process that is killed when this is dropped.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _has_ended_already = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn miraft_dev_makes_encrypted_backups_with_tls_roles() {
    let dir = tempfile::tempdir().unwrap();
    let public = backup_alone(&format!("keygen {}", dir.path().join("key").display())).await.ok();
    let words =
        "dev --tls --meta 1 --nodes 2 --groups 2 --proxies 1 --port 0 --plain-port 0 --archive new/backups";
    let log = File::create(dir.path().join("log")).unwrap();
    let mut dev = Command::new(binary("miraft"));
    dev.args(words.split(' ')).args(["--archive-recipients", public.trim()]).current_dir(dir.path());
    let _dev = Killed(dev.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    let plain = wait::until("the cluster is ready", TIMEOUT, async || {
        let log = fs::read_to_string(dir.path().join("log")).unwrap();
        let flags = log.split_once(" or redis-cli ").and_then(|(_, rest)| rest.split_once(" (plain)"));
        flags.map(|(flags, _)| flags.to_owned()).ok_or_else(|| log.clone())
    })
    .await;

    let of_dev = async |words: &str| {
        backup_alone(&format!("{words} --dir {}/miraft-data", dir.path().display())).await
    };
    assert_has(&of_dev("now").await.ok(), "complete");
    let mut save = tool("redis-cli");
    let saved = save.args(plain.split(' ')).arg("SAVE").current_dir(dir.path()).output().unwrap();
    assert_eq!(saved.stdout, b"OK\n", "{saved:?}");
    of_dev("policy --moment-every 1s").await.ok();
    wait::until_true("the coordinator asks for a copy", TIMEOUT, async || {
        of_dev("list --json").await.json()["copies"][2]["encrypted"] == true
    })
    .await;
}

#[test]
fn a_secret_in_the_options_of_the_archive_is_not_shown() {
    const SECRET: &str = "AGE-SECRET-KEY-1HUSH";
    let dir = tempfile::tempdir().unwrap();
    let (file, data) = (dir.path().join("miraft.toml"), dir.path().join("data"));
    let text = |path: &Path| path.display().to_string();
    let dump = |program: &str, line: &str| {
        let table = if program == "server" { "[storage]\n" } else { "" };
        fs::write(&file, format!("{table}{line}\n")).unwrap();
        miraft([program, "--dump-config", "--config", &text(&file)])
    };
    assert_has(&dump("server", "archive = '/mnt/backups'").unwrap(), "archive = \"/mnt/backups\"");
    let mut refusals = Vec::new();
    for line in [
        "archive = 's3://id:HUSH@bucket?endpoint=http://127.0.0.1:1'".to_owned(),
        "archive = s3://id:HUSH@bucket?endpoint=http://127.0.0.1:1".to_owned(),
        format!("archive = '{SECRET}'"),
        format!("archive_recipients = ['{SECRET}']"),
        format!("archive_recipients = '{SECRET}'"),
        format!("archive_recipients = [\n{SECRET}]"),
    ] {
        refusals.extend(["storage", "server"].map(|program| dump(program, &line).unwrap_err()));
    }
    let url = "s3://id:HUSH@bucket?endpoint=http://127.0.0.1:1";
    for words in [
        format!("dev --archive {url}"),
        format!("dev --archive {} --archive-recipients {SECRET}", text(dir.path())),
        format!("backup list --archive {url}"),
    ] {
        refusals.push(miraft(words.split(' ').chain(["--dir", &text(&data)])).unwrap_err());
    }
    assert!(refusals.iter().all(|refusal| !refusal.contains("HUSH")), "{refusals:#?}");
}
