//! WATCH and UNWATCH. Each watched key's group returns a token, which EXEC sends back so that the group can
//! detect a change.

use bytes::Bytes;
use commands::Id;
use resp::{Protocol, Reply};
use topology::slot_of;

use super::Outcome;
use crate::{
    backend_api::{Submit, Target},
    connection::{ClientContext, WatchedKeys},
    forward::{namespaces, redirect},
    requests::internal::{Caller, Request, malformed_reply, send_request},
    worker::Call,
};

/// Executes UNWATCH: forgets all keys that the client watches.
pub fn unwatch(ctx: &mut ClientContext) -> Outcome {
    ctx.session.watched = WatchedKeys::default();
    Ok(Reply::OK)
}

pub fn watch(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if ctx.session.transaction.is_some() {
        return ctx.reply(&Reply::error("ERR WATCH inside MULTI is not allowed"));
    }
    let refusal = redirect::for_keys(&ctx.conn, args, call.spec);
    if let Some(refusal) = refusal.or_else(|| namespaces::refusal(ctx, args, call.spec)) {
        return ctx.reject(&refusal);
    }
    let Some(reserved) = ctx.session.watched.reserve(args, &ctx.worker.shared.env.quota) else {
        return ctx.reply(&Reply::error("ERR too many keys are watched"));
    };
    let db = ctx.session.db;
    let fetch = |key: &&[u8]| {
        let key = Bytes::copy_from_slice(key);
        let fetched = fetch_tokens(&*ctx.worker.backend, ctx.caller(), vec![key.clone()]);
        (key, fetched)
    };
    let fetched: Vec<_> = args.iter().map(fetch).collect();
    let work = async move {
        let mut tokens = Vec::new();
        let mut refusal = None;
        for (key, fetched) in fetched {
            match fetched.await {
                Ok(of_key) => tokens.extend(of_key.into_iter().map(|token| ((db, key.clone()), token))),
                // Redis takes WATCH beside a script. No key has the empty token, so EXEC fails as after a change.
                Err(Reply::Error(text)) if text.starts_with(b"BUSY Redis") => {
                    tokens.push(((db, key), Bytes::new()))
                }
                Err(reply) => refusal = Some(reply),
            }
        }
        drop(reserved);
        refusal.map_or(Ok(tokens), Err)
    };
    ctx.reply_after(call, work, |ctx, tokens| match tokens {
        Ok(tokens) => {
            tokens.into_iter().for_each(|(key, token)| ctx.session.watched.add(key, token));
            Reply::OK
        }
        Err(refusal) => refusal,
    });
}

/// Requests a watch token for each key, with which the group can later detect a change. `keys` must be
/// non-empty and in one slot. The request is sent before the future is polled.
pub fn fetch_tokens(
    backend: &dyn Submit,
    caller: Caller,
    keys: Vec<Bytes>,
) -> impl Future<Output = Result<Vec<Bytes>, Reply>> + use<> {
    let caller = Caller { protocol: Protocol::Resp2, ..caller };
    let count = keys.len();
    let target = Target::Slot(slot_of(&keys[0]));
    let spec = Id::WatchTokens.spec();
    let answer = send_request(backend, &Request::new(caller, target, spec, keys), 0);
    async move {
        let bytes = answer.await?;
        let Ok(Some((Reply::Array(tokens), _))) = resp::parse(&bytes, Protocol::Resp2) else {
            return Err(Reply::Raw(bytes));
        };
        let token = |reply| if let Reply::Bulk(token) = reply { Some(token) } else { None };
        let tokens: Option<Vec<_>> = tokens.into_iter().map(token).collect();
        tokens.filter(|tokens| tokens.len() == count).ok_or_else(malformed_reply)
    }
}
