//! Edits a single JSON value: arithmetic, merge patches, and array operations.

use super::{Json, JsonError};

/// The arithmetic operation of JSON.NUMINCRBY or JSON.NUMMULTBY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arithmetic {
    Add,
    Multiply,
}

/// Adds or multiplies two JSON numbers. Two integers give an integer that wraps on overflow, as in RedisJSON.
/// Otherwise the result is a float, which must be finite.
pub fn arithmetic(operation: Arithmetic, left: &Json, right: &Json) -> Result<Json, JsonError> {
    if let (Json::Int(left), Json::Int(right)) = (left, right) {
        return Ok(Json::Int(match operation {
            Arithmetic::Add => left.wrapping_add(*right),
            Arithmetic::Multiply => left.wrapping_mul(*right),
        }));
    }
    let (Some(left), Some(right)) = (left.number(), right.number()) else { return Err(JsonError::NotNumber) };
    let result = match operation {
        Arithmetic::Add => left + right,
        Arithmetic::Multiply => left * right,
    };
    if result.is_finite() { Ok(Json::Float(result)) } else { Err(JsonError::NotFinite) }
}

/// Applies a JSON merge patch (RFC 7396): objects are merged field by field, null deletes a field, and any
/// other value replaces the old one.
pub fn merge(value: &mut Json, patch: Json) {
    let Json::Object(patch) = patch else {
        *value = patch;
        return;
    };
    if !value.is_object() {
        *value = Json::Object(Box::default());
    }
    let Json::Object(fields) = value else { return };
    for (name, patch) in *patch {
        if patch == Json::Null {
            fields.swap_remove(&name);
        } else {
            merge(fields.entry(name).or_insert(Json::Null), patch);
        }
    }
}

/// Inserts `added` into an array before `index`. A negative index counts from the end.
pub fn insert(items: &mut Vec<Json>, index: i64, added: &[Json]) -> Result<(), JsonError> {
    let len = items.len() as i64;
    let at = if index < 0 { len + index } else { index };
    let at = usize::try_from(at).ok().filter(|&at| at <= items.len()).ok_or(JsonError::InsertOutOfBounds)?;
    items.splice(at..at, added.iter().cloned());
    Ok(())
}

/// Removes and returns the array element at `index`, which is clamped to the array's bounds.
pub fn pop(items: &mut Vec<Json>, index: i64) -> Option<Json> {
    if items.is_empty() {
        return None;
    }
    Some(items.remove(nearest(index, items.len())))
}

/// Trims an array to the elements in the inclusive index range from `start` to `stop`.
pub fn trim(items: &mut Vec<Json>, start: i64, stop: i64) {
    let kept = kept_by_trim(items.len(), start, stop);
    items.truncate(kept.end);
    items.drain(..kept.start);
    items.shrink_to_fit();
}

/// Returns the positions that [`trim`] keeps of `len` elements.
pub(super) fn kept_by_trim(len: usize, start: i64, stop: i64) -> std::ops::Range<usize> {
    if len == 0 || usize::try_from(start).is_ok_and(|start| start >= len) {
        return 0..0;
    }
    let start = nearest(start, len);
    let stop = nearest(stop, len);
    if start > stop { 0..0 } else { start..stop + 1 }
}

/// Returns the index of the first element in `start..stop` that equals `wanted`; an integer never equals a
/// float. A `stop` of 0 means the end of the array, and a `start` past the end is clamped to the last
/// element.
pub fn first_index(items: &[Json], wanted: &Json, start: i64, stop: i64) -> Option<usize> {
    if items.is_empty() {
        return None;
    }
    let len = items.len();
    let start = nearest(start, len);
    let stop = match usize::try_from(stop) {
        Ok(0) => len,
        Ok(stop) => stop.min(len),
        Err(_) => from_end(stop, len),
    };
    items.get(start..stop)?.iter().position(|item| item == wanted).map(|at| start + at)
}

/// Returns true if JSON.CLEAR would change the value: a non-empty container or a non-zero number.
pub fn is_clearable(value: &Json) -> bool {
    match value {
        Json::Array(_) | Json::Object(_) => !value.is_empty(),
        _ => value.number().is_some_and(|number| number != 0.0),
    }
}

/// Empties an array or object, or sets a number to 0.
pub fn clear(value: &mut Json) {
    match value {
        Json::Array(items) => items.clear(),
        Json::Object(fields) => fields.clear(),
        _ => *value = Json::Int(0),
    }
}

/// Resolves a possibly negative `index` and clamps it to a non-empty array of `len` elements.
pub(super) fn nearest(index: i64, len: usize) -> usize {
    match usize::try_from(index) {
        Ok(at) => at.min(len - 1),
        Err(_) => from_end(index, len),
    }
}

fn from_end(index: i64, len: usize) -> usize {
    len.saturating_sub(usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX))
}
