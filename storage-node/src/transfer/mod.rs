//! Takes the data of slots out of a group, and puts it into another. Exports, backups and restores are made of these
//! parts.
//!
//! - `freeze` fixes a leader's state at one instant.
//! - `closed` reads such a state by keys, and `pages` as stored pairs.
//! - `tail` encodes the log entries that follow it.
//! - `load` writes pages into a group.
//! - `moves` takes slots from one running group to another.
//! - `courier` carries the messages by which groups lend each other single keys. Both reach the other leader by a `link`.

pub mod closed;
pub mod courier;
pub mod freeze;
pub mod link;
pub mod load;
pub mod moves;
pub mod pages;
pub mod survey;
pub mod tail;
