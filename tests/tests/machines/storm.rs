//! The test with everything on: clients check their replies against a model, while slots move, backups are made, and one
//! machine after another fails. Each new feature joins it, as a client, a chore or a fault.
//! Each round of faults ends with a calm period, in which the clients must make [`crate::progress`].
//!
//! A run prints its seed. `MIRAFT_STORM_SEED` repeats that run's random numbers, but not
//! their timing. The slow tier runs fifteen rounds of faults instead of one.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use daemon::{env::Env, process, service::Service as _};
use futures::future::join_all;
use miraft_tests::{rng::Rng, stall::StallMeter, wait};
use planted::{Bug, Planted};
use storage_node::TestSwitches;
use tokio::time::sleep;

use crate::{
    changes, chores, large_values,
    machines::{
        ALL, Machines, PLANTED_DIR, STORAGE_HTTP_PORT, Setup, TIMEOUT, address, ask, connect, others,
    },
    model::{self, Outcome},
    nemesis, pipelines,
    progress::RECOVERY,
    search,
    workload::{Workload, read_back},
};

const CLIENTS_PER_HOST: u8 = 2;
/// The number of transactions that must be acknowledged before each fault and after the last one.
const FLOWING: usize = 100;
/// The duration of a calm period. It exceeds the proxy's deadline, so that a command that starves fails within it.
const CALM: Duration = Duration::from_secs(12);
/// The options that make the servers short of memory and of log, many commands jobs, and moves last long enough to meet a fault.
const TIGHT: [(&str, &str); 8] = [
    ("MIRAFT_STORAGE_SHORT_WORK", "256"),
    ("MIRAFT_STORAGE_BLOCK_CACHE_BYTES", "1MiB"),
    ("MIRAFT_STORAGE_DELTA_BYTES", "1MiB"),
    ("MIRAFT_STORAGE_CHECKPOINT_LOG_BYTES", "4MiB"),
    ("MIRAFT_STORAGE_LOG_KEEP_ENTRIES", "500"),
    ("MIRAFT_STORAGE_MOVE_RATE", "1MiB"),
    ("MIRAFT_PROXY_MAXMEMORY", "100MiB"),
    ("MIRAFT_PROXY_MAXMEMORY_POLICY", "allkeys-lru"),
];

fn seed() -> u64 {
    let given = std::env::var("MIRAFT_STORM_SEED").ok().map(|seed| seed.parse().expect("a number"));
    let seed = given.unwrap_or_else(|| Env::real().entropy.next_u64());
    eprintln!("MIRAFT_STORM_SEED={seed}");
    seed
}

/// Runs the workload while `disturb` runs, and checks its history.
async fn storm(seed: u64, disturb: impl AsyncFnOnce(&Workload)) -> Result<(), String> {
    let meter = StallMeter::start();
    let workload = Workload::default();
    Workload::prepare(&mut connect(1).await.unwrap()).await;
    let clients = (0..3 * CLIENTS_PER_HOST)
        .map(|client| workload.client(client % 3 + 1, client, Rng::new(seed, &format!("client {client}"))));
    let faults = async {
        flowing(&workload).await;
        disturb(&workload).await;
        workload.is_over.set(true);
    };
    tokio::join!(join_all(clients), join_all(ALL.map(|host| workload.worker(host))), faults);

    let stored =
        wait::until("the data is read", TIMEOUT, async || read_back(&mut connect(1).await?).await).await;
    let records = workload.records.borrow();
    let count = |outcome: Outcome| records.iter().filter(|record| record.outcome == outcome).count();
    let (refused, unknown) = (count(Outcome::Refused), count(Outcome::Unknown));
    eprintln!("{} transactions acknowledged, {refused} without effect, {unknown} unknown", workload.done());
    model::check(&records, &stored)?;
    let stalls = meter.stalls();
    let calm_calls = workload.progress.check(&stalls)?;
    eprintln!("{calm_calls} calls were away from the faults and from {} stalls", stalls.len());
    Ok(())
}

/// Lets the clients work on several groups without a fault.
async fn calm(machines: &Machines, workload: &Workload) {
    // The sleeps are the duration of the load, not waits for a condition.
    tokio::join!(sleep(RECOVERY), chores::ensure_several_groups(machines));
    tokio::join!(sleep(CALM), flowing(workload));
}

async fn flowing(workload: &Workload) {
    let goal = workload.done() + FLOWING;
    wait::until_true("transactions are acknowledged", TIMEOUT, async || workload.done() >= goal).await;
}

// covers: R1, R2, D10, D12
#[tokio::test]
async fn the_guarantees_hold_with_everything_on() {
    let setup = Setup {
        has_disks: true,
        memory_bytes: Some(512 << 20),
        variables: TIGHT.into(),
        archive: tempfile::tempdir().ok(),
        ..Setup::default()
    };
    let Some(mut machines) = Machines::start(setup).await else { return };
    machines.operate("backup policy --moment-every 1s --yes").await;
    changes::prepare().await;
    let (seed, rounds) = (seed(), test_kit::by_tier(1, 15));
    let mut rng = Rng::new(seed, "faults");
    let checked = storm(seed, async |workload| {
        let faults = async {
            for _ in 0..rounds {
                for fault in nemesis::shuffled(&mut rng) {
                    chores::begin(&machines, &mut rng).await;
                    let begun = Instant::now();
                    nemesis::inflict(&mut machines, fault, nemesis::victim(&mut rng).await, &mut rng).await;
                    flowing(workload).await;
                    workload.progress.note_fault(begun..Instant::now());
                }
                calm(&machines, workload).await;
            }
            wait::until_true("pipelines are bundled", TIMEOUT, async || pipelines::bundled().await > 0).await;
            chores::finish(&machines).await;
            workload.is_over.set(true);
        };
        let clients =
            ALL.map(|host| large_values::client(workload, host, Rng::new(seed, &format!("large {host}"))));
        let (.., searches, seen) = tokio::join!(
            faults,
            workload.follow_chain(),
            join_all(ALL.map(|host| workload.send_heavy(host, Rng::new(seed, &format!("heavy {host}"))))),
            join_all(
                ALL.map(|host| workload.read_instants(host, Rng::new(seed, &format!("instants {host}"))))
            ),
            changes::client(workload),
            pipelines::clients(workload, seed),
            search::client(workload, Rng::new(seed, "search")),
            join_all(clients)
        );
        assert!(searches > 20, "only {searches} searches were checked");
        assert!(seen.iter().all(|seen| seen.renamed > 0 && seen.expired > 0), "{seen:?}");
    })
    .await;
    assert!(ask(1, "INFO stats").await.contains("evicted_keys:0"));
    if let Err(violation) = checked {
        panic!("{}\nseed {seed}: {violation}", machines.hosts.logs());
    }
}

/// A leader that replies before its entry is committed loses those writes when it is cut off.
#[test]
fn a_planted_bug_is_found() {
    match std::env::var_os(PLANTED_DIR) {
        Some(dir) => run_planted_storage_node(dir.as_ref()),
        None => process::block_on(find_planted_bug()).unwrap(),
    }
}

async fn find_planted_bug() {
    let Some(machines) = Machines::start(Setup { has_planted_bug: true, ..Setup::default() }).await else {
        return;
    };
    let checked = storm(seed(), async |workload| {
        // The bug loses nothing if no write reaches the leader between the cut and the end of its leadership.
        let loses_write = async || cut_off_leader(&machines, workload).await;
        wait::until_true("a leader that is cut off acknowledges a write", TIMEOUT, loses_write).await;
    })
    .await;
    let violation = checked.unwrap_err();
    let kinds = ["acknowledged but lost", "wrong reply", "read a state that never was"];
    assert!(kinds.iter().any(|kind| violation.starts_with(kind)), "{violation}");
}

/// Cuts the leader's machine off until another leader serves. Returns true if it acknowledged a write meanwhile.
async fn cut_off_leader(machines: &Machines, workload: &Workload) -> bool {
    let leader = machines.leader().await;
    machines.network.isolate(leader);
    let cut_at = Instant::now();
    machines.leader_among(&others(leader)).await;
    flowing(workload).await;
    let has_written = workload.has_written_at(leader, cut_at);
    machines.network.repair(leader);
    machines.wait_until_whole().await;
    flowing(workload).await;
    has_written
}

/// Runs the storage node of a machine with a planted bug. No program of the product can switch a bug on, so this
/// test program starts itself as that node.
fn run_planted_storage_node(dir: &Path) {
    let host = dir.file_name().unwrap().to_str().unwrap().parse().unwrap();
    let options = storage_node::Options {
        data_dir: dir.join("storage"),
        listen: address(host, 7400),
        meta: ALL.map(|host| address(host, 7300)).into(),
        http_listen: Some(address(host, STORAGE_HTTP_PORT)),
        ..storage_node::Options::default()
    };
    let switches = TestSwitches { planted: Planted::new(Bug::EarlyReply), ..TestSwitches::default() };
    let node = options.run(Env::real(), switches, Box::new(drop), Default::default());
    process::block_on(node).unwrap().unwrap();
}
