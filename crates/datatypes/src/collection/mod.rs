//! Implements hashes, sets and sorted sets as collections of named elements.
//!
//! [`crate::layout`] defines the stored bytes. This module reads and edits a collection in either encoding, and
//! converts a small collection to a large one.

mod algebra;
mod bulk;
mod edit;
mod elements;
mod limits;
mod pick;
pub mod rank_index;
pub mod sorted;
#[cfg(test)]
mod tests;

pub use algebra::{Combination, Member, Operation};
pub use edit::Edit;
pub use elements::{Element, Elements, Field, Page, VisitElement};
pub use limits::ListpackLimits;
pub use pick::Wanted;
