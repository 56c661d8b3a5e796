//! The contents of the key browser, of the list of clients and of the charts, and the form of the metrics.

use std::process::Command;

use miraft_tests::{
    hosts::Hosts,
    python::python,
    real_redis::RealRedis,
    resp::{run, send_all},
    wait,
};
use serde_json::json;

use super::{MARKUP, TIMEOUT, address, get, start, start_host, view_until};

#[tokio::test]
async fn the_browser_shows_each_type_as_text_and_cuts_it() {
    let hosts = start(1).await;
    let mut client = hosts.client(1).await;
    let long = format!("SET k {}", "v".repeat(5000));
    for (command, rows) in [
        (&*long, json!([["v".repeat(1024) + "…"]])),
        (&format!("RPUSH k{}", " a".repeat(500)), json!(vec![["a"]; 100])),
        ("SADD k a", json!([["a"]])),
        ("HSET k f v", json!([["f", "v"]])),
        ("ZADD k 2 a", json!([["a", "2"]])),
        ("XADD k 1-1 f v", json!([["1-1", "f", "v"]])),
        ("ARSET k 7 a", json!([["7", "a"]])),
        ("JSON.SET k $ [1]", json!([["[1]"]])),
        (&format!("SET k {MARKUP}"), json!([[MARKUP]])),
    ] {
        send_all(&mut client, ["DEL k", command].map(str::to_owned)).await;
        assert_eq!(view_until(&hosts, 1, ("browse?key=k", &[]), |_| true).await["value"]["rows"], rows);
    }
    let page = get(&hosts, 1, "/browse?key=k", &[]).await.body;
    assert!(page.contains("window.harm") && !page.contains("<img/src"), "{page}");
}

#[tokio::test]
async fn clients_commands_versions_and_flushes_are_shown_and_the_metrics_parse() {
    const PARSE: &str = "import sys, prometheus_client.openmetrics.parser as parser\n\
        assert len(list(parser.text_fd_to_metric_families(open(sys.argv[1])))) > 50";
    let (python, hosts) = (python(), start(1).await);
    let mut client = hosts.client(1).await;
    send_all(
        &mut client,
        ["CLIENT SETNAME shop-worker", "SET a 1", "FLUSHALL", "SET a\"b\\:1 1"].map(str::to_owned),
    )
    .await;
    for (path, words) in [
        ("/clients", "shop-worker"),
        ("/cluster", env!("CARGO_PKG_VERSION")),
        ("/charts", "hincrby"),
        ("/charts", "wrongtype"),
        ("/api/charts", "\"flush\""),
        ("/metrics", "miraft_cluster_prefix_keys{"),
    ] {
        wait::until(words, TIMEOUT / 2, async || {
            for command in ["HINCRBY h f 1", "GET h"] {
                run(&mut client, command).await;
            }
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            let page = get(&hosts, 1, path, &[]).await.body;
            if page.to_lowercase().contains(words) { Ok(()) } else { Err(page) }
        })
        .await;
    }
    let file = hosts.dir().join("metrics");
    std::fs::write(&file, get(&hosts, 1, "/metrics", &[]).await.body).unwrap();
    assert!(Command::new(python).args(["-c", PARSE]).arg(file).status().unwrap().success());
}

#[tokio::test]
async fn a_proxy_is_partly_ready_while_one_group_is_down() {
    let mut hosts = Hosts::new(1);
    std::fs::create_dir(hosts.dir().join("archive")).unwrap();
    let mut first = hosts.server(1);
    first.args(["--http-listen", &address(&hosts, 1)]);
    first.envs([
        ("MIRAFT_META_GROUPS", "2"),
        ("MIRAFT_META_REPLICATION", "1"),
        ("MIRAFT_META_EXPECTED_NODES", "2"),
    ]);
    hosts.spawn(1, first);
    start_host(&mut hosts, 2);
    hosts.client(1).await;
    hosts.kill(2);
    wait::until_true("it is only partly ready", TIMEOUT, async || {
        get(&hosts, 1, "/readyz", &[]).await.status == 503
            && get(&hosts, 1, "/readyz?partly", &[]).await.status == 200
    })
    .await;
}

#[tokio::test]
async fn the_overview_shows_the_phase_of_an_import_and_its_stall() {
    let (redis, mut hosts) = (RealRedis::start(&["--repl-diskless-sync-delay", "0"]).await, Hosts::new(1));
    let mut server = hosts.server(1);
    server
        .args(["--http-listen", &address(&hosts, 1)])
        .env("MIRAFT_PROXY_SPOOL_DIR", hosts.dir().join("spool"));
    hosts.spawn(1, server);
    let follow = format!("REPLICAOF {}", redis.address.replace(':', " "));
    assert_eq!(run(&mut hosts.client(1).await, &follow).await, "OK");
    let phase = format!("the cluster follows redis://{}", redis.address);
    view_until(&hosts, 1, ("overview", &[]), |view| view.to_string().contains(&phase)).await;
    drop(redis);
    view_until(&hosts, 1, ("overview", &[]), |view| view.to_string().contains("has stalled")).await;
    assert!(get(&hosts, 1, "/", &[]).await.body.contains("the link to the origin is down"));
}
