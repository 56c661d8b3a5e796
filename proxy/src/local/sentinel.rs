//! The SENTINEL command, the replies in which the Sentinel listener differs, and `+switch-master`.

use std::{
    fmt::Write as _,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use commands::{CommandError, Id, Spec, flags::flag};
use resp::Reply;
use tokio::time::timeout;

use super::{
    Outcome,
    import::role::{Known, markers},
    is, reply_at_once,
};
use crate::{
    clients::{ClientInfo, ListenerKind},
    cluster::{Cluster, Endpoint, ReplicaPorts, SentinelView},
    connection::ClientContext,
    requests::args::{borrow_args, copy_args},
    worker::{Call, Shared},
};

/// The longest time for which a reply waits for an election. Clients commonly give a Sentinel a second.
const ELECTION_WAIT: Duration = Duration::from_millis(900);
const NO_SUCH_MASTER: &str = "ERR No such master with that name";
/// The subcommands with which a client finds the master.
const ABOUT_MASTER: [&str; 6] =
    ["get-master-addr-by-name", "get-primary-addr-by-name", "masters", "primaries", "master", "primary"];
/// The beginnings of the names of client libraries, each with true if it checks the role of a replica.
const CHECKS_ROLE: [(&str, bool); 4] =
    [("redis-py", false), ("valkey-py", false), ("go-redis", false), ("redis-rs", true)];
const HELP: [&str; 9] = [
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
    "GET-MASTER-ADDR-BY-NAME <name>: the host and port of the proxy next to the leader.",
    "MASTERS: the state of that proxy, as the only master.",
    "MASTER <name>: the same, by name.",
    "REPLICAS <name>: the other proxies.",
    "SENTINELS <name>: the other proxies, as Sentinels.",
    "CKQUORUM <name>: OK if this proxy reaches the leaders.",
    "FAILOVER <name>: the storage node next to the master leads no group for five minutes.",
    "MYID: the id of this proxy.",
];

/// Returns true if the Sentinel listener has the command. None of them touches keys.
pub fn has_command(spec: &Spec) -> bool {
    use Id::*;
    ["command", "client"].contains(&spec.container())
        || matches!(spec.id, Sentinel | Ping | Info | Role | Auth | Hello | Quit | Reset | AclWhoami)
        || matches!(spec.id, Subscribe | Unsubscribe | Psubscribe | Punsubscribe)
}

/// Returns true if a command of the Sentinel listener shows or changes more than its own connection, and so always needs a login.
pub fn concerns_others(spec: &Spec, args: &[&[u8]]) -> bool {
    match spec.id {
        Id::Sentinel => is(args[0], "FAILOVER"),
        Id::ClientTracking => args.iter().any(|arg| is(arg, "BCAST") || is(arg, "REDIRECT")),
        Id::ClientNoEvict => false,
        _ => spec.flags.has(flag::ADMIN),
    }
}

/// Returns true if the client uses a Sentinel listener that asks for no login.
pub fn is_open(ctx: &ClientContext) -> bool {
    ctx.conn.info.listener == ListenerKind::Sentinel && !ctx.worker.shared.settings.sentinel_auth
}

/// One proxy's knowledge as a Sentinel.
struct Sentinel<'a> {
    name: &'a str,
    /// The proxies; `None` while there is no master to name.
    view: Option<SentinelView>,
    /// True if this proxy is cut off, so that clients should ask another.
    is_down: bool,
}

impl<'a> Sentinel<'a> {
    fn of(ctx: &'a ClientContext) -> Self {
        let shared = &ctx.worker.shared;
        let client = &ctx.conn.info;
        let replica_ports = ReplicaPorts {
            configured: shared.settings.sentinel_cluster_replicas,
            may_check_role: may_check_role(client),
        };
        let view =
            ctx.worker.cluster.sentinel_view(&shared.contacts, client.uses_tls.load(Relaxed), replica_ports);
        let view = view.filter(|_| Known::last(shared).takes_writes());
        Self { name: &shared.settings.sentinel_name, view, is_down: shared.contacts.is_cut_off() }
    }

    fn named(&self, name: &[u8]) -> Result<&SentinelView, Reply> {
        self.view
            .as_ref()
            .filter(|_| name == self.name.as_bytes())
            .ok_or_else(|| Reply::error(NO_SUCH_MASTER))
    }

    /// Returns the description of a listener: the fields that all kinds have, followed by `own`.
    fn describe(&self, name: &str, kind: &str, at: &Endpoint, own: &[(&str, &str)]) -> Reply {
        let port = at.port.to_string();
        let flags = format!("{}{kind}", if self.is_down { "s_down," } else { "" });
        let common = [
            ("name", name),
            ("ip", &at.host),
            ("port", &port),
            ("runid", at.id.as_str()),
            ("flags", &flags),
            ("link-pending-commands", "0"),
            ("link-refcount", "1"),
            ("last-ping-sent", "0"),
            ("last-ok-ping-reply", "0"),
            ("last-ping-reply", "0"),
            ("down-after-milliseconds", "1000"),
        ];
        Reply::Map(
            common.iter().chain(own).map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect(),
        )
    }

    fn master(&self, view: &SentinelView) -> Reply {
        let [replicas, sentinels, quorum] =
            [view.replicas.len(), view.sentinels.len(), quorum(view)].map(|number| number.to_string());
        let own = [
            ("info-refresh", "0"),
            ("role-reported", "master"),
            ("role-reported-time", "0"),
            ("config-epoch", "0"),
            ("num-slaves", &replicas),
            ("num-other-sentinels", &sentinels),
            ("quorum", &quorum),
            ("failover-timeout", "3000"),
            ("parallel-syncs", "1"),
        ];
        self.describe(self.name, "master", &view.master, &own)
    }

    fn replicas(&self, view: &SentinelView) -> Reply {
        let port = view.master.port.to_string();
        let own = [
            ("info-refresh", "0"),
            ("role-reported", "slave"),
            ("role-reported-time", "0"),
            ("master-link-down-time", "0"),
            ("master-link-status", "ok"),
            ("master-host", &view.master.host),
            ("master-port", &port),
            ("slave-priority", "100"),
            ("slave-repl-offset", "0"),
            ("replica-announced", "1"),
        ];
        let replica = |at: &Endpoint| self.describe(&format!("{}:{}", at.host, at.port), "slave", at, &own);
        Reply::Array(view.replicas.iter().map(replica).collect())
    }

    fn sentinels(&self, view: &SentinelView) -> Reply {
        let own = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
        Reply::Array(
            view.sentinels.iter().map(|at| self.describe(at.id.as_str(), "sentinel", at, &own)).collect(),
        )
    }

    fn check_quorum(&self, view: &SentinelView) -> Outcome {
        if self.is_down {
            return Err(Reply::error("NOQUORUM This proxy is cut off from the leader; ask another"));
        }
        let usable = view.sentinels.len() + 1;
        let text =
            format!("+OK {usable} usable Sentinels. Quorum and failover authorization can be reached\r\n");
        Ok(Reply::Raw(text.into()))
    }
}

/// Returns true if the client's library checks the role of a replica, or is unknown and seeks only replicas. One that also
/// seeks the master may treat all as one deployment, in which no server may be in cluster mode.
fn may_check_role(client: &ClientInfo) -> bool {
    let library = client.names.lock().lib_name.clone();
    let known = CHECKS_ROLE.into_iter().find(|(name, _)| library.starts_with(name.as_bytes()));
    known.map_or(!client.seeks_master.load(Relaxed), |(_, checks)| checks)
}

fn quorum(view: &SentinelView) -> usize {
    view.sentinels.len().div_ceil(2) + 1
}

/// Executes SENTINEL, after the election if a leader has just died. A client that is sent to the dead machine may pause
/// for seconds before it asks again. No master is named unless the cluster is known to take writes.
pub fn run_after_election(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let contacts = ctx.worker.shared.contacts.clone();
    if let [word, name] = args
        && is(word, "FAILOVER")
        && Sentinel::of(ctx).named(name).is_ok()
    {
        let cluster = ctx.worker.cluster.clone();
        ctx.reply_async(call, async move { cluster.fail_over(&contacts).await.err().unwrap_or(Reply::OK) });
        return;
    }
    let groups = markers(ctx);
    if !contacts.is_broken() && groups.is_none() {
        return reply_at_once(ctx, args, call.spec);
    }
    let learn_role = async move {
        let is_elected = timeout(ELECTION_WAIT, contacts.until_unbroken()).await.is_ok();
        if let Some(groups) = groups.filter(|_| is_elected) {
            Known::now(&groups).await;
        }
    };
    let args = copy_args(args);
    ctx.reply_after(call, learn_role, move |ctx, ()| {
        run(ctx, &borrow_args(&args)).unwrap_or_else(|error| error)
    });
}

/// Executes SENTINEL at once.
pub fn run(ctx: &ClientContext, args: &[&[u8]]) -> Outcome {
    answer(ctx, &Sentinel::of(ctx), args)
}

/// Returns the reply to SENTINEL. Valkey's names, with "primary", work too.
fn answer(ctx: &ClientContext, sentinel: &Sentinel<'_>, args: &[&[u8]]) -> Outcome {
    ctx.worker.shared.is_sentinel.store(true, Relaxed);
    let subcommand = String::from_utf8_lossy(args[0]).to_lowercase();
    if ABOUT_MASTER.contains(&subcommand.as_str()) {
        ctx.conn.info.seeks_master.store(true, Relaxed);
    }
    Ok(match (subcommand.as_str(), &args[1..]) {
        ("get-master-addr-by-name" | "get-primary-addr-by-name", [name]) => match sentinel.named(name) {
            Ok(SentinelView { master, .. }) if !sentinel.is_down => {
                Reply::Array(vec![Reply::bulk(&master.host), Reply::bulk(master.port.to_string())])
            }
            _ => Reply::NullArray,
        },
        ("masters" | "primaries", []) => {
            Reply::Array(sentinel.view.iter().map(|view| sentinel.master(view)).collect())
        }
        ("master" | "primary", [name]) => sentinel.master(sentinel.named(name)?),
        ("replicas" | "slaves", [name]) => sentinel.replicas(sentinel.named(name)?),
        ("sentinels", [name]) => sentinel.sentinels(sentinel.named(name)?),
        ("ckquorum", [name]) => sentinel.check_quorum(sentinel.named(name)?)?,
        ("myid", []) => Reply::bulk(Sentinel::of(ctx).named(sentinel.name.as_bytes())?.myself.as_str()),
        ("help", []) => Reply::Array(HELP.map(Reply::Simple).into()),
        ("failover", [name]) => {
            sentinel.named(name)?;
            return Err(Reply::error("ERR SENTINEL FAILOVER is not possible inside MULTI"));
        }
        ("monitor" | "remove" | "reset" | "set" | "config" | "flushconfig", _) => {
            return Err(Reply::error(format!(
                "ERR SENTINEL {} is not available: the cluster finds its nodes and fails over by itself",
                subcommand.to_uppercase()
            )));
        }
        _ => return Err(CommandError::Subcommand { container: "sentinel", name: args[0].to_vec() }.into()),
    })
}

/// Returns the reply of ROLE on the Sentinel listener.
pub fn role(ctx: &ClientContext) -> Reply {
    let names = vec![Reply::bulk(&ctx.worker.shared.settings.sentinel_name)];
    Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(names)])
}

/// Returns the section `sentinel` of INFO.
pub fn info(ctx: &ClientContext) -> String {
    let Sentinel { name, view, is_down } = Sentinel::of(ctx);
    let mut text = format!(
        "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\n\
         sentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n",
        u8::from(view.is_some())
    );
    if let Some(SentinelView { master: Endpoint { host, port, .. }, replicas, sentinels, .. }) = view {
        let status = if is_down { "sdown" } else { "ok" };
        let replicas = replicas.len();
        let sentinels = sentinels.len() + 1;
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "master0:name={name},status={status},address={host}:{port},slaves={replicas},sentinels={sentinels}\r\n"
        );
    }
    text
}

/// Publishes `+switch-master` to this proxy's clients whenever it names another master. Never returns.
///
/// An application's pattern should match only its own messages, so outside the Sentinel listener patterns get
/// these only once this proxy has been used as a Sentinel.
pub async fn announce_switches(shared: Arc<Shared>, cluster: Cluster) {
    let mut topologies = cluster.topologies();
    let mut contacts = shared.contacts.subscribe();
    let mut named: [Option<Endpoint>; 2] = [None, None];
    loop {
        for (uses_tls, named) in [false, true].into_iter().zip(&mut named) {
            let view = cluster.sentinel_view(&shared.contacts, uses_tls, ReplicaPorts::default());
            let Some(new) = view.map(|view| view.master) else { continue };
            let Some(old) = named.replace(new.clone()).filter(|old| *old != new) else { continue };
            if !Known::last(&shared).takes_writes() {
                continue;
            }
            let text = format!(
                "{} {} {} {} {}",
                shared.settings.sentinel_name, old.host, old.port, new.host, new.port
            );
            let is_for = |client: &ClientInfo, by_pattern: bool| {
                let expects_it =
                    client.listener == ListenerKind::Sentinel || shared.is_sentinel.load(Relaxed);
                client.uses_tls.load(Relaxed) == uses_tls && (expects_it || !by_pattern)
            };
            let limits = shared.settings.pubsub_limits();
            shared.pubsub.announce("+switch-master", text.into(), &is_for, limits, shared.now_ms());
        }
        tokio::select! {
            true = topologies.changed() => {}
            _ = contacts.changed() => {}
        }
    }
}
