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

use super::internal::{Caller, send_to_group};
use crate::backend_api::{ReplyTarget, RouteError, Sink, Submit};

/// The maximum number of (group, script) pairs that a worker caches; when it is reached, the cache is
/// cleared.
const CACHED_MAX: usize = 10_000;
/// The length of a script's SHA-1 digest in hexadecimal.
const DIGEST_BYTES: usize = 40;

/// A worker's cache of which groups store which scripts, by lower-case digest.
#[derive(Default)]
pub struct ScriptCache(RefCell<HashSet<(GroupId, Bytes)>>);

/// Converts a script digest to lower case; returns `None` if it has the wrong length.
pub fn digest(text: &[u8]) -> Option<Bytes> {
    (text.len() == DIGEST_BYTES).then(|| text.to_ascii_lowercase().into())
}

impl ScriptCache {
    pub fn has(&self, group: GroupId, digest: &Bytes) -> bool {
        self.0.borrow().contains(&(group, digest.clone()))
    }

    pub fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    fn insert(&self, group: GroupId, digest: &Bytes) {
        let mut known = self.0.borrow_mut();
        if known.len() >= CACHED_MAX {
            known.clear();
        }
        known.insert((group, digest.clone()));
    }

    /// Copies to `group` each of the given scripts that it lacks and that another group has. Fails if a group is busy with a script.
    pub async fn copy_to(
        &self,
        backend: &dyn Submit,
        caller: Caller,
        group: GroupId,
        digests: Vec<Bytes>,
    ) -> Result<(), RouteError> {
        let caller = Caller { protocol: Protocol::Resp2, db: 0, ..caller };
        let missing =
            self.cache_found(group, fetch_scripts(backend, caller, group, &digests).await?, &digests);
        if missing.is_empty() {
            return Ok(());
        }
        let others = backend.groups().into_iter().filter(|other| *other != group);
        let sent: Vec<_> = others.map(|other| fetch_scripts(backend, caller, other, &missing)).collect();
        let mut bodies = vec![None; missing.len()];
        for answer in sent {
            let found = match answer.await {
                Err(busy) if bodies.contains(&None) => return Err(busy),
                found => found.unwrap_or_default(),
            };
            for (body, found) in bodies.iter_mut().zip(found) {
                *body = body.take().or(found);
            }
        }
        for (digest, body) in missing.iter().zip(bodies) {
            let Some(body) = body else { continue };
            if send_to_group(backend, caller, group, Id::StoreScript, vec![body]).await.is_ok() {
                self.insert(group, digest);
            }
        }
        Ok(())
    }

    /// Caches the scripts that `group` has, and returns the digests of those that it lacks.
    fn cache_found(&self, group: GroupId, found: Vec<Option<Bytes>>, digests: &[Bytes]) -> Vec<Bytes> {
        let mut missing = Vec::new();
        for (at, digest) in digests.iter().enumerate() {
            match found.get(at) {
                Some(Some(_)) => self.insert(group, digest),
                _ => missing.push(digest.clone()),
            }
        }
        missing
    }
}

/// Fetches script bodies by digest from one group. Returns an empty list if the group does not reply, and fails if it is
/// busy with a script.
pub fn fetch_scripts(
    backend: &dyn Submit,
    caller: Caller,
    group: GroupId,
    digests: &[Bytes],
) -> impl Future<Output = Result<Vec<Option<Bytes>>, RouteError>> + use<> {
    let answer = send_to_group(backend, caller, group, Id::KnowScripts, digests.to_vec());
    async move {
        let bytes = match answer.await {
            Err(busy @ RouteError::Script { .. }) => return Err(busy),
            answer => answer.unwrap_or_default(),
        };
        let Ok(Some((Reply::Array(scripts), _))) = resp::parse(&bytes, Protocol::Resp2) else {
            return Ok(Vec::new());
        };
        let body = |reply| match reply {
            Reply::Bulk(body) => Some(body),
            _ => None,
        };
        Ok(scripts.into_iter().map(body).collect())
    }
}

/// A reply target that forwards each reply, and calls `on_noscript` first if the reply is NOSCRIPT.
pub struct NoScriptWatcher<F> {
    pub to: Rc<dyn ReplyTarget>,
    pub on_noscript: F,
}

impl<F: Fn() + 'static> NoScriptWatcher<F> {
    /// Wraps `sink` so that a NOSCRIPT reply calls `on_noscript`.
    pub fn wrap(sink: Sink, on_noscript: F) -> Sink {
        Sink { to: Rc::new(Self { to: sink.to, on_noscript }), ..sink }
    }
}

impl<F: Fn() + 'static> ReplyTarget for NoScriptWatcher<F> {
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
        if result.as_ref().is_ok_and(|reply| reply.starts_with(b"-NOSCRIPT")) {
            (self.on_noscript)();
        }
        self.to.reply(token, result)
    }

    fn takes_busy(&self) -> bool {
        self.to.takes_busy()
    }

    fn flush(self: Rc<Self>) {
        self.to.clone().flush();
    }
}
