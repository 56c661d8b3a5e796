//! Clients that send long pipelines over shared counters of all groups: two under `strict`, and one under `fast`.
//!
//! Each increment must count once, and the answered commands of a pipeline must keep their order. A command that has
//! failed does not stop those after it.

use std::{cell::RefCell, time::Duration};

use miraft_tests::{
    cluster::metrics::{bundled_commands, http_get},
    history::{History, Pipeline},
    rng::Rng,
    wait,
};
use tokio::time::{Instant, sleep};
use topology::{SLOT_COUNT, slot_of};

use crate::{
    machines::{ALL, STORAGE_HTTP_PORT, TIMEOUT, address, connect},
    workload::Workload,
};

const COUNTERS: usize = 16;
/// The number of commands in a pipeline, which is enough for a bundle.
const LENGTH: u64 = 48;
const PAUSE: Duration = Duration::from_millis(250);

struct Clients<'a> {
    workload: &'a Workload,
    history: RefCell<History>,
}

impl Clients<'_> {
    /// Sends a pipeline on a new connection, and records its outcomes. Returns true if all commands succeeded.
    async fn send(&self, host: u8, order: &str, pipeline: &Pipeline) -> bool {
        let Ok(mut connection) = connect(host).await else { return false };
        let chosen = connection.call(["CLIENT", "ACROSS-GROUPS", order]).await;
        if !chosen.is_ok_and(|reply| reply.error().is_none()) {
            return false;
        }
        let called = Instant::now();
        let replies = self.workload.progress.pipeline(&mut connection, pipeline.commands()).await;
        let replies = replies.unwrap_or_default();
        for (key, operation, outcome) in pipeline.outcomes(&replies) {
            // Under `fast`, only the keys of one slot are sure to share a group, and so an order.
            let slot = if order == "FAST" { slot_of(key.as_bytes()).number() } else { 0 };
            let client = u32::from(host) * u32::from(SLOT_COUNT) + u32::from(slot);
            self.history.borrow_mut().record(client, key, operation, called, outcome);
        }
        !replies.is_empty() && replies.iter().all(|reply| reply.first_error().is_none())
    }
}

/// Runs a client at each machine until the workload is over. Panics if their replies fit into no order.
pub async fn clients(workload: &Workload, seed: u64) {
    let clients = Clients { workload, history: RefCell::default() };
    let keys = Vec::from_iter((0..COUNTERS).map(|number| format!("piped:{number}")));
    let origin = Instant::now();
    let client = async |host: u8, order: &str| {
        let mut rng = Rng::new(seed, &format!("pipelines {host}"));
        let mut answered = 0;
        while !workload.is_over.get() {
            let pipeline = Pipeline::random(&keys, LENGTH, !rng.one_in(4), &mut rng);
            answered += usize::from(clients.send(host, order, &pipeline).await);
            // The clients wake together, so that their few pipelines meet.
            sleep(PAUSE - Duration::from_millis((origin.elapsed().as_millis() % PAUSE.as_millis()) as u64))
                .await;
        }
        assert!(answered > 0, "machine {host} has answered no pipeline");
    };
    tokio::join!(client(ALL[0], "STRICT"), client(ALL[1], "STRICT"), client(ALL[2], "FAST"));
    let reads = Pipeline::reading(&keys);
    wait::until_true("the counters are read", TIMEOUT, async || clients.send(1, "STRICT", &reads).await)
        .await;
    if let Err(violation) = clients.history.take().check() {
        panic!("seed {seed}: {violation}");
    }
}

/// Returns the number of commands that the running replicas have executed in bundles.
pub async fn bundled() -> u64 {
    let mut sum = 0;
    for host in ALL {
        let metrics = http_get(&address(host, STORAGE_HTTP_PORT), "/metrics").await;
        sum += metrics.map_or(0, |text| bundled_commands(&text));
    }
    sum
}
