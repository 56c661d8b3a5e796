//! The cluster's function libraries. Meta keeps them apart from the [`ClusterState`](crate::ClusterState),
//! because they may be large and change independently.
//!
//! Invariants: library names are unique; function names are unique across all libraries, ignoring case as in
//! Redis; a refused change changes nothing; the version is incremented exactly when the libraries change;
//! their total size is at most [`LIBRARIES_BYTES_MAX`].
//!
//! This module does not read a library's code: a storage node has already extracted the names.

use std::collections::{BTreeMap, VecDeque};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The maximum total size in bytes of all libraries in their stored form.
pub const LIBRARIES_BYTES_MAX: usize = 4 << 20;

/// The number of recently deleted library names to remember, so that a repeated delete can succeed.
const DELETED_MAX: usize = 64;

/// One function library: its name, its functions' names, and its stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LibraryRecord {
    pub name: String,
    /// The names of the functions that the library registers.
    pub functions: Vec<String>,
    /// The complete library, in the encoding that storage nodes load.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub stored: Vec<u8>,
}

/// The policy of FUNCTION RESTORE towards the existing libraries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestorePolicy {
    /// Keeps the existing libraries; a name collision is an error.
    Append,
    /// Keeps the existing libraries, but replaces those with the same name.
    Replace,
    /// Deletes all existing libraries first.
    Flush,
    /// Acts like `Append`, but accepts an identical existing library, because cluster clients restore on
    /// every master.
    Join,
}

/// A change of the function libraries, serialised as JSON (`{"change": "delete", "name": "…"}`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum LibraryChange {
    Load {
        library: LibraryRecord,
        replace: bool,
        /// True if loading a library that already exists with identical content is not an error.
        #[serde(default)]
        joins: bool,
    },
    Restore {
        libraries: Vec<LibraryRecord>,
        policy: RestorePolicy,
    },
    Delete {
        name: String,
        /// True if deleting a recently deleted library is not an error.
        #[serde(default)]
        joins: bool,
    },
    Flush,
}

/// The reason why a library change was refused, with Redis's error text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LibraryRefused {
    #[error("ERR Library '{0}' already exists")]
    Exists(String),
    #[error("ERR Library {0} already exists")]
    RestoredExists(String),
    #[error("ERR Function {0} already exists")]
    FunctionExists(String),
    #[error("ERR Library not found")]
    NotFound,
    #[error("ERR all libraries together are longer than {LIBRARIES_BYTES_MAX} bytes")]
    TooLarge,
}

/// All function libraries of the cluster, with a version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Libraries {
    /// A counter that is incremented by each change of the libraries.
    pub version: u64,
    by_name: BTreeMap<String, LibraryRecord>,
    /// The names of the most recently deleted libraries, oldest first.
    #[serde(default)]
    deleted: VecDeque<String>,
}

impl Libraries {
    /// Returns the libraries, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &LibraryRecord> {
        self.by_name.values()
    }

    /// Applies a change, and returns true if the libraries changed. A refused change changes nothing.
    pub fn apply(&mut self, change: &LibraryChange) -> Result<bool, LibraryRefused> {
        let mut next = self.clone();
        next.make(change)?;
        let changed = next.by_name != self.by_name;
        next.version += u64::from(changed);
        *self = next;
        Ok(changed)
    }

    fn make(&mut self, change: &LibraryChange) -> Result<(), LibraryRefused> {
        match change {
            LibraryChange::Load { library, replace, joins } => {
                let known = self.by_name.remove(&library.name);
                let may_be_there = |known: LibraryRecord| *replace || *joins && known == *library;
                if !known.is_none_or(may_be_there) {
                    return Err(LibraryRefused::Exists(library.name.clone()));
                }
                self.add([library])
            }
            LibraryChange::Restore { libraries, policy } => {
                if *policy == RestorePolicy::Flush {
                    self.by_name.clear();
                }
                for library in libraries {
                    let same = |known| known == *library && *policy == RestorePolicy::Join;
                    let known = self.by_name.remove(&library.name);
                    if known.is_some_and(|known| *policy != RestorePolicy::Replace && !same(known)) {
                        return Err(LibraryRefused::RestoredExists(library.name.clone()));
                    }
                }
                self.add(libraries)
            }
            LibraryChange::Delete { name, joins } => match self.by_name.remove(name) {
                Some(_) => {
                    self.deleted.push_back(name.clone());
                    self.deleted.drain(..self.deleted.len().saturating_sub(DELETED_MAX));
                    Ok(())
                }
                None if *joins && self.deleted.contains(name) => Ok(()),
                None => Err(LibraryRefused::NotFound),
            },
            LibraryChange::Flush => {
                self.by_name.clear();
                self.deleted.clear();
                Ok(())
            }
        }
    }

    fn add<'a>(
        &mut self,
        libraries: impl IntoIterator<Item = &'a LibraryRecord>,
    ) -> Result<(), LibraryRefused> {
        for library in libraries {
            let taken = |name: &&String| {
                let others = self.by_name.values().flat_map(|other| &other.functions);
                others.into_iter().any(|other| other.eq_ignore_ascii_case(name))
            };
            if let Some(name) = library.functions.iter().find(taken) {
                return Err(LibraryRefused::FunctionExists(name.clone()));
            }
            self.deleted.retain(|name| *name != library.name);
            self.by_name.insert(library.name.clone(), library.clone());
        }
        let bytes: usize = self.by_name.values().map(|library| library.stored.len()).sum();
        if bytes > LIBRARIES_BYTES_MAX { Err(LibraryRefused::TooLarge) } else { Ok(()) }
    }
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(deserializer)?;
    STANDARD.decode(text).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: &str, functions: &[&str], stored: &[u8]) -> LibraryRecord {
        let functions = functions.iter().map(|&name| name.to_owned()).collect();
        LibraryRecord { name: name.to_owned(), functions, stored: stored.to_vec() }
    }

    fn load(name: &str, functions: &[&str], replace: bool) -> LibraryChange {
        LibraryChange::Load { library: library(name, functions, b"\xff code"), replace, joins: false }
    }

    fn refused(libraries: &mut Libraries, change: &LibraryChange) -> String {
        let before = libraries.clone();
        let text = libraries.apply(change).unwrap_err().to_string();
        assert_eq!(*libraries, before);
        text
    }

    #[test]
    fn names_are_unique_and_versions_count_changes() {
        let mut libraries = Libraries::default();
        assert_eq!(libraries.apply(&load("a", &["f", "g"], false)), Ok(true));
        assert_eq!(refused(&mut libraries, &load("a", &["h"], false)), "ERR Library 'a' already exists");
        assert_eq!(refused(&mut libraries, &load("b", &["G"], false)), "ERR Function G already exists");
        assert_eq!(libraries.apply(&load("a", &["h"], true)), Ok(true));
        assert_eq!(libraries.apply(&load("b", &["g"], false)), Ok(true));
        assert_eq!(libraries.version, 3);
        assert_eq!(libraries.apply(&load("b", &["g"], true)), Ok(false), "nothing changed");
        assert_eq!(refused(&mut libraries, &load("b", &["H"], true)), "ERR Function H already exists");
        let delete = delete("a", false);
        assert_eq!(libraries.apply(&delete), Ok(true));
        assert_eq!(refused(&mut libraries, &delete), "ERR Library not found");
        assert_eq!(libraries.apply(&LibraryChange::Flush), Ok(true));
        assert_eq!(libraries.apply(&LibraryChange::Flush), Ok(false));
        assert_eq!(libraries.version, 5);
    }

    fn delete(name: &str, joins: bool) -> LibraryChange {
        LibraryChange::Delete { name: name.to_owned(), joins }
    }

    #[test]
    fn a_change_repeated_on_every_master_succeeds() {
        let mut libraries = Libraries::default();
        let load = |function: &str| LibraryChange::Load {
            library: library("a", &[function], b"code"),
            replace: false,
            joins: true,
        };
        assert_eq!(libraries.apply(&load("f")), Ok(true));
        assert_eq!(libraries.apply(&load("f")), Ok(false));
        assert_eq!(refused(&mut libraries, &load("g")), "ERR Library 'a' already exists");
        assert_eq!(refused(&mut libraries, &delete("b", true)), "ERR Library not found");
        assert_eq!(libraries.apply(&delete("a", true)), Ok(true));
        assert_eq!(libraries.apply(&delete("a", true)), Ok(false));
        assert_eq!(refused(&mut libraries, &delete("a", false)), "ERR Library not found");
        assert_eq!(libraries.apply(&load("g")), Ok(true), "it is another one");
        for number in 0..DELETED_MAX {
            let name = format!("n{number}");
            let load =
                LibraryChange::Load { library: library(&name, &[], b""), replace: false, joins: false };
            libraries.apply(&load).unwrap();
            libraries.apply(&delete(&name, false)).unwrap();
        }
        assert_eq!(libraries.deleted.len(), DELETED_MAX);
        libraries.apply(&delete("a", false)).unwrap();
        assert_eq!(libraries.deleted.len(), DELETED_MAX);
        assert_eq!(refused(&mut libraries, &delete("n0", true)), "ERR Library not found", "long ago");
        libraries.apply(&LibraryChange::Flush).unwrap();
        assert_eq!(refused(&mut libraries, &delete("a", true)), "ERR Library not found");
    }

    #[test]
    fn restore_policies_append_replace_or_flush() {
        let restore = |libraries: &[LibraryRecord], policy| LibraryChange::Restore {
            libraries: libraries.to_vec(),
            policy,
        };
        let (a, b) = (library("a", &["f"], b"1"), library("b", &["g"], b"2"));
        let mut libraries = Libraries::default();
        libraries.apply(&restore(&[a.clone(), b.clone()], RestorePolicy::Append)).unwrap();
        let again = restore(&[library("new", &["h"], b"0"), b.clone()], RestorePolicy::Append);
        assert_eq!(refused(&mut libraries, &again), "ERR Library b already exists");
        let other = library("b", &["F"], b"3");
        let replace = restore(std::slice::from_ref(&other), RestorePolicy::Replace);
        assert_eq!(refused(&mut libraries, &replace), "ERR Function F already exists");
        assert_eq!(libraries.apply(&restore(&[b.clone(), a], RestorePolicy::Join)), Ok(false));
        let join = restore(std::slice::from_ref(&other), RestorePolicy::Join);
        assert_eq!(refused(&mut libraries, &join), "ERR Library b already exists");
        assert_eq!(libraries.apply(&restore(&[other], RestorePolicy::Flush)), Ok(true));
        assert_eq!(libraries.iter().count(), 1);
    }

    #[test]
    fn the_total_size_is_bounded() {
        let mut libraries = Libraries::default();
        let half = vec![0; LIBRARIES_BYTES_MAX / 2];
        let load = |name: &str, stored: &[u8]| LibraryChange::Load {
            library: library(name, &[name], stored),
            replace: true,
            joins: false,
        };
        libraries.apply(&load("a", &half)).unwrap();
        libraries.apply(&load("b", &half)).unwrap();
        assert_eq!(libraries.apply(&load("c", b"1")), Err(LibraryRefused::TooLarge));
        libraries.apply(&load("a", b"")).unwrap();
        libraries.apply(&load("c", b"1")).unwrap();
    }

    #[test]
    fn any_bytes_survive_json() {
        let change = load("a", &["f"], false);
        let json = serde_json::to_string(&change).unwrap();
        assert_eq!(serde_json::from_str::<LibraryChange>(&json).unwrap(), change);
    }
}
