//! Runs LangGraph, redisvl, langchain-redis and redis-om at once, while a leading storage node is killed.
//! `tests/clients/README.md` describes the workload. The proxies stay alive, so no command may fail.

use std::{process::Stdio, time::Duration};

use local_cluster::Config;
use miraft_tests::{
    cluster::{TestCluster, separate, three_groups},
    python::python_with_search,
};
use tokio::{process::Command, time::timeout};

use super::program::{Program, launch, path};

/// The programs in `tests/clients/search`.
const SCRIPTS: [&str; 4] = ["langchain_app.py", "langgraph_app.py", "redis_om_app.py", "redisvl_app.py"];
/// The timeout for a program's first rounds, and for its last. These libraries load slowly on a busy machine.
const ROUNDS_WITHIN: Duration = Duration::from_secs(90);

// covers: D10
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn libraries_find_what_they_wrote_while_the_leader_dies() {
    run_through_failover(separate).await;
}

// covers: D10
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn libraries_find_what_they_wrote_in_three_groups_while_a_leader_dies() {
    run_through_failover(|config| three_groups(separate(config))).await;
}

async fn run_through_failover(change: impl FnOnce(Config) -> Config) {
    let mut cluster = TestCluster::start_for_faults(change).await;
    let addresses = cluster.plain_addresses();
    let places = SCRIPTS.into_iter().zip(addresses.iter().cycle());
    let mut programs = Vec::from_iter(places.map(|(script, address)| (script, start(script, address))));
    for (script, program) in &mut programs {
        // A program that has failed is never ready, and is reported below.
        let ready = timeout(ROUNDS_WITHIN, &mut program.ready).await;
        assert!(ready.is_ok(), "{script}: no {ROUNDS_WITHIN:?} were enough to start");
    }
    let leader = cluster.a_leader().await;
    cluster.kill(leader).unwrap();

    // Each program begins more rounds after its stdin is closed, and those need a new leader.
    let ending = Vec::from_iter(programs.into_iter().map(|(script, program)| (script, program.end())));
    let mut failures = Vec::new();
    for (script, ended) in ending {
        match timeout(ROUNDS_WITHIN, ended).await {
            Ok(Ok(verdict)) => eprintln!("{script}: {verdict}"),
            Ok(Err(complaint)) => failures.push(format!("{script}: {complaint}")),
            Err(_) => failures.push(format!("{script}: does not end within {ROUNDS_WITHIN:?}")),
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

fn start(script: &str, address: &str) -> Program {
    let url = format!("redis://{address}/0");
    let mut command = Command::new(python_with_search());
    // The user's variables could make LangChain send traces to its service.
    command.env_clear().env("REDIS_URL", &url).env("REDIS_OM_URL", &url);
    command.arg(path("search", script)).stdin(Stdio::piped()).kill_on_drop(true);
    launch(command)
}
