//! Finds the locations that JSON.SET, JSON.MERGE and JSON.MSET write to, and performs the writes.

use super::location::{Location, Part, outermost};
use super::query::Last;
use super::{Document, Json, JsonError, MemoryBudget, Path, merge, parsed_bytes};

/// The NX or XX condition of JSON.SET.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Condition {
    #[default]
    None,
    /// The NX option: write only if the path does not exist.
    Missing,
    /// The XX option: write only if the path exists.
    Present,
}

/// A location in a document that a command writes to: an existing value or a new object field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Replaces the existing value at this location.
    Value(Location),
    /// Adds the named field to the object at this location, provided that it is an object and lacks the
    /// field.
    Field(Location, Box<str>),
}

/// Returns the targets that setting a value at `path` writes to. An empty result means that nothing is
/// written.
pub fn targets(
    document: &Document,
    path: &Path<'_>,
    condition: Condition,
    memory: &mut MemoryBudget,
) -> Result<Vec<Target>, JsonError> {
    let query = document.query(path)?;
    if condition != Condition::Missing {
        let locations = document.locations_of(&query.steps, |_| true, memory)?;
        if !locations.is_empty() {
            let locations = outermost(locations.into_iter().flatten().collect());
            return Ok(locations.into_iter().map(Target::Value).collect());
        }
    }
    if condition == Condition::Present {
        return Ok(Vec::new());
    }
    match query.split_last()? {
        (parents, Last::Name(name)) => {
            let parents = document.locations_of(parents, |_| true, memory)?;
            Ok(parents.into_iter().flatten().map(|parent| Target::Field(parent, name.into())).collect())
        }
        (_, Last::Index) if document.locations_of(&query.steps, |_| true, memory)?.is_empty() => {
            Err(JsonError::IndexOutOfRange)
        }
        (_, Last::Index) => Ok(Vec::new()),
    }
}

/// Returns the targets of a merge patch at `path` in document order, including targets nested inside others.
pub fn merge_targets(
    document: &Document,
    path: &Path<'_>,
    memory: &mut MemoryBudget,
) -> Result<Vec<Target>, JsonError> {
    let found = document.locations_of(&document.query(path)?.steps, |_| true, memory)?;
    if found.is_empty() {
        return targets(document, path, Condition::None, memory);
    }
    Ok(found.into_iter().flatten().map(Target::Value).collect())
}

/// Writes `value` to each target; if `patch` is true, merges it into existing values. Returns true if
/// anything was written.
pub fn apply(
    document: &mut Document,
    targets: &[Target],
    value: &Json,
    patch: bool,
    memory: &mut MemoryBudget,
) -> Result<bool, JsonError> {
    if targets.len() > 1 {
        memory.add(targets.len().saturating_mul(parsed_bytes(&value.to_text()?)))?;
    }
    let mut written = false;
    for target in targets {
        written |= match target {
            Target::Value(location) => match document.root.at_mut(location) {
                Some(old) if patch => {
                    merge(old, value.clone());
                    true
                }
                Some(old) => {
                    *old = value.clone();
                    true
                }
                None => false,
            },
            Target::Field(location, name) => add(&mut document.root, location, name, value),
        };
    }
    Ok(written)
}

fn add(root: &mut Json, location: &[Part], name: &str, value: &Json) -> bool {
    match root.at_mut(location) {
        Some(Json::Object(fields)) if !fields.contains_key(name) => {
            fields.insert(name.into(), value.clone());
            true
        }
        _ => false,
    }
}
