//! Plants the causes of a slow cluster, and tests that the doctor names each with its machine.

use std::{convert::Infallible, time::Instant};

use futures::future::join_all;
use miraft_tests::{
    control_group::ControlGroup,
    hosts::Hosts,
    miraft,
    resp::{encode, run},
    rng::Rng,
    slow_disk::SlowDisk,
    wait,
};
use serde_json::Value;

use super::support::{TIMEOUT, leader, until_doctor_says};

/// The checks that name a cause of slowness.
const CAUSES: [&str; 7] = [
    "disks-sync",
    "compaction",
    "cold-reads",
    "groups-waits",
    "proxies-load",
    "leaders-load",
    "distant-servers",
];

/// Starts servers with these variables. The last one has the returned disk.
async fn start(count: u8, variables: &[(&str, &str)]) -> (Hosts, SlowDisk) {
    let mut hosts = Hosts::new(count);
    let disk = SlowDisk::new(hosts.dir());
    for host in 1..=count {
        let mut command = hosts.server(host);
        command.envs(variables.iter().copied());
        if host == count {
            disk.attach(&mut command);
        }
        hosts.spawn(host, command);
    }
    for host in 1..=count {
        hosts.wait_for_vote(host).await;
    }
    (hosts, disk)
}

/// Returns the doctor's findings of slowness, each after the name of its check.
async fn causes(hosts: &Hosts) -> Vec<String> {
    let meta = hosts.meta(1);
    let said =
        tokio::task::spawn_blocking(move || miraft(["doctor", "--json", "--meta", &meta])).await.unwrap();
    let said = said.unwrap_or_else(|said| said);
    let report: Value = serde_json::from_str(&said[said.find('{').unwrap()..]).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let faults =
        findings.filter(|it| CAUSES.iter().any(|check| it["check"] == *check) && it["severity"] != "ok");
    faults.map(|it| format!("{}: {}", it["check"].as_str().unwrap(), it["what"].as_str().unwrap())).collect()
}

/// Sends pipelines of commands to a host for ever, with a pause of so many milliseconds after each.
async fn load(
    hosts: &Hosts,
    host: u8,
    (length, pause_ms): (usize, u64),
    command: impl Fn(&mut Rng) -> String,
) -> Infallible {
    let (mut client, mut rng) = (hosts.client(host).await, Rng::new(1, "load"));
    loop {
        client
            .pipeline(&Vec::from_iter((0..length).map(|_| encode(command(&mut rng).split(' ')))))
            .await
            .unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(pause_ms)).await;
    }
}

/// Keeps up a load until a check names one of these hosts.
async fn until_named<T>(hosts: &Hosts, check: &str, among: &[u8], load: impl Future<Output = T>) {
    let begun = Instant::now();
    let is_wanted = |cause: &String| {
        cause.starts_with(check)
            && among.iter().any(|host| cause.contains(&format!("{}:", hosts.address(*host))))
    };
    let named = wait::until(check, 2 * TIMEOUT, async || {
        let found = causes(hosts).await;
        found.iter().find(|cause| is_wanted(cause)).cloned().ok_or(format!("{found:?}"))
    });
    tokio::select! {
        cause = named => println!("after {:.0?}: {cause}", begun.elapsed()),
        _ = load => unreachable!("a load has no end"),
    }
}

/// Returns a value that does not compress.
fn value(rng: &mut Rng, words: usize) -> String {
    (0..words).map(|_| format!("{:08x}", rng.below(1 << 32))).collect()
}

#[tokio::test]
#[ignore = "runs alone for half a minute"]
async fn a_loaded_cluster_has_no_finding_until_a_disk_is_slow() {
    let (hosts, disk) = start(3, &[]).await;
    let command = |rng: &mut Rng| format!("{} k{} 1", ["SET", "GETBIT"][rng.below(2)], rng.below(1000));
    let loads = || join_all([1, 2, 3].map(|host| load(&hosts, host, (20, 10), command)));
    let _ = tokio::time::timeout(std::time::Duration::from_secs(6), loads()).await;
    assert_eq!(causes(&hosts).await, [""; 0]);
    disk.delay(0, 150);
    until_named(&hosts, "disks-sync", &[3], loads()).await;
    assert_eq!(causes(&hosts).await.iter().filter(|cause| cause.starts_with("disks-sync")).count(), 1);
}

#[tokio::test]
async fn a_cpu_limit_is_named() {
    let Some(limit) = ControlGroup::with_cpu(5) else {
        return test_kit::skip("no control group with a CPU limit can be made");
    };
    let mut hosts = Hosts::new(1);
    hosts.spawn(1, limit.around(&hosts.server(1)));
    let mut client = hosts.client(1).await;
    client.write(&encode(["EVAL", "while true do end", "0"])).await.unwrap();
    until_doctor_says(&hosts, 1, &[&format!("a CPU limit stops {}:", hosts.address(1))]).await;
}

#[tokio::test]
async fn cold_reads_and_a_late_compaction_are_named() {
    let small = [
        ("MIRAFT_STORAGE_BLOCK_CACHE_BYTES", "1048576"),
        ("MIRAFT_STORAGE_MEMTABLE_BYTES", "1048576"),
        ("MIRAFT_STORAGE_DELTA_BYTES", "1048576"),
    ];
    let (hosts, disk) = start(1, &small).await;
    disk.delay(1500, 0);
    let set = |rng: &mut Rng| format!("SET k{} {}", rng.below(4000), value(rng, 512));
    until_named(&hosts, "compaction", &[1], load(&hosts, 1, (50, 10), set)).await;
    disk.delay(0, 0);
    let (mut client, mut rng) = (hosts.client(1).await, Rng::new(2, "values"));
    miraft_tests::resp::send_all(
        &mut client,
        (0..8000).map(|at| format!("SET k{at} {}", value(&mut rng, 1024))),
    )
    .await;
    until_named(
        &hosts,
        "cold-reads",
        &[1],
        load(&hosts, 1, (100, 10), |rng| format!("GET k{}", rng.below(8000))),
    )
    .await;
}

#[tokio::test]
async fn a_load_that_is_faster_than_compaction_meets_no_error_and_causes_no_election() {
    let mut hosts = Hosts::new(3);
    let disk = SlowDisk::new(hosts.dir());
    for host in 1..=3 {
        let mut command = hosts.server(host);
        command.envs(["MEMTABLE", "DELTA"].map(|name| (format!("MIRAFT_STORAGE_{name}_BYTES"), "1MiB")));
        disk.attach(&mut command);
        hosts.spawn(host, command);
    }
    for host in 1..=3 {
        hosts.wait_for_vote(host).await;
    }
    let mut client = hosts.client(1).await;
    assert_eq!(run(&mut client, "SET k0 first").await, "OK");
    let elections = || {
        let count =
            |host| std::fs::read_to_string(hosts.log(host)).unwrap().matches("now leads its group").count();
        [1, 2, 3].map(count)
    };
    let (before, mut rng) = (elections(), Rng::new(1, "load"));
    disk.delay(1000, 0);
    let load = async {
        for first in (0..).step_by(50) {
            let sets =
                (first..first + 50).map(|at: u64| encode(["SET", &format!("k{at}"), &value(&mut rng, 512)]));
            let replies = client.pipeline(&Vec::from_iter(sets)).await.unwrap();
            assert_eq!(replies.iter().find_map(|reply| reply.error()), None);
        }
    };
    until_named(&hosts, "compaction", &[1, 2, 3], load).await;
    assert_eq!(elections(), before);
}

#[tokio::test]
async fn waits_for_another_group_are_named() {
    let (hosts, _) = start(3, &[("MIRAFT_META_GROUPS", "3")]).await;
    let sleeper = "EVAL local\tt=os.clock()while(os.clock()-t<0.15)do\tend 1 a";
    let scripts = load(&hosts, 1, (1, 30), |_| sleeper.to_owned());
    let across = load(&hosts, 2, (1, 10), |_| "MSET b 1 {b}2 1 a 1".to_owned());
    until_named(&hosts, "groups-waits", &[1, 2, 3], futures::future::join(scripts, across)).await;
}

#[tokio::test]
#[ignore = "runs alone for half a minute"]
async fn full_threads_are_named() {
    // Further workers would share the clients, and on a small machine none would be full.
    let (hosts, _) = start(1, &[("MIRAFT_PROXY_WORKERS", "1")]).await;
    let busy = async |command: &str| {
        join_all([(); 3].map(|()| load(&hosts, 1, (20, 0), move |_| command.to_owned()))).await
    };
    run(&mut hosts.client(1).await, "CONFIG SET slowlog-log-slower-than -1").await;
    until_named(&hosts, "leaders-load", &[leader(&hosts, 1).await], busy("EVAL for\ti=1,1e6\tdo\tend 0"))
        .await;
    let listing = format!("COMMAND LIST FILTERBY PATTERN *[{}]x", "0123456789".repeat(20));
    until_named(&hosts, "proxies-load", &[1], busy(&listing)).await;
}
