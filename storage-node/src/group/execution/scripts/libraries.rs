//! The decoded function libraries of a group, and the FUNCTION commands that read or compile libraries.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use commands::{Args, CommandError, functions, wire};
use datatypes::kv::{Kv, StoreError};
use resp::Reply;
use scripting::{Libraries, Library, LibraryError, ScriptError, Supervisor};

use super::engines::with_engine;
use crate::group::assignment;

/// A cache of the decoded libraries, with the version that they were read at.
#[derive(Default)]
pub struct LibraryCache {
    version: u64,
    libraries: Arc<Libraries>,
}

impl LibraryCache {
    /// Returns the cached libraries without checking that they are current.
    pub fn last(&self) -> &Libraries {
        &self.libraries
    }

    /// Returns the libraries in `view`, decoding them again if their version has changed.
    pub fn of(&mut self, view: &mut dyn Kv) -> Result<&Arc<Libraries>, ScriptError> {
        let version = assignment::libraries::version(view).map_err(failed)?;
        if version != self.version {
            let stored = assignment::libraries::encoded(view).map_err(failed)?;
            self.libraries = Arc::new(decoded(&stored)?);
            self.version = version;
        }
        Ok(&self.libraries)
    }
}

fn decoded(stored: &[u8]) -> Result<Libraries, ScriptError> {
    let damaged = || ScriptError::Vm("the stored libraries are damaged".to_owned());
    let mut libraries = Libraries::default();
    let mut rest = stored;
    while !rest.is_empty() {
        let library = wire::take_bytes(&mut rest).and_then(Library::decode).map_err(|_| damaged())?;
        libraries.add(library).map_err(|_| damaged())?;
    }
    Ok(libraries)
}

fn failed(error: StoreError) -> ScriptError {
    ScriptError::Vm(error.to_string())
}

/// Returns the reply to FUNCTION LIST. `args` begin with the subcommand.
pub fn list(libraries: &Libraries, args: &[&[u8]]) -> Result<Reply, CommandError> {
    let listing = functions::parse_list(&Args::new(args))?;
    Ok(libraries.list(listing.pattern, listing.with_code))
}

/// Compiles the library code in `args[0]` and returns its name, function names and encoded form. A second
/// argument allows it to replace an existing library.
pub fn read_one(
    libraries: &Libraries,
    args: &[&[u8]],
    supervisor: Rc<dyn Supervisor>,
) -> Result<Reply, LibraryError> {
    let code = args[0];
    // Meta decides about conflicts. They are checked here too because Redis reports an existing library
    // before errors in the code.
    let mut own = if args.len() > 1 { Libraries::default() } else { libraries.clone() };
    let mut name = Bytes::new();
    with_engine(|engine| {
        name = own.load(engine, code, args.len() > 1, supervisor)?;
        Ok::<_, LibraryError>(())
    })?;
    Ok(own.get(&name).map_or(Reply::Null, described))
}

/// Compiles the libraries of a FUNCTION RESTORE payload and returns the name, function names and encoded form
/// of each.
pub fn read_payload(payload: &[u8], supervisor: Rc<dyn Supervisor>) -> Result<Reply, LibraryError> {
    let read = with_engine(|engine| Libraries::read(engine, payload, &supervisor))?;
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
