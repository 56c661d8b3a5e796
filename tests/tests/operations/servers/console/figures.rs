//! Compares the figures of the console, `miraft top`, the metrics, INFO and `miraft status` with what clients did.

use std::time::Duration;

use miraft_tests::{
    cluster::info_field,
    hosts::{Hosts, text},
    miraft,
    resp::{run, send_all},
    wait,
};
use serde_json::Value;

use super::{TIMEOUT, column, get, hold, start, start_host, view_until};
use crate::servers::support::{ask, until_healthy, until_logged};

// covers: O8, R10
#[tokio::test]
async fn every_machine_tells_what_the_whole_cluster_does() {
    let mut hosts = start(3).await;
    until_logged(&hosts, 1, &format!("console at http://{}:8080/", hosts.address(1))).await;
    hot_keys_are_named(&hosts).await;
    sizes_are_told(&hosts).await;
    a_slow_command_names_what_it_waited_for(&hosts).await;
    one_port_has_all_metrics(&hosts).await;
    a_flush_is_shown_and_undone(&hosts).await;

    ask(&hosts, 1, "cluster split 1 --yes").unwrap();
    view_until(&hosts, 2, ("cluster", &[]), |it| {
        column(&it["groups"], "id").len() == 2 && it["moves"][0].is_object()
    })
    .await;
    let has_each_once = |keys: &Value| keys["surveyed_percent"] == 100 && keys["prefixes"][0]["keys"] == 1001;
    view_until(&hosts, 2, ("keys", &[]), has_each_once).await;
    let charts = view_until(&hosts, 3, ("charts", &[]), |charts| {
        ["move", "backup"].iter().all(|kind| column(&charts["events"], "kind").contains(&(*kind).into()))
    })
    .await;
    let samples = charts["histories"][0]["samples"].as_array().unwrap();
    for figure in [
        "commands_per_s",
        "latency_p99_us",
        "sync_p99_us",
        "key_hit_percent",
        "memory_bytes",
        "disk_used_bytes",
    ] {
        assert!(samples.iter().any(|sample| sample[figure].as_f64() > Some(0.0)), "{figure}: {samples:?}");
    }

    for host in 1..=3 {
        hosts.stop(host).await;
        start_host(&mut hosts, host);
        until_healthy(&hosts, host).await;
    }
    for host in 1..=3 {
        hosts.stop(host).await;
    }
    for log in (1..=3).map(|host| text(&hosts.log(host))) {
        assert_eq!(log.lines().filter(|line| line.contains(" ERROR ")).collect::<Vec<_>>(), [""; 0]);
    }
}

/// Sends a Zipf load over 1,000 keys through two proxies, and asks the third.
async fn hot_keys_are_named(hosts: &Hosts) {
    let mut clients = [hosts.client(1).await, hosts.client(2).await];
    let round = || (1..=1000).flat_map(|rank| std::iter::repeat_n(format!("GET zipf:{rank}"), 1000 / rank));
    let load = async {
        for turn in (0..2).cycle() {
            send_all(&mut clients[turn], round()).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let are_named = |keys: &Value| {
        let hot = column(&keys["hot"], "key");
        hot.len() > 10
            && hot[0] == "zipf:1"
            && (1..=10).all(|rank| hot[..10].contains(&format!("zipf:{rank}")))
    };
    let named = async {
        view_until(hosts, 3, ("keys", &[]), are_named).await;
        let top = miraft(["top", "--meta", &hosts.meta(3)]).unwrap();
        assert!(top.contains("commands/s") && top.contains("zipf:1 "), "{top}");
    };
    tokio::select! { () = load => {}, () = named => {} }
}

async fn sizes_are_told(hosts: &Hosts) {
    let (mut client, value) = (hosts.client(1).await, "v".repeat(1000));
    send_all(&mut client, (0..1000).map(|at| format!("SET user:{at} {value}"))).await;
    send_all(&mut client, (0..300).map(|at| format!("HSET cart {at} {value}"))).await;
    send_all(&mut client, (0..100).map(|at| format!("GET user:{at}"))).await;
    let keys = view_until(hosts, 2, ("keys", &[]), |it| {
        it["prefixes"][0]["keys"] == 1000 && it["large"][0]["key"] == "cart"
    })
    .await;
    let is_near = |bytes: &Value, expected: u64| {
        (expected * 9 / 10..expected * 13 / 10).contains(&bytes.as_u64().unwrap())
    };
    assert_eq!(
        (&keys["prefixes"][0]["prefix"], &keys["large"][0]["type"]),
        (&"user:".into(), &"hash".into())
    );
    assert!(
        is_near(&keys["prefixes"][0]["bytes"], 1_000_000) && is_near(&keys["large"][0]["bytes"], 300_000),
        "{keys}"
    );

    wait::until("all tell the size", TIMEOUT, async || {
        let (top, status) = (ask(hosts, 3, "top")?, ask(hosts, 3, "status")?);
        let mut info = async |name| {
            Value::from(info_field(&mut client, "INFO memory", name).await.unwrap().parse::<u64>().unwrap())
        };
        let data = [
            &top["now"]["data_bytes"],
            &status["summary"]["size"]["data_bytes"],
            &info("miraft_data_bytes").await,
        ];
        let disk = [
            &top["now"]["disk_used_bytes"],
            &status["summary"]["size"]["disk_used_bytes"],
            &info("miraft_disk_used_bytes").await,
        ];
        let is_told = data.iter().all(|bytes| is_near(bytes, 1_300_000))
            && disk.iter().all(|bytes| bytes.as_u64() > Some(0));
        if is_told && top["now"]["keys"] == 1001 { Ok(()) } else { Err(format!("{data:?} {disk:?}")) }
    })
    .await;
}

async fn a_slow_command_names_what_it_waited_for(hosts: &Hosts) {
    let (mut culprit, mut victim) = (hosts.client(1).await, hosts.client(2).await);
    let writing = async {
        loop {
            run(&mut victim, "SET user:1 victim").await;
        }
    };
    tokio::select! { () = hold(&mut culprit, "user:1", 1500) => {}, () = writing => {} }
    let cause = |slow: &Value, key: &str| {
        let commands =
            slow["slow"].as_array().unwrap().iter().filter(|it| it["words"].to_string().contains(key));
        commands.max_by_key(|it| it["duration_us"].as_u64()).map(|it| it["waits"][0]["text"].clone())
    };
    view_until(hosts, 3, ("slow", &[]), |slow| {
        [cause(slow, "EVAL"), cause(slow, "victim")]
            == ["its execution", "another command (EVAL)"].map(|text| Some(text.into()))
    })
    .await;
}

async fn one_port_has_all_metrics(hosts: &Hosts) {
    let of_each = [
        "miraft_proxy_commands_total",
        "miraft_storage_disk_used_bytes",
        "miraft_storage_sync_duration_seconds_count",
        "miraft_meta_term",
        "miraft_ready",
    ];
    let of_leader = [
        "keys 1001",
        "data_bytes",
        "group_lag_entries{",
        "large_key_bytes{",
        "prefix_keys{",
        "findings{",
        "events_total{",
    ];
    wait::until("meta's leader has the cluster's metrics", TIMEOUT, async || {
        let mut all = String::new();
        for host in 1..=3 {
            let metrics = get(hosts, host, "/metrics", &[]).await.body;
            assert!(of_each.iter().all(|name| metrics.contains(&format!("\n{name}"))), "{metrics}");
            assert_eq!(
                [metrics.matches("# EOF").count(), metrics.matches("\nprocess_open_fds").count()],
                [1, 1]
            );
            all += &metrics;
        }
        of_leader.iter().find(|name| !all.contains(&format!("\nmiraft_cluster_{name}"))).map_or(Ok(()), Err)
    })
    .await;
    for path in ["/healthz", "/readyz", "/readyz/proxy", "/readyz/storage", "/readyz/meta"] {
        wait::until_true(path, TIMEOUT, async || get(hosts, 2, path, &[]).await.status == 200).await;
    }
}

async fn a_flush_is_shown_and_undone(hosts: &Hosts) {
    wait::until("the policy is set", TIMEOUT, async || ask(hosts, 1, "backup policy --moment-every 1h"))
        .await;
    view_until(hosts, 2, ("backups", &[]), |it| it["list"]["copies"][0]["keys"] == 1001).await;
    let mut client = hosts.client(3).await;
    send_all(&mut client, ["SET user:last written", "FLUSHALL"].map(str::to_owned)).await;
    view_until(hosts, 2, ("backups", &[]), |it| it["list"]["losses"][0]["keys_before"] == 1002).await;
    assert_eq!(
        ask(hosts, 1, "backup restore --keys user:* --at before-loss --yes").unwrap()["restored"],
        1001
    );
    assert_eq!(run(&mut client, "GET user:last").await, "written");
}
