//! Runs one simulation: forms the cluster, runs clients under faults, then without them, and checks the result.

use std::{
    path::{Path, PathBuf},
    rc::Rc,
    time::{Duration, SystemTime},
};

use planted::Planted;
use serde::{Deserialize, Serialize};
use tokio::{task::JoinSet, time::sleep};
use turmoil::Sim;

use super::{
    client::{self, POLL, Phase, Shared},
    cluster::{Cluster, Layout, Role},
    determinism,
    in_memory::InMemory,
    keyspace, mover,
    nemesis::{LATENCY_MAX, Menu, Nemesis},
    search,
    trace::Trace,
    twins,
};

const CLIENTS: u32 = 6;
const TWIN_CLIENTS: u32 = 3;
const HEAVY_CLIENTS: usize = 4;
const INSTANT_CLIENTS: usize = 3;
/// The number of writes over groups that show that the groups serve.
const WRITES_WITHOUT_META: usize = 20;
const FORMING_MS: u64 = 30_000;
const HEALING_MS: u64 = 60_000;
/// The least time between the last fault and the calm period. Keep-alives have closed all half-open connections by then.
const SETTLING_MS: u64 = 18_000;
/// The idle time after the last command, in which heartbeats bring the commit index to the followers.
const QUIET_MS: u64 = 3_000;
const STOPPING_MS: u64 = 10_000;
/// The number of TCP segments and SYNs that a simulated socket can queue.
const SOCKET_CAPACITY: usize = 16_384;

/// The parameters of one simulation run.
#[derive(Debug, Clone)]
pub struct Plan {
    pub seed: u64,
    /// The simulated duration of the fault phase, in ms.
    pub storm_ms: u64,
    /// The simulated duration of the calm period, in ms. With 0, there is none.
    pub calm_ms: u64,
    pub layout: Layout,
    pub menu: Menu,
    /// True if slots move between groups while the clients work.
    pub moves: bool,
    /// True if the clients also send long pipelines over several groups.
    pub pipelines: bool,
    /// The values of the proxies' and of the storage nodes' options with these names.
    pub bundle_commands: u16,
    pub short_work: u64,
    /// The bugs deliberately switched on in the storage nodes, to prove that the simulation finds them.
    pub planted: Planted,
    /// An optional file that gets one line per event, for comparing two runs that diverged.
    pub trace_file: Option<PathBuf>,
}

/// The result of one simulation run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub seed: u64,
    pub layout: Layout,
    /// The hash of all network traffic and all outcomes that clients saw.
    pub trace: u64,
    pub events: u64,
    pub operations: usize,
    pub unknown: usize,
    /// The number of calls in the calm period, none of which may fail.
    pub calm_calls: usize,
    /// The number of bundled commands, without those whose replica has since been restarted or removed.
    pub bundled: u64,
    pub in_memory: InMemory,
    pub faults: u64,
    /// The number of moves of slots that were completed.
    pub moves: usize,
    pub simulated_ms: u64,
    /// A description of the correctness violation, if the run found one.
    pub violation: Option<String>,
}

/// The reason why a simulation run failed.
#[derive(Debug, thiserror::Error)]
enum Wrong {
    #[error("at {at_ms} ms: {error}")]
    Process { at_ms: u64, error: String },
    #[error("at {at_ms} ms: {what} takes too long")]
    TooLong { at_ms: u64, what: &'static str },
    #[error("at {at_ms} ms: the cluster has not recovered; the run waits for {awaited}")]
    NotRecovered { at_ms: u64, awaited: String },
    #[error("no progress without a fault: {0}")]
    NoProgress(String),
    #[error("{0}")]
    NotLinearizable(Box<miraft_tests::history::Violation>),
    #[error(
        "counter {key}: reads {value}, but {done} increments were acknowledged and {unknown} more are possible"
    )]
    Miscounted { key: String, value: i64, done: i64, unknown: i64 },
    #[error("replicas differ: {0}")]
    Diverged(String),
    #[error("a leak: {store} has the parts of {count} values that no head record names")]
    Leaked { store: String, count: usize },
    #[error("state of {store} cannot be read: {error:#}")]
    Unreadable { store: String, error: anyhow::Error },
}

/// Runs the simulation `plan` with all data under `root`. The calling thread must have called
/// [`determinism::enter`] before anything else.
pub fn run(plan: &Plan, root: &Path) -> std::io::Result<Report> {
    let trace = match &plan.trace_file {
        Some(path) => Trace::logged(path)?,
        None => Trace::default(),
    };
    let mut world = World::new(plan, root, trace.clone());
    let lived = world.live();
    let bundled = world.bundled;
    let (simulated_ms, remains) = (world.now_ms(), world.end());
    determinism::leave();
    let verdict = lived.and_then(|()| remains.judge());
    let (trace, events) = trace.summary();
    let history = remains.shared.history.borrow();
    Ok(Report {
        seed: plan.seed,
        layout: plan.layout,
        trace,
        events,
        operations: history.len(),
        unknown: history.unknown(),
        calm_calls: remains.shared.progress.calls.get(),
        bundled,
        in_memory: remains.cluster.in_memory(),
        faults: remains.faults,
        moves: remains.shared.moves.get(),
        simulated_ms,
        violation: verdict.err().map(|wrong| wrong.to_string()),
    })
}

/// Runs all clients to their end. They share a host, because the cost of a step grows with the cube of the number of hosts.
async fn run_clients(shared: Rc<Shared>, moves: bool) -> turmoil::Result {
    run_beside(client::warden(shared.clone()), &shared, moves).await?;
    shared.phase.set(Phase::Recovered);
    while shared.phase.get() == Phase::Recovered {
        sleep(POLL).await;
    }
    if shared.phase.get() == Phase::Calm {
        run_beside(client::follow_chain(CLIENTS + 2, shared.clone()), &shared, moves).await?;
        client::settle(&shared).await?;
    }
    Ok(())
}

/// Runs the client `first` and the usual ones through one phase with load.
async fn run_beside(
    first: impl Future<Output = turmoil::Result> + 'static,
    shared: &Rc<Shared>,
    moves: bool,
) -> turmoil::Result {
    let mut clients = JoinSet::new();
    clients.spawn_local(first);
    for id in 1..=CLIENTS {
        clients.spawn_local(client::storm(id, shared.clone()));
    }
    clients.spawn_local(client::locker(CLIENTS + 1, shared.clone()));
    if moves {
        clients.spawn_local(mover::run(shared.clone()));
        clients.spawn_local(keyspace::run(CLIENTS + 3, shared.clone()));
        clients.spawn_local(search::run(CLIENTS + 4 + TWIN_CLIENTS, shared.clone()));
    }
    for id in CLIENTS + 4..CLIENTS + 4 + TWIN_CLIENTS {
        clients.spawn_local(twins::run(id, shared.clone()));
    }
    let mut ids = CLIENTS + 6 + TWIN_CLIENTS..;
    for id in ids.by_ref().take(HEAVY_CLIENTS) {
        clients.spawn_local(client::send_heavy(id, shared.clone()));
    }
    for id in ids.take(INSTANT_CLIENTS) {
        clients.spawn_local(client::read_instants(id, shared.clone()));
    }
    while let Some(ended) = clients.join_next().await {
        ended??;
    }
    Ok(())
}

struct World<'a> {
    storm_ms: u64,
    calm_ms: u64,
    menu: Menu,
    sim: Sim<'a>,
    cluster: Cluster,
    nemesis: Nemesis,
    bundled: u64,
    shared: Rc<Shared>,
}

impl World<'_> {
    fn new(plan: &Plan, root: &Path, trace: Trace) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(plan.seed)
            .epoch(SystemTime::UNIX_EPOCH + Duration::from_millis(determinism::EPOCH_MS))
            .simulation_duration(Duration::MAX)
            .max_message_latency(LATENCY_MAX)
            .tcp_capacity(SOCKET_CAPACITY)
            .enable_random_order()
            .build();
        let cluster = Cluster::start(
            &mut sim,
            plan.seed,
            plan.layout,
            plan.planted,
            (plan.bundle_commands, plan.short_work),
            &trace,
            root,
        );
        let shared = Shared::new(plan.seed, plan.pipelines, &cluster, trace.clone());
        sim.client("clients", run_clients(shared.clone(), plan.moves));
        let nemesis = Nemesis::new(plan.seed, plan.menu, trace);
        Self {
            storm_ms: plan.storm_ms,
            calm_ms: plan.calm_ms,
            menu: plan.menu,
            sim,
            cluster,
            nemesis,
            bundled: 0,
            shared,
        }
    }

    fn now_ms(&self) -> u64 {
        self.sim.elapsed().as_millis() as u64
    }

    /// Advances the simulation by one millisecond. Returns true when all clients have finished.
    fn step(&mut self) -> Result<bool, Wrong> {
        let at_ms = self.now_ms();
        determinism::advance(at_ms);
        let stepped = self.sim.step();
        if let Some(failure) = self.shared.progress.failure.get() {
            return Err(Wrong::NoProgress(failure.clone()));
        }
        stepped.map_err(|error| Wrong::Process { at_ms, error: error.to_string() })
    }

    fn step_to(&mut self, end_ms: u64) -> Result<(), Wrong> {
        while self.now_ms() < end_ms {
            self.step()?;
        }
        Ok(())
    }

    fn step_until(
        &mut self,
        what: &'static str,
        within_ms: u64,
        mut done: impl FnMut(&mut Self, bool) -> bool,
    ) -> Result<(), Wrong> {
        let deadline = self.now_ms() + within_ms;
        loop {
            let clients_done = self.step()?;
            if done(self, clients_done) {
                return Ok(());
            }
            if self.now_ms() >= deadline {
                return Err(Wrong::TooLong { at_ms: self.now_ms(), what });
            }
        }
    }

    /// Advances the simulation until `done`, or fails with what the clients still wait for.
    fn recover(&mut self, done: impl FnMut(&mut Self, bool) -> bool) -> Result<(), Wrong> {
        self.step_until("recovery", HEALING_MS, done).map_err(|wrong| match wrong {
            Wrong::TooLong { at_ms, .. } => {
                Wrong::NotRecovered { at_ms, awaited: self.shared.awaited.take() }
            }
            other => other,
        })
    }

    fn live(&mut self) -> Result<(), Wrong> {
        self.step_until("forming the cluster", FORMING_MS, |world, _| world.shared.formed.get())?;
        self.shared.phase.set(Phase::Storm);
        let end = self.now_ms() + self.storm_ms;
        while self.now_ms() < end {
            self.nemesis.step(self.now_ms(), &mut self.sim, &self.cluster);
            self.step()?;
        }
        if self.menu == Menu::WithoutMeta {
            let goal = self.shared.twin_writes.get() + WRITES_WITHOUT_META;
            let has_written = |world: &mut Self, _| world.shared.twin_writes.get() >= goal;
            self.step_until("writing over groups without meta", HEALING_MS, has_written)?;
        }
        self.nemesis.heal(self.now_ms(), &mut self.sim, &self.cluster);
        self.shared.intact_stores.replace(self.nemesis.intact_stores(&self.cluster));
        self.shared.phase.set(Phase::Healed);
        let settled_ms = self.now_ms() + SETTLING_MS;
        self.recover(|world, _| world.shared.phase.get() == Phase::Recovered)?;
        if self.calm_ms > 0 {
            self.step_to(settled_ms)?;
            self.shared.phase.set(Phase::Calm);
            self.step_to(self.now_ms() + self.calm_ms)?;
        }
        self.shared.phase.set(Phase::Ending);
        self.recover(|_, clients_done| clients_done)?;
        if self.calm_ms > 0 && self.shared.moves.get() > 0 {
            // A move leaves the entries of its locks in the source's expiry index. One that came due while the nodes stop
            // one after another would make their replicas differ.
            self.step_to(end + client::LOCK_LIFE_MS)?;
        }
        self.step_to(self.now_ms() + QUIET_MS)?;
        self.bundled = self.cluster.bundled_commands();
        self.cluster.of(Role::Store).for_each(|store| store.stop());
        self.step_until("stopping the storage nodes", STOPPING_MS, |world, _| {
            world.cluster.of(Role::Store).all(|store| !world.sim.is_host_running(store.name.as_str()))
        })
    }

    /// Drops all simulated processes, which closes their files, and returns the state to be checked.
    fn end(self) -> Remains {
        Remains { cluster: self.cluster, shared: self.shared, faults: self.nemesis.faults() }
    }
}

/// The state that is checked after all simulated processes have stopped.
struct Remains {
    cluster: Cluster,
    shared: Rc<Shared>,
    faults: u64,
}

impl Remains {
    fn judge(&self) -> Result<(), Wrong> {
        let history = self.shared.history.borrow();
        self.count()?;
        history.check().map_err(|violation| Wrong::NotLinearizable(Box::new(violation)))?;
        self.compare()
    }

    /// Checks that every counter includes each acknowledged increment exactly once.
    fn count(&self) -> Result<(), Wrong> {
        let tallies = self.shared.history.borrow().tallies();
        for (key, value) in self.shared.finals.borrow().iter() {
            let Some(tally) = tallies.get(key) else { continue };
            let (value, done, unknown) = (value.unwrap_or(0), tally.done, tally.unknown);
            if value < done || value > done + unknown {
                return Err(Wrong::Miscounted { key: key.clone(), value, done, unknown });
            }
        }
        Ok(())
    }

    /// Checks that all replicas of each group contain the same data, and nothing that a job has left behind.
    fn compare(&self) -> Result<(), Wrong> {
        let mut first = None;
        for store in self.cluster.of(Role::Store) {
            let contents = storage_node::contents(store.dir())
                .map_err(|error| Wrong::Unreadable { store: store.name.clone(), error })?;
            if let count @ 1.. = contents.iter().map(|group| group.unnamed_values).sum() {
                return Err(Wrong::Leaked { store: store.name.clone(), count });
            }
            let (name, expected) = first.get_or_insert_with(|| (store.name.clone(), contents.clone()));
            let alike = expected.len() == contents.len()
                && expected.iter().zip(&contents).all(|(expected, found)| expected.has_same_data(found));
            if !alike {
                return Err(Wrong::Diverged(format!("{name} {expected:?}, {} {contents:?}", store.name)));
            }
        }
        Ok(())
    }
}
