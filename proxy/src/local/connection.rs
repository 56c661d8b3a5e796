//! Connection commands: AUTH, HELLO, PING, RESET, ROLE, SELECT, ASKING, READONLY and READWRITE.

use std::sync::atomic::Ordering::Relaxed;

use acl::DEFAULT;
use bytes::Bytes;
use commands::{
    CommandError, Id,
    args::{self, int32},
};
use resp::{Protocol, Reply, number::parse_i64};

use super::{
    Outcome, client, immediate,
    import::role::{Known, shown_to},
    is, reply_at_once, sentinel, syntax_error,
};
use crate::{
    authorization,
    clients::{Keyspace, ListenerKind},
    connection::{ClientContext, ClientSession},
    requests::args::{borrow_args, copy_args},
    users::{Context, Reason},
    worker::{Call, Worker},
};

/// Executes AUTH or HELLO. Before it checks credentials, it waits for a lease of meta so that the users are
/// up to date.
pub fn log_in(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let asks = call.spec.id == Id::Auth || args.iter().any(|word| is(word, "AUTH"));
    let Worker { cluster, shared, .. } = &*ctx.worker;
    if !asks || cluster.is_leased() && shared.users.are_known() {
        return reply_at_once(ctx, args, call.spec);
    }
    let cluster = cluster.clone();
    let args = copy_args(args);
    // If meta is unreachable, authenticate against the last known users.
    ctx.reply_after(call, async move { cluster.await_lease().await }, move |ctx, _| {
        immediate(ctx, &borrow_args(&args), call.spec)
    });
}

/// Executes AUTH against this proxy's current user table.
pub fn auth(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let (user, password) = match *args {
        [password] => (DEFAULT, password),
        [user, password] => (user, password),
        _ => return Err(syntax_error()),
    };
    let users = &ctx.worker.shared.users;
    if args.len() == 1 && users.are_known() && users.are_open() {
        return Err(Reply::error(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure \
             your configuration is correct?",
        ));
    }
    authenticate(ctx, user, password, b"AUTH")?;
    Ok(Reply::OK)
}

/// Logs the client in as `user`; `command` (AUTH or HELLO) is recorded in the ACL log on failure.
fn authenticate(ctx: &mut ClientContext, user: &[u8], password: &[u8], command: &[u8]) -> Result<(), Reply> {
    let shared = &ctx.worker.shared;
    if !shared.users.are_known() {
        // Meta has not sent the users yet, and the configured password may be outdated. Clients retry after
        // LOADING.
        return Err(Reply::error("LOADING Miraft is loading the dataset in memory"));
    }
    let info = &ctx.conn.info;
    // Check for a stale user table before the login, in the same order as `Worker::initial_access`.
    let is_unverified = ctx.worker.cluster.is_cut_off();
    let has_succeeded = ctx.session.access.log_in(&shared.users, user, password);
    let exists = has_succeeded || shared.users.table().get(user).is_some();
    let user = if exists { user } else { audit::UNKNOWN_USER };
    crate::auditing::login(shared, info, command, user, has_succeeded);
    if !has_succeeded {
        authorization::log_denial(
            shared,
            info,
            Reason::Auth,
            Context::Toplevel,
            command,
            Bytes::copy_from_slice(user),
        );
        return Err(Reply::error("WRONGPASS invalid username-password pair or user is disabled."));
    }
    shared.clients.usage.count(info);
    info.login.set_account(ctx.session.access.account().clone());
    info.login.set_unverified(is_unverified);
    ctx.update_promise();
    Ok(())
}

pub fn hello(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let mut protocol = ctx.session.protocol;
    if let Some(version) = args.first() {
        protocol = match parse_i64(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(Reply::error("NOPROTO unsupported protocol version")),
            None => return Err(Reply::error("ERR Protocol version is not an integer or out of range")),
        };
    }
    let options = hello_options(args.get(1..).unwrap_or_default())?;
    if let Some((user, password)) = options.credentials {
        authenticate(ctx, user, password, b"HELLO")?;
    }
    if ctx.session.access.needs_login() && !sentinel::is_open(ctx) {
        return Err(Reply::error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
             the same time",
        ));
    }
    if let Some(name) = options.name {
        ctx.conn.info.names.lock().name = Bytes::copy_from_slice(name);
    }
    ctx.session.protocol = protocol;
    ctx.conn.info.resp3.store(protocol == Protocol::Resp3, Relaxed);
    Ok(greeting(ctx))
}

#[derive(Default)]
struct HelloOptions<'a> {
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

fn hello_options<'a>(mut args: &[&'a [u8]]) -> Result<HelloOptions<'a>, Reply> {
    let mut options = HelloOptions::default();
    loop {
        args = match args {
            [] => return Ok(options),
            [word, user, password, rest @ ..] if is(word, "AUTH") => {
                options.credentials = Some((user, password));
                rest
            }
            [word, name, rest @ ..] if is(word, "SETNAME") => {
                client::check_name(name, "Client names")?;
                options.name = Some(name);
                rest
            }
            [word, ..] => {
                let word = String::from_utf8_lossy(word);
                return Err(Reply::error(format!("ERR Syntax error in HELLO option '{word}'")));
            }
        };
    }
}

fn greeting(ctx: &ClientContext) -> Reply {
    let text = |t: &str| Reply::bulk(t);
    let listener = ctx.conn.info.listener;
    let is_master = (listener != ListenerKind::Cluster || ctx.worker.cluster.is_master())
        && (shown_to(ctx).is_none() || Known::last(&ctx.worker.shared).takes_writes());
    let proto = if ctx.session.protocol == Protocol::Resp3 { 3 } else { 2 };
    let role = (text("role"), text(if is_master { "master" } else { "replica" }));
    let mut fields = vec![
        (text("server"), text("redis")),
        (text("version"), text(&ctx.worker.shared.settings.version)),
        (text("proto"), Reply::Int(proto)),
        (text("id"), Reply::Int(ctx.conn.info.id as i64)),
        (text("mode"), text(listener.mode())),
    ];
    fields.extend((listener != ListenerKind::Sentinel).then_some(role));
    fields.push((text("modules"), Reply::Array(Vec::new())));
    let zone = ctx.worker.shared.settings.zone();
    fields.extend((!zone.is_empty()).then(|| (text("availability_zone"), text(&zone))));
    Reply::Map(fields)
}

/// Executes ROLE at once, by what this proxy last knew.
pub fn role_reply(ctx: &ClientContext) -> Reply {
    match ctx.conn.info.listener {
        ListenerKind::Sentinel => sentinel::role(ctx),
        listener if shown_to(ctx).is_some() => Known::last(&ctx.worker.shared).reply(&ctx.worker, listener),
        listener => ctx.worker.cluster.role(listener).reply(),
    }
}

/// Executes PING. In RESP2 subscriber mode, the reply has the form of a message.
pub fn ping(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    match *args {
        [_, _, ..] => Err(CommandError::WrongArity("ping").into()),
        _ if ctx.is_in_subscriber_mode() => Ok(Reply::Array(vec![
            Reply::bulk("pong"),
            Reply::bulk(args.first().copied().unwrap_or_default()),
        ])),
        [] => Ok(Reply::Simple("PONG")),
        [text] => Ok(Reply::bulk(text)),
    }
}

/// Executes RESET: restores the state of a new connection, except for the library name and version.
pub fn reset(ctx: &mut ClientContext) -> Outcome {
    ctx.stop_monitoring();
    // Clear RESP3 and the subscriptions first, so that the client stops being a valid REDIRECT target for
    // invalidations.
    ctx.conn.info.resp3.store(false, Relaxed);
    ctx.stop_tracking();
    ctx.unsubscribe_all();
    ctx.conn.info.queued.store(-1, Relaxed);
    let access = ctx.worker.initial_access(&ctx.conn.info);
    ctx.session = ClientSession::new(ctx.conn.info.listener, access);
    ctx.update_promise();
    let info = &ctx.conn.info;
    info.names.lock().name = Bytes::new();
    info.flags.reset();
    *info.moving_notice.lock() = None;
    info.db.store(0, Relaxed);
    Ok(Reply::Simple("RESET"))
}

/// Parses the database number of SELECT. The announced keyspace has only database 0.
pub fn database(ctx: &ClientContext, index: &[u8]) -> Result<u8, Reply> {
    if ctx.session.keyspace == Keyspace::Announced && int32(index)? != 0 {
        return Err(CommandError::NotInCluster("select").into());
    }
    Ok(args::database(index, ctx.worker.cluster.settings().databases)?)
}

pub fn select(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let db = database(ctx, args[0])?;
    ctx.session.db = db;
    ctx.conn.info.db.store(usize::from(db), Relaxed);
    Ok(Reply::OK)
}

/// Executes ASKING, READONLY or READWRITE. Every proxy serves every slot from the group's leader, so they
/// only change the flag `readonly` in CLIENT LIST.
pub fn cluster_mode(ctx: &ClientContext, readonly: Option<bool>) -> Outcome {
    if ctx.conn.info.listener == ListenerKind::Plain {
        return Err(Reply::error("ERR This instance has cluster support disabled"));
    }
    if let Some(readonly) = readonly {
        ctx.conn.info.flags.readonly.store(readonly, Relaxed);
    }
    Ok(Reply::OK)
}
