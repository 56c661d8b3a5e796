//! Limits the memory that parsed JSON documents use, which can be fifty times the size of their text.

use super::JsonError;
use super::location::{Location, Part, StepRef};
use crate::memory::{self, BYTES_MAX};

/// The text length below which a value's memory is too small to be worth an estimate.
const TEXT_BYTES_MIN: usize = 4 << 10;

/// The approximate memory overhead of a JSON object in bytes, excluding its fields.
const OBJECT_BYTES: usize = 250;
const FIELD_BYTES: usize = 64;
const ELEMENT_BYTES: usize = 24;

/// The approximate number of copies of a location that exist before the write to that location is done.
const LOCATION_COPIES: usize = 4;

/// Estimates the memory, in bytes, that the JSON `text` will use once it is parsed.
pub fn parsed_bytes(text: &[u8]) -> usize {
    let mut bytes = text.len();
    let mut in_string = false;
    let mut escaped = false;
    for byte in text {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'{' => bytes += OBJECT_BYTES,
            b':' => bytes += FIELD_BYTES,
            b'[' | b',' => bytes += ELEMENT_BYTES,
            _ => {}
        }
    }
    bytes
}

/// Estimates the memory, in bytes, that a member takes besides its value. `name` is quoted, or empty in an array.
pub(super) fn member_bytes(name: &[u8]) -> usize {
    ELEMENT_BYTES + name.len() + if name.is_empty() { 0 } else { FIELD_BYTES }
}

/// Returns an error if parsing the JSON `text` would exceed the memory limit.
pub(super) fn check(text: &[u8]) -> Result<(), JsonError> {
    MemoryBudget::default().add(if text.len() < TEXT_BYTES_MIN { text.len() } else { parsed_bytes(text) })
}

/// A counter of the memory that one command uses for JSON values, which fails above its limit.
#[derive(Debug, Default)]
pub struct MemoryBudget {
    bytes: usize,
}

impl MemoryBudget {
    /// Counts bytes that are about to be allocated.
    pub fn add(&mut self, bytes: usize) -> Result<(), JsonError> {
        memory::check(bytes).map_err(|_| JsonError::TooMuchMemory)?;
        self.count(bytes)
    }

    /// Counts bytes towards the fixed limit alone.
    pub fn count(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes <= BYTES_MAX { Ok(()) } else { Err(JsonError::TooMuchMemory) }
    }

    /// Converts a borrowed traversal path into an owned location, and charges its memory.
    pub(super) fn location(&mut self, trail: &[StepRef<'_>]) -> Result<Location, JsonError> {
        let part = |step_ref: &StepRef<'_>| match step_ref {
            StepRef::Name(name) => size_of::<Part>() + name.len(),
            StepRef::Index(_) => size_of::<Part>(),
        };
        let bytes = size_of::<Location>() + trail.iter().map(part).sum::<usize>();
        self.add(LOCATION_COPIES * bytes).map_err(|_| JsonError::TooMuchWork)?;
        Ok(trail.iter().map(|step_ref| Part::from(*step_ref)).collect())
    }
}
