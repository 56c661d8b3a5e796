//! The first pass over a source: validates and counts its records, and finds what Miraft cannot import.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fmt,
    sync::Arc,
};

use anyhow::{bail, ensure};
use bytes::Bytes;
use commands::{DATABASES_MAX, Id};
use datatypes::slot_of;
use search::Catalog;

use crate::{
    Record, Records,
    action::{Action, action},
    printable,
    source::INCOMPLETE,
};

/// The findings of the first pass.
#[derive(Default)]
pub struct Survey {
    keys: u64,
    pub(crate) commands: u64,
    /// The databases that have keys in the RDB part.
    pub(crate) databases: BTreeSet<u8>,
    /// The slots of the keys that the RDB part has or that commands name.
    pub(crate) slots: HashSet<u16>,
    /// The source code of the function libraries in the RDB part.
    pub(crate) libraries: Vec<Bytes>,
    pub(crate) indexes: Option<Arc<Catalog>>,
    /// The names of the keys that commands use, in any database.
    used_keys: HashSet<Bytes>,
    /// True if a command uses keys that it does not name, as FLUSHALL does.
    uses_all_keys: bool,
    /// The number of occurrences, and the first key or argument, of each unsupported type or command.
    unsupported: BTreeMap<String, (u64, Bytes)>,
    /// The unsupported commands that may change keys of supported types.
    unknown_commands: BTreeSet<String>,
    /// The sentences about data that is left out or may be missing.
    remarks: Vec<String>,
}

impl Survey {
    pub fn of(source: &dyn Records) -> anyhow::Result<Self> {
        let mut survey = Self::default();
        source.read("checking", &mut |record| survey.add(record))?;
        Ok(survey)
    }

    /// Returns true if a command may use the key with this name.
    pub(crate) fn is_used(&self, key: &[u8]) -> bool {
        self.uses_all_keys || self.used_keys.contains(key)
    }

    /// Returns true if the source ends in the middle of a command or a transaction, which is left out.
    pub fn is_cut_off(&self) -> bool {
        self.remarks.iter().any(|remark| remark == INCOMPLETE)
    }

    /// Fails if the source has unsupported types or commands that `skip` does not name.
    pub fn check(&self, skip: &[String]) -> anyhow::Result<()> {
        if self.unsupported.keys().all(|name| skip.iter().any(|skipped| skipped.eq_ignore_ascii_case(name))) {
            return Ok(());
        }
        let is_skipped = |name: &&String| skip.iter().any(|skipped| skipped.eq_ignore_ascii_case(name));
        let unknown: Vec<&str> =
            self.unknown_commands.iter().filter(|name| !is_skipped(name)).map(String::as_str).collect();
        ensure!(
            unknown.is_empty(),
            "Miraft cannot replay {}, and the keys would be wrong without that; import a dump.rdb, which has no commands",
            unknown.join(",")
        );
        let names = self.unsupported.keys().cloned().collect::<Vec<_>>().join(",");
        bail!("Miraft does not support {names}; leave that out with --skip={names}")
    }

    fn add(&mut self, record: Record) -> anyhow::Result<()> {
        match record {
            Record::Key(key) => {
                self.keys += 1;
                self.slots.insert(slot_of(&key.name).number());
                self.databases.insert(database(key.db)?);
            }
            Record::Library(code) => self.libraries.push(code),
            Record::Indexes(catalog) => self.indexes = Some(catalog),
            Record::Unsupported { kind, key } => self.add_unsupported(kind, key),
            Record::Command { db, words } => {
                database(db)?;
                self.commands += 1;
                self.add_command(&words);
            }
            Record::Remark(remark) => self.remarks.push(remark),
        }
        Ok(())
    }

    fn add_command(&mut self, words: &[Bytes]) {
        let argv: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
        match action(&argv) {
            Action::Execute(spec) => {
                self.uses_all_keys |= spec.is_database_wide() || spec.id == Id::Sort;
                for key in spec.key_positions(&argv[1..]).map(|at| &words[1 + at]) {
                    self.slots.insert(slot_of(key).number());
                    self.used_keys.insert(key.clone());
                }
            }
            Action::ChangeLibraries | Action::Ignore => {}
            Action::Unsupported => {
                let name = printable(&words[0]).to_uppercase();
                if !commands::absent::is_of_type(&words[0].to_ascii_lowercase()) {
                    self.unknown_commands.insert(name.clone());
                }
                self.add_unsupported(name, words.get(1).cloned().unwrap_or_default());
            }
        }
    }

    fn add_unsupported(&mut self, name: String, example: Bytes) {
        self.unsupported.entry(name).or_insert((0, example)).0 += 1;
    }
}

/// Checks that Miraft has a database with this number.
pub(crate) fn database(number: u64) -> anyhow::Result<u8> {
    ensure!(
        number < DATABASES_MAX.into(),
        "it uses database {number}, and Miraft has at most 0 to {}; MOVE those keys, and save again",
        DATABASES_MAX - 1
    );
    Ok(number as u8)
}

impl fmt::Display for Survey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys, {} function libraries", self.keys, self.libraries.len())?;
        if let Some(catalog) = &self.indexes {
            write!(f, ", {} search indexes", catalog.indexes().len())?;
        }
        if self.commands > 0 {
            write!(f, ", then {} commands", self.commands)?;
        }
        for remark in &self.remarks {
            write!(f, "\n  {remark}")?;
        }
        for (name, (count, example)) in &self.unsupported {
            write!(f, "\n  unsupported: {name}, {count} times, first at \"{}\"", printable(example))?;
        }
        Ok(())
    }
}
