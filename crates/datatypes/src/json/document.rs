//! Parses a JSON document, queries it, and serializes it for storage.

use std::cell::RefCell;

use bytes::Bytes;

use super::focus::Focus;
use super::location::Location;
use super::query::{Query, Step};
use super::select::{Found, WorkLimit, found_max, select};
use super::{DEPTH_MAX, Json, JsonError, MemoryBudget, Path, memory};
use crate::kv::StoreError;

/// A parsed JSON document, loaded from a head record or about to be stored in one.
#[derive(Debug)]
pub struct Document {
    /// The document or, with a focus, the excerpt that one path needs. No other path may then be used.
    pub root: Json,
    pub(super) focus: Option<Focus>,
    /// The length in bytes of the stored text, which determines the work limit of path queries.
    bytes: usize,
    /// The work work limit that is left for this command's path queries and for processing their matches.
    work_limit: RefCell<WorkLimit>,
}

impl Document {
    pub fn new(root: Json) -> Self {
        Self::of(root, 0)
    }

    /// Parses the payload of a stored record, as written by [`Self::payload`].
    pub fn read(payload: &[u8]) -> Result<Self, StoreError> {
        let root = Json::read(payload).map_err(|_| StoreError::Corrupt("JSON document"))?;
        Ok(Self::of(root, payload.len()))
    }

    fn of(root: Json, bytes: usize) -> Self {
        Self { root, focus: None, bytes, work_limit: RefCell::new(WorkLimit::for_document(bytes)) }
    }

    /// Serializes the document as compact text for storage. Fails if the document is too deep or too large.
    pub fn payload(&self) -> Result<Bytes, JsonError> {
        if self.root.depth() > DEPTH_MAX {
            return Err(JsonError::TooDeep);
        }
        let text = self.root.to_text()?;
        memory::check(&text)?;
        Ok(Bytes::from(text))
    }

    /// Returns the number of leading members that [`Need::End`](super::Need) has left out of the matched array or
    /// object.
    pub fn hidden(&self) -> usize {
        self.focus.as_ref().map_or(0, Focus::hidden)
    }

    /// Returns true if the whole document is an array or object without members.
    pub fn is_empty(&self) -> bool {
        self.root.is_empty() && self.focus.as_ref().is_none_or(Focus::is_all)
    }

    /// Compiles a path into the steps that begin at `root`.
    pub(super) fn query(&self, path: &Path<'_>) -> Result<Query, JsonError> {
        let mut query = path.compile()?;
        self.focus.iter().for_each(|focus| focus.rebase(&mut query.steps));
        Ok(query)
    }

    /// Charges the work of processing one matched value, which a path may have matched many times. The charge
    /// is capped at the size of the document.
    pub fn spend(&self, work: usize) -> Result<(), JsonError> {
        self.work_limit.borrow_mut().spend(work.min(self.bytes))
    }

    /// Returns all values that `path` matches.
    pub fn values(&self, path: &Path<'_>) -> Result<Vec<&Json>, JsonError> {
        let mut values = Vec::new();
        self.select(&self.query(path)?.steps, &mut |value, _| {
            values.push(value);
            self.check_match_count(values.len())
        })?;
        Ok(values)
    }

    /// Returns the first value that `path` matches, or an error if there is no match.
    pub fn first(&self, path: &Path<'_>) -> Result<&Json, JsonError> {
        let first = self.values(path)?.first().copied();
        first.ok_or_else(|| JsonError::NoPath(path.text().to_owned()))
    }

    /// Returns the location of each value that `path` matches, with `None` for values that fail the test
    /// `wanted`.
    pub fn locations(
        &self,
        path: &Path<'_>,
        wanted: impl Fn(&Json) -> bool,
    ) -> Result<Vec<Option<Location>>, JsonError> {
        self.locations_of(&self.query(path)?.steps, wanted, &mut MemoryBudget::default())
    }

    /// Returns the locations that compiled path steps match, with `None` for values that fail the test
    /// `wanted`.
    pub(super) fn locations_of(
        &self,
        steps: &[Step],
        wanted: impl Fn(&Json) -> bool,
        memory: &mut MemoryBudget,
    ) -> Result<Vec<Option<Location>>, JsonError> {
        let mut locations = Vec::new();
        self.select(steps, &mut |value, trail| {
            locations.push(if wanted(value) { Some(memory.location(trail)?) } else { None });
            self.check_match_count(locations.len())
        })?;
        Ok(locations)
    }

    fn check_match_count(&self, found: usize) -> Result<(), JsonError> {
        if found <= found_max(self.bytes) { Ok(()) } else { Err(JsonError::TooMuchWork) }
    }

    fn select<'j>(&'j self, steps: &[Step], found: &mut Found<'_, 'j>) -> Result<(), JsonError> {
        self.work_limit
            .borrow_mut()
            .share(self.bytes, |work_limit| select(steps, &self.root, work_limit, found))
    }
}
