//! Runs background job frameworks with their worker processes while leading storage nodes are killed, and while the cluster grows.
//! `tests/clients/README.md` describes the workload.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use miraft_tests::{
    cluster::{TestCluster, separate},
    hosts::Hosts,
    miraft,
    python::{python, python_with_redis5},
    wait,
};
use tempfile::TempDir;
use test_kit::TIMEOUT;
use tokio::{process::Command, time::timeout};

use super::program::{Program, launch};

/// A function that returns the path of the Python executable for a module.
type Interpreter = fn() -> PathBuf;

/// The modules of `tests/clients/jobs`, each with its Python interpreter.
const MODULES: [(&str, Interpreter); 9] = [
    ("arq_jobs", python_with_redis5),
    ("bullmq_jobs", python_with_redis5),
    ("celery_jobs", python),
    ("channels_jobs", python_with_redis5),
    ("dramatiq_jobs", python),
    ("huey_jobs", python),
    ("rq_jobs", python),
    ("sidekiq_jobs", python),
    ("socketio_jobs", python),
];
/// The number of times that the leading storage node is killed.
const DEATHS: usize = 2;
/// The minimum number of job runs per framework between two kills.
const MORE_RUNS: usize = 10;
/// The timeout for the workers to start. Thirty interpreters start slowly on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(90);
/// The time after the last failure within which all jobs must have run and the workers have exited.
const END_WITHIN: Duration = Duration::from_secs(90);

// covers: R1, R2
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_run_as_often_as_they_should_while_leaders_die() {
    test_kit::tool("sidekiq");
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let jobs = Jobs::start(&MODULES.map(|(module, _)| module), &cluster.plain_addresses()).await;
    for _ in 0..DEATHS {
        let leader = cluster.a_leader().await;
        cluster.kill(leader).unwrap();
        wait::until_true("another node leads", TIMEOUT, async || cluster.a_leader().await != leader).await;
        cluster.restart(leader).unwrap();
        wait_for_all_replicas(&cluster).await;
        jobs.wait_for_runs().await;
    }
    jobs.end().await;
}

/// The workers and their clients use the first two servers, which stay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs alone for most of a minute"]
async fn jobs_without_hash_tags_run_once_while_three_servers_grow_to_six_and_shrink_again() {
    test_kit::tool("sidekiq");
    let mut hosts = Hosts::new(3);
    let start = |hosts: &mut Hosts, host| {
        let mut server = hosts.server(host);
        server.env("MIRAFT_META_GATHER_PAUSE_S", "5");
        hosts.spawn(host, server);
    };
    (1..=3).for_each(|host| start(&mut hosts, host));
    for host in 1..=3 {
        hosts.wait_for_vote(host).await;
        hosts.client(host).await;
    }
    let jobs = Jobs::start(
        &["bullmq_jobs", "celery_jobs", "rq_jobs", "sidekiq_jobs"],
        &[hosts.plain(1), hosts.plain(2)],
    )
    .await;
    for host in 4..=6 {
        start(&mut hosts, host);
        hosts.client(host).await;
    }
    let meta = hosts.meta(1);
    // A gathering or an election makes a command fail that succeeds soon after.
    let cluster = async |words: &str| {
        let ask = async || miraft(format!("cluster {words} --json --meta {meta}").split(' '));
        serde_json::from_str::<serde_json::Value>(&wait::until(words, END_WITHIN, ask).await).unwrap()
    };
    let has_six = async || {
        let stores = cluster("nodes").await["storage"].as_array().unwrap().clone();
        stores.iter().filter(|it| it["disk_total_bytes"].as_u64() > Some(0)).count() == 6
    };
    wait::until_true("meta hears all six", TIMEOUT, has_six).await;
    cluster("grow --groups 6 --yes").await;
    jobs.wait_for_runs().await;

    let leads = async || {
        let groups = cluster("groups").await["groups"].as_array().unwrap().clone();
        let leads = |host: &u8| {
            groups.iter().any(|group| group["leader"] == format!("{}:7400", hosts.address(*host)))
        };
        (3..=6).find(leads).filter(|_| groups.len() == 6).ok_or(format!("{groups:?}"))
    };
    let leader = wait::until("a further server leads", TIMEOUT, leads).await;
    hosts.kill(leader);
    jobs.wait_for_runs().await;
    start(&mut hosts, leader);
    hosts.client(leader).await;
    jobs.wait_for_runs().await;
    cluster("shrink --yes").await;
    jobs.wait_for_runs().await;
    jobs.end().await;
}

/// The programs of several frameworks.
struct Jobs {
    dir: TempDir,
    running: Vec<(&'static str, Program)>,
    failures: Vec<String>,
}

impl Jobs {
    async fn start(modules: &[&str], addresses: &[String]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let chosen = MODULES.into_iter().filter(|(module, _)| modules.contains(module));
        let programs = Vec::from_iter(
            chosen.map(|(module, python)| (module, start(module, python, addresses, dir.path()))),
        );
        let (mut running, mut failures) = (Vec::new(), Vec::new());
        for (module, mut program) in programs {
            match timeout(READY_WITHIN, &mut program.ready).await {
                Ok(Ok(())) => running.push((module, program)),
                Ok(Err(_)) => {
                    failures.push(format!("{module}: {}", program.ended.await.unwrap().unwrap_err()))
                }
                Err(_) => failures.push(format!("{module}: no {READY_WITHIN:?} were enough to start")),
            }
        }
        Self { dir, running, failures }
    }

    /// Waits until every program that has not failed has run more jobs.
    async fn wait_for_runs(&self) {
        let runs =
            |module: &str| std::fs::read(self.dir.path().join(module).join("runs")).unwrap_or_default();
        let count = |module: &str| runs(module).into_iter().filter(|&byte| byte == b'\n').count();
        for (module, program) in &self.running {
            let before = count(module);
            wait::until_true(&format!("{module} go on"), END_WITHIN, async || {
                program.ended.is_finished() || count(module) >= before + MORE_RUNS
            })
            .await;
        }
    }

    /// Ends the programs, and panics if one has found a fault.
    async fn end(self) {
        let Self { dir, running, mut failures } = self;
        // Signal all programs to finish before waiting for any of them.
        let ending: Vec<_> = running.into_iter().map(|(module, program)| (module, program.end())).collect();
        for (module, ended) in ending {
            match timeout(END_WITHIN, ended).await {
                Ok(Ok(verdict)) => eprintln!("{module}: {verdict}"),
                Ok(Err(complaint)) => failures.push(format!("{module}: {complaint}")),
                Err(_) => failures.push(format!("{module}: does not end within {END_WITHIN:?}")),
            }
        }
        if !failures.is_empty() {
            panic!("\n{}\nlogs of workers stay in {}", failures.join("\n"), dir.keep().display());
        }
    }
}

/// Starts a framework's program, with its client connected to the first proxy and its workers to the others.
fn start(module: &str, python: Interpreter, addresses: &[String], dir: &Path) -> Program {
    let place = dir.join(module);
    std::fs::create_dir(&place).unwrap();
    let mut urls = addresses.iter().map(|address| format!("redis://{address}/0"));
    let mut command = Command::new(python());
    command.arg(test_kit::repository_path("tests/clients/jobs/course.py")).arg(module);
    command.env("REDIS_URL", urls.next().unwrap()).env("WORKER_URLS", urls.collect::<Vec<_>>().join(","));
    command.current_dir(place).stdin(Stdio::piped());
    launch(command)
}

/// Waits until both followers have caught up with the leader.
async fn wait_for_all_replicas(cluster: &TestCluster) {
    let mut client = cluster.connect().await;
    wait::until("both followers have a write", TIMEOUT, async || {
        client.run("SET written now").await?;
        let followers = client.run("WAIT 2 1000").await?;
        anyhow::ensure!(followers.int() == Some(2), "{followers} have it");
        anyhow::Ok(())
    })
    .await;
}
