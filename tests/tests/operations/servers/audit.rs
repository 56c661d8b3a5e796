//! Tests the audit trail of three servers: what it has, what it leaves out, and what it outlasts.

use std::process::Stdio;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use miraft_tests::{
    binary,
    hosts::Hosts,
    http, miraft,
    resp::{Connection, encode, play, send_all},
    wait,
};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::support::{TIMEOUT, ask, expect};

const SECRET: &str = "hush-hush-hush-hush";

fn start_host(hosts: &mut Hosts, host: u8) {
    let mut command = hosts.server(host);
    command.args(["--http-listen", &format!("{}:8080", hosts.address(host))]);
    command.env("MIRAFT_META_AUDIT_BYTES", "65536");
    hosts.spawn(host, command);
}

async fn start(count: u8) -> Hosts {
    let mut hosts = Hosts::new(count);
    (1..=count).for_each(|host| start_host(&mut hosts, host));
    for host in 1..=count {
        hosts.wait_for_vote(host).await;
        hosts.client(host).await;
    }
    hosts
}

/// Returns the records that `miraft audit` finds through a host, each as its class, way, user, outcome, action and details.
fn search(hosts: &Hosts, host: u8, words: &str) -> Result<Vec<String>, String> {
    let meta = hosts.meta(host);
    let lines = miraft(["audit", "--json", "--meta", &meta].into_iter().chain(words.split_whitespace()))?;
    let summary = |line| {
        let record: Value = serde_json::from_str(line).unwrap();
        assert!(record["time"].as_str().unwrap().ends_with('Z'), "{record}");
        assert!(
            record["via"] == "trail" || record["address"].as_str().unwrap().starts_with("127."),
            "{record}"
        );
        let fields = ["class", "via", "user", "outcome", "action", "details"];
        fields.map(|field| record[field].as_str().unwrap()).join(" ").trim_end().to_owned()
    };
    Ok(lines.lines().map(summary).collect())
}

async fn until_found(hosts: &Hosts, host: u8, words: &str, expected: &[&str]) {
    wait::until(words, TIMEOUT, async || match search(hosts, host, words)? {
        found if found == expected => Ok(()),
        found => Err(format!("{found:#?}")),
    })
    .await;
}

fn files(hosts: &Hosts, host: u8) -> String {
    let entries = std::fs::read_dir(hosts.data_dir(host).join("meta/audit")).into_iter().flatten();
    entries.map(|entry| miraft_tests::hosts::text(&entry.unwrap().path())).collect()
}

async fn log_in(hosts: &Hosts, host: u8, user: &str) -> Connection {
    let mut client = Connection::open(&hosts.plain(host)).await.unwrap();
    assert_eq!(client.call(["AUTH", user, SECRET]).await.unwrap().to_string(), "OK");
    client
}

// covers: O11
#[tokio::test]
async fn each_act_is_recorded_with_its_user_and_outcome_and_without_secrets() {
    let hosts = start(3).await;
    let users = format!(
        "ACL SETUSER alice on >{SECRET} ~* +@all => OK
         ACL SETUSER bob on >{SECRET} ~* +@all -@admin -@dangerous => OK
         CONFIG SET audit-keys pay:* audit-logins yes requirepass {SECRET} => OK"
    );
    play(&mut hosts.client(1).await, &users).await;
    let (mut alice, mut bob) = (log_in(&hosts, 2, "alice").await, log_in(&hosts, 3, "bob").await);
    let script = "redis.call('SET','pay:'..2,ARGV[1]);redis.call('SET','other',1);redis.call('FLUSHDB')";
    let (set, eval) = (format!("MSET pay:1 {SECRET} other 1"), format!("EVAL {script} 0 {SECRET}"));
    let commands = [
        (&*set, "OK"),
        ("GET pay:1", SECRET),
        ("FLUSHALL", "OK"),
        ("SWAPDB 0 x", "ERR"),
        ("CONFIG GET timeout", "timeout"),
        ("MULTI", "OK"),
        ("LPOP pay:1", "QUEUED"),
        ("FUNCTION FLUSH", "QUEUED"),
        ("EXEC", ""),
        (&*eval, ""),
    ];
    expect(&mut alice, &commands).await;
    expect(&mut bob, &[("FLUSHALL", "NOPERM"), ("ACL LOG", "NOPERM")]).await;
    let acts = [
        "admin resp alice ok FLUSHALL",
        "admin resp alice failed SWAPDB 0 x",
        "admin resp alice ok FUNCTION FLUSH",
        "admin script alice ok FLUSHDB",
    ];
    assert_eq!(
        search(&hosts, 1, "--user alice --class admin").unwrap(),
        acts,
        "the replies have waited for them"
    );
    let writes = [
        "write resp alice ok MSET pay:1",
        "write resp alice ok LPOP pay:1",
        "write script alice ok SET pay:2",
    ];
    until_found(&hosts, 1, "--class write", &writes).await;
    until_found(&hosts, 2, "--user bob", &["login resp bob ok AUTH", "denied resp bob failed FLUSHALL"])
        .await;
    until_found(
        &hosts,
        3,
        "setuser --limit 1",
        &["admin resp default ok ACL SETUSER bob on (redacted) ~* +@all -@admin -@dangerous"],
    )
    .await;

    // A client that leaves at once hides nothing.
    alice
        .write(&["MULTI", "SCRIPT FLUSH", "EXEC"].map(|line| encode(line.split(' '))).concat())
        .await
        .unwrap();
    drop(alice);
    wait::until_true("the flush is recorded", TIMEOUT, async || {
        search(&hosts, 1, "script").unwrap().len() == 1
    })
    .await;

    ask(&hosts, 1, "cluster leaders --any-zone").unwrap();
    let found = search(&hosts, 2, "leaders --since 1h").unwrap();
    assert!(
        found[0].starts_with("admin command-line ")
            && found[0].ends_with(" ok miraft cluster leaders --any-zone"),
        "{found:?}"
    );
    assert!(found[1].starts_with("admin grpc  ok place leaders in any zone"), "{found:?}");
    let table = miraft(["audit", "leaders", "--meta", &hosts.meta(2)]).unwrap();
    assert_eq!(table.matches(&format!(" on {} ", daemon::usage::host_name())).count(), 2, "{table}");

    let name = "<b>two\nlines";
    assert!(bob.call(["ACL", "DELUSER", name]).await.unwrap().error().is_some());
    assert!(bob.call(["AUTH", name, SECRET]).await.unwrap().error().is_some());
    let get = async |path: &str, user: &str| {
        let login = format!("Authorization: Basic {}", STANDARD.encode(format!("{user}:{SECRET}")));
        http::request(&format!("{}:8080", hosts.address(1)), &format!("GET {path}"), &[&login], "")
            .await
            .unwrap()
    };
    assert_eq!(get("/audit", "nobody").await.status, 401);
    let failed = ["failed-login resp (unknown) failed AUTH", "failed-login console (unknown) failed login"];
    until_found(&hosts, 1, "deluser", &[&format!("denied resp bob failed ACL DELUSER {name}")]).await;
    until_found(&hosts, 1, "--class failed-login", &failed).await;
    assert!(miraft(["audit", "--meta", &hosts.meta(1)]).unwrap().contains("<b>two\\nlines"));
    let page = get("/audit?class=denied&text=deluser", "alice").await.body;
    assert!(page.contains("two\\nlines") && !page.contains("<b>two") && !page.contains("FLUSHALL"), "{page}");
    assert!(get("/api/audit?text=flushall&user=alice", "alice").await.body.contains("FLUSHALL"));
    for path in ["/audit", "/api/audit"] {
        let answer = get(path, "bob").await;
        assert!(answer.status == 403 && !answer.body.contains("alice"), "{answer:?}");
    }
    let at_console = ["login console alice ok login", "login console bob ok login"];
    until_found(&hosts, 1, "--class login login", &at_console).await;
    assert!((1..=3).all(|host| !files(&hosts, host).contains("hush")));
}

#[tokio::test]
async fn a_script_hides_neither_a_denied_call_nor_a_write_behind_many_others() {
    let hosts = start(1).await;
    let setup = format!(
        "ACL SETUSER bob on >{SECRET} ~x* ~pay:own +@all -flushall => OK\nCONFIG SET audit-keys pay:* => OK"
    );
    play(&mut hosts.client(1).await, &setup).await;
    let mut bob = log_in(&hosts, 1, "bob").await;
    let script = "redis.pcall('flushall') redis.pcall('set', 'pay:other', 1) redis.pcall('set', 'other', 1) \
                  for at = 1, 5000 do redis.call('set', 'x' .. at, 1) end return redis.call('set', 'pay:own', 1)";
    assert_eq!(bob.call(["EVAL", script, "0"]).await.unwrap().to_string(), "OK");
    expect(&mut bob, &[("EVAL return 1 pay:declared", "NOPERM")]).await;
    let denied = [
        "denied script bob failed FLUSHALL",
        "denied script bob failed SET pay:other",
        "denied resp bob failed EVAL pay:declared",
    ];
    until_found(&hosts, 1, "--class denied", &denied).await;
    until_found(&hosts, 1, "--class write", &["write script bob ok SET pay:own"]).await;
}

// covers: O11
#[tokio::test]
async fn an_act_outlasts_its_machine_and_a_flood_of_failed_logins() {
    let mut hosts = start(3).await;
    let mut follower = tokio::process::Command::new(binary("miraft"));
    follower
        .args(["audit", "--follow", "flush", "--meta", &hosts.meta(1)])
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut follower = follower.spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    let mut next_line =
        async || tokio::time::timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap().unwrap();
    play(&mut hosts.client(2).await, "SCRIPT FLUSH => OK").await;
    assert!(next_line().await.contains("SCRIPT FLUSH"));

    play(&mut hosts.client(1).await, "FLUSHALL => OK").await;
    hosts.kill(1);
    std::fs::remove_dir_all(hosts.data_dir(1)).unwrap();
    let flushes = ["admin resp default ok SCRIPT FLUSH", "admin resp default ok FLUSHALL"];
    assert_eq!(search(&hosts, 2, "flush").unwrap(), flushes);
    // A record that was sent again appears twice.
    let mut line = next_line().await;
    while line.contains("SCRIPT FLUSH") {
        line = next_line().await;
    }
    assert!(line.contains("FLUSHALL"), "{line}");

    let mut stranger = hosts.client(2).await;
    // Only the logins of existing users get records of their own.
    let users = Vec::from_iter((0..16).map(|at| format!("{at:x>250}")));
    send_all(&mut stranger, users.iter().map(|user| format!("ACL SETUSER {user}"))).await;
    let flood = Vec::from_iter(users.iter().cycle().take(2000).map(|user| encode(["AUTH", user, "wrong"])));
    wait::until_true("failed logins are deleted", TIMEOUT, async || {
        stranger.pipeline(&flood).await.unwrap();
        files(&hosts, 3).contains("were deleted to stay within audit_bytes")
    })
    .await;
    assert!(files(&hosts, 2).len() < 100_000);

    start_host(&mut hosts, 1);
    wait::until_true("the new node has the trail", TIMEOUT, async || files(&hosts, 1).contains("FLUSHALL"))
        .await;
    (1..=3).for_each(|host| hosts.kill(host));
    start_host(&mut hosts, 3);
    until_found(&hosts, 3, "flush", &flushes).await;
}

#[tokio::test]
async fn a_call_without_the_secret_is_recorded_and_the_probe_of_the_doctor_is_not() {
    let mut hosts = Hosts::new(1);
    let mut command = hosts.server(1);
    command.env("MIRAFT_SERVER_CLUSTER_SECRET", SECRET);
    hosts.spawn(1, command);
    hosts.client(1).await;
    let _it_may_have_findings = ask(&hosts, 1, &format!("doctor --cluster-secret {SECRET}"));
    // Records of one class are stored in their order.
    expect(&mut hosts.client(1).await, &[("AUTH later wrong", "WRONGPASS")]).await;
    let failed = format!("--class failed-login --cluster-secret {SECRET}");
    until_found(&hosts, 1, &failed, &["failed-login resp (unknown) failed AUTH"]).await;
    assert!(search(&hosts, 1, "").is_err());
    assert!(ask(&hosts, 1, "status --cluster-secret another-secret-of-some-length").is_err());
    wait::until("both are recorded", TIMEOUT, async || {
        let found = search(&hosts, 1, &format!("--cluster-secret {SECRET}"))?.join("\n");
        let expected = ["failed-login grpc  failed Members", "failed-login grpc  failed connect"];
        if expected.iter().all(|start| found.contains(start)) { Ok(()) } else { Err(found) }
    })
    .await;
}
