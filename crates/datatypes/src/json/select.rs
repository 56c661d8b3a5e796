//! Evaluates a compiled JSONPath against a document.
//!
//! Matches are reported in document order, with the selectors of each step applied left to right. A value
//! that is reached in several ways is reported several times. The work is counted and limited by the size of
//! the document, so no path costs more than a few passes over the document.

use super::filter;
use super::location::StepRef;
use super::query::{Selector, Step};
use super::{Json, JsonError};

/// The work units that one path may use regardless of the size of the document.
const WORK_MIN: u64 = 1_000_000;
/// The additional work units that one path may use for each byte of the document.
const WORK_PER_BYTE: u64 = 16;

/// The number of bytes of text that can be compared or hashed for one work unit, the cost of visiting one
/// value.
const TEXT_BYTES_PER_WORK: usize = 64;

/// The number of matches that one path may return for any document. Each byte of the document allows one
/// more.
const FOUND_MIN: usize = 100_000;

/// Returns the maximum number of matches, including duplicates, of one path in a document of `bytes` bytes.
pub(super) fn found_max(bytes: usize) -> usize {
    FOUND_MIN + bytes
}

/// The work limit of all paths in one command, as a multiple of the limit of one path.
const PATHS_MAX: u64 = 32;

/// The number of state visits that a command's regular expressions may make, which takes a few seconds.
const STATES_MAX: u64 = 1_000_000_000;

/// The work units and regular expression state visits that a command may still use.
#[derive(Debug)]
pub(super) struct WorkLimit {
    work: u64,
    states: u64,
}

/// Returns the work limit of one path in a document of `bytes` bytes.
fn work_max(bytes: usize) -> u64 {
    WORK_MIN + WORK_PER_BYTE * bytes as u64
}

impl WorkLimit {
    /// Creates the work limit that all paths of one command share on a document of `bytes` bytes.
    pub fn for_document(bytes: usize) -> Self {
        Self { work: PATHS_MAX * work_max(bytes), states: STATES_MAX }
    }

    /// Runs `work` with one path's share of the work limit for a document of `bytes` bytes, and deducts what it
    /// used.
    pub fn share<T>(
        &mut self,
        bytes: usize,
        work: impl FnOnce(&mut Self) -> Result<T, JsonError>,
    ) -> Result<T, JsonError> {
        let share = work_max(bytes).min(self.work);
        let mut left = Self { work: share, states: self.states };
        let result = work(&mut left);
        self.work -= share - left.work;
        self.states = left.states;
        result
    }

    pub fn spend(&mut self, work: usize) -> Result<(), JsonError> {
        self.work = self.work.checked_sub(work as u64).ok_or(JsonError::TooMuchWork)?;
        Ok(())
    }

    pub fn spend_on_states(&mut self, states: usize) -> Result<(), JsonError> {
        self.states = self.states.checked_sub(states as u64).ok_or(JsonError::TooMuchWork)?;
        Ok(())
    }

    /// Charges the work of visiting one value and processing `bytes` bytes of text.
    pub fn spend_on_text(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.spend(1 + bytes / TEXT_BYTES_PER_WORK)
    }
}

/// The callback of a query, called with each matched value and the steps from the root to that value.
pub(super) type Found<'s, 'j> = dyn FnMut(&'j Json, &[StepRef<'j>]) -> Result<(), JsonError> + 's;

/// Calls `found` for every value that `steps` match, starting from the root of a document.
pub(super) fn select<'j>(
    steps: &[Step],
    root: &'j Json,
    work_limit: &mut WorkLimit,
    found: &mut Found<'_, 'j>,
) -> Result<(), JsonError> {
    Evaluation { root, work_limit, trail: Vec::new(), found }.evaluate(steps, root)
}

/// Returns the values that `steps` match, starting from the value `start` inside the document `root`.
pub(super) fn values_from<'j>(
    steps: &[Step],
    start: &'j Json,
    root: &'j Json,
    work_limit: &mut WorkLimit,
) -> Result<Vec<&'j Json>, JsonError> {
    let mut values = Vec::new();
    let mut found = |value, _: &[StepRef<'j>]| {
        values.push(value);
        Ok(())
    };
    Evaluation { root, work_limit, trail: Vec::new(), found: &mut found }.evaluate(steps, start)?;
    Ok(values)
}

struct Evaluation<'w, 's, 'j> {
    root: &'j Json,
    work_limit: &'w mut WorkLimit,
    trail: Vec<StepRef<'j>>,
    found: &'w mut Found<'s, 'j>,
}

impl<'j> Evaluation<'_, '_, 'j> {
    fn evaluate(&mut self, steps: &[Step], value: &'j Json) -> Result<(), JsonError> {
        self.work_limit.spend(1)?;
        let Some((step, rest)) = steps.split_first() else { return (self.found)(value, &self.trail) };
        if step.descend { self.descend(step, rest, value) } else { self.apply(step, rest, value) }
    }

    fn descend(&mut self, step: &Step, rest: &[Step], value: &'j Json) -> Result<(), JsonError> {
        self.work_limit.spend(1)?;
        self.apply(step, rest, value)?;
        for_each(value, &mut |step_ref, child| {
            self.trail.push(step_ref);
            self.descend(step, rest, child)?;
            self.trail.pop();
            Ok(())
        })
    }

    fn apply(&mut self, step: &Step, rest: &[Step], value: &'j Json) -> Result<(), JsonError> {
        match (&step.select, value) {
            (Selector::All, _) => for_each(value, &mut |step_ref, child| self.enter(rest, step_ref, child)),
            (Selector::Names(names), Json::Object(fields)) => names.iter().try_for_each(|name| {
                self.work_limit.spend_on_text(name.len())?;
                match fields.get_key_value(name) {
                    Some((name, child)) => self.enter(rest, StepRef::Name(name), child),
                    None => Ok(()),
                }
            }),
            (Selector::Indices(indices), Json::Array(items)) => indices.iter().try_for_each(|&index| {
                self.work_limit.spend(1)?;
                let at = from_start(index, items.len());
                items.get(at).map_or(Ok(()), |child| self.enter(rest, StepRef::Index(at), child))
            }),
            (Selector::Range { start, end, step }, Json::Array(items)) => {
                let start = start.map_or(0, |start| from_start(start, items.len()));
                let end = end.map_or(items.len(), |end| from_start(end, items.len()));
                (start..end)
                    .step_by(*step)
                    .try_for_each(|at| self.enter(rest, StepRef::Index(at), &items[at]))
            }
            (Selector::Filter(condition), _) => for_each(value, &mut |step_ref, child| {
                if filter::holds(condition, child, self.root, self.work_limit)? {
                    self.enter(rest, step_ref, child)?;
                }
                Ok(())
            }),
            _ => Ok(()),
        }
    }

    fn enter(&mut self, rest: &[Step], step_ref: StepRef<'j>, child: &'j Json) -> Result<(), JsonError> {
        self.trail.push(step_ref);
        self.evaluate(rest, child)?;
        self.trail.pop();
        Ok(())
    }
}

/// Visits each element of an array or each field of an object. Does nothing for a scalar.
fn for_each<'j>(
    value: &'j Json,
    visit: &mut dyn FnMut(StepRef<'j>, &'j Json) -> Result<(), JsonError>,
) -> Result<(), JsonError> {
    match value {
        Json::Array(items) => {
            items.iter().enumerate().try_for_each(|(at, child)| visit(StepRef::Index(at), child))
        }
        Json::Object(fields) => fields.iter().try_for_each(|(name, child)| visit(StepRef::Name(name), child)),
        _ => Ok(()),
    }
}

/// Resolves a possibly negative array index and clamps it to `0..=len`.
pub(super) fn from_start(index: i64, len: usize) -> usize {
    match usize::try_from(index) {
        Ok(at) => at.min(len),
        Err(_) => len.saturating_sub(usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX)),
    }
}
