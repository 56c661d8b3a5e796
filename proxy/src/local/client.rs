//! The CLIENT command and its subcommands.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use commands::{blocking::block_ms, wire};
use resp::Reply;
use tokio::time::timeout;

use super::{Outcome, integer, is, syntax_error, too_many_args};
use crate::{
    clients::{ClientInfo, UnblockReason, pause::PauseMode},
    connection::{ClientContext, ReplyMode},
    users::UserTable,
    worker::Call,
};

/// The maximum time that CLIENT UNBLOCK waits for the target client to block, and then to be unblocked.
const UNBLOCK_TIMEOUT: Duration = Duration::from_secs(1);

pub fn name(ctx: &ClientContext) -> Reply {
    let name = ctx.conn.info.names.lock().name.clone();
    if name.is_empty() { Reply::Null } else { Reply::Bulk(name) }
}

pub fn set_name(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    check_name(args[1], "Client names")?;
    ctx.conn.info.names.lock().name = Bytes::copy_from_slice(args[1]);
    Ok(Reply::OK)
}

pub fn info(ctx: &ClientContext, args: &[&[u8]]) -> Reply {
    publish_own_entry(ctx, args);
    text(ctx.conn.info.describe(ctx.worker.shared.now_ms()) + "\n")
}

/// Executes CLIENT REPLY. Only the mode ON and errors get a reply.
pub fn reply_mode(ctx: &mut ClientContext, args: &[&[u8]]) {
    match args[1] {
        word if is(word, "ON") => {
            ctx.session.reply_mode = ReplyMode::On;
            ctx.reply(&Reply::OK);
        }
        word if is(word, "OFF") => ctx.session.reply_mode = ReplyMode::Off,
        word if is(word, "SKIP") => {
            if ctx.session.reply_mode != ReplyMode::Off {
                ctx.session.reply_mode = ReplyMode::SkipNext;
            }
        }
        _ => ctx.reply(&syntax_error()),
    }
}

fn text(lines: String) -> Reply {
    Reply::Verbatim(*b"txt", lines.into())
}

/// Checks that a name has no characters that would break a line of CLIENT LIST; `what` begins the error text.
pub fn check_name(name: &[u8], what: &str) -> Result<(), Reply> {
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        return Ok(());
    }
    Err(Reply::error(format!("ERR {what} cannot contain spaces, newlines or special characters.")))
}

pub fn set_info(info: &ClientInfo, attribute: &[u8], value: &[u8]) -> Outcome {
    let mut names = info.names.lock();
    let shown = String::from_utf8_lossy(attribute);
    let place = match attribute {
        a if is(a, "lib-name") => &mut names.lib_name,
        a if is(a, "lib-ver") => &mut names.lib_ver,
        _ => return Err(Reply::error(format!("ERR Unrecognized option '{shown}'"))),
    };
    check_name(value, &shown)?;
    *place = Bytes::copy_from_slice(value);
    Ok(Reply::OK)
}

pub fn set_flag(flag: &AtomicBool, word: &[u8]) -> Outcome {
    match word {
        w if is(w, "ON") => flag.store(true, Relaxed),
        w if is(w, "OFF") => flag.store(false, Relaxed),
        _ => return Err(syntax_error()),
    }
    Ok(Reply::OK)
}

pub fn no_touch(ctx: &mut ClientContext, word: &[u8]) -> Outcome {
    let set = set_flag(&ctx.conn.info.flags.no_touch, word)?;
    let flags = &mut ctx.session.wire_flags;
    match ctx.conn.info.flags.no_touch.load(Relaxed) {
        true => *flags |= wire::FLAG_NO_TOUCH,
        false => *flags &= !wire::FLAG_NO_TOUCH,
    }
    Ok(set)
}

/// The client type by which CLIENT LIST and CLIENT KILL filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Normal,
    /// Clients with at least one subscription.
    PubSub,
    /// The types `master` and `replica`, which match no client: replication does not use client connections.
    None,
}

impl Type {
    fn includes(self, client: &ClientInfo) -> bool {
        match self {
            Self::Normal => !client.is_subscribed(),
            Self::PubSub => client.is_subscribed(),
            Self::None => false,
        }
    }
}

fn parse_type(kind: &[u8]) -> Result<Type, Reply> {
    match kind {
        k if is(k, "normal") => Ok(Type::Normal),
        k if is(k, "pubsub") => Ok(Type::PubSub),
        k if ["master", "replica", "slave"].iter().any(|word| is(k, word)) => Ok(Type::None),
        k => Err(Reply::error(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(k)))),
    }
}

/// Updates this client's own entry for CLIENT LIST, which is otherwise updated only when the client goes
/// idle.
fn publish_own_entry(ctx: &ClientContext, args: &[&[u8]]) {
    ctx.publish_last_command();
    ctx.conn.info.buffers.query_bytes.store(request_bytes(args), Relaxed);
}

/// Returns the size in bytes of the RESP request `CLIENT args…`.
fn request_bytes(args: &[&[u8]]) -> usize {
    let line = |number: usize| number.to_string().len() + 3;
    let words = args.iter().map(|arg| arg.len()).chain(["client".len()]);
    line(args.len() + 1) + words.map(|len| line(len) + len + 2).sum::<usize>()
}

pub fn list(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    publish_own_entry(ctx, args);
    let shared = &ctx.worker.shared;
    let clients = match args {
        [_] => shared.clients.all(),
        [_, word, kind] if is(word, "TYPE") => {
            let kind = parse_type(kind)?;
            shared.clients.all().into_iter().filter(|client| kind.includes(client)).collect()
        }
        [_, word, ids @ ..] if is(word, "ID") && !ids.is_empty() => {
            let mut found = Vec::new();
            for id in ids {
                let id = resp::number::parse_i64(id).ok_or_else(|| Reply::error("ERR Invalid client ID"))?;
                found.extend(u64::try_from(id).ok().and_then(|id| shared.clients.get(id)));
            }
            found
        }
        _ => return Err(syntax_error()),
    };
    let now_ms = shared.now_ms();
    Ok(text(clients.iter().map(|client| client.describe(now_ms) + "\n").collect()))
}

/// The filters of CLIENT KILL; a filter that is `None` matches every client.
#[derive(Default)]
struct KillFilter<'a> {
    id: Option<u64>,
    addr: Option<&'a [u8]>,
    laddr: Option<&'a [u8]>,
    kind: Option<Type>,
    user: Option<&'a [u8]>,
    /// MAXAGE: matches clients that have been connected for at least this many milliseconds.
    age_min_ms: Option<u64>,
    skip_me: bool,
}

impl KillFilter<'_> {
    fn matches(&self, client: &ClientInfo, now_ms: u64) -> bool {
        self.id.is_none_or(|id| id == client.id)
            && self.addr.is_none_or(|addr| addr == client.peer.to_string().as_bytes())
            && self.laddr.is_none_or(|addr| addr == client.local.to_string().as_bytes())
            && self.kind.is_none_or(|kind| kind.includes(client))
            && self.user.is_none_or(|user| user == &client.login.account().name[..])
            && self.age_min_ms.is_none_or(|age| now_ms.saturating_sub(client.created_ms) >= age)
    }
}

pub fn kill(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let old_style = args.len() == 2;
    let filter = match *args {
        [_, addr] => KillFilter { addr: Some(addr), ..KillFilter::default() },
        _ => parse_kill_filter(&args[1..], &ctx.worker.shared.users.table())?,
    };
    let me = ctx.conn.info.id;
    let now_ms = ctx.worker.shared.now_ms();
    let mut killed = 0;
    for client in ctx.worker.shared.clients.all() {
        if !filter.matches(&client, now_ms) || filter.skip_me && client.id == me {
            continue;
        }
        killed += 1;
        match client.id == me {
            // A client that kills itself is closed only after its reply is sent.
            true => ctx.session.closing = true,
            false => client.kill(),
        }
    }
    match (old_style, killed) {
        (true, 0) => Err(Reply::error("ERR No such client")),
        (true, _) => Ok(Reply::OK),
        (false, _) => Ok(Reply::Int(killed)),
    }
}

fn parse_kill_filter<'a>(args: &[&'a [u8]], users: &UserTable) -> Result<KillFilter<'a>, Reply> {
    let mut filter = KillFilter { skip_me: true, ..KillFilter::default() };
    let (pairs, rest) = args.as_chunks::<2>();
    for &[option, value] in pairs {
        match option {
            o if is(o, "ID") => {
                let id =
                    resp::number::parse_i64(value).and_then(|id| u64::try_from(id).ok()).filter(|&id| id > 0);
                let id = id.ok_or_else(|| Reply::error("ERR client-id should be greater than 0"))?;
                filter.id = Some(id);
            }
            o if is(o, "TYPE") => filter.kind = Some(parse_type(value)?),
            o if is(o, "ADDR") => filter.addr = Some(value),
            o if is(o, "LADDR") => filter.laddr = Some(value),
            o if is(o, "MAXAGE") => {
                let age = resp::number::parse_i64(value)
                    .ok_or_else(|| Reply::error("ERR maxage is not an integer or out of range"))?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                let age = age.ok_or_else(|| Reply::error("ERR maxage should be greater than 0"))?;
                filter.age_min_ms = Some(age.saturating_mul(1000));
            }
            o if is(o, "USER") && users.get(value).is_some() => filter.user = Some(value),
            o if is(o, "USER") => {
                let user = String::from_utf8_lossy(value);
                return Err(Reply::error(format!("ERR No such user '{user}'")));
            }
            o if is(o, "SKIPME") && is(value, "YES") => filter.skip_me = true,
            o if is(o, "SKIPME") && is(value, "NO") => filter.skip_me = false,
            _ => return Err(syntax_error()),
        }
    }
    if rest.is_empty() { Ok(filter) } else { Err(syntax_error()) }
}

pub fn pause(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let what = match args[2..] {
        [] => PauseMode::All,
        [word] if is(word, "ALL") => PauseMode::All,
        [word] if is(word, "WRITE") => PauseMode::Writes,
        [_, _, ..] => return Err(too_many_args("client", args)),
        [_] => return Err(Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let shared = &ctx.worker.shared;
    let timeout = block_ms(args[1], shared.env.clock.now_ms())?;
    let now_ms = shared.now_ms();
    shared.clients.pause.begin(now_ms, now_ms.saturating_add(timeout), what);
    Ok(Reply::OK)
}

pub fn unpause(ctx: &ClientContext) -> Reply {
    let clients = &ctx.worker.shared.clients;
    clients.pause.end();
    clients.wake_all();
    Reply::OK
}

/// Executes CLIENT UNBLOCK. Replies once the blocked client has its reply, or has turned out not to be
/// blocked.
pub fn unblock(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    match parse_unblock(ctx, args) {
        Ok((Some(client), reason)) => {
            ctx.reply_async(call, async move {
                // The wait has a timeout, because the blocking command's group may have no leader.
                let _ = timeout(UNBLOCK_TIMEOUT, client.activity.attempt_ended()).await;
                let is_unblocked = client.activity.unblock(reason);
                if is_unblocked {
                    let _ = timeout(UNBLOCK_TIMEOUT, client.activity.until_unblocked()).await;
                }
                Reply::Int(is_unblocked.into())
            });
        }
        Ok((None, _)) => ctx.reply(&Reply::Int(0)),
        Err(refusal) => ctx.reply(&refusal),
    }
}

/// Executes CLIENT UNBLOCK without waiting for the blocked client.
pub fn unblock_in_transaction(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let (client, reason) = parse_unblock(ctx, args)?;
    Ok(Reply::Int(client.is_some_and(|client| client.activity.unblock(reason)).into()))
}

/// Parses CLIENT UNBLOCK. Returns the target client, if it exists, and whether it gets a timeout or an error.
fn parse_unblock(
    ctx: &ClientContext,
    args: &[&[u8]],
) -> Result<(Option<Arc<ClientInfo>>, UnblockReason), Reply> {
    let reason = match args[2..] {
        [] => UnblockReason::Timeout,
        [word] if is(word, "TIMEOUT") => UnblockReason::Timeout,
        [word] if is(word, "ERROR") => UnblockReason::Error,
        [_, _, ..] => return Err(too_many_args("client", args)),
        [_] => return Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let id = u64::try_from(integer(args[1])?).ok();
    Ok((id.and_then(|id| ctx.worker.shared.clients.get(id)), reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_counted_as_it_was_sent() {
        assert_eq!(request_bytes(&[b"list"]), b"*2\r\n$6\r\nclient\r\n$4\r\nlist\r\n".len());
    }
}
