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
use resp::{Protocol, Reply};
use tokio::time::timeout;
use topology::AcrossGroups;

use super::{
    Outcome,
    client_filter::{self, Asker},
    integer, is, syntax_error, too_many_args,
};
use crate::{
    clients::{ClientInfo, MovingNotice, UnblockReason, pause::PauseMode},
    connection::{ClientContext, ReplyMode},
    worker::{Call, Shared},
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

pub fn info(ctx: &ClientContext) -> Reply {
    publish_own_entry(ctx);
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

/// Executes CLIENT ACROSS-GROUPS. It is accepted with one group too, because the cluster may grow.
pub fn across_groups(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let chosen = AcrossGroups::ALL.into_iter().find(|promise| is(args[1], promise.name()));
    if chosen.is_none() && !is(args[1], "DEFAULT") {
        return Err(Reply::error("ERR CLIENT ACROSS-GROUPS takes STRICT, FAST or DEFAULT"));
    }
    ctx.session.chosen_promise = chosen;
    ctx.update_promise();
    Ok(Reply::OK)
}

/// Executes CLIENT CAPA. Unknown capabilities are ignored, as in Valkey.
pub fn capabilities(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    ctx.conn.info.follows_redirects.fetch_or(args[1..].iter().any(|word| is(word, "REDIRECT")), Relaxed);
    Ok(Reply::OK)
}

/// Executes CLIENT MAINT_NOTIFICATIONS. Every kind of endpoint but `none` gets the address that a proxy announces.
pub fn maintenance(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    const ENDPOINTS: [&str; 4] = ["internal-ip", "internal-fqdn", "external-ip", "external-fqdn"];
    let endpoint = match args[2..] {
        [] => ENDPOINTS[0].as_bytes(),
        [word, endpoint] if is(word, "MOVING-ENDPOINT-TYPE") => endpoint,
        _ => return Err(syntax_error()),
    };
    let notice = match args[1] {
        word if is(word, "OFF") => None,
        word if !is(word, "ON") => return Err(syntax_error()),
        _ if ctx.session.protocol != Protocol::Resp3 => {
            return Err(Reply::error("ERR maintenance notifications need RESP3: send HELLO 3 first"));
        }
        _ if is(endpoint, "none") => Some(MovingNotice::WithoutAddress),
        _ if ENDPOINTS.iter().any(|known| is(endpoint, known)) => Some(MovingNotice::WithAddress),
        _ => return Err(syntax_error()),
    };
    *ctx.conn.info.moving_notice.lock() = notice;
    Ok(Reply::OK)
}

/// Updates this client's own entry for CLIENT LIST, which is otherwise updated only when the client goes
/// idle.
pub fn publish_own_entry(ctx: &ClientContext) {
    ctx.publish_last_command();
    ctx.conn.info.buffers.query_bytes.store(ctx.request_bytes, Relaxed);
    ctx.conn.info.buffers.watched.store(ctx.session.watched.len(), Relaxed);
}

pub fn list(asker: Asker<'_>, args: &[&[u8]]) -> Outcome {
    let shared = &asker.worker.shared;
    let clients = match args {
        [_, word, ids @ ..]
            if is(word, "ID") && !ids.is_empty() && !ids.iter().any(|id| client_filter::is_option(id)) =>
        {
            let mut found = Vec::new();
            for id in ids {
                let id = resp::number::parse_i64(id).ok_or_else(|| Reply::error("ERR Invalid client ID"))?;
                found.extend(u64::try_from(id).ok().and_then(|id| shared.clients.get(id)));
            }
            found
        }
        _ => client_filter::select(asker, &args[1..], false)?,
    };
    let now_ms = shared.now_ms();
    Ok(text(clients.iter().map(|client| client.describe(now_ms) + "\n").collect()))
}

pub fn kill(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let killed = kill_matching(Asker::of(ctx), args)?;
    ctx.session.closing |= ctx.conn.info.is_closing();
    killed_reply(args, killed)
}

/// Closes the clients of this proxy that CLIENT KILL names, and returns their number.
pub fn kill_matching(asker: Asker<'_>, args: &[&[u8]]) -> Result<i64, Reply> {
    let clients = match *args {
        [_, addr] => client_filter::select(asker, &[b"ADDR", addr], false)?,
        _ => client_filter::select(asker, &args[1..], true)?,
    };
    for client in &clients {
        match client.id == asker.client {
            // A client that kills itself is closed only after its reply is sent.
            true => client.close_gracefully(),
            false => client.kill(),
        }
    }
    Ok(clients.len() as i64)
}

/// Returns the reply of a CLIENT KILL that has closed so many clients.
pub fn killed_reply(args: &[&[u8]], killed: i64) -> Outcome {
    match (args.len(), killed) {
        (2, 0) => Err(Reply::error("ERR No such client")),
        (2, _) => Ok(Reply::OK),
        _ => Ok(Reply::Int(killed)),
    }
}

pub fn pause(shared: &Shared, args: &[&[u8]]) -> Outcome {
    let what = match args[2..] {
        [] => PauseMode::All,
        [word] if is(word, "ALL") => PauseMode::All,
        [word] if is(word, "WRITE") => PauseMode::Writes,
        [_, _, ..] => return Err(too_many_args("client", args)),
        [_] => return Err(Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let timeout = block_ms(args[1], shared.env.clock.now_ms())?;
    let now_ms = shared.now_ms();
    shared.clients.pause.begin(now_ms, now_ms.saturating_add(timeout), what);
    Ok(Reply::OK)
}

pub fn unpause(shared: &Shared) -> Reply {
    let clients = &shared.clients;
    clients.pause.end();
    clients.wake_all();
    Reply::OK
}

/// Executes CLIENT UNBLOCK. Replies once the blocked client has its reply, or has turned out not to be
/// blocked.
pub fn unblock(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    match parse_unblock(&ctx.worker.shared, args) {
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
pub fn unblock_at_once(shared: &Shared, args: &[&[u8]]) -> Outcome {
    let (client, reason) = parse_unblock(shared, args)?;
    Ok(Reply::Int(client.is_some_and(|client| client.activity.unblock(reason)).into()))
}

/// Parses CLIENT UNBLOCK. Returns the target client, if it exists, and whether it gets a timeout or an error.
fn parse_unblock(shared: &Shared, args: &[&[u8]]) -> Result<(Option<Arc<ClientInfo>>, UnblockReason), Reply> {
    let reason = match args[2..] {
        [] => UnblockReason::Timeout,
        [word] if is(word, "TIMEOUT") => UnblockReason::Timeout,
        [word] if is(word, "ERROR") => UnblockReason::Error,
        [_, _, ..] => return Err(too_many_args("client", args)),
        [_] => return Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let id = u64::try_from(integer(args[1])?).ok();
    Ok((id.and_then(|id| shared.clients.get(id)), reason))
}
