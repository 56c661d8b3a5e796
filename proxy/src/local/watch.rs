//! WATCH and UNWATCH. Each watched key's group returns a token, which EXEC sends back so that the group can
//! detect a change.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::atomic::Ordering::Relaxed,
};

use bytes::Bytes;
use commands::{Id, wire};
use resp::{Protocol, Reply};
use topology::{Slot, slot_of};

use super::Outcome;
use crate::{
    backend_api::{Submit, Target},
    command::Front,
    connection::{Call, Rest},
    forward::namespaces,
    requests::internal::{Asker, Question, ask_this, malformed},
};

/// The maximum number of keys that one client may watch.
const KEYS_MAX: usize = 100_000;
/// The maximum total size in bytes of the key names that one client may watch.
const KEYS_BYTES_MAX: usize = 64 << 20;

/// The keys that a client watches, with their tokens.
#[derive(Debug, Default)]
pub struct Watching {
    /// The watch token of each (database, key). Watching a key again keeps its first token.
    keys: BTreeMap<(u8, Bytes), Bytes>,
    /// The total size in bytes of the watched keys' names.
    bytes: usize,
}

impl Watching {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns true if `keys` can be watched without exceeding the limits.
    fn has_room(&self, keys: &[&[u8]]) -> bool {
        let bytes: usize = keys.iter().map(|key| key.len()).sum();
        self.keys.len() + keys.len() <= KEYS_MAX && self.bytes + bytes <= KEYS_BYTES_MAX
    }

    fn add(&mut self, key: (u8, Bytes), token: Bytes) {
        if let Entry::Vacant(place) = self.keys.entry(key) {
            self.bytes += place.key().1.len();
            place.insert(token);
        }
    }

    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        self.keys.keys().map(|(_, key)| slot_of(key))
    }

    /// Encodes the watched keys and tokens as the first argument of the internal transaction command.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for ((db, key), token) in &self.keys {
            wire::put_watched(&mut out, &wire::Watched { db: *db, token, key });
        }
        out
    }
}

/// Executes UNWATCH: forgets all keys that the client watches.
pub fn unwatch(front: &mut Front) -> Outcome {
    front.session.watching = Watching::default();
    front.conn.info.watched.store(0, Relaxed);
    Ok(Reply::OK)
}

pub fn watch(front: &mut Front, args: &[&[u8]], call: Call) {
    if front.session.transaction.is_some() {
        return front.reply(&Reply::error("ERR WATCH inside MULTI is not allowed"));
    }
    let refusal = front.elsewhere(args, call.spec);
    if let Some(refusal) = refusal.or_else(|| namespaces::refusal(front, args, call.spec)) {
        return front.reject(&refusal);
    }
    if !front.session.watching.has_room(args) {
        return front.reply(&Reply::error("ERR too many keys are watched"));
    }
    let db = front.session.db;
    let ask = |key: &&[u8]| {
        let key = Bytes::copy_from_slice(key);
        let asked = ask_tokens(&*front.conn.worker.backend, front.asker(), vec![key.clone()]);
        (key, asked)
    };
    let asked: Vec<_> = args.iter().map(ask).collect();
    let token = front.open(call);
    front.conn.run_then(token, async move {
        let mut tokens = Vec::new();
        let mut refusal = None;
        for (key, asked) in asked {
            match asked.await {
                Ok(of_key) => tokens.extend(of_key.into_iter().map(|token| ((db, key.clone()), token))),
                Err(reply) => refusal = Some(reply),
            }
        }
        let rest: Rest = Box::new(move |front| {
            if let Some(refusal) = refusal {
                return refusal;
            }
            let watching = &mut front.session.watching;
            tokens.into_iter().for_each(|(key, token)| watching.add(key, token));
            front.conn.info.watched.store(watching.len(), Relaxed);
            Reply::OK
        });
        rest
    });
}

/// Requests a watch token for each key, with which the group can later detect a change. `keys` must be
/// non-empty and in one slot. The request is sent before the future is polled.
pub fn ask_tokens(
    backend: &dyn Submit,
    asker: Asker,
    keys: Vec<Bytes>,
) -> impl Future<Output = Result<Vec<Bytes>, Reply>> + use<> {
    let (asker, count) = (Asker { protocol: Protocol::Resp2, ..asker }, keys.len());
    let (target, spec) = (Target::Slot(slot_of(&keys[0])), Id::WatchTokens.spec());
    let answer = ask_this(backend, &Question::new(asker, target, spec, keys), 0);
    async move {
        let bytes = answer.await?;
        let Ok(Some((Reply::Array(tokens), _))) = resp::parse(&bytes, Protocol::Resp2) else {
            return Err(Reply::Raw(bytes));
        };
        let token = |reply| if let Reply::Bulk(token) = reply { Some(token) } else { None };
        let tokens: Option<Vec<_>> = tokens.into_iter().map(token).collect();
        tokens.filter(|tokens| tokens.len() == count).ok_or_else(malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_client_watches_is_bounded() {
        let (mut watching, many) = (Watching::default(), vec![&b""[..]; KEYS_MAX]);
        assert!(watching.has_room(&many));
        let long = Bytes::from(vec![b'x'; KEYS_BYTES_MAX - 1]);
        // A key that is watched twice counts once towards the limit.
        for token in [b"1", b"2"] {
            watching.add((0, long.clone()), Bytes::from_static(token));
        }
        assert!(watching.has_room(&[b"a"]) && !watching.has_room(&[b"ab"]));
        assert!(!watching.has_room(&many));
    }
}
