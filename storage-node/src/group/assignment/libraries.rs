//! The function libraries in the replicated state of a group. Meta keeps them for the whole cluster, and each
//! group copies them into its log, so that FCALL sees the libraries of one point in that log.
//!
//! ```text
//! FF 05 00  →  version:u64be
//! FF 05 01  →  ( length:varint library )*          libraries as `scripting::Library` encodes them
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use commands::{Id, wire};
use datatypes::{
    Journal, System,
    kv::{Kv, KvMut, StoreError},
};
use scripting::Library;
use topology::LibraryRecord;

use crate::group::store::state::GroupState;

/// The function libraries that meta has assigned to all groups.
#[derive(Debug, Default)]
pub struct AssignedLibraries {
    /// The version of the libraries; 0 until meta has sent any.
    pub version: u64,
    /// The libraries, encoded as groups store them.
    pub encoded: Bytes,
}

impl AssignedLibraries {
    pub fn new<'a>(version: u64, libraries: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut encoded = Vec::new();
        libraries.into_iter().for_each(|library| wire::put_bytes(&mut encoded, library));
        Self { version, encoded: encoded.into() }
    }
}

pub(in crate::group) const VERSION_KEY: [u8; 3] = System::Libraries.key(0);
const LIBRARIES_KEY: [u8; 3] = System::Libraries.key(1);

/// Writes the libraries from meta into the state if they are newer than the stored ones. Returns true if it
/// wrote them.
pub fn adopt(view: &mut dyn KvMut, assigned: &AssignedLibraries) -> Result<bool, StoreError> {
    if assigned.version <= version(view)? {
        return Ok(false);
    }
    let number = Bytes::copy_from_slice(&assigned.version.to_be_bytes());
    view.put(Bytes::from_static(&VERSION_KEY), number);
    view.put(Bytes::from_static(&LIBRARIES_KEY), assigned.encoded.clone());
    Ok(true)
}

/// Appends the commands that give another server these libraries, if there is a journal. With the `earlier` libraries, the
/// commands touch only those that have changed: the origin of an import may have others, which the cluster never had.
pub fn append_to_journal(view: &mut dyn Journal, assigned: &AssignedLibraries, earlier: Option<&[u8]>) {
    if !view.write_rules().has_journal {
        return;
    }
    if earlier.is_none() {
        view.append_to_journal(0, Id::FunctionFlush as u16, &[b"FUNCTION", b"FLUSH"]);
    }
    let earlier = by_name(earlier.unwrap_or_default());
    let present = by_name(&assigned.encoded);
    for (name, old) in &earlier {
        // A function must leave its library before another one can take its name.
        let has_all = |new: &Library| old.functions.iter().all(|info| new.function(&info.name).is_some());
        if !present.get(name).is_some_and(has_all) {
            append_load(view, commands::journal::placeholder_library(name).as_bytes());
            view.append_to_journal(0, Id::FunctionDelete as u16, &[b"FUNCTION", b"DELETE", name.as_bytes()]);
        }
    }
    for (name, new) in &present {
        if earlier.get(name) != Some(new) {
            append_load(view, &new.code);
        }
    }
}

fn append_load(view: &mut dyn Journal, code: &[u8]) {
    view.append_to_journal(0, Id::FunctionLoad as u16, &[b"FUNCTION", b"LOAD", b"REPLACE", code]);
}

fn by_name(mut encoded: &[u8]) -> BTreeMap<String, Library> {
    let mut libraries = BTreeMap::new();
    while let Ok(library) = wire::take_bytes(&mut encoded).and_then(Library::decode) {
        libraries.insert(library.name_text(), library);
    }
    libraries
}

/// Returns the version of the libraries in the applied state, or 0 if it cannot be read.
pub fn applied_version(state: &GroupState) -> u64 {
    let stored = state.get(&VERSION_KEY).unwrap_or_else(|_| {
        state.note_disk_failure();
        None
    });
    stored.map_or(0, number)
}

/// Returns the libraries in the applied state as meta keeps them, with their version.
pub fn records(state: &GroupState) -> anyhow::Result<(u64, Vec<LibraryRecord>)> {
    let encoded = state.get(&LIBRARIES_KEY)?.unwrap_or_default();
    let mut rest = &encoded[..];
    let mut records = Vec::new();
    while !rest.is_empty() {
        let read = wire::take_bytes(&mut rest).and_then(|stored| Ok((stored, Library::decode(stored)?)));
        let (stored, library) = read.map_err(|_| anyhow::anyhow!("a function library is unreadable"))?;
        let name = library.name_text();
        let functions = library.function_names();
        records.push(LibraryRecord { name, functions, stored: stored.to_vec() });
    }
    Ok((state.get(&VERSION_KEY)?.map_or(0, number), records))
}

/// Returns the encoded libraries in `view`.
pub fn encoded(view: &mut dyn Kv) -> Result<Bytes, StoreError> {
    Ok(view.get(&LIBRARIES_KEY)?.unwrap_or_default())
}

/// Returns the version of the libraries in `view`; 0 if there are none.
pub fn version(view: &mut dyn Kv) -> Result<u64, StoreError> {
    Ok(view.get(&VERSION_KEY)?.map_or(0, number))
}

fn number(stored: Bytes) -> u64 {
    stored[..].try_into().map_or(0, u64::from_be_bytes)
}
