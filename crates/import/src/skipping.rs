//! Leaves out what `--skip` names although Miraft could store it: vector sets, their commands, and search indexes.

use commands::{Spec, doc::Group};
use datatypes::{Type, rdb};

use crate::{Record, Records, Visit};

/// The name by which `--skip` leaves search indexes out.
pub(crate) const INDEXES: &str = "search-indexes";

pub(crate) fn names(skipped: &[String], name: &str) -> bool {
    skipped.iter().any(|skipped| skipped.eq_ignore_ascii_case(name))
}

/// Returns true if a key with this DUMP payload is left out.
pub(crate) fn skips_value(skipped: &[String], payload: &[u8]) -> bool {
    names(skipped, Type::VectorSet.name()) && rdb::is_vector_set(payload)
}

/// Returns true if a command is left out, by its own name or with what it makes.
pub(crate) fn skips_command(skipped: &[String], spec: &Spec) -> bool {
    match spec.doc.group {
        Group::VectorSet => names(skipped, Type::VectorSet.name()) || names(skipped, spec.full_name),
        Group::Search => names(skipped, INDEXES),
        _ => false,
    }
}

/// The records of a source, without the skipped ones.
pub struct Without<R> {
    pub source: R,
    pub skipped: Vec<String>,
}

impl<R: Records> Records for Without<R> {
    fn name(&self) -> &str {
        self.source.name()
    }

    fn read(&self, activity: &'static str, visit: &mut Visit<'_>) -> anyhow::Result<()> {
        self.source.read(activity, &mut |record| {
            let is_skipped = match &record {
                Record::Key(key) => skips_value(&self.skipped, &key.payload),
                Record::Command { words, .. } => {
                    commands::lookup(&words[0]).is_some_and(|spec| skips_command(&self.skipped, spec))
                }
                Record::Indexes(_) => names(&self.skipped, INDEXES),
                _ => false,
            };
            if is_skipped { Ok(()) } else { visit(record) }
        })
    }
}
