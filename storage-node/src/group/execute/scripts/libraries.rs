//! The function libraries in the replicated state of a group. Meta keeps them for the whole cluster, and each
//! group copies them into its log, so that FCALL sees the libraries of one point in that log.
//!
//! ```text
//! FF 05 00  →  version:u64be
//! FF 05 01  →  ( length:varint library )*          libraries as `scripting::Library` encodes them
//! ```

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use commands::{Args, CommandError, functions, wire};
use datatypes::kv::{Kv, KvMut, StoreError};
use resp::Reply;
use scripting::{Libraries, Library, LibraryError, ScriptError, Watch};

use super::engines::with_engine;
use crate::group::{Assigned, state::GroupState};

const VERSION_KEY: [u8; 3] = [0xFF, 0x05, 0x00];
const LIBRARIES_KEY: [u8; 3] = [0xFF, 0x05, 0x01];

/// A cache of the decoded libraries, with the version that they were read at.
#[derive(Default)]
pub struct Current {
    version: u64,
    libraries: Arc<Libraries>,
}

impl Current {
    /// Returns the cached libraries without checking that they are current.
    pub fn last(&self) -> &Libraries {
        &self.libraries
    }

    /// Returns the libraries in `view`, decoding them again if their version has changed.
    pub fn of(&mut self, view: &mut dyn Kv) -> Result<&Arc<Libraries>, ScriptError> {
        let version = version(view).map_err(failed)?;
        if version != self.version {
            let stored = view.get(&LIBRARIES_KEY).map_err(failed)?.unwrap_or_default();
            self.libraries = Arc::new(decoded(&stored)?);
            self.version = version;
        }
        Ok(&self.libraries)
    }
}

/// Writes the libraries from meta into the state if they are newer than the stored ones. Returns true if it
/// wrote them.
pub fn adopt(view: &mut dyn KvMut, assigned: &Assigned) -> Result<bool, StoreError> {
    if assigned.version <= version(view.as_kv())? {
        return Ok(false);
    }
    let number = Bytes::copy_from_slice(&assigned.version.to_be_bytes());
    view.put(Bytes::from_static(&VERSION_KEY), number);
    view.put(Bytes::from_static(&LIBRARIES_KEY), assigned.encoded.clone());
    Ok(true)
}

/// Encodes libraries in the form in which a group stores them.
pub fn encode<'a>(libraries: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut encoded = Vec::new();
    libraries.into_iter().for_each(|library| wire::put_bytes(&mut encoded, library));
    encoded.into()
}

/// Returns the version of the libraries in the applied state, or 0 if it cannot be read.
pub fn applied_version(state: &GroupState) -> u64 {
    let stored = state.get(&VERSION_KEY).unwrap_or_else(|_| {
        state.note_disk_failure();
        None
    });
    stored.map_or(0, number)
}

fn version(view: &mut dyn Kv) -> Result<u64, StoreError> {
    Ok(view.get(&VERSION_KEY)?.map_or(0, number))
}

fn number(stored: Bytes) -> u64 {
    stored[..].try_into().map_or(0, u64::from_be_bytes)
}

fn decoded(stored: &[u8]) -> Result<Libraries, ScriptError> {
    let damaged = || ScriptError::Machine("the stored libraries are damaged".to_owned());
    let mut libraries = Libraries::default();
    let mut rest = stored;
    while !rest.is_empty() {
        let library = wire::take_bytes(&mut rest).and_then(Library::decode).map_err(|_| damaged())?;
        libraries.add(library).map_err(|_| damaged())?;
    }
    Ok(libraries)
}

fn failed(StoreError(error): StoreError) -> ScriptError {
    ScriptError::Machine(error)
}

/// Returns the reply to FUNCTION LIST. `args` begin with the subcommand.
pub fn list(libraries: &Libraries, args: &[&[u8]]) -> Result<Reply, CommandError> {
    let listing = functions::listing(&Args::new(args))?;
    Ok(libraries.list(listing.pattern, listing.with_code))
}

/// Compiles the library code in `args[0]` and returns its name, function names and encoded form. A second
/// argument allows it to replace an existing library.
pub fn read_one(libraries: &Libraries, args: &[&[u8]], watch: Rc<dyn Watch>) -> Result<Reply, LibraryError> {
    let code = args[0];
    // Meta decides about conflicts. They are checked here too because Redis reports an existing library
    // before errors in the code.
    let mut own = if args.len() > 1 { Libraries::default() } else { libraries.clone() };
    let mut name = Bytes::new();
    with_engine(|engine| {
        name = own.load(engine, code, args.len() > 1, watch)?;
        Ok::<_, LibraryError>(())
    })?;
    Ok(own.get(&name).map_or(Reply::Null, described))
}

/// Compiles the libraries of a FUNCTION RESTORE payload and returns the name, function names and encoded form
/// of each.
pub fn read_payload(payload: &[u8], watch: Rc<dyn Watch>) -> Result<Reply, LibraryError> {
    let read = with_engine(|engine| Libraries::read(engine, payload, &watch))?;
    Ok(Reply::Array(read.iter().map(described).collect()))
}

fn described(library: &Library) -> Reply {
    let functions = library.functions.iter().map(|info| Reply::Bulk(info.name.clone()));
    Reply::Array(vec![
        Reply::Bulk(library.name.clone()),
        Reply::Array(functions.collect()),
        Reply::Bulk(library.encode()),
    ])
}
