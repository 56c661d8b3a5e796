//! Tests who gets which view.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use miraft_tests::{
    hosts::Hosts,
    http,
    network::{Network, PREFIX},
    resp::{run, send_all},
    wait,
};

use super::{TIMEOUT, VIEWS, address, column, get, hold, start, start_host, view_until};

fn login(user: &str, password: &str) -> String {
    format!("Authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

async fn put_log_level(hosts: &Hosts, headers: &[&str]) -> u16 {
    http::request(&address(hosts, 1), "PUT /log-level", headers, "info").await.unwrap().status
}

/// Asserts that every page and every JSON is refused with the status, and tells nothing about the cluster.
async fn expect_refusals(hosts: &Hosts, headers: &[&str], status: u16) {
    let is_refused = async || get(hosts, 1, "/", headers).await.status == status;
    wait::until_true("the console refuses", TIMEOUT, is_refused).await;
    assert!([status, 403].contains(&put_log_level(hosts, headers).await), "{headers:?}");
    for view in VIEWS {
        for path in [format!("/{}", view.replace("overview", "")), format!("/api/{view}")] {
            let answer = get(hosts, 1, &path, headers).await;
            assert_eq!(answer.status, status, "{path} {headers:?}");
            assert!(
                !answer.body.contains("secret:") && !answer.body.contains(&hosts.address(1)),
                "{answer:?}"
            );
        }
    }
}

// covers: O8
#[tokio::test]
async fn the_console_shows_a_user_only_what_it_may_see() {
    let hosts = start(1).await;
    let mut client = hosts.client(1).await;
    send_all(&mut client, (0..200).map(|at| format!("SET {}:{at} value", ["open", "secret"][at % 2]))).await;
    hold(&mut client, "secret:1", 30).await;
    hold(&mut client, "open:0", 30).await;

    let page = get(&hosts, 1, "/", &[]).await;
    assert!(
        page.headers.iter().any(|it| it.starts_with("content-security-policy: default-src 'none'")),
        "{page:?}"
    );
    assert_eq!(put_log_level(&hosts, &[]).await, 204);
    expect_refusals(&hosts, &["Host: rebound.example:8080"], 403).await;
    expect_refusals(&hosts, &["X-Forwarded-For: 192.0.2.1"], 403).await;
    for method in ["POST", "PUT", "DELETE"] {
        let answer =
            http::request(&address(&hosts, 1), &format!("{method} /api/keys"), &[], "").await.unwrap();
        assert_eq!(answer.status, 405);
    }

    let users = ["part on >few +@all ~open:*", "watcher on >see +info", "idle off >no +@all ~*"];
    send_all(&mut client, users.map(|user| format!("ACL SETUSER {user}"))).await;
    send_all(&mut client, ["CONFIG SET requirepass sesame".to_owned()]).await;
    expect_refusals(&hosts, &[], 401).await;
    for (user, password) in [("default", "wrong"), ("nobody", "sesame"), ("idle", "no"), ("part", "sesame")] {
        expect_refusals(&hosts, &[&login(user, password)], 401).await;
    }
    assert_eq!(get(&hosts, 1, "/healthz", &[]).await.status, 200);
    assert!(!get(&hosts, 1, "/metrics", &[]).await.body.contains("secret:"));

    let [all, part, watcher] =
        [("default", "sesame"), ("part", "few"), ("watcher", "see")].map(|(user, word)| login(user, word));
    let afar = [all.as_str(), "Host: db.example:8080"];
    for (headers, status) in [(&afar[..], 403), (&[watcher.as_str()], 403), (&afar[..1], 204)] {
        assert_eq!(put_log_level(&hosts, headers).await, status);
    }
    view_until(&hosts, 1, ("keys", &afar), |keys| {
        column(&keys["prefixes"], "prefix").contains(&"secret:".into())
    })
    .await;
    view_until(&hosts, 1, ("slow", &afar), |slow| {
        ["secret:1", "open:0"].iter().all(|key| slow.to_string().contains(key))
    })
    .await;
    for view in VIEWS {
        let shown = view_until(&hosts, 1, (view, &[&all]), |_| true).await.to_string();
        // Only the audit trail tells how a user was changed.
        assert!(!shown.contains("sesame") && shown.contains("~open") == (view == "audit"), "{view}: {shown}");
    }
    for path in ["/keys", "/api/keys", "/slow", "/api/slow", "/browse", "/api/browse"] {
        let shown = get(&hosts, 1, path, &[&part]).await.body;
        assert!(shown.contains("open:") && !shown.contains("secret"), "{path}: {shown}");
        assert_eq!(get(&hosts, 1, path, &[&watcher]).await.status, 403);
    }
    for (key, is_shown) in [("open:2", true), ("secret:3", false)] {
        let shown = get(&hosts, 1, &format!("/api/browse?key={key}"), &[&part]).await.body;
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(shown["value"]["rows"][0][0] == "value", is_shown, "{shown}");
    }
    assert_eq!(get(&hosts, 1, "/api/audit", &[&part]).await.status, 403);
    assert_eq!(get(&hosts, 1, "/clients", &[&watcher]).await.status, 403);
    assert_eq!(get(&hosts, 1, "/cluster", &[&watcher]).await.status, 200);

    send_all(&mut client, ["ACL DELUSER part".to_owned()]).await;
    expect_refusals(&hosts, &[&part], 401).await;
}

// covers: O8
#[tokio::test]
async fn another_machine_needs_a_password() {
    let Some(network) = Network::new(1) else { return };
    let mut hosts = Hosts::at(PREFIX, 1);
    let mut server = hosts.server(1);
    server.args(["--http-listen", "0.0.0.0:8080"]).env("MIRAFT_PROXY_PROTECTED_MODE", "false");
    network.place(1, &mut server);
    hosts.spawn(1, server);
    let mut client = hosts.client(1).await;
    for headers in [&[][..], &["Host: localhost:8080"], &[&login("default", "any")]] {
        expect_refusals(&hosts, headers, 403).await;
    }
    assert_eq!(get(&hosts, 1, "/healthz", &[]).await.status, 200);

    send_all(&mut client, ["CONFIG SET requirepass sesame".to_owned()]).await;
    expect_refusals(&hosts, &[], 401).await;
    view_until(&hosts, 1, ("cluster", &[&login("default", "sesame")]), |_| true).await;
}

/// Waits until the console of `host` answers that it lacks the cluster's state.
async fn until_without_meta(hosts: &Hosts, host: u8) {
    wait::until_true("the console notices", TIMEOUT, async || {
        let answer = http::request(&address(hosts, host), "GET /api/cluster", &[], "").await;
        answer.is_ok_and(|answer| answer.status == 503)
    })
    .await;
}

#[tokio::test]
async fn the_log_level_changes_without_meta_and_keeps_its_login() {
    let mut hosts = start(1).await;
    let put = async |hosts: &Hosts, host, headers: &[&str]| {
        http::request(&address(hosts, host), "PUT /log-level", headers, "info").await.unwrap().status
    };
    for (host, role) in [(2, "proxy"), (3, "storage")] {
        hosts.flags = ["--roles", role].map(String::from).into();
        start_host(&mut hosts, host);
    }
    hosts.client(2).await;
    let has_heard = async || hosts.data_dir(3).join("storage/no-password").exists();
    wait::until_true("the storage node knows that there is no password", TIMEOUT, has_heard).await;
    hosts.kill(1);
    hosts.kill(3);
    start_host(&mut hosts, 3);
    for host in [2, 3] {
        until_without_meta(&hosts, host).await;
        assert_eq!(put(&hosts, host, &[]).await, 204);
        assert_eq!(put(&hosts, host, &["X-Forwarded-For: 192.0.2.1"]).await, 403);
    }

    hosts.flags.clear();
    start_host(&mut hosts, 1);
    // The proxy serves by its last topology, and so may be ready before it has reached meta again.
    let mut client = hosts.client(2).await;
    let is_set = async || run(&mut client, "CONFIG SET requirepass sesame").await == "OK";
    wait::until_true("meta stores the password", TIMEOUT, is_set).await;
    let has_heard = async || hosts.data_dir(3).join("storage/has-password").exists();
    wait::until_true("the storage node knows of the password", TIMEOUT, has_heard).await;
    hosts.kill(1);
    for (host, without_login, with_login) in [(2, 401, 204), (3, 503, 503)] {
        until_without_meta(&hosts, host).await;
        assert_eq!(put(&hosts, host, &[]).await, without_login);
        assert_eq!(put(&hosts, host, &[&login("default", "sesame")]).await, with_login);
    }

    hosts.kill(3);
    hosts.flags = ["--roles", "storage"].map(String::from).into();
    start_host(&mut hosts, 3);
    until_without_meta(&hosts, 3).await;
    assert_eq!(put(&hosts, 3, &[]).await, 503, "its directory says that there is a password");

    hosts.kill(2);
    hosts.flags = ["--roles", "proxy"].map(String::from).into();
    start_host(&mut hosts, 2);
    until_without_meta(&hosts, 2).await;
    assert_eq!(put(&hosts, 2, &[]).await, 503, "a proxy that has never reached meta cannot tell");

    hosts.kill(2);
    hosts.flags.extend(["--requirepass", "sesame"].map(String::from));
    start_host(&mut hosts, 2);
    until_without_meta(&hosts, 2).await;
    wait::until_true("it has read its configuration", TIMEOUT, async || put(&hosts, 2, &[]).await == 401)
        .await;
    assert_eq!(put(&hosts, 2, &[&login("default", "sesame")]).await, 204);
}

#[tokio::test]
async fn a_server_that_starts_without_a_majority_knows_the_login_for_its_log_level() {
    let mut hosts = start(3).await;
    send_all(&mut hosts.client(1).await, ["CONFIG SET requirepass sesame".to_owned()]).await;
    let has_applied = async || hosts.data_dir(1).join("meta/has-password").exists();
    wait::until_true("its own meta node has the password", TIMEOUT, has_applied).await;
    hosts.stop(1).await;
    (2..=3).for_each(|host| hosts.kill(host));
    start_host(&mut hosts, 1);
    until_without_meta(&hosts, 1).await;
    wait::until_true("it has read its log", TIMEOUT, async || put_log_level(&hosts, &[]).await == 401).await;
    assert_eq!(put_log_level(&hosts, &[&login("default", "sesame")]).await, 204);
}
