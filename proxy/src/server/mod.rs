//! Runs a proxy process: binds the listeners, starts the link to meta and the workers, and shuts them down.
//!
//! The first worker runs on the caller's thread and accepts all clients. Each further one gets a thread with its first
//! client. Workers share only the topology and [`Shared`].

mod activity;
mod first_client;
mod listener;
mod metrics;
mod moving;
pub mod script_reports;
mod sockets;
mod tls;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::PathBuf,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::Context as _;
use daemon::{
    console,
    env::Env,
    http::{Readiness, Site},
    meta_client::MetaClient,
    periodic::next_tick,
    process,
    service::{Service, Serving, Started},
};
use prometheus_client::registry::Registry;
use tokio::{
    sync::{mpsc, oneshot},
    task::spawn_local,
    time::sleep,
};
use tokio_util::sync::CancellationToken;
use topology::ClusterState;

pub use self::first_client::FirstClient;
use self::{listener::Port, metrics::ProxyMetrics, sockets::Socket, tls::ClientTls};
use crate::{
    authorization,
    backend::{Backend, Hooks, Limits},
    clients::OutputLimits,
    cluster::{
        Cluster,
        health::{self, Health},
        identity,
    },
    gates::Gates,
    local::sentinel,
    options::{Options, PortTls},
    pubsub,
    routing::{LinkOptions, Topologies, link},
    settings::Number,
    stats::rates,
    tracking::TrackingObserver,
    worker::{Arrival, Shared, Worker},
};

/// The time for which new clients are still accepted after `/readyz` reports the shutdown, because load
/// balancers and Kubernetes notice it late.
const READINESS_GRACE: Duration = Duration::from_secs(3);
/// The time that clients get at shutdown to receive their pending replies.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The addresses that a proxy listens on.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    /// The cluster listener, or without one the plain listener.
    pub cluster: SocketAddr,
    pub plain: Option<SocketAddr>,
    /// The plain listener's separate port for TLS.
    pub tls: Option<SocketAddr>,
    pub sentinel: Option<SocketAddr>,
    pub http: Option<SocketAddr>,
}

/// The settings of a proxy whose server has taken the place of a Redis.
#[derive(Default)]
pub struct Switches {
    /// The receiver of a connection whose work must succeed before any other client is accepted.
    pub first_client: Option<oneshot::Sender<FirstClient>>,
    /// The place of that Redis's dump file, which a backup script would take for the result of a save.
    pub redis_dump: Option<PathBuf>,
}

impl Service for Options {
    type Addresses = Addresses;
    type Switches = Switches;

    fn run(self, env: Env, switches: Switches, started: Started<Self>, stop: CancellationToken) -> Serving {
        Box::pin(run_until_stopped(self, env, switches, started, stop))
    }
}

async fn run_until_stopped(
    mut options: Options,
    env: Env,
    switches: Switches,
    started: Started<Options>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    if let Some(file) = options.requirepass_file.take() {
        options.requirepass = daemon::secret_file::read_password(&file).context("requirepass_file")?;
    }
    let env = env.secured(&options.security(), daemon::tls::Role::Proxy)?;
    daemon::diagnostics::note_options(&env, &options);
    let shared = Arc::new(Shared { redis_dump: switches.redis_dump, ..Shared::new(&options, env.clone()) });
    shared.pubsub.count_in(&env.quota);
    shared.tracking.count_in(&env.quota);
    shared.connect_own.get_or_init(|| listener::connect_own);
    if let (Some(file), Some(path)) = (&shared.settings.file, &options.settings_file) {
        file.load(&shared.settings).with_context(|| format!("settings_file: {path}"))?;
        for name in shared.settings.overridden() {
            tracing::warn!(
                "the configured `{name}` is not in force, because CONFIG REWRITE saved another: delete its line in {path}"
            );
        }
    }
    let tls = ClientTls::load(&options, &env)?;
    let listeners = sockets::bind(&env, &options).await?;
    let mut addresses = sockets::addresses(&listeners)?;
    let with_tls = if options.plain_listener_tls == PortTls::No { addresses.tls } else { addresses.plain };
    let without_tls = addresses.plain.filter(|_| options.plain_listener_tls != PortTls::Yes);
    shared.plain_addresses.get_or_init(|| [without_tls, with_tls]);
    let details = identity::details(&options, [addresses.plain, addresses.tls, addresses.sentinel]);
    let identity = LinkOptions { details, ..identity::announced_address(&options, addresses.cluster) };
    // The link and the commands that change the cluster share one client, so all of them learn when meta's
    // addresses change.
    let meta = MetaClient::new(env.clone(), options.meta.clone());
    let users =
        authorization::initial_users(options.aclfile.as_deref(), &options.acl_users, &shared.settings)?;
    let has_users = !users.is_empty();
    let rules = users.iter().map(|(name, user)| (acl::latin1(name), acl::latin1(&user.stored())));
    let configured = proto::v1::ConfiguredUsers {
        rules: rules.collect(),
        is_shared: options.shared_configuration,
        parameters: shared.settings.configured().collect(),
    };
    shared.users.install_initial(users);
    env.local.logins.learn_users(0, configured.rules.iter());
    let on_state = {
        let shared = shared.clone();
        Box::new(move |state: &ClusterState| follow_state(&shared, state))
    };
    let (keep_link, topologies) = link(
        &env,
        meta.clone(),
        identity.clone(),
        configured,
        on_state,
        shared.reported_replicas.subscribe(),
    );
    spawn_local(keep_link);
    // Cancelling this token stops accepting clients.
    let closing = CancellationToken::new();
    let readiness = Readiness::default();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProxyMetrics::new(shared.clone())));
    registry
        .register_collector(Box::new(daemon::memory::Buffers(env.quota.clone(), daemon::tls::Role::Proxy)));
    let shown = env.show(daemon::tls::Role::Proxy, registry, &readiness);
    if let Some(addr) = &options.http_listen {
        let site = Site::of(&shown).with_pages(console::pages(&env, &meta));
        let bound = env.serve(site, addr, closing.clone()).await;
        addresses.http = Some(bound.with_context(|| format!("http_listen: cannot bind {addr}"))?);
    }
    spawn_local(identity::warn_if_local(options.clone(), identity.clone(), topologies.clone()));
    spawn_local(shared.audit.start(
        &env,
        meta.clone(),
        format!("{}:{}", identity.announce_host, identity.announce_port),
    ));
    spawn_local(close_idle(shared.clone()));
    spawn_local(sample_rates(shared.clone()));
    if options.report_activity {
        spawn_local(activity::report(shared.clone(), meta.clone(), identity.proxy_id()));
    }
    spawn_local(identity::warn_of_other_settings(identity.clone(), topologies.clone()));
    let cluster =
        Cluster::new(env.clone(), topologies.clone(), shared.health.clone(), &identity, meta.clone());
    if has_users {
        spawn_local(authorization::store_initial_users(shared.clone(), cluster.clone()));
    }
    spawn_local(crate::local::config::keep_sharing(shared.clone(), cluster.clone()));
    spawn_local(sentinel::announce_switches(shared.clone(), cluster.clone()));
    spawn_local(crate::forward::parts::close_outdated_subscribers(shared.clone(), topologies.clone()));
    spawn_local(crate::forward::nameless::renew_readings(shared.clone(), topologies.clone()));
    spawn_local(health::watch(shared.health.clone(), shared.contacts.clone(), topologies.clone()));
    spawn_local(pubsub::run(shared.clone(), topologies.clone(), shared.contacts.clone()));

    let deadline_ms = options.deadline_ms;
    let setup = WorkerSetup {
        shared: shared.clone(),
        topologies,
        meta,
        identity,
        deadline_ms,
        bundle_commands: options.bundle_commands,
        closing: closing.clone(),
    };
    let (ended, mut endings) = mpsc::channel::<()>(1);
    let mut queues = shared.threads.take_arrivals().into_iter();
    let first = setup.serve(0, queues.next().context("there is no worker")?);
    for (number, arrivals) in (1..).zip(queues) {
        spawn_local(setup.clone().spawn_when_needed(number, arrivals, ended.clone()));
    }
    drop(ended);
    let follow = |readiness| {
        follow_readiness(readiness, setup.topologies.clone(), shared.health.clone(), stop.clone())
    };
    if let Some(taker) = switches.first_client {
        let serves = Readiness::default();
        let on_failure = closing.clone().drop_guard();
        tokio::select! {
            () = follow(serves.clone()) => return Ok(()),
            served = first_client::serve(&first, &serves, taker) => served?,
        }
        on_failure.disarm();
    }
    spawn_local(follow(readiness));
    spawn_local(crate::local::import::sweep::sweep_spool(first.clone()));
    spawn_local(crate::local::import::standby::attend(first.clone()));
    spawn_local(crate::local::import::regions::attend(first.clone()));
    if !env.is_simulated {
        spawn_local(crate::local::all_servers::attend(first.clone()));
        spawn_local(crate::local::all_servers::readings::share(first.clone()));
    }
    while options.accept_when_ready && !env.parts.is_ready(daemon::tls::Role::Proxy) && !stop.is_cancelled() {
        sleep(READY_CHECK_INTERVAL).await;
    }
    for Socket { listener, kind, tls: mode, .. } in listeners {
        let port = Port { kind, mode, tls: tls.clone().filter(|_| mode != PortTls::No) };
        spawn_local(listener::accept(first.clone(), listener, port, closing.clone()));
    }
    let [plain, tls, sentinel, http] = [addresses.plain, addresses.tls, addresses.sentinel, addresses.http]
        .map(|it| it.map(tracing::field::display));
    tracing::info!(cluster = %addresses.cluster, plain, tls, sentinel, http, "serves");
    started(addresses);

    stop.cancelled().await;
    cluster.withdraw().await;
    let noticed_at = tokio::time::Instant::now() + READINESS_GRACE;
    moving::send_clients_away(&shared, &cluster, options.moving_names_address).await;
    if addresses.http.is_some_and(|at| !at.ip().is_loopback()) || env.parts.is_public() {
        tracing::info!(
            "shutting down: still accepting clients for {} s, until load balancers have noticed",
            READINESS_GRACE.as_secs()
        );
        tokio::time::sleep_until(noticed_at).await;
    }
    closing.cancel();
    drain_clients(&shared).await;
    shared.audit.flush().await;
    // Each worker holds a sender until it exits, so this waits for all workers.
    while endings.recv().await.is_some() {}
    Ok(())
}

/// Applies the parameters and the users of a new cluster state. Returns true if the configured password is not in force.
fn follow_state(shared: &Shared, state: &ClusterState) -> bool {
    if shared.settings.follow(&shared.settings.values_in(state)) {
        shared.tracking.trim();
        shared.clients.wake_all();
    }
    shared.env.local.logins.learn_users(state.users.revision, state.users.rules());
    authorization::update(shared, &state.users)
}

/// The inputs needed to start a worker.
#[derive(Clone)]
struct WorkerSetup {
    shared: Arc<Shared>,
    topologies: Topologies,
    meta: MetaClient,
    identity: LinkOptions,
    deadline_ms: u64,
    bundle_commands: usize,
    closing: CancellationToken,
}

impl WorkerSetup {
    /// Starts a worker on the current `LocalSet`.
    fn serve(&self, number: usize, mut arrivals: mpsc::UnboundedReceiver<Arrival>) -> Rc<Worker> {
        let limits = Limits {
            deadline_ms: self.deadline_ms,
            bundle_commands: self.bundle_commands,
            late_us: self.shared.settings.slower_us.clone(),
            ..Limits::default()
        };
        let env = self.shared.env.clone();
        let caches = Rc::new(TrackingObserver { tracking: self.shared.tracking.clone(), worker: number });
        let encoding_limits = self.shared.settings.encoding_limits.clone();
        let gates = Rc::new(Gates::new(env.entropy.next_u64()));
        let hooks = Hooks {
            gates: gates.clone(),
            allowances: self.shared.allowances.clone(),
            encoding_limits: Box::new(move || encoding_limits.numbers()),
            tracking: Some(caches),
            script_events: Rc::new(script_reports::ScriptReports { shared: self.shared.clone(), number }),
        };
        let backend = Backend::start(env, self.topologies.clone(), limits, hooks);
        let env = self.shared.env.clone();
        let topologies = self.topologies.clone();
        let health = self.shared.health.clone();
        if number == 0 {
            spawn_local(backend.clone().probe(self.shared.contacts.clone()));
        }
        spawn_local(backend.clone().follow(self.shared.contacts.clone()));
        let cluster = Cluster::new(env, topologies, health, &self.identity, self.meta.clone());
        let worker = Worker::new(self.shared.clone(), Rc::new(backend.clone()), gates, cluster, number);
        let congested = worker.clone();
        spawn_local(async move { congested.backpressure.wake_on_relief(&backend).await });
        let balanced = worker.clone();
        let host = worker.clone();
        spawn_local(async move { balanced.shared.threads.balance(&balanced).await });
        spawn_local(async move {
            while let Some(arrival) = arrivals.recv().await {
                arrival(host.clone());
            }
        });
        worker
    }

    /// Starts a worker on its own thread once a client arrives for it. The thread exits when `closing` is cancelled and
    /// all clients have left.
    async fn spawn_when_needed(
        self,
        number: usize,
        mut arrivals: mpsc::UnboundedReceiver<Arrival>,
        ended: mpsc::Sender<()>,
    ) {
        let Some(Some(first)) = self.closing.run_until_cancelled(arrivals.recv()).await else { return };
        let thread = std::thread::Builder::new().name(format!("proxy-worker-{number}")).spawn(move || {
            let work = process::block_on(async {
                first(self.serve(number, arrivals));
                self.closing.cancelled().await;
                drain_clients(&self.shared).await;
            });
            if let Err(error) = work {
                tracing::error!(number, %error, "cannot start the runtime of a worker");
            }
            drop(ended);
        });
        if let Err(error) = thread {
            tracing::error!(number, %error, "cannot start the thread of a worker");
        }
    }
}

impl pubsub::Host for Shared {
    fn hub(&self) -> &pubsub::Hub {
        &self.pubsub
    }

    fn env(&self) -> &Env {
        &self.env
    }

    fn now_ms(&self) -> u64 {
        Shared::now_ms(self)
    }

    fn on_messages_queued(&self) {
        self.clients.keep_within_limit(|| self.uptime.now_ms());
    }

    fn output_limits(&self) -> OutputLimits {
        self.settings.pubsub_limits()
    }

    fn on_prefix_event(&self, event: pubsub::PrefixEvent) {
        self.tracking.on_prefix_event(event);
    }
}

/// Keeps `/readyz` up to date: the proxy is ready while every slot has a responding group and `stop` is not
/// cancelled. Slots that no proxy announces do not matter, because assigning them needs a reachable proxy.
async fn follow_readiness(
    readiness: Readiness,
    mut topologies: Topologies,
    health: Health,
    stop: CancellationToken,
) {
    let mut changes = health.changes();
    loop {
        let routes = topologies.newest().routes;
        let serves_all = |silent: Arc<BTreeSet<_>>| routes.state.unserved_slots(&silent).is_empty();
        let serves_any = |silent: Arc<BTreeSet<_>>| routes.serving().any(|group| !silent.contains(&group.id));
        match health.silent().is_some_and(serves_all) {
            false if health.silent().is_some_and(serves_any) => readiness.set_partly(),
            is_ready => readiness.set(is_ready),
        }
        tokio::select! {
            true = topologies.changed() => {}
            Ok(()) = changes.changed() => {}
            () = stop.cancelled() => return readiness.set(false),
        }
    }
}

/// Periodically closes clients that have been idle for longer than the `timeout` setting, or stalled for too long.
async fn close_idle(shared: Arc<Shared>) {
    /// The time for which a client whose commands are held back may neither read nor send.
    const STALLED_MS_MAX: u64 = 60_000;
    loop {
        next_tick(IDLE_CHECK_INTERVAL).await;
        let timeout_ms = shared.settings.number(Number::TimeoutS).saturating_mul(1000);
        let now_ms = shared.now_ms();
        if timeout_ms <= 0 && !shared.clients.hold_memory() {
            continue;
        }
        for client in shared.clients.all() {
            if client.stalled_ms(now_ms) > STALLED_MS_MAX {
                tracing::warn!(client = %client.peer, "closed a client that has not read its replies for a minute");
                client.kill();
            } else if timeout_ms > 0 && client.idle_ms(now_ms) > timeout_ms as u64 {
                client.kill();
            } else if client.buffers.charged_bytes.load(Relaxed) > 0 && client.has_stopped_reading(now_ms) {
                // Its task now charges all of a full socket.
                client.wake();
            }
        }
        shared.clients.keep_within_limit(|| now_ms);
    }
}

async fn sample_rates(shared: Arc<Shared>) {
    loop {
        shared.stats.sample_rates(shared.now_ms());
        sleep(rates::SAMPLE_INTERVAL).await;
    }
}

/// Closes all clients gracefully, and kills those that have not received their pending replies in time.
async fn drain_clients(shared: &Shared) {
    const POLL_INTERVAL: Duration = Duration::from_millis(5);
    let all_left = async || {
        while !shared.clients.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    };
    shared.clients.all().iter().for_each(|client| client.close_gracefully());
    if tokio::time::timeout(DRAIN_TIMEOUT, all_left()).await.is_err() {
        shared.clients.all().iter().for_each(|client| client.kill());
    }
}

#[cfg(test)]
mod tests {
    use test_kit::lockstep::Lockstep;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        sync::watch,
        task::{LocalSet, yield_now},
    };
    use topology::{Group, GroupId, ProxyId, SlotSet, Version};

    use super::*;
    use crate::routing::{Routes, Topology};

    #[tokio::test]
    async fn a_proxy_is_ready_while_every_group_answers() {
        let group = Group { formed: true, ..Group::of(SlotSet::all()) };
        let groups = [(GroupId(1), group)].into();
        let state = ClusterState { version: Version(1), groups, ..ClusterState::default() };
        let routes = Arc::new(Routes::of(state, &ProxyId::of_address("h", 1)));
        let (_writer, reader) = watch::channel(Topology { routes, ..Topology::unknown() });
        let (readiness, health, stop) = (Readiness::default(), Health::default(), CancellationToken::new());
        let following =
            follow_readiness(readiness.clone(), Topologies::new(reader), health.clone(), stop.clone());
        let test = async {
            yield_now().await;
            assert!(!readiness.get(), "not all groups have been asked");
            for (silent, is_ready) in [(None, true), (Some(GroupId(1)), false), (None, true)] {
                health.set(silent.into_iter().collect());
                while readiness.get() != is_ready {
                    yield_now().await;
                }
            }
            stop.cancel();
        };
        tokio::join!(following, test);
        assert!(!readiness.get(), "it stops");
    }

    #[tokio::test]
    async fn clients_come_until_load_balancers_know_that_the_proxy_stops() {
        Lockstep::start();
        // This listener never accepts, like a meta node that hangs.
        let meta = Env::real().net.bind("127.0.0.1:0").await.unwrap();
        let options = Options {
            listen: "127.0.0.1:0".to_owned(),
            // The shutdown is delayed only if other machines can reach `/readyz`.
            http_listen: Some("0.0.0.0:0".to_owned()),
            meta: vec![meta.local_addr().unwrap().to_string()],
            ..Options::default()
        };
        let (stop, (started, addresses)) = (CancellationToken::new(), oneshot::channel());
        let running = options.run(
            Env::real(),
            Switches::default(),
            Box::new(|at| started.send(at).unwrap()),
            stop.clone(),
        );
        let clients = async {
            let address = addresses.await.unwrap().cluster.to_string();
            stop.cancel();
            for _ in 0..10 {
                let mut client = Env::real().net.dial(&address).await.unwrap();
                client.write_all(b"PING\r\n").await.unwrap();
                let mut reply = [0; 7];
                client.read_exact(&mut reply).await.unwrap();
                assert_eq!(&reply, b"+PONG\r\n");
            }
        };
        let test = async { tokio::join!(running, clients).0 };
        LocalSet::new().run_until(test).await.unwrap();
    }
}
