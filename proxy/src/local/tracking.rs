//! The commands for client-side caching: CLIENT TRACKING, CACHING and TRACKINGINFO.

use std::collections::BTreeSet;

use bytes::Bytes;
use resp::Reply;

use super::{Outcome, integer, is, syntax_error};
use crate::{
    clients::Subscriber,
    connection::ClientContext,
    pubsub::Acknowledgement,
    tracking::{TrackingClient, TrackingOptions},
    worker::Call,
};

const BCAST_SWITCH_ERROR: &str = "ERR You can't switch BCAST mode on/off before disabling tracking for this client, \
                               and then re-enabling it with a different mode.";
const OPT_SWITCH_ERROR: &str = "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
                            then re-enabling it with a different mode.";

/// Executes CLIENT TRACKING. With BCAST, the reply waits until every group leader has registered the
/// prefixes.
pub fn switch(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    match apply(ctx, args) {
        Ok(None) => ctx.reply(&Reply::OK),
        Ok(Some(settled)) => {
            let token = ctx.reply_after(call, settled, |ctx, outcome| {
                // The sender is dropped only when the process shuts down.
                match outcome.unwrap_or(Ok(())) {
                    Ok(()) => Reply::OK,
                    Err(error) => {
                        ctx.stop_tracking();
                        error.into()
                    }
                }
            });
            ctx.conn.hold_messages(token);
        }
        Err(reply) => ctx.reply(&reply),
    }
}

fn apply(ctx: &mut ClientContext, args: &[&[u8]]) -> Result<Option<Acknowledgement>, Reply> {
    let (options, prefixes) = parse(ctx, &args[2..])?;
    match args[1] {
        word if is(word, "ON") => {
            check(&options, &prefixes, ctx.session.tracking.as_deref())?;
            enable(ctx, options, prefixes)
        }
        word if is(word, "OFF") => {
            ctx.stop_tracking();
            Ok(None)
        }
        _ => Err(syntax_error()),
    }
}

fn parse(ctx: &ClientContext, mut args: &[&[u8]]) -> Result<(TrackingOptions, Vec<Bytes>), Reply> {
    let mut options = TrackingOptions::default();
    let mut prefixes = Vec::new();
    loop {
        args = match args {
            [] => return Ok((options, prefixes)),
            [word, id, rest @ ..] if is(word, "REDIRECT") => {
                if options.redirect != 0 {
                    return Err(Reply::error("ERR A client can only redirect to a single other client"));
                }
                let id = u64::try_from(integer(id)?).ok();
                let target = id.and_then(|id| ctx.worker.shared.clients.get(id));
                let missing = || Reply::error("ERR The client ID you want redirect to does not exist");
                options.redirect = target.ok_or_else(missing)?.id;
                rest
            }
            [word, prefix, rest @ ..] if is(word, "PREFIX") => {
                prefixes.push(Bytes::copy_from_slice(prefix));
                rest
            }
            [word, rest @ ..] => {
                let option = match word {
                    w if is(w, "BCAST") => &mut options.broadcast,
                    w if is(w, "OPTIN") => &mut options.opt_in,
                    w if is(w, "OPTOUT") => &mut options.opt_out,
                    w if is(w, "NOLOOP") => &mut options.no_loop,
                    _ => return Err(syntax_error()),
                };
                *option = true;
                rest
            }
        };
    }
}

/// Checks that the tracking options are compatible with each other and with the client's current ones.
fn check(
    options: &TrackingOptions,
    prefixes: &[Bytes],
    current: Option<&TrackingOptions>,
) -> Result<(), Reply> {
    if !options.broadcast && !prefixes.is_empty() {
        return Err(Reply::error("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    if current.is_some_and(|current| current.broadcast != options.broadcast) {
        return Err(Reply::error(BCAST_SWITCH_ERROR));
    }
    if options.broadcast && (options.opt_in || options.opt_out) {
        return Err(Reply::error("ERR OPTIN and OPTOUT are not compatible with BCAST"));
    }
    if options.opt_in && options.opt_out {
        return Err(Reply::error("ERR You can't specify both OPTIN mode and OPTOUT mode"));
    }
    if current.is_some_and(|current| options.opt_in && current.opt_out || options.opt_out && current.opt_in) {
        return Err(Reply::error(OPT_SWITCH_ERROR));
    }
    check_overlaps(prefixes, current)
}

/// Checks that no two of a client's BCAST prefixes overlap, so that a key matches at most one.
fn check_overlaps(prefixes: &[Bytes], current: Option<&TrackingOptions>) -> Result<(), Reply> {
    let refused = |prefix: &[u8], which: &str, other: &[u8]| {
        let quote = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        let text = format!(
            "ERR Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not overlap.",
            quote(prefix),
            quote(other)
        );
        Err(Reply::error(text))
    };
    let first = first_overlapping(prefixes);
    for (at, prefix) in prefixes.iter().enumerate() {
        if let Some(other) = current.and_then(|current| overlapping(&current.prefixes, prefix)) {
            return refused(prefix, "an existing", other);
        }
        if first == Some(at)
            && let Some(other) = prefixes[at + 1..].iter().find(|other| overlap(prefix, other))
        {
            return refused(prefix, "another provided", other);
        }
    }
    Ok(())
}

fn overlap(one: &[u8], other: &[u8]) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Returns a prefix in `known` that overlaps `prefix`. Known prefixes do not overlap each other, so only the
/// sorted neighbours need checking, and the first, which may be empty (BCAST without PREFIX).
fn overlapping<'a>(known: &'a BTreeSet<Bytes>, prefix: &Bytes) -> Option<&'a Bytes> {
    let before = known.range::<Bytes, _>(..prefix).next_back();
    let after = known.range::<Bytes, _>(prefix..).next();
    known.first().into_iter().chain(before).chain(after).find(|other| overlap(prefix, other))
}

/// Returns the index of the first prefix that overlaps another one. In sorted order, a prefix is directly
/// followed by its extensions.
fn first_overlapping(prefixes: &[Bytes]) -> Option<usize> {
    let mut sorted: Vec<(&Bytes, usize)> = prefixes.iter().zip(0..).collect();
    sorted.sort_unstable();
    let mut shortest = *sorted.first()?;
    let mut first = None;
    for &(prefix, at) in &sorted[1..] {
        if prefix.starts_with(shortest.0) {
            first = first.into_iter().chain([at, shortest.1]).min();
        } else {
            shortest = (prefix, at);
        }
    }
    first
}

fn enable(
    ctx: &mut ClientContext,
    mut options: TrackingOptions,
    mut prefixes: Vec<Bytes>,
) -> Result<Option<Acknowledgement>, Reply> {
    let shared = ctx.worker.shared.clone();
    let info = ctx.conn.info.clone();
    if options.broadcast {
        shared.pubsub.check_available()?;
        if prefixes.is_empty() {
            prefixes.push(Bytes::new());
        }
    }
    options.prefixes.extend(prefixes.iter().cloned());
    if let Some(before) = &ctx.session.tracking {
        options.caching = before.caching;
        options.prefixes.extend(before.prefixes.iter().cloned());
    }
    let subscriber = ctx.session.subscriber.get_or_insert_with(|| Subscriber::new(info.clone()));
    ctx.session.writer =
        if options.no_loop { shared.pubsub.publisher().wrapping_add(info.id).max(1) } else { 0 };
    let client = TrackingClient {
        subscriber: subscriber.clone(),
        worker: ctx.worker.number,
        redirect: options.redirect,
        broadcast: options.broadcast,
        writer: ctx.session.writer,
    };
    info.tracking.turn_on(options.broadcast, options.redirect);
    ctx.session.tracking = Some(Box::new(options));
    Ok(shared.tracking.enable(client, &prefixes))
}

pub fn caching(ctx: &mut ClientContext, word: &[u8]) -> Outcome {
    let Some(options) = &mut ctx.session.tracking else {
        return Err(Reply::error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
             enabled",
        ));
    };
    let (fits, refusal) = match word {
        w if is(w, "YES") => {
            (options.opt_in, "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
        }
        w if is(w, "NO") => {
            (options.opt_out, "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
        }
        _ => return Err(syntax_error()),
    };
    if !fits {
        return Err(Reply::error(refusal));
    }
    options.caching = true;
    Ok(Reply::OK)
}

/// Executes CLIENT CACHING inside a transaction. If a key command precedes it (`has_read`), CACHING NO is
/// ignored, because the earlier reads must still be tracked.
pub fn caching_in_transaction(ctx: &mut ClientContext, word: &[u8], has_read: bool) -> Outcome {
    let reply = caching(ctx, word)?;
    if let Some(options) = &mut ctx.session.tracking
        && options.opt_out
        && has_read
    {
        options.caching = false;
    }
    Ok(reply)
}

pub fn info(ctx: &ClientContext) -> Reply {
    let tracking = ctx.session.tracking.as_deref();
    let none = TrackingOptions::default();
    let options = tracking.unwrap_or(&none);
    let flags = [
        (true, if tracking.is_some() { "on" } else { "off" }),
        (options.broadcast, "bcast"),
        (options.opt_in, "optin"),
        (options.opt_in && options.caching, "caching-yes"),
        (options.opt_out, "optout"),
        (options.opt_out && options.caching, "caching-no"),
        (options.no_loop, "noloop"),
        (ctx.conn.info.tracking.is_broken(), "broken_redirect"),
    ];
    let flags = flags.iter().filter(|(set, _)| *set).map(|(_, flag)| Reply::bulk(flag)).collect();
    Reply::Map(vec![
        (Reply::bulk("flags"), Reply::Set(flags)),
        (Reply::bulk("redirect"), Reply::Int(ctx.conn.info.tracking.redirect())),
        (Reply::bulk("prefixes"), Reply::Array(options.prefixes.iter().cloned().map(Reply::Bulk).collect())),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(known: &[&'static str], prefixes: &[&'static str]) -> Option<Reply> {
        let bytes = |prefix: &&'static str| Bytes::from(*prefix);
        let current =
            TrackingOptions { prefixes: known.iter().map(bytes).collect(), ..TrackingOptions::default() };
        check_overlaps(&prefixes.iter().map(bytes).collect::<Vec<_>>(), Some(&current)).err()
    }

    #[test]
    fn overlapping_prefixes_are_named_as_redis_finds_them() {
        let overlaps = |prefix: &str, which: &str| {
            let rule = "Prefixes for a single client must not overlap.";
            Some(Reply::error(format!("ERR Prefix '{prefix}' overlaps with {which}. {rule}")))
        };
        assert_eq!(refusal(&["a", "c"], &["b", "d", "bb"]), overlaps("b", "another provided prefix 'bb'"));
        assert_eq!(refusal(&[], &["x", "ac", "ab", "a"]), overlaps("ac", "another provided prefix 'a'"));
        assert_eq!(refusal(&[], &["x", "y", "x"]), overlaps("x", "another provided prefix 'x'"));
        assert_eq!(refusal(&["ab", "ac"], &["b", "a", "aa"]), overlaps("a", "an existing prefix 'ab'"));
        assert_eq!(refusal(&["a", "b"], &["x", "abc"]), overlaps("abc", "an existing prefix 'a'"));
        assert_eq!(refusal(&["a"], &["a", "a"]), overlaps("a", "an existing prefix 'a'"));
        assert_eq!(refusal(&["", "a"], &["b"]), overlaps("b", "an existing prefix ''"));
        assert_eq!(refusal(&["ab", "ad"], &["ac", "aa", "ae", "b"]), None);
    }

    #[test]
    fn many_prefixes_are_checked_quickly() {
        let prefixes: Vec<Bytes> = (0..300_000).map(|n| Bytes::from(format!("{n:06}"))).collect();
        assert_eq!(check_overlaps(&prefixes, None), Ok(()));
    }
}
