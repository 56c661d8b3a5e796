//! Asks storage nodes whether the script behind EVALSHA or FCALL is read-only, for CLIENT PAUSE WRITE.

use bytes::Bytes;
use commands::{Id, Spec};
use resp::{Protocol, Reply};

use super::{
    internal::{Caller, send_to_group},
    script_cache::{digest, fetch_scripts},
};
use crate::{backend_api::Submit, clients::pause::has_no_writes_flag};

/// The flag that marks a function as read-only.
const NO_WRITES: &[u8] = b"no-writes";

/// A script or function that a command calls by name.
pub enum ScriptRef {
    Script(Bytes),
    Function(Bytes),
}

impl ScriptRef {
    /// Returns the script digest of an EVALSHA or the function name of an FCALL; `None` for other commands.
    pub fn called_by(spec: &Spec, args: &[&[u8]]) -> Option<Self> {
        match (spec.id, args.first()) {
            (Id::Evalsha, Some(name)) => digest(name).map(Self::Script),
            (Id::Fcall, Some(name)) => Some(Self::Function(Bytes::copy_from_slice(name))),
            _ => None,
        }
    }

    /// Returns true if the script or function has the `no-writes` flag; false if it lacks the flag or is
    /// unknown.
    pub async fn fetch_no_writes(self, backend: &dyn Submit, caller: Caller) -> bool {
        let caller = Caller { protocol: Protocol::Resp2, db: 0, ..caller };
        match self {
            Self::Script(digest) => script_is_read_only(backend, caller, &digest).await,
            Self::Function(name) => function_is_read_only(backend, caller, &name).await,
        }
    }
}

async fn script_is_read_only(backend: &dyn Submit, caller: Caller, digest: &Bytes) -> bool {
    let digests = [digest.clone()];
    let sent: Vec<_> =
        backend.groups().into_iter().map(|group| fetch_scripts(backend, caller, group, &digests)).collect();
    for answer in sent {
        if let Some(Some(script)) = answer.await.unwrap_or_default().first() {
            return has_no_writes_flag(script);
        }
    }
    false
}

/// Returns true if the function `name` has the `no-writes` flag. Asks only one group, because every group has
/// all libraries.
async fn function_is_read_only(backend: &dyn Submit, caller: Caller, name: &[u8]) -> bool {
    let Some(group) = backend.groups().first().copied() else { return false };
    let listing = vec![Bytes::from_static(b"LIST")];
    let listed = send_to_group(backend, caller, group, Id::ListLibraries, listing).await.unwrap_or_default();
    let Ok(Some((Reply::Array(libraries), _))) = resp::parse(&listed, Protocol::Resp2) else { return false };
    let functions = libraries.iter().flat_map(|library| field(library, b"functions"));
    let mut named = functions.filter(|function| field(function, b"name").any(|found| is_text(found, name)));
    named.next().is_some_and(|function| field(function, b"flags").any(|flag| is_text(flag, NO_WRITES)))
}

/// Looks `name` up in a RESP2 map (a flat array of pairs). Yields the elements of the value if it is an
/// array, otherwise the value itself.
fn field<'a>(map: &'a Reply, name: &'static [u8]) -> impl Iterator<Item = &'a Reply> {
    let pairs = items(map).as_chunks::<2>().0.iter();
    let found = pairs.filter(move |pair| is_text(&pair[0], name)).map(|pair| &pair[1]);
    found.flat_map(
        |value| if matches!(value, Reply::Array(_)) { items(value) } else { std::slice::from_ref(value) },
    )
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

fn is_text(reply: &Reply, text: &[u8]) -> bool {
    match reply {
        Reply::Bulk(bytes) | Reply::Status(bytes) => bytes.eq_ignore_ascii_case(text),
        _ => false,
    }
}
