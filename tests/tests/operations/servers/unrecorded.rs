//! Tests that a password in the wrong place is recorded nowhere, and that no text of a client becomes a metric's label.

use std::process::Command;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use miraft_tests::{
    hosts::Hosts,
    http, miraft,
    resp::{Connection, play, run},
    wait,
};

use super::support::{TIMEOUT, ask, expect, until_logged};

async fn start() -> Hosts {
    let mut hosts = Hosts::new(1);
    hosts.flags = vec!["--http-listen".to_owned(), format!("{}:8080", hosts.address(1))];
    hosts.form().await;
    hosts
}

async fn request(hosts: &Hosts, request: &str, login: &str) -> http::Answer {
    let header = format!("Authorization: Basic {}", STANDARD.encode(login));
    let body = if request.starts_with("PUT") { "info" } else { "" };
    http::request(&format!("{}:8080", hosts.address(1)), request, &[&header], body).await.unwrap()
}

fn report(hosts: &Hosts) -> String {
    let file = hosts.dir().join("report.tar.gz");
    ask(hosts, 1, &format!("report {}", file.display())).unwrap();
    String::from_utf8(Command::new("tar").arg("-xOzf").arg(&file).output().unwrap().stdout).unwrap()
}

fn line_with<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    text.lines().find(|line| line.to_lowercase().contains(word))
}

// covers: O11
#[tokio::test]
async fn a_password_in_the_place_of_a_name_is_recorded_nowhere() {
    let hosts = start().await;
    let [mut client, mut monitor] = [hosts.client(1).await, hosts.client(1).await];
    assert_eq!(request(&hosts, "PUT /log-level", "hush:").await.status, 204);
    play(&mut monitor, "MONITOR => OK").await;
    play(&mut client, "CONFIG SET slowlog-log-slower-than 0 requirepass hush => OK\nACL SETUSER ann => OK")
        .await;
    let mistakes = [
        ("AUTH hush x", "WRONGPASS"),
        ("HELLO 3 AUTH hush x", "WRONGPASS"),
        ("HELLO 3 default hush", "ERR"),
        ("CONFIG SET requirepas hush", "ERR"),
        ("CONFIG SET requirepass two hush", "ERR"),
        ("AUTH ann hush", "WRONGPASS"),
    ];
    expect(&mut client, &mistakes).await;
    for path in ["GET /", "PUT /log-level"] {
        wait::until_true("the console refuses", TIMEOUT, async || {
            request(&hosts, path, "hush:").await.status == 401
        })
        .await;
    }
    let trail = wait::until("the logins are recorded", TIMEOUT, async || {
        let trail = miraft(["audit", "--json", "--meta", &hosts.meta(1)])?;
        let failed = Vec::from_iter(trail.lines().filter(|line| line.contains("failed-login")));
        let has = |parts: [&str; 2]| failed.iter().any(|line| parts.iter().all(|part| line.contains(part)));
        let is_whole =
            has(["\"ann\"", "AUTH"]) && has(["(unknown)", "HELLO"]) && has(["(unknown)", "log-level"]);
        if is_whole { Ok(trail) } else { Err(trail) }
    })
    .await;
    let denials = run(&mut client, "ACL LOG 99").await;
    assert!(denials.contains("username ann") && denials.contains("username (unknown)"), "{denials}");
    let mut texts =
        vec![trail, denials, run(&mut client, "SLOWLOG GET 99").await, hosts.logs(), report(&hosts)];
    play(&mut client, "ECHO end => end").await;
    while !texts.last().unwrap().ends_with("\"end\"") {
        texts.push(monitor.read().await.unwrap().text());
    }
    for path in ["GET /api/audit", "GET /api/slow"] {
        texts.push(request(&hosts, path, "default:hush").await.body);
    }
    assert_eq!(line_with(&texts.join("\n"), "hush"), None);
}

#[tokio::test]
async fn a_password_among_the_flags_leaves_the_list_of_processes() {
    let mut hosts = Hosts::new(1);
    hosts.flags = ["--requirepass", "hush", "--cluster-secret=hush-hush-hush-hush"].map(String::from).into();
    hosts.start(1);
    until_logged(&hosts, 1, "ready: redis-cli").await;
    let listed = std::fs::read_to_string(format!("/proc/{}/cmdline", hosts.pid(1))).unwrap();
    assert!(listed.contains("--requirepass\0****\0") && !listed.contains("hush"), "{listed}");
    play(&mut Connection::open(&hosts.plain(1)).await.unwrap(), "AUTH hush => OK").await;
}

#[tokio::test]
async fn no_text_of_a_client_becomes_a_label() {
    let hosts = start().await;
    let mut client = hosts.client(1).await;
    play(&mut client, "FT.CREATE hush SCHEMA t TAG => OK\nHSET hush t hush => 1\nCLIENT SETNAME hush => OK")
        .await;
    for error in ["hush@example.com has no account", "HUSH is taken"] {
        let reply = client.call(["EVAL", "return redis.error_reply(ARGV[1])", "0", error]).await.unwrap();
        assert!(reply.error().is_some(), "{reply}");
    }
    assert!(run(&mut client, "INFO errorstats").await.contains("errorstat_HUSH"));
    let metrics = wait::until("the index has metrics", TIMEOUT, async || {
        let metrics = request(&hosts, "GET /metrics", "").await.body;
        if metrics.contains("index=\"1f21e30bfda8\"") { Ok(metrics) } else { Err(metrics) }
    })
    .await;
    assert!(metrics.contains("miraft_proxy_errors_total{code=\"ERR\"} 2"), "{metrics}");
    assert_eq!(line_with(&metrics, "hush"), None);
    let report = report(&hosts);
    assert!(!report.contains("hush@") && !report.contains("HUSH"));
}
