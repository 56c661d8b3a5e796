//! The checks that every request passes before it runs: arity, ACL, the client's mode, BUSY and CLIENT PAUSE.

use commands::{CommandError, Id, Kind, Spec, flags::flag, journal::cursor};
use resp::Reply;
use topology::slot_of;

use crate::{
    clients::{Keyspace, ListenerKind, pause::replicates},
    connection::ClientContext,
    local::sentinel,
    requests::script_flags::ScriptRef,
    routing::RouteError,
    settings::Number,
    worker::Worker,
};

/// Looks the request up in the command table and checks that this client may run it now.
pub fn admit(ctx: &ClientContext, argv: &[&[u8]]) -> Result<&'static Spec, Reply> {
    let spec = commands::resolve(argv)?;
    let args = &argv[1..];
    if ctx.conn.info.listener == ListenerKind::Sentinel {
        return admit_to_sentinel(ctx, spec, argv).map(|()| spec);
    }
    if ctx.session.access.is_restricted {
        ctx.check_permissions(spec, args)?;
    }
    check_users_are_known(ctx, spec)?;
    if ctx.session.keyspace == Keyspace::Announced {
        spec.check_one_database(args)?;
    }
    if spec.id != Id::Xread || ctx.session.transaction.is_some() {
        cursor::check_keys(spec, args)?;
    }
    if ctx.is_in_subscriber_mode() {
        check_subscriber_mode(spec)?;
    }
    if ctx.session.monitor.is_some() {
        check_monitor_mode(spec)?;
    }
    // Clients and load balancers judge a server by PING. Commands on keys are refused where they are routed.
    if spec.id == Id::Ping && ctx.session.transaction.is_none() && ctx.worker.shared.contacts.is_cut_off() {
        return Err(RouteError::CUT_OFF.into());
    }
    match busy_error(ctx, spec, args) {
        Some(error) => Err(error.into()),
        None => Ok(spec),
    }
}

/// Checks a command on the Sentinel listener, which has few commands and answers them whatever the groups do.
fn admit_to_sentinel(ctx: &ClientContext, spec: &'static Spec, argv: &[&[u8]]) -> Result<(), Reply> {
    if !sentinel::has_command(spec) {
        return Err(CommandError::unknown_command(argv[0], &argv[1..]).into());
    }
    let concerns_others = sentinel::concerns_others(spec, &argv[1..]);
    if ctx.session.access.is_restricted && (concerns_others || !sentinel::is_open(ctx)) {
        ctx.check_permissions(spec, &argv[1..])?;
    }
    if concerns_others {
        require_known_users(ctx)?;
    }
    if ctx.is_in_subscriber_mode() { check_subscriber_mode(spec) } else { Ok(()) }
}

/// Refuses local admin, write and Pub/Sub commands with LOADING until meta has sent the users, because it is
/// unknown until then whether a password is required. Commands on keys wait for the topology instead.
fn check_users_are_known(ctx: &ClientContext, spec: &Spec) -> Result<(), Reply> {
    let concerns_others = spec.flags.has(flag::ADMIN | flag::WRITE | flag::PUBSUB);
    if !concerns_others || !matches!(spec.kind, Kind::Local) {
        return Ok(());
    }
    require_known_users(ctx)
}

fn require_known_users(ctx: &ClientContext) -> Result<(), Reply> {
    // Check in this order: by the time the users are known, clients that lack a required password have been
    // killed.
    match ctx.worker.shared.users.are_known() && !ctx.conn.info.is_killed() {
        true => Ok(()),
        false => Err(Reply::error("LOADING Miraft has not heard from its meta service yet")),
    }
}

/// Checks that a client in RESP2 subscriber mode may run the command.
fn check_subscriber_mode(spec: &Spec) -> Result<(), Reply> {
    match spec.id {
        Id::Ping | Id::Quit | Id::Reset => Ok(()),
        Id::Subscribe | Id::Psubscribe | Id::Ssubscribe => Ok(()),
        Id::Unsubscribe | Id::Punsubscribe | Id::Sunsubscribe => Ok(()),
        _ => Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
             this context",
            spec.full_name
        ))),
    }
}

/// Checks that a client in MONITOR mode may run the command. Redis treats such a client as a replica, which
/// may not access keys.
fn check_monitor_mode(spec: &Spec) -> Result<(), Reply> {
    let is_about_keys = spec.flags.has(flag::READONLY | flag::WRITE) || replicates(spec, &[]);
    match is_about_keys || matches!(spec.kind, Kind::Group { .. }) {
        true => Err(Reply::error("ERR Replica can't interact with the keyspace")),
        false => Ok(()),
    }
}

/// Returns the BUSY error if a long-running script blocks this command. In the whole keyspace any such script
/// does; in the announced one only one in a group that serves one of the command's keys.
fn busy_error(ctx: &ClientContext, spec: &Spec, args: &[&[u8]]) -> Option<CommandError> {
    let Worker { shared, backend, .. } = &*ctx.worker;
    if !shared.busy_scripts.any() || spec.flags.has(flag::ALLOW_BUSY) {
        return None;
    }
    // A command pipelined after a script on the same connection waits for the script instead of failing.
    if ctx.conn.has_pending_replies() {
        return None;
    }
    let limit_ms = u64::try_from(shared.settings.number(Number::BusyReplyMs)).ok().filter(|&ms| ms > 0)?;
    let concerns = |group| {
        let is_in_group = |at: usize| backend.group_of(slot_of(args[at])) == Some(group);
        ctx.session.keyspace == Keyspace::Whole || spec.key_positions(args).any(is_in_group)
    };
    shared.busy_scripts.busy_error(shared.now_ms(), limit_ms, concerns)
}

/// Returns the end of the pause if CLIENT PAUSE holds the command back. `no_writes` is the flag of the script
/// or function that the command calls by name. If it is `None` and could let the command pass, it is fetched,
/// and the command is retried.
pub fn paused_until(
    ctx: &ClientContext,
    spec: &Spec,
    args: &[&[u8]],
    no_writes: Option<bool>,
) -> Option<u64> {
    let shared = &ctx.worker.shared;
    let pause = &shared.clients.pause;
    // A pause never holds back CLIENT UNPAUSE, nor the commands needed to log in before it, nor a standby.
    if matches!(spec.id, Id::ClientUnpause | Id::MiraftStandby) || spec.flags.has(flag::NO_AUTH) {
        return None;
    }
    let writes = || match (&ctx.session.transaction, spec.id) {
        (Some(transaction), Id::Exec) => transaction.replicates,
        _ => replicates(spec, args),
    };
    let until_ms = pause.holds(writes, || shared.now_ms())?;
    if no_writes == Some(true) {
        return None;
    }
    let may_pass = !pause.holds_all() && ctx.session.transaction.is_none();
    if may_pass
        && no_writes.is_none()
        && let Some(script) = ScriptRef::called_by(spec, args)
    {
        let worker = ctx.worker.clone();
        let caller = ctx.caller();
        ctx.conn.fetch_script_flag(async move { script.fetch_no_writes(&*worker.backend, caller).await });
    }
    Some(until_ms)
}
