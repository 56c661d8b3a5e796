//! Stores sorted sets: members ordered by score, and by their bytes where scores are equal.
//!
//! ```text
//! small   payload of the head record: elements in order, each with its score as value
//! large   payload of the head record := id:u64be  len:u64be  next page:u48be
//! indexed payload of the head record := id:u64be  len:u64be  state of the index
//!         element        … position member            →  score         as in any collection
//!         index entry    … order(score):u64be member  →  nothing, or 80 if the score is -0
//!         conversion     … FFFFFFFF 03                →  next page:u48be  next position:u32be
//! score  := f64be
//! order  := the bits of the score, all inverted if it is negative, else only the sign bit
//! ```
//!
//! A large set has two [trees](crate::layout::tree) with the same members and scores. Lookups by member (ZSCORE, ZSCAN,
//! ZRANDMEMBER) read one, and queries by order (ZRANGE, ZRANK, ZCOUNT) the other.
//!
//! Formats before 10 have the indexed form instead, with a [`super::rank_index`]. Each write to such a set converts a slice.
//!
//! A range is a pair of [`Boundary`]s. The ranks of its ends are looked up in the index only if the command
//! needs them or reads the range in reverse.

mod boundary;
mod edit;
mod paged;
mod read;
mod score;
#[cfg(test)]
mod tests;

pub use boundary::Boundary;
pub use edit::SortedEdit;
pub use read::{SortedSet, VisitAll, VisitScored, collect};
pub use score::decode as decode_score;

use std::{borrow::Cow, ops::Range};

use bytes::Bytes;

/// A sorted set member with its score.
#[derive(Debug, Clone, PartialEq)]
pub struct Scored {
    pub member: Bytes,
    pub score: f64,
}

impl Scored {
    /// Compares two elements in sorted set order: by score, then by member bytes.
    pub fn compare(&self, other: &Self) -> std::cmp::Ordering {
        score::order(self.score).cmp(&score::order(other.score)).then_with(|| self.member.cmp(&other.member))
    }
}

/// Consecutive elements of a sorted set that are about to be removed.
#[derive(Debug, Clone)]
pub enum Run<'a> {
    Listed(Cow<'a, [Scored]>),
    /// The ranks of all elements, or of so many that they are in most of the set's pages.
    Ranks(Range<u64>),
}

impl Run<'_> {
    pub fn len(&self) -> u64 {
        match self {
            Self::Listed(elements) => elements.len() as u64,
            Self::Ranks(ranks) => ranks.end - ranks.start,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Returns the weight of an index entry, which is always 1 because each entry is one member.
fn weigh(_: &[u8]) -> Option<u64> {
    Some(1)
}

/// Returns the value of a member's index entry: one marker byte if the score is -0, otherwise empty.
fn index_value(score: f64) -> &'static [u8] {
    if score == 0.0 && score.is_sign_negative() { &[0x80] } else { &[] }
}
