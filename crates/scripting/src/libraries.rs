//! The set of loaded function libraries, which is replicated, dumped and listed.
//!
//! Invariants: library names are unique; function names are unique across all libraries, ignoring case; each
//! library has at least one function. A refused change changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use datatypes::glob;
use datatypes::rdb::{self, NotLibrary};
use resp::Reply;

use crate::engine::Engine;
use crate::interrupt::Supervisor;
use crate::library::{FunctionInfo, Library};
use crate::library_error::LibraryError;

/// All loaded function libraries, sorted by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Libraries {
    libraries: BTreeMap<Bytes, Library>,
    /// An index from each lower-cased function name to its library's name and its exact name.
    owners: BTreeMap<Vec<u8>, (Bytes, Bytes)>,
}

impl Libraries {
    pub fn get(&self, name: &[u8]) -> Option<&Library> {
        self.libraries.get(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Library> {
        self.libraries.values()
    }

    pub fn is_empty(&self) -> bool {
        self.libraries.is_empty()
    }

    /// Finds a function by name, ignoring case, and returns it with its library.
    pub fn function(&self, name: &[u8]) -> Option<(&Library, &FunctionInfo)> {
        let (library, name) = self.owners.get(&name.to_ascii_lowercase())?;
        let library = self.libraries.get(library)?;
        Some((library, library.function(name)?))
    }

    /// Implements FUNCTION LOAD: runs the code to find its functions, adds the library, and returns its name.
    pub fn load(
        &mut self,
        engine: &mut Engine,
        code: &[u8],
        replace: bool,
        supervisor: Rc<dyn Supervisor>,
    ) -> Result<Bytes, LibraryError> {
        let (name, _) = crate::shebang::of_library(code)?;
        if !replace && self.libraries.contains_key(&name[..]) {
            return Err(LibraryError::Exists(name));
        }
        let library = engine.read_library(code, supervisor)?;
        let name = library.name.clone();
        self.add(library)?;
        Ok(name)
    }

    /// Adds a library, replacing one with the same name. Fails if another library has one of its function
    /// names.
    pub fn add(&mut self, library: Library) -> Result<(), LibraryError> {
        let other = |info: &&FunctionInfo| {
            let owner = self.owners.get(&info.name.to_ascii_lowercase());
            owner.is_some_and(|(owner, _)| *owner != library.name)
        };
        if let Some(info) = library.functions.iter().find(other) {
            return Err(LibraryError::FunctionExists(info.name.to_vec()));
        }
        let former = self.libraries.remove(&library.name);
        for info in former.iter().flat_map(|former| &former.functions) {
            self.owners.remove(&info.name.to_ascii_lowercase());
        }
        for info in &library.functions {
            let owner = (library.name.clone(), info.name.clone());
            self.owners.insert(info.name.to_ascii_lowercase(), owner);
        }
        self.libraries.insert(library.name.clone(), library);
        Ok(())
    }

    /// Implements FUNCTION DUMP: serialises all libraries in Redis's RDB format.
    pub fn dump(&self) -> Bytes {
        rdb::dump_libraries(self.libraries.values().map(|library| &library.code[..]))
    }

    /// Loads the libraries of a FUNCTION DUMP payload.
    pub fn read(
        engine: &mut Engine,
        payload: &[u8],
        supervisor: &Rc<dyn Supervisor>,
    ) -> Result<Self, LibraryError> {
        let codes = rdb::restore_libraries(payload).map_err(|error| match error {
            NotLibrary::Rdb(error) => LibraryError::Payload(error),
            NotLibrary::PreGa => LibraryError::PreGa,
            NotLibrary::Other => LibraryError::NotFunction,
        })?;
        let mut read = Self::default();
        for code in codes {
            read.load(engine, &code, false, Rc::clone(supervisor))?;
        }
        Ok(read)
    }

    /// Implements FUNCTION LIST: describes the libraries whose names match the glob `pattern`.
    pub fn list(&self, pattern: Option<&[u8]>, with_code: bool) -> Reply {
        let matches = |library: &&Library| {
            pattern.is_none_or(|pattern| glob::matches_ignore_case(pattern, &library.name))
        };
        Reply::Array(self.iter().filter(matches).map(|library| library.describe(with_code)).collect())
    }

    /// Returns the `engines` part of FUNCTION STATS: the numbers of libraries and functions.
    pub fn engines(&self) -> Reply {
        let count = |number: usize| Reply::Int(number as i64);
        Reply::Map(vec![(
            Reply::bulk("LUA"),
            Reply::Map(vec![
                (Reply::bulk("libraries_count"), count(self.libraries.len())),
                (Reply::bulk("functions_count"), count(self.owners.len())),
            ]),
        )])
    }

    /// Returns true if the index of function names matches the libraries.
    pub fn is_consistent(&self) -> bool {
        let owned: BTreeSet<_> = self
            .iter()
            .flat_map(|library| library.functions.iter().map(|info| (&library.name, &info.name)))
            .collect();
        let is_owned = |(key, (library, name)): (&Vec<u8>, &(Bytes, Bytes))| {
            owned.contains(&(library, name)) && *key == name.to_ascii_lowercase()
        };
        owned.len() == self.owners.len() && self.owners.iter().all(is_owned)
    }
}
