//! The head records that a home has of a whole borrowed group. A guessed one is charged only once it is used (ADR 91).

use std::collections::HashMap;

use bytes::Bytes;
use proto::v1::LoanRange;

/// The memory that an entry takes without its name and its record.
pub const HEAD_BYTES: usize = 160;
/// The length up to which a head record travels whole although its outline would suffice.
pub const SHORT_BYTES: usize = 128;
/// The number of guesses that each miss and each used guess allows, and the most that are saved up.
const CREDIT_PER_MISS: usize = 32;
const CREDIT_PER_HIT: usize = 4;
const CREDIT_MAX: usize = 4096;

/// The part of a head record that a command needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    Outline,
    Whole,
}

/// Returns the range that asks for one head record, or for its outline beyond `head_bytes_max`.
pub fn head_range(name: &[u8], head_bytes_max: u32) -> LoanRange {
    let to = Bytes::from([name, &[0]].concat());
    LoanRange { from: to.slice(..name.len()), to, head_bytes_max, ..LoanRange::default() }
}

struct Entry {
    record: Option<Bytes>,
    detail: Detail,
    is_charged: bool,
}

impl Entry {
    fn len(&self) -> usize {
        self.record.as_ref().map_or(0, Bytes::len)
    }
}

/// The head records of one loan, with those of absent keys. They are copies, so that they keep no message in memory.
#[derive(Default)]
pub(super) struct Heads {
    entries: HashMap<Box<[u8]>, Entry>,
    /// The number of records that have been charged, and the memory of the others.
    pub charged: usize,
    pub unused_bytes: usize,
    /// The number of keys that may be guessed.
    credit: usize,
}

impl Heads {
    /// Returns a record with at least this detail, or `None` if it has not arrived.
    pub fn get(&self, name: &[u8], detail: Detail) -> Option<Option<Bytes>> {
        self.entries.get(name).filter(|entry| entry.detail >= detail).map(|entry| entry.record.clone())
    }

    /// Returns true if a command has needed a record, and it has at least this detail.
    pub fn is_used(&self, name: &[u8], detail: Detail) -> bool {
        self.entries.get(name).is_some_and(|entry| entry.is_charged && entry.detail >= detail)
    }

    /// Adds a record. Returns the bytes to charge for it, unless it `is_guess`.
    pub fn add(
        &mut self,
        name: &[u8],
        record: Option<&[u8]>,
        detail: Detail,
        is_guess: bool,
    ) -> Option<usize> {
        let entry = Entry { record: record.map(Bytes::copy_from_slice), detail, is_charged: !is_guess };
        let bytes = name.len() + entry.len();
        if let Some(outline) = self.entries.insert(name.into(), entry).filter(|it| !it.is_charged) {
            self.unused_bytes -= HEAD_BYTES + name.len() + outline.len();
        }
        if is_guess {
            self.unused_bytes += HEAD_BYTES + bytes;
            return None;
        }
        self.charged += 1;
        Some(bytes)
    }

    /// Returns the bytes to charge if a guessed record is used for the first time. A long one is not used by its outline.
    pub fn note_use(&mut self, name: &[u8], detail: Detail) -> Option<usize> {
        let entry = self.entries.get_mut(name).filter(|entry| !entry.is_charged)?;
        if detail == Detail::Outline && entry.len() > SHORT_BYTES {
            return None;
        }
        let bytes = name.len() + entry.len();
        entry.is_charged = true;
        self.charged += 1;
        self.unused_bytes -= HEAD_BYTES + bytes;
        self.credit += CREDIT_PER_HIT;
        Some(bytes)
    }

    /// Counts a miss, and returns the number of keys that its read request may guess.
    pub fn take_credit(&mut self) -> usize {
        CREDIT_MAX.min(std::mem::take(&mut self.credit) + CREDIT_PER_MISS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guess_is_charged_once_and_only_if_its_value_is_used() {
        let mut heads = Heads::default();
        assert_eq!(heads.add(b"k", Some(&[0; 9][..]), Detail::Outline, true), None);
        assert_eq!(heads.get(b"k", Detail::Whole), None);
        assert_eq!(heads.add(b"k", Some(&[0; 999][..]), Detail::Whole, true), None);
        let charges =
            [Detail::Outline, Detail::Whole, Detail::Whole].map(|detail| heads.note_use(b"k", detail));
        assert_eq!(charges, [None, Some(1000), None]);
        assert_eq!((heads.charged, heads.unused_bytes), (1, 0));
    }
}
