//! The simulated clients, which send commands and record their outcomes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    rc::Rc,
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use topology::StoreId;

use super::{
    cluster::{CLUSTER_PORT, Cluster, PLAIN_PORT, Role},
    env::elapsed_ms,
    operator,
    progress::Progress,
    resp::Connection,
    rng::Rng,
    trace::Trace,
};
use miraft_tests::{
    chain, heavy,
    history::{History, Operation, Outcome, Pipeline},
    instant,
    resp::{Value, encode},
};

/// The client's timeout for a command. It exceeds the time for which a proxy retries.
const TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const POLL: Duration = Duration::from_millis(20);
pub(super) const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(300);
/// The time after which clients rotate to new keys, so that each key's history stays short.
const EPOCH_MS: u64 = 4_000;
/// The id of the first read-only client. Read-only clients can detect stale reads from a deposed leader, on
/// which a writing client would just block.
const FIRST_READER: u32 = 5;
const REGISTERS: usize = 3;
const COUNTERS: usize = 3;
/// The number of counters that long pipelines use, including those of single commands. Any three neighbours are in both
/// halves of the slots.
const PIPED_COUNTERS: usize = 8;
const TWIN_PAIRS: usize = 2;
/// The TTL of the keys written with SET, in seconds: longer than a run, but shorter than the largest clock
/// error. A key that expires early thus shows up as a lost write.
const LIFE_S: &str = "3600";
/// The TTL of a lock, in ms. A lock is checked for [`LOCK_HELD_MS`], and the difference exceeds the largest jump
/// that a majority of clocks can make together.
pub(super) const LOCK_LIFE_MS: u64 = 45_000;
const LOCK_HELD_MS: u64 = 2_000;
const LOCK_POLL: Duration = Duration::from_millis(100);
/// The pause between two scripts that stop whole groups.
const CHAIN_PAUSE: Duration = Duration::from_millis(500);
/// The members that a long command adds to a set, and the longest pause between two commands on that.
const HEAVY_MEMBERS: usize = 150;
const HEAVY_PAUSE_MAX_MS: u64 = 200;
/// The longest pause of a client that reads all keys.
const INSTANT_PAUSE_MAX_MS: u64 = 60;
/// The number of keys written before the faults begin, enough to reach every group.
const PROBES: usize = 16;

/// The phase of a simulation run. The driver decides when each phase begins, except for `Recovered`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The cluster is starting.
    Forming,
    /// Clients send commands while faults are injected.
    Storm,
    /// The faults have ended: clients finish and the cluster recovers.
    Healed,
    /// The cluster is whole, and all clients have finished.
    Recovered,
    /// Clients send commands again, without faults.
    Calm,
    /// The clients of the calm period finish.
    Ending,
}

impl Phase {
    /// Returns true if clients begin new operations.
    pub fn has_load(self) -> bool {
        matches!(self, Self::Storm | Self::Calm)
    }
}

/// The state shared by the clients and the driver, which all run on one thread.
pub struct Shared {
    pub seed: u64,
    /// True if the clients also send long pipelines over several groups.
    pipelines: bool,
    /// The host:port of each meta node.
    pub metas: Vec<String>,
    /// The host of each proxy.
    proxies: Vec<String>,
    /// The value of each register's last acknowledged SET.
    registers: RefCell<BTreeMap<String, i64>>,
    pub trace: Trace,
    pub phase: Cell<Phase>,
    /// True once the supervising client has reached every group through every proxy.
    pub formed: Cell<bool>,
    pub history: RefCell<History>,
    pub progress: Progress,
    /// The number of moves of slots that were completed.
    pub moves: Cell<usize>,
    /// The number of acknowledged increments of twins in pipelines.
    pub twin_writes: Cell<usize>,
    /// The final value of each key, as read by the supervising client.
    pub finals: RefCell<Vec<(String, Option<i64>)>>,
    /// The stores whose disks have come through the faults unharmed.
    pub intact_stores: RefCell<Vec<StoreId>>,
    /// A description of what the supervising client waits for after the faults have ended.
    pub awaited: RefCell<String>,
    /// A logical clock that orders all calls and returns. The hosts' clocks are not comparable, but
    /// everything runs on one thread, so this counter gives the real-time order.
    sequence: Cell<u64>,
    origin: Instant,
}

impl Shared {
    /// Creates the shared state for the clients of `cluster`.
    pub fn new(seed: u64, pipelines: bool, cluster: &Cluster, trace: Trace) -> Rc<Self> {
        Rc::new(Self {
            seed,
            pipelines,
            metas: cluster.meta_addrs(),
            proxies: cluster.of(Role::Proxy).map(|proxy| proxy.name.clone()).collect(),
            registers: RefCell::default(),
            trace,
            phase: Cell::new(Phase::Forming),
            formed: Cell::default(),
            history: RefCell::default(),
            progress: Progress::default(),
            moves: Cell::default(),
            twin_writes: Cell::new(0),
            finals: RefCell::default(),
            intact_stores: RefCell::default(),
            awaited: RefCell::default(),
            sequence: Cell::default(),
            origin: Instant::now(),
        })
    }

    /// Returns a logical timestamp that is later than all earlier ones.
    pub(super) fn moment(&self) -> Instant {
        self.sequence.set(self.sequence.get() + 1);
        self.origin + Duration::from_micros(self.sequence.get())
    }

    pub(super) fn record(
        &self,
        client: u32,
        key: &str,
        operation: Operation,
        called: Instant,
        outcome: Outcome,
    ) {
        let returned = self.moment();
        self.history.borrow_mut().record_at(client, key, operation, outcome, called..returned);
        let line = format!("{key} {operation:?} {outcome:?}");
        self.trace.note(elapsed_ms(), &format!("client-{client}"), line.as_bytes());
    }
}

/// A simulated client with one connection. It switches to the next proxy after each connection error.
pub(super) struct Client {
    pub id: u32,
    name: String,
    shared: Rc<Shared>,
    connection: Option<Connection>,
    proxy: usize,
    port: u16,
}

impl Client {
    pub fn new(id: u32, shared: Rc<Shared>) -> Self {
        Self {
            id,
            name: format!("client-{id}"),
            proxy: id as usize % shared.proxies.len(),
            shared,
            connection: None,
            port: PLAIN_PORT,
        }
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    pub async fn call(&mut self, command: &[&str]) -> io::Result<Value> {
        Ok(self.pipeline(&[encode(command)]).await?.remove(0))
    }

    /// Sends encoded commands at once and returns their replies. An I/O error or a timeout closes the connection.
    pub async fn pipeline(&mut self, commands: &[Vec<u8>]) -> io::Result<Vec<Value>> {
        let asked = timeout(TIMEOUT, async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => {
                    let addr = format!("{}:{}", self.shared.proxies[self.proxy], self.port);
                    Connection::open(&addr, &self.name, &self.shared.trace).await?
                }
            };
            let reply = connection.pipeline(commands).await?;
            Ok((connection, reply))
        });
        let result: io::Result<(Connection, Vec<Value>)> =
            asked.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if self.shared.phase.get() >= Phase::Calm {
            self.shared.progress.note(
                &self.name,
                commands,
                result.as_ref().map(|(_, reply)| reply.as_slice()),
            );
        }
        match result {
            Ok((connection, reply)) => {
                // The clients retry after other errors, which the faults explain.
                let is_due_to_move = |it: &Value| it.error().is_some_and(|text| text.contains("rehashing"));
                assert!(!reply.iter().any(is_due_to_move), "a move has made a command fail: {reply:?}");
                self.connection = Some(connection);
                Ok(reply)
            }
            Err(error) => {
                self.proxy = (self.proxy + 1) % self.shared.proxies.len();
                Err(error)
            }
        }
    }

    /// Runs a pipeline of operations and records their outcomes. Returns true if all succeeded.
    async fn ask(&mut self, key: &str, operations: &[Operation]) -> bool {
        let called = self.shared.moment();
        let commands: Vec<_> = operations.iter().map(|operation| self.command(key, *operation)).collect();
        let replies = self.pipeline(&commands).await;
        let mut are_done = true;
        for (at, &operation) in operations.iter().enumerate() {
            let reply =
                replies.as_ref().map(|replies| replies[at].clone()).map_err(|error| error.kind().into());
            let is_unmet = matches!((operation, &reply), (Operation::Set(_), Ok(Value::Nil)));
            let outcome = if is_unmet { Outcome::Refused } else { outcome_of(operation, reply) };
            self.shared.record(self.id, key, operation, called, outcome);
            are_done &= matches!(outcome, Outcome::Done(_)) || is_unmet;
            if let (Operation::Set(value), Outcome::Done(_)) = (operation, outcome) {
                self.shared.registers.borrow_mut().insert(key.to_owned(), value);
            }
        }
        are_done
    }

    /// Runs a pipeline over several keys and records its outcomes. Returns true if all operations succeeded.
    async fn ask_many(&mut self, pipeline: &Pipeline) -> bool {
        let called = self.shared.moment();
        let replies = self.pipeline(pipeline.commands()).await.unwrap_or_default();
        let mut are_done = true;
        for (key, operation, outcome) in pipeline.outcomes(&replies) {
            self.shared.record(self.id, key, operation, called, outcome);
            are_done &= matches!(outcome, Outcome::Done(_));
        }
        are_done
    }

    /// Encodes an operation. Some become writes that change nothing, but would if they ran again after another write.
    fn command(&self, key: &str, operation: Operation) -> Vec<u8> {
        let mut words = operation.command(key);
        match operation {
            Operation::Set(value) => {
                words.extend(["EX", LIFE_S].map(str::to_owned));
                if let Some(latest) = self.shared.registers.borrow().get(key).filter(|_| value % 3 == 0) {
                    words.extend(["IFNE".to_owned(), latest.to_string()]);
                }
            }
            Operation::Get if self.id % 2 == 1 && self.id < FIRST_READER => words[0] = "GETEX".to_owned(),
            Operation::Get | Operation::Incr => {}
        }
        encode(words)
    }
}

/// Classifies the result of a call. A call without a reply has an unknown outcome.
fn outcome_of(operation: Operation, reply: io::Result<Value>) -> Outcome {
    let outcome = reply.as_ref().map_or(Outcome::Unknown, |reply| Outcome::of(operation, reply));
    if outcome == Outcome::Unknown {
        tracing::debug!(?operation, ?reply, "outcome unknown");
    }
    outcome
}

/// Runs a client that sends random operations until the phase with load ends.
pub async fn storm(id: u32, shared: Rc<Shared>) -> turmoil::Result {
    let mut rng = Rng::new(shared.seed, &format!("client-{id}"));
    let mut client = Client::new(id, shared.clone());
    let mut written = 0;
    while shared.phase.get() < Phase::Storm {
        sleep(POLL).await;
    }
    while shared.phase.get().has_load() {
        // A long pipeline earns a long pause, so that it takes the place of other work.
        let (well, pause_ms_max) = if shared.pipelines && rng.one_in(8) {
            (client.ask_many(&long_pipeline(id, &mut rng)).await, 120)
        } else {
            let (key, operation) = choose(id, &mut rng, &mut written);
            (client.ask(&key, &operation.pipeline(rng.one_in(6))).await, 12)
        };
        let pause = if well { Duration::from_millis(rng.range(0, pause_ms_max)) } else { PAUSE_AFTER_ERROR };
        sleep(pause).await;
    }
    Ok(())
}

/// Runs a client that takes one lock after another while faults are injected, and fails if one expires early.
pub async fn locker(id: u32, shared: Rc<Shared>) -> turmoil::Result {
    let (mut client, mut keys) = (Client::new(id, shared.clone()), Vec::new());
    while shared.phase.get() < Phase::Healed {
        sleep(LOCK_POLL).await;
        let taken_ms = elapsed_ms();
        let key = format!("lock:{taken_ms}");
        let taken = client.call(&["SET", &key, "1", "PX", &LOCK_LIFE_MS.to_string()]).await;
        let mut is_held = matches!(taken, Ok(Value::Status(_)));
        while is_held {
            sleep(LOCK_POLL).await;
            let reply = client.call(&["EXISTS", &key]).await;
            let age_ms = elapsed_ms() - taken_ms;
            is_held = age_ms < LOCK_HELD_MS;
            if is_held && matches!(reply, Ok(Value::Int(0))) {
                return Err(format!("{key} expired early, after {age_ms} of {LOCK_LIFE_MS} ms").into());
            }
        }
        keys.push(key);
    }
    // A lock that expired while the nodes stop one after another would make their replicas differ.
    for key in keys {
        while !matches!(client.call(&["DEL", &key]).await, Ok(Value::Int(_))) {
            sleep(LOCK_POLL).await;
        }
    }
    Ok(())
}

/// Runs a client that follows a chain of keys again and again, and fails if the chain breaks.
pub async fn follow_chain(id: u32, shared: Rc<Shared>) -> turmoil::Result {
    let mut client = Client::new(id, shared.clone());
    while shared.phase.get().has_load() {
        if let Ok([Value::Int(links)]) = client.pipeline(&[chain::command()]).await.as_deref()
            && *links != chain::LINKS
        {
            return Err(format!("the chain has {links} of its {} links", chain::LINKS).into());
        }
        sleep(CHAIN_PAUSE).await;
    }
    Ok(())
}

/// Runs a client that sends long commands, and fails if it sees their sets in a wrong state.
pub async fn send_heavy(id: u32, shared: Rc<Shared>) -> turmoil::Result {
    let name = format!("heavy-{id}-{}", elapsed_ms());
    let mut rng = Rng::new(shared.seed, &name);
    let mut sets = heavy::Client::new(id.is_multiple_of(2), &name, HEAVY_MEMBERS);
    let mut client = Client::new(id, shared.clone());
    while shared.phase.get() < Phase::Storm {
        sleep(POLL).await;
    }
    while shared.phase.get().has_load() {
        let replies = client.pipeline(&sets.next(&mut rng)).await;
        sets.check(&replies.unwrap_or_default())?;
        sleep(Duration::from_millis(rng.range(1, HEAVY_PAUSE_MAX_MS))).await;
    }
    Ok(())
}

/// Runs a client that reads all keys, and fails if it sees a state that never was.
pub async fn read_instants(id: u32, shared: Rc<Shared>) -> turmoil::Result {
    let mut rng = Rng::new(shared.seed, &format!("instants-{id}-{}", elapsed_ms()));
    let (mut keys, mut client) = (instant::Client::default(), Client::new(id, shared.clone()));
    while shared.phase.get() < Phase::Storm {
        sleep(POLL).await;
    }
    while shared.phase.get().has_load() {
        let replies = client.pipeline(&keys.next(&mut rng)).await;
        keys.check(&replies.unwrap_or_default())?;
        sleep(Duration::from_millis(rng.range(1, INSTANT_PAUSE_MAX_MS))).await;
    }
    Ok(())
}

/// Returns the first key of a random pair of twins.
pub(super) fn twin_key(rng: &mut Rng) -> String {
    format!("twin:{}:{}", elapsed_ms() / EPOCH_MS, rng.below(TWIN_PAIRS))
}

/// Returns a pipeline that changes its group at least four times, unless slots have moved.
fn long_pipeline(id: u32, rng: &mut Rng) -> Pipeline {
    let epoch = elapsed_ms() / EPOCH_MS;
    let first = rng.below(PIPED_COUNTERS);
    let numbers = first..first + 3 + rng.below(4);
    let keys = Vec::from_iter(numbers.map(|number| format!("counter:{epoch}:{}", number % PIPED_COUNTERS)));
    let mut pipeline = Pipeline::random(&keys, rng.range(5, 13), id < FIRST_READER, rng);
    if rng.one_in(3) {
        // Twins are often lent, which cuts a bundled pipeline short.
        pipeline.push(&twin_key(rng), Operation::Get);
        pipeline.push(&keys[0], if id < FIRST_READER { Operation::Incr } else { Operation::Get });
    }
    pipeline
}

fn choose(id: u32, rng: &mut Rng, written: &mut i64) -> (String, Operation) {
    let epoch = elapsed_ms() / EPOCH_MS;
    let is_counter = rng.one_in(2);
    let key = match is_counter {
        true => format!("counter:{epoch}:{}", rng.below(COUNTERS)),
        false => format!("register:{epoch}:{}", rng.below(REGISTERS)),
    };
    if id >= FIRST_READER || rng.one_in(4) {
        return (key, Operation::Get);
    }
    *written += 1;
    (key, if is_counter { Operation::Incr } else { Operation::Set(i64::from(id) * 1_000_000 + *written) })
}

/// Runs the supervising client, which detects when the cluster is ready and reads every key after the faults
/// have ended.
pub async fn warden(shared: Rc<Shared>) -> turmoil::Result {
    let mut client = Client::new(0, shared.clone());
    for proxy in 0..shared.proxies.len() {
        client.connection = None;
        for probe in 0..PROBES {
            client.proxy = proxy;
            while !matches!(client.call(&["SET", &format!("probe:{probe}"), "1"]).await, Ok(Value::Status(_)))
            {
                client.proxy = proxy;
                sleep(POLL).await;
            }
        }
    }
    shared.formed.set(true);
    while shared.phase.get() < Phase::Healed {
        sleep(POLL).await;
    }
    // After this pause every client has received its last reply or has timed out.
    sleep(TIMEOUT).await;
    settle(&shared).await?;
    for proxy in 0..shared.proxies.len() {
        (client.connection, client.proxy, client.port) = (None, proxy, CLUSTER_PORT);
        shared.awaited.replace(format!("cluster_state:ok at {}", shared.proxies[proxy]));
        is_ok(&mut client).await;
        (client.connection, client.port) = (None, PLAIN_PORT);
        let keys = shared.history.borrow().keys();
        for key in keys {
            shared.awaited.replace(format!("the value of {key} from {}", shared.proxies[proxy]));
            read(&mut client, proxy, &key).await;
        }
    }
    shared.awaited.replace("the end of the other clients".to_owned());
    Ok(())
}

/// Waits until the cluster is whole, and checks and counts the moves that have ended.
pub async fn settle(shared: &Shared) -> turmoil::Result {
    let ended = operator::make_whole(shared).await;
    if let Some(wrong) =
        ended.iter().find(|it| it.failure.as_ref().is_some_and(|why| why.contains("as many keys")))
    {
        return Err(format!("a move has made a wrong copy: {wrong:?}").into());
    }
    shared.moves.set(ended.iter().filter(|ended| ended.failure.is_none()).count());
    Ok(())
}

/// Waits until the proxy reports `cluster_state:ok`.
async fn is_ok(client: &mut Client) {
    let proxy = client.proxy;
    loop {
        if let Ok(Value::Bulk(info)) = client.call(&["CLUSTER", "INFO"]).await
            && info.starts_with(b"cluster_state:ok")
        {
            return;
        }
        client.proxy = proxy;
        sleep(POLL).await;
    }
}

async fn read(client: &mut Client, proxy: usize, key: &str) {
    loop {
        client.proxy = proxy;
        let called = client.shared.moment();
        let reply = client.call(&["GET", key]).await;
        let outcome = outcome_of(Operation::Get, reply);
        let shared = client.shared.clone();
        shared.record(0, key, Operation::Get, called, outcome);
        if let Outcome::Done(value) = outcome {
            return shared.finals.borrow_mut().push((key.to_owned(), value));
        }
        sleep(POLL).await;
    }
}
