//! The handlers of the sorted-set commands; [`datatypes::collection::sorted`] defines the storage layout.
//!
//! A small sorted set is stored in its key's record. A large one has a tree by member, and one by
//! score with counts, so ranks and ranges take logarithmic time from either end.

mod add;
mod algebra;
mod operands;
mod pop;
mod query;
mod random;
mod range;
mod read;
mod remove;
mod scan;
mod span;

pub use crate::error::SortedSetError;
pub use add::{zadd, zincrby};
pub use algebra::*;
pub use pop::*;
pub use random::*;
pub use range::*;
pub use read::*;
pub use remove::*;
pub use scan::*;

pub(super) use add::{AddOptions, add};
pub(super) use span::ScoreRange;

use datatypes::number::parse_f64;
use datatypes::{Event, Keyspace, ReadView, Record, Scored, SortedEdit, SortedSet, Type, WriteView};
use resp::{Aggregate, Protocol, Reply};

use super::{Outcome, count, items::Items, keyspace, reader, remove};
use crate::{CommandError, Cx};

/// Returns the sorted set at `key`, or an empty one if the key is missing.
pub(super) fn sorted_set(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<SortedSet, CommandError> {
    sorted_set_of(reader(kv, cx).lookup(key)?, key, cx)
}

/// Returns the sorted set at `key` for a write command, without counting the lookup as a read access.
fn sorted_set_to_change(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<SortedSet, CommandError> {
    sorted_set_of(reader(kv, cx).peek(key)?, key, cx)
}

/// Returns true if the sorted set at `key` has members with different scores.
pub(crate) fn has_several_scores(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<bool, CommandError> {
    let set = sorted_set_to_change(kv, key, cx)?;
    Ok(span::outer_scores(kv, &set)?.is_some_and(|(lowest, highest)| lowest != highest))
}

fn sorted_set_of(record: Option<Record>, key: &[u8], cx: &Cx) -> Result<SortedSet, CommandError> {
    match record {
        None => Ok(SortedSet::default()),
        Some(record) if record.kind != Type::SortedSet => Err(CommandError::WrongType),
        Some(record) => Ok(SortedSet::of(&record, cx.db, key)?),
    }
}

/// Opens the sorted set at `key` for writing, or a new one if the key is missing.
fn edit<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    key: &[u8],
    cx: &Cx,
) -> Result<SortedEdit<'a, 'kv>, CommandError> {
    let entry = keyspace.entry(key)?;
    if entry.live().is_some_and(|record| record.kind != Type::SortedSet) {
        return Err(CommandError::WrongType);
    }
    Ok(keyspace.edit_sorted(entry, cx.limits.sorted_set)?)
}

/// Replaces the value at `key` with a sorted set of the distinct `elements` and returns their number. An
/// empty result deletes the key. `name` is the keyspace event to emit.
pub(super) fn store(
    kv: &mut dyn WriteView,
    key: &[u8],
    elements: &[Scored],
    name: &'static str,
    cx: &Cx,
) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(key)?;
    if elements.is_empty() {
        remove(&mut keyspace, key, entry);
        return Ok(count(0));
    }
    keyspace.notify_overwritten(cx.db, key, entry.kind(), Type::SortedSet);
    let limits = cx.limits.sorted_set;
    let mut set = keyspace.create_sorted(entry, limits, None);
    if !set.fill(elements.iter().map(|element| (element.score, &element.member[..])))? {
        set.admit(elements.iter().map(|element| element.member.len()).max().unwrap_or(0))?;
        for element in elements {
            set.replace(&element.member, None, element.score)?;
        }
    }
    set.save();
    keyspace.notify(key, Event::sorted_set(name));
    Ok(count(elements.len()))
}

fn score_arg(text: &[u8]) -> Result<f64, CommandError> {
    parse_f64(text).ok_or(CommandError::NotFloat)
}

/// Builds the array reply for sorted-set elements. With scores, RESP2 gets a flat array and RESP3 gets
/// member-score pairs.
fn listed(elements: Vec<Scored>, with_scores: bool, cx: &Cx) -> Reply {
    let mut listing = Listing::new(with_scores, cx);
    elements.iter().for_each(|element| listing.push(&element.member, element.score));
    listing.into_reply()
}

/// A builder for an array reply of sorted-set members, with or without their scores.
struct Listing {
    items: Items,
    /// The protocol in which the scores are shown; `None` without scores.
    scores: Option<Protocol>,
}

impl Listing {
    fn new(with_scores: bool, cx: &Cx) -> Self {
        Self { items: Items::new(cx), scores: with_scores.then_some(cx.protocol) }
    }

    fn push(&mut self, member: &[u8], score: f64) {
        match self.scores {
            None => self.items.push_string(member),
            Some(Protocol::Resp2) => {
                self.items.push_string(member);
                self.items.push_double(score);
            }
            Some(Protocol::Resp3) => {
                self.items.push(Reply::Array(vec![Reply::bulk(member), Reply::Double(score)]))
            }
        }
    }

    fn into_reply(self) -> Reply {
        self.items.into_reply(Aggregate::Array)
    }
}

fn pairs(elements: Vec<Scored>) -> Vec<Reply> {
    elements.into_iter().map(|element| Reply::Array(pair(element).into())).collect()
}

fn pair(element: Scored) -> [Reply; 2] {
    [Reply::Bulk(element.member), Reply::Double(element.score)]
}
