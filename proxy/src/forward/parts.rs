//! Keeps a client of the cluster listener from taking one master's keys for all (ADR 104).
//!
//! Invariant: a command that covers this proxy's slots is served only to a client that was told the present masters. Others
//! get all keys if they surely ask no other master, and otherwise CLUSTERDOWN, which makes cluster clients read the slots again.

use std::{sync::Arc, time::Duration};

use commands::{CommandError, GroupCommand, Id, Kind, Spec, wire};
use resp::Reply;
use tokio::time::timeout;
use topology::{
    Feature,
    notifications::{is_about_events, may_match_events},
};

use super::{
    cluster_signs::{self, repeats_commands},
    nameless::{is_nameless, may_be_tool},
};
use crate::{
    clients::{ClientInfo, KeptReading, Keyspace, ListenerKind},
    connection::{ClientContext, KnownMasters, Queued},
    readings::ClientKey,
    routing::{Announced, Masters, Topologies},
    worker::{Shared, Worker},
};

/// The longest time for which a reply with the slots waits until the other proxies know of it.
const TELL_TIMEOUT: Duration = Duration::from_millis(500);

const NOW_ONE_MASTER: &str = "CLUSTERDOWN One master now has all keys, so a client that asks each former one would get them \
    several times: read the slots again with CLUSTER SLOTS, or repeat the command";
const MAY_BE_PLAIN: &str = "TRYAGAIN This node answers for only a part of the keys, and the client may be a plain one: \
    send CLUSTER SLOTS and ask every master, or use the plain listener";
const SCAN_DISTURBED: &str =
    "ERR The slots were reassigned during this SCAN, so it could miss keys: begin again with the cursor 0";

/// The way in which a command depends on the announced slots.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dependence {
    Keys,
    /// The command subscribes to keyspace notifications.
    Events,
    /// The command is a script, which may call one that depends on them.
    Script,
}

fn covers_own_slots(spec: &Spec) -> bool {
    spec.is_database_wide() && !spec.is_search()
}

fn is_script(spec: &Spec) -> bool {
    matches!(spec.kind, Kind::Group { command: GroupCommand::Script(_), .. })
}

/// Records a subscription that will get keyspace notifications once they are turned on, so that it can be closed then. Returns
/// true if it is for such notifications, or gets some already.
fn note_subscription(ctx: &ClientContext, spec: &Spec, names: &[&[u8]]) -> bool {
    if names.iter().any(|name| is_about_events(name)) {
        return true;
    }
    if spec.id != Id::Psubscribe || !names.iter().any(|name| may_match_events(name)) {
        return false;
    }
    let are_on = ctx.worker.cluster.routes().state.notifications.announces();
    if !are_on {
        ctx.conn.info.event_masters.lock().get_or_insert_with(|| match &ctx.session.known_masters {
            KnownMasters::Confirmed(masters) => masters.clone(),
            _ => Masters::default(),
        });
    }
    are_on
}

fn dependence(ctx: &ClientContext, spec: &Spec, args: &[&[u8]]) -> Option<Dependence> {
    let session = &ctx.session;
    let is_divided = session.keyspace == Keyspace::Announced;
    let depends = match spec.id {
        Id::Subscribe | Id::Psubscribe => {
            return note_subscription(ctx, spec, args).then_some(Dependence::Events);
        }
        Id::Sync | Id::Psync => {
            let is_export = session.sync.rdb_only || spec.id == Id::Sync && !session.sync.reads_end_mark;
            is_divided && is_export && !session.sync.is_miraft && !session.sync.skips_keys
        }
        Id::Exec => session.transaction.iter().flat_map(|open| &open.queued).any(
            |queued| matches!(queued, Queued::Keyed(spec) | Queued::Async { spec, .. } if covers_own_slots(spec)),
        ),
        // The client was checked when its SCAN began, and a malformed cursor has its own error.
        Id::Scan if session.transaction.is_none() => commands::args::cursor(args[0]).is_ok_and(|cursor| {
            ctx.worker.shared.readings.layout_of_cursor(ClientKey::of(&ctx.conn.info), cursor).is_none()
        }),
        _ if is_script(spec) => return is_divided.then_some(Dependence::Script),
        _ => covers_own_slots(spec),
    };
    depends.then_some(Dependence::Keys)
}

/// Returns the error for a command whose client would mistake its reply. A script runs anyway, with a flag by which its group
/// refuses such calls.
#[inline]
pub fn refusal(ctx: &mut ClientContext, spec: &Spec, args: &[&[u8]]) -> Option<Reply> {
    if ctx.conn.info.listener != ListenerKind::Cluster {
        return None;
    }
    if ctx.session.keyspace == Keyspace::Announced
        && (covers_own_slots(spec) || is_script(spec))
        && expects_all_keys(ctx, spec, args)
    {
        ctx.session.keyspace = Keyspace::Whole;
        return None;
    }
    let is_divided = ctx.session.keyspace == Keyspace::Announced;
    if is_divided {
        cluster_signs::observe(ctx, spec, args);
    }
    let dependence = dependence(ctx, spec, args)?;
    // Without meta, this proxy hears of no new reading.
    let needs_signs = is_divided && ctx.worker.cluster.is_leased();
    let has_signs = |ctx: &mut ClientContext| match dependence {
        Dependence::Keys => cluster_signs::are_enough(ctx),
        Dependence::Script => cluster_signs::admit_script(ctx),
        // No library repeats a subscription that is refused.
        Dependence::Events => true,
    };
    let backend = ctx.worker.backend.clone();
    // Earlier proxies do not tell who has read the slots there.
    let is_guarded = backend.format().allows(Feature::ReadSlots);
    let mut is_refused = false;
    backend.with_announced(&mut |announced| {
        is_refused =
            is_guarded && (!knows_masters(ctx, announced, dependence) || needs_signs && !has_signs(ctx));
        if !is_refused && dependence == Dependence::Events {
            *ctx.conn.info.event_masters.lock() = Some(announced.masters().clone());
        }
    });
    if is_refused && dependence == Dependence::Script {
        ctx.session.wire_flags |= wire::FLAG_NO_PART;
        return None;
    }
    if is_refused {
        return Some(error(ctx));
    }
    let may_be_plain = is_guarded && needs_signs && dependence == Dependence::Keys;
    (may_be_plain && cluster_signs::must_repeat(ctx, spec.id))
        .then(|| with_plain_listener(ctx, MAY_BE_PLAIN.as_bytes()))
}

/// Returns true if a repeating library still takes this proxy for the one master, or goes on with a SCAN of that time.
///
/// A refusal would not reach its program: it would read the slots, and repeat DBSIZE, KEYS or a script at one master alone.
fn expects_all_keys(ctx: &ClientContext, spec: &Spec, args: &[&[u8]]) -> bool {
    let session = &ctx.session;
    let worker = &ctx.worker;
    if session.transaction.is_some() || !repeats_commands(&ctx.conn.info) {
        return false;
    }
    let readings = &worker.shared.readings;
    let client = ClientKey::of(&ctx.conn.info);
    if spec.id == Id::Scan
        && let Ok(cursor) = commands::args::cursor(args[0])
        && let Some(layout) = readings.layout_of_cursor(client, cursor)
    {
        return layout == Announced::UNDIVIDED;
    }
    let hears_of_readings = worker.backend.format().allows(Feature::ReadSlots) && worker.cluster.is_leased();
    hears_of_readings
        && session.has_seen_one_master
        && matches!(&session.known_masters, KnownMasters::Presumed(known) | KnownMasters::Confirmed(known) if !known.are_several())
        && readings.of(client).is_none_or(|reading| !reading.masters.are_several())
}

/// Returns true if the client gets each key once from the masters that it knows.
fn knows_masters(ctx: &mut ClientContext, announced: &Announced, dependence: Dependence) -> bool {
    let known = &mut ctx.session.known_masters;
    let is_outdated = match &*known {
        KnownMasters::Confirmed(masters) if announced.suits(masters) => return true,
        KnownMasters::Confirmed(_) => true,
        KnownMasters::Presumed(masters) => !announced.has_one_master() && !announced.suits(masters),
        KnownMasters::Unknown => false,
    };
    let shared = &ctx.worker.shared;
    let client = ClientKey::of(&ctx.conn.info);
    let now_ms = shared.now_ms();
    let reading = shared.readings.of(client);
    let is_fresh = reading.as_ref().is_some_and(|reading| reading.is_fresh(now_ms));
    let masters = reading.as_ref().map(|reading| reading.masters.clone()).unwrap_or_default();
    if announced.has_one_master() {
        // One refusal must do, because the client may be a plain one, which never reads the slots.
        let is_right = !is_outdated && announced.suits(&masters);
        if !announced.suits(&masters) {
            shared.readings.forget(client);
        }
        *known = KnownMasters::Confirmed(Masters::default());
        return is_right;
    }
    if is_outdated {
        // The reading may be that of another process. A script cannot use up the one refusal, since it may not need the slots.
        if dependence == Dependence::Script {
            return is_fresh && announced.suits(&masters);
        }
        *known = KnownMasters::Presumed(announced.masters().clone());
        return false;
    }
    let may_replace_outdated = dependence == Dependence::Keys && repeats_commands(&ctx.conn.info);
    let has_lapsed = !is_fresh && is_nameless(&ctx.conn.info);
    let is_right = !(may_replace_outdated && shared.readings.replaces_outdated(client))
        && !has_lapsed
        && announced.suits(&masters);
    if is_right {
        *known = KnownMasters::Confirmed(masters);
    }
    is_right
}

fn error(ctx: &ClientContext) -> Reply {
    if ctx.session.keyspace == Keyspace::Whole {
        return Reply::error(NOW_ONE_MASTER);
    }
    with_plain_listener(ctx, &CommandError::SlotsNotRead.text())
}

/// Returns the error with this text, followed by the address of the plain listener if the proxy has one.
fn with_plain_listener(ctx: &ClientContext, text: &[u8]) -> Reply {
    let cluster = &ctx.worker.cluster;
    let routes = cluster.routes();
    let own = routes.state.proxies.get(cluster.proxy_id()).filter(|own| own.details.plain_port != 0);
    let place = own.map(|own| format!(" at {}:{}", own.announce_host, own.details.plain_port));
    Reply::Error([text, place.unwrap_or_default().as_bytes()].concat().into())
}

/// Records that a client is being told the masters. Returns them once the other proxies know of that.
pub async fn record_reading(worker: &Worker, connection: Arc<ClientInfo>, command: Id) -> Masters {
    let Worker { shared, cluster, .. } = worker;
    let masters = cluster.routes().announced().masters().clone();
    if masters.are_several() && is_nameless(&connection) {
        *connection.kept_reading.lock() = KeptReading::Own(masters.clone());
    }
    let client = ClientKey::of(&connection);
    let client = if may_be_tool(&connection, command) { client.of_looks() } else { client };
    let number = shared.readings.record(client, &masters, shared.now_ms(), repeats_commands(&connection));
    let waits = masters.are_several() && cluster.is_leased() && !shared.env.is_simulated;
    if let Some(number) = number.filter(|_| waits) {
        let _ = timeout(TELL_TIMEOUT, shared.readings.until_told(number)).await;
    }
    masters
}

/// One call of SCAN at the cluster listener.
pub struct ScanStep {
    shared: Arc<Shared>,
    client: ClientKey,
    cursor: u64,
    layout: u64,
}

impl ScanStep {
    /// Fails if slots have gone from one master to another since the cursor was given out. Returns `None` at other listeners.
    pub fn begin(ctx: &ClientContext, cursor: u64) -> Result<Option<Self>, Reply> {
        let mut layout = None;
        if ctx.conn.info.listener == ListenerKind::Cluster {
            ctx.worker.backend.with_announced(&mut |announced| layout = Some(announced.layout()));
        }
        let Some(layout) = layout else { return Ok(None) };
        let layout = if ctx.session.keyspace == Keyspace::Whole { Announced::UNDIVIDED } else { layout };
        let shared = ctx.worker.shared.clone();
        let client = ClientKey::of(&ctx.conn.info);
        match shared.readings.layout_of_cursor(client, cursor) {
            Some(earlier) if earlier != layout => Err(Reply::error(SCAN_DISTURBED)),
            _ => Ok(Some(Self { shared, client, cursor, layout })),
        }
    }

    /// Remembers the cursor in the call's reply.
    pub fn end(self, reply: &Reply) {
        if let Reply::Array(parts) = reply
            && let Some(Reply::Bulk(next)) = parts.first()
            && let Ok(next) = commands::args::cursor(next)
        {
            self.shared.readings.advance_cursor(self.client, self.cursor, next, self.layout);
        }
    }
}

/// Closes each subscriber of keyspace notifications as soon as it would miss some, or get them twice.
pub async fn close_outdated_subscribers(shared: Arc<Shared>, mut topologies: Topologies) {
    let mut version = topologies.newest().routes.version;
    while topologies.changed().await {
        let routes = topologies.newest().routes;
        let is_same = std::mem::replace(&mut version, routes.version) == version;
        if is_same || !routes.state.notifications.announces() {
            continue;
        }
        for client in shared.clients.all() {
            let is_outdated = |masters: &mut Masters| !routes.announced().suits(masters);
            if client.event_masters.lock().take_if(is_outdated).is_some() && client.is_subscribed() {
                tracing::info!(client = %client.peer, "closed a subscriber of keyspace notifications, because the masters have changed");
                client.close_gracefully();
            }
        }
    }
}
