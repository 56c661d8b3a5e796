//! Ends a query whose time is over, or whose result is too large. The crate has no clock, so the caller says when that is.

use crate::error::{Error, check_limit};

/// The units of work between two looks at the clock. A unit is about the work on one posting.
const WORK_PER_LOOK: usize = 256;
/// The bytes whose reading or copying counts as one unit of work.
pub(crate) const BYTES_PER_WORK: usize = 256;

/// The time and the memory that a query has left.
pub struct Allowance<'a> {
    /// Gets the units of work so far.
    is_late: &'a dyn Fn(usize) -> bool,
    /// The units of work so far, and the number at which the clock is read next.
    spent: usize,
    next_look: usize,
    bytes_max: usize,
}

impl<'a> Allowance<'a> {
    pub fn new(is_late: &'a dyn Fn(usize) -> bool) -> Self {
        Self { is_late, spent: 0, next_look: WORK_PER_LOOK, bytes_max: usize::MAX }
    }

    /// Limits the bytes of rows, for a thread that has no memory quota.
    pub fn within(self, bytes_max: usize) -> Self {
        Self { bytes_max: bytes_max.min(datatypes::memory::BYTES_MAX), ..self }
    }

    /// Fails unless rows of so many bytes can be encoded. They may share memory, so the quota alone would notice that too late.
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), Error> {
        check_limit(bytes, self.bytes_max, "bytes of rows in a proxy: narrow the query")?;
        Ok(datatypes::memory::check(bytes)?)
    }

    /// Adds the bytes of one more row to the `sum` of a result.
    pub(crate) fn hold(&mut self, sum: &mut usize, bytes: usize) -> Result<(), Error> {
        *sum += bytes;
        self.spend(bytes / BYTES_PER_WORK)?;
        self.check_room(*sum)
    }

    /// Returns the units of work so far.
    pub fn spent(&self) -> usize {
        self.spent
    }

    #[inline]
    pub(crate) fn spend(&mut self, work: usize) -> Result<(), Error> {
        self.spent += work;
        if self.spent >= self.next_look {
            if (self.is_late)(self.spent) {
                return Err(Error::Timeout);
            }
            self.next_look = self.spent + WORK_PER_LOOK;
        }
        Ok(())
    }
}
