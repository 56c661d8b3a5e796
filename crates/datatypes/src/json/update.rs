//! Finds the locations that JSON.SET, JSON.MERGE and JSON.MSET write to, and performs the writes.

use super::location::{Location, Part, outermost};
use super::query::Last;
use super::{Document, Held, Json, JsonError, Path, held_bytes, merge};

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
    held: &mut Held,
) -> Result<Vec<Target>, JsonError> {
    let query = path.compile()?;
    if condition != Condition::Missing {
        let places = document.places_of(&query.steps, |_| true, held)?;
        if !places.is_empty() {
            let places = outermost(places.into_iter().flatten().collect());
            return Ok(places.into_iter().map(Target::Value).collect());
        }
    }
    if condition == Condition::Present {
        return Ok(Vec::new());
    }
    match query.split_last()? {
        (parents, Last::Name(name)) => {
            let parents = document.places_of(parents, |_| true, held)?;
            Ok(parents.into_iter().flatten().map(|parent| Target::Field(parent, name.into())).collect())
        }
        (_, Last::Index) if document.places_of(&query.steps, |_| true, held)?.is_empty() => {
            Err(JsonError::IndexOutOfRange)
        }
        (_, Last::Index) => Ok(Vec::new()),
    }
}

/// Returns the targets of a merge patch at `path` in document order, including targets nested inside others.
pub fn places(document: &Document, path: &Path<'_>, held: &mut Held) -> Result<Vec<Target>, JsonError> {
    let found = document.places_of(&path.compile()?.steps, |_| true, held)?;
    if found.is_empty() {
        return targets(document, path, Condition::None, held);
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
    held: &mut Held,
) -> Result<bool, JsonError> {
    if targets.len() > 1 {
        held.add(targets.len().saturating_mul(held_bytes(&value.to_text()?)))?;
    }
    let mut written = false;
    for target in targets {
        written |= match target {
            Target::Value(place) => match document.root.at_mut(place) {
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
            Target::Field(place, name) => add(&mut document.root, place, name, value),
        };
    }
    Ok(written)
}

fn add(root: &mut Json, place: &[Part], name: &str, value: &Json) -> bool {
    match root.at_mut(place) {
        Some(Json::Object(fields)) if !fields.contains_key(name) => {
            fields.insert(name.into(), value.clone());
            true
        }
        _ => false,
    }
}
