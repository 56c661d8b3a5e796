//! Copies a script to the group that is about to run EVALSHA, from another group that has it.
//!
//! Each group stores only the scripts that it was sent. A worker caches which groups have which scripts and
//! asks only on a miss. The cache goes stale after SCRIPT FLUSH through another proxy, or when a group evicts
//! old scripts. The group then replies NOSCRIPT and the cache is cleared. The command is not retried, because
//! the client's later commands could overtake it.

use std::{cell::RefCell, collections::HashSet, rc::Rc};

use bytes::Bytes;
use commands::Id;
use resp::{Protocol, Reply};
use topology::GroupId;

use crate::{
    backend_api::{ReplyTarget, RouteError, Sink, Submit},
    requests::internal::{Asker, ask_group},
};

/// The maximum number of (group, script) pairs that a worker caches; when it is reached, the cache is
/// cleared.
const REMEMBERED_MAX: usize = 10_000;
/// The length of a script's SHA-1 digest in hexadecimal.
const DIGEST_BYTES: usize = 40;

/// A worker's cache of which groups store which scripts, by lower-case digest.
#[derive(Default)]
pub struct Scripts(RefCell<HashSet<(GroupId, Bytes)>>);

/// Converts a script digest to lower case; returns `None` if it has the wrong length.
pub fn digest(text: &[u8]) -> Option<Bytes> {
    (text.len() == DIGEST_BYTES).then(|| text.to_ascii_lowercase().into())
}

impl Scripts {
    pub fn has(&self, group: GroupId, digest: &Bytes) -> bool {
        self.0.borrow().contains(&(group, digest.clone()))
    }

    pub fn forget(&self) {
        self.0.borrow_mut().clear();
    }

    fn remember(&self, group: GroupId, digest: &Bytes) {
        let mut known = self.0.borrow_mut();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert((group, digest.clone()));
    }

    /// Copies to `group` each of the given scripts that it lacks and that another group has.
    pub async fn bring(&self, backend: &dyn Submit, asker: Asker, group: GroupId, digests: Vec<Bytes>) {
        let asker = Asker { protocol: Protocol::Resp2, db: 0, ..asker };
        let missing = self.note(group, ask_scripts(backend, asker, group, &digests).await, &digests);
        if missing.is_empty() {
            return;
        }
        let others = backend.groups().into_iter().filter(|other| *other != group);
        let asked: Vec<_> = others.map(|other| ask_scripts(backend, asker, other, &missing)).collect();
        let mut bodies = vec![None; missing.len()];
        for answer in asked {
            for (body, found) in bodies.iter_mut().zip(answer.await) {
                *body = body.take().or(found);
            }
        }
        for (digest, body) in missing.iter().zip(bodies) {
            let Some(body) = body else { continue };
            if ask_group(backend, asker, group, Id::StoreScript, vec![body]).await.is_ok() {
                self.remember(group, digest);
            }
        }
    }

    /// Caches the scripts that `group` has, and returns the digests of those that it lacks.
    fn note(&self, group: GroupId, found: Vec<Option<Bytes>>, digests: &[Bytes]) -> Vec<Bytes> {
        let mut missing = Vec::new();
        for (at, digest) in digests.iter().enumerate() {
            match found.get(at) {
                Some(Some(_)) => self.remember(group, digest),
                _ => missing.push(digest.clone()),
            }
        }
        missing
    }
}

/// Fetches script bodies by digest from one group. Returns an empty list if the group does not reply.
pub fn ask_scripts(
    backend: &dyn Submit,
    asker: Asker,
    group: GroupId,
    digests: &[Bytes],
) -> impl Future<Output = Vec<Option<Bytes>>> + use<> {
    let answer = ask_group(backend, asker, group, Id::KnowScripts, digests.to_vec());
    async move {
        let bytes = answer.await.unwrap_or_default();
        let Ok(Some((Reply::Array(scripts), _))) = resp::parse(&bytes, Protocol::Resp2) else {
            return Vec::new();
        };
        let body = |reply| match reply {
            Reply::Bulk(body) => Some(body),
            _ => None,
        };
        scripts.into_iter().map(body).collect()
    }
}

/// A reply target that forwards each reply, and calls `forget` first if the reply is NOSCRIPT.
pub struct Doubt<F> {
    pub to: Rc<dyn ReplyTarget>,
    pub forget: F,
}

impl<F: Fn() + 'static> Doubt<F> {
    /// Wraps `sink` so that a NOSCRIPT reply calls `forget`.
    pub fn over(sink: Sink, forget: F) -> Sink {
        Sink { to: Rc::new(Self { to: sink.to, forget }), ..sink }
    }
}

impl<F: Fn() + 'static> ReplyTarget for Doubt<F> {
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
        if result.as_ref().is_ok_and(|reply| reply.starts_with(b"-NOSCRIPT")) {
            (self.forget)();
        }
        self.to.reply(token, result)
    }

    fn flush(self: Rc<Self>) {
        self.to.clone().flush();
    }
}
