//! Tests that groups and clients go to further threads under load, and come back without, and that idle threads sleep.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use futures::future::join_all;
use miraft_tests::{
    cluster::metrics::http_get,
    hosts::Hosts,
    resp::{Connection, Value, encode, play, run},
    wait,
};

use super::support::TIMEOUT;

/// A script that takes several time slices.
const LONG: &str = "local n = 0 for i = 1, 3e6 do n = n + i % 2 end return redis.call('incr', KEYS[1])";

/// Sends pipelines on a connection with a session of its own until `is_over`, and checks every reply.
async fn count(address: String, number: usize, is_over: &Cell<bool>) {
    let mut client = Connection::open(&address).await.unwrap();
    play(
        &mut client,
        &format!("SELECT {number} => OK\nCLIENT SETNAME c{number} => OK\nSET mine {number} => OK"),
    )
    .await;
    let commands: Vec<_> = (0..200).map(|key| encode(["INCR", &format!("counter:{key}")])).collect();
    for round in (1..).take_while(|_| !is_over.get()) {
        let replies = client.pipeline(&commands).await.unwrap();
        assert!(replies.iter().all(|reply| *reply == Value::Int(round)), "round {round}: {replies:?}");
        play(&mut client, &format!("WATCH mine => OK\nMULTI => OK\nGET mine => QUEUED\nEXEC => [{number}]"))
            .await;
        if round % 50 == 0 {
            assert_eq!(
                client.call(["EVAL", LONG, "1", &format!("long:{round}")]).await.unwrap(),
                Value::Int(1)
            );
        }
    }
    assert_eq!(run(&mut client, "CLIENT GETNAME").await, format!("c{number}"));
}

#[tokio::test]
async fn groups_and_clients_use_further_threads_only_under_load() {
    let mut hosts = Hosts::new(1);
    let (mut server, http) = (hosts.server(1), format!("{}:7401", hosts.address(1)));
    server
        .env("MIRAFT_META_GROUPS", "4")
        .env("MIRAFT_STORAGE_HTTP_LISTEN", &http)
        .env("MIRAFT_STORAGE_WORKERS", "3");
    server.env("MIRAFT_STORAGE_WORKER_BUSY_PERCENT", "2").env("MIRAFT_PROXY_WORKER_BUSY_PERCENT", "2");
    hosts.spawn(1, server);
    let mut observer = hosts.client(1).await;
    let groups_elsewhere = async || {
        let metrics = http_get(&http, "/metrics").await.unwrap();
        metrics
            .lines()
            .filter(|line| line.starts_with("miraft_storage_group_worker{") && !line.ends_with(" 0"))
            .count()
    };
    let mut has_clients_elsewhere = async || run(&mut observer, "INFO").await.contains("io_threads_active:1");
    assert!(groups_elsewhere().await == 0 && !has_clients_elsewhere().await);
    let has_cores = daemon::env::Env::real().cores > 1;
    if !has_cores {
        test_kit::skip("clients are only spread over threads on a machine with several cores");
    }
    for _ in 0..2 {
        play(&mut Connection::open(&hosts.plain(1)).await.unwrap(), "FLUSHALL => OK").await;
        let is_over = Cell::new(false);
        let watch = async {
            wait::until_true("groups spread", TIMEOUT, async || groups_elsewhere().await >= 2).await;
            wait::until_true("clients spread", TIMEOUT, async || !has_cores || has_clients_elsewhere().await)
                .await;
            is_over.set(true);
        };
        tokio::join!(watch, join_all((0..8).map(|number| count(hosts.plain(1), number, &is_over))));
        wait::until_true("groups return", TIMEOUT, async || groups_elsewhere().await == 0).await;
    }
    assert!(!hosts.logs().contains("ERROR"), "{}", hosts.logs());
    hosts.stop(1).await;
}

/// Returns how often the threads of a process have gone to sleep.
fn sleeps(pid: u32) -> f64 {
    let of_thread = |thread: std::fs::DirEntry| {
        let status = std::fs::read_to_string(thread.path().join("status")).ok()?;
        status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<f64>().ok())
    };
    std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten().filter_map(of_thread).sum()
}

#[tokio::test]
async fn idle_servers_seldom_wake() {
    let mut hosts = Hosts::new(3);
    hosts.form().await;
    let mean = || (1..=3).map(|host| sleeps(hosts.pid(host))).sum::<f64>() / 3.0;
    wait::until("the servers have settled", TIMEOUT, async || {
        let (before, began) = (mean(), Instant::now());
        // The time is the period over which the wakes are counted.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let rate = (mean() - before) / began.elapsed().as_secs_f64();
        if (1.0..170.0).contains(&rate) {
            Ok(())
        } else {
            Err(format!("each wakes {rate:.0} times a second"))
        }
    })
    .await;
}
