//! Runs the commands of "Move from Redis" while rq works.

use std::{collections::BTreeSet, path::Path, process::Stdio};

use local_cluster::Role;
use miraft_tests::{
    cluster::{TestCluster, separate},
    miraft,
    python::python,
    real_redis::RealRedis,
    wait,
};
use test_kit::TIMEOUT;
use tokio::process::{Child, Command};

use super::program::{launch, path};

const PAGE: &str = "docs/operating/move-from-redis.md";

fn python_in(dir: &Path, server: &str) -> Command {
    let mut command = Command::new(python());
    command
        .env("REDIS_URL", format!("redis://{server}"))
        .env("PYTHONPATH", path("jobs", ""))
        .env("PYTHONDONTWRITEBYTECODE", "1");
    command.current_dir(dir).kill_on_drop(true);
    command
}

fn start_worker(dir: &Path, server: &str) -> Child {
    let words = [
        "-m",
        "rq.cli",
        "worker",
        "--quiet",
        "--worker-class",
        "moving.Worker",
        "--url",
        &format!("redis://{server}"),
    ];
    python_in(dir, server).args(words).spawn().unwrap()
}

/// Lets the worker end after its current or next job.
async fn stop_worker(mut worker: Child) {
    assert!(Command::new("kill").arg(worker.id().unwrap().to_string()).status().await.unwrap().success());
    assert!(worker.wait().await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_moves_a_working_queue_in_and_back_without_losing_a_job() {
    let (redis, dir) =
        (RealRedis::start(&["--repl-diskless-sync-delay", "0"]).await, tempfile::tempdir().unwrap());
    let spool = dir.path().join("spool");
    let mut cluster = TestCluster::start_for_faults(|config| {
        separate(config).option(Role::Proxy, "spool_dir", spool.display())
    })
    .await;
    let (old, new) = (redis.address.clone(), cluster.plain());
    let page = test_kit::repository_text(PAGE);
    let mut blocks = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let mut run_block = || {
        for line in
            blocks.next().unwrap().replace("10.0.0.9:6379", &old).replace("10.0.0.1:6379", &new).lines()
        {
            miraft(line.split('#').next().unwrap().split_whitespace().skip(1)).unwrap();
        }
    };
    let runs = || {
        Vec::from_iter(
            std::fs::read_to_string(dir.path().join("runs"))
                .unwrap_or_default()
                .lines()
                .map(|job| job.parse::<usize>().unwrap()),
        )
    };
    let more_runs = async || {
        let before = runs().len();
        wait::until_true("jobs run", TIMEOUT, async || runs().len() >= before + 30).await;
    };
    let mut producer = python_in(dir.path(), &old);
    producer
        .arg(path("jobs", "moving.py"))
        .args([&old, &new].map(|server| format!("redis://{server}")))
        .stdin(Stdio::piped());
    let (producer, worker) = (launch(producer), start_worker(dir.path(), &old));
    more_runs().await;

    run_block();
    more_runs().await;
    stop_worker(worker).await;
    run_block();
    let worker = start_worker(dir.path(), &new);
    more_runs().await;
    let leader = cluster.a_leader().await;
    cluster.kill(leader).unwrap();
    more_runs().await;
    more_runs().await;
    stop_worker(worker).await;
    run_block();
    let worker = start_worker(dir.path(), &old);
    more_runs().await;
    let jobs: usize = producer.end().await.unwrap().trim().parse().unwrap();
    run_block();

    wait::until_true("all jobs have run", TIMEOUT, async || runs().len() >= jobs).await;
    drop(worker);
    assert_eq!((runs().len(), BTreeSet::from_iter(runs())), (jobs, (0..jobs).collect()));
    assert_eq!(blocks.next(), None);
}
