//! Ends a query whose time is over. The crate has no clock, so the caller says when that is.

use crate::error::Error;

/// The units of work between two looks at the clock. A unit is about the work on one posting.
const WORK_PER_LOOK: usize = 256;

/// The time that a query has left.
pub struct Budget<'a> {
    /// Gets the units of work so far.
    is_late: &'a dyn Fn(usize) -> bool,
    /// The units of work so far, and the number at which the clock is read next.
    spent: usize,
    next_look: usize,
}

impl<'a> Budget<'a> {
    pub fn new(is_late: &'a dyn Fn(usize) -> bool) -> Self {
        Self { is_late, spent: 0, next_look: WORK_PER_LOOK }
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
