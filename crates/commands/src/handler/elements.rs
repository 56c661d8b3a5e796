//! The removal, scanning and random sampling that hashes, sets and sorted sets share.
//!
//! HSCAN, SSCAN and ZSCAN keep no state. The cursor is the position of the next element, and an element's
//! position depends only on its name. So an element that exists during the entire iteration is returned, even
//! if other elements change or the collection becomes large or is renamed. A small collection is returned in
//! one step.

use datatypes::{
    Edit, Element, Elements, Event, Keyspace, Random, ReadView, SortedEdit, StoreError, Type, Wanted,
};
use resp::Reply;

use super::Outcome;
use super::keyspace::scan::Options;
use crate::args::{cursor, is};
use crate::{Args, CommandError, Cx};

/// The maximum number of random elements returned for a negative count, which allows repeats. Redis has no
/// limit and can run out of memory.
pub const REPEATED_MAX: usize = 1 << 20;

/// A hash, set or sorted set that is open for writing and whose elements can be removed by name.
pub trait RemoveByName {
    /// Removes the element `name` and returns true if it existed.
    fn remove_element(&mut self, name: &[u8]) -> Result<bool, StoreError>;

    /// Writes the changed collection to the store.
    fn finish(self);
}

impl RemoveByName for Edit<'_, '_> {
    fn remove_element(&mut self, name: &[u8]) -> Result<bool, StoreError> {
        self.remove(name)
    }

    fn finish(self) {
        self.save();
    }
}

impl RemoveByName for SortedEdit<'_, '_> {
    fn remove_element(&mut self, name: &[u8]) -> Result<bool, StoreError> {
        self.remove(name)
    }

    fn finish(self) {
        self.save();
    }
}

/// Removes the elements `names` from a collection, saves it, and returns how many of them existed.
pub fn remove_all(mut collection: impl RemoveByName, names: &[&[u8]]) -> Result<usize, StoreError> {
    let mut removed = 0;
    for name in names {
        removed += usize::from(collection.remove_element(name)?);
    }
    collection.finish();
    Ok(removed)
}

/// Returns the reply of SREM or ZREM, and emits the keyspace `event` if any element was removed.
pub fn removal_reply(keyspace: &mut Keyspace<'_>, key: &[u8], removed: usize, event: Event) -> Outcome {
    if removed > 0 {
        keyspace.notify_removed(key, event)?;
    }
    Ok(super::count(removed))
}

/// Parses `key count [word]` of HRANDFIELD or ZRANDMEMBER; returns the count, and true if the option `word`
/// was given.
pub fn random_count(args: &Args<'_>, word: &str) -> Result<(i64, bool), CommandError> {
    let count = args.int(1)?;
    if count == i64::MIN {
        return Err(CommandError::NotBetween(-i64::MAX, i64::MAX));
    }
    match args.from(2) {
        [] => Ok((count, false)),
        [other] if !is(other, word) => Err(CommandError::Syntax),
        [_] if count.unsigned_abs() > (i64::MAX / 2).unsigned_abs() => Err(CommandError::OutOfRange),
        [_] => Ok((count, true)),
        _ => Err(CommandError::Syntax),
    }
}

/// Returns up to `count` distinct random elements or, for a negative count, exactly `-count` elements that
/// may repeat.
pub fn choose(
    kv: &mut dyn ReadView,
    elements: &Elements,
    count: i64,
    wanted: Wanted,
    cx: &Cx,
) -> Result<Vec<Element>, CommandError> {
    let mut random = Random::new(cx.seed);
    let limit = usize::try_from(count.unsigned_abs()).map_err(|_| CommandError::OutOfRange)?;
    let chosen = match count {
        0.. => elements.sample(kv, limit, wanted, &mut random)?,
        _ if limit > REPEATED_MAX && !elements.is_empty()? => return Err(CommandError::OutOfRange),
        _ => elements.pick_many(kv, limit, wanted, &mut random)?,
    };
    // Repeated elements share their bytes, but a reply copies them.
    let reply_bytes = |element: &Element| 2 * size_of::<resp::Reply>() + element.name.len();
    datatypes::memory::check(chosen.iter().map(reply_bytes).sum())?;
    Ok(chosen)
}

/// The result of one HSCAN, SSCAN or ZSCAN step.
#[derive(Default)]
pub struct Page {
    /// The cursor for the next step; 0 when the iteration is complete.
    pub next: u32,
    /// The elements of this step that match the MATCH pattern.
    pub found: Vec<Element>,
    /// True if NOVALUES or NOSCORES was given, so only the names of elements are returned.
    pub names_only: bool,
}

/// Runs one scan step over a collection. The arguments after the key are `cursor [MATCH pattern] [COUNT n]`
/// and, for a hash, `[NOVALUES]`.
pub fn page(
    kv: &mut dyn ReadView,
    args: &Args<'_>,
    collection: Type,
    open: impl FnOnce(&mut dyn ReadView) -> Result<Elements, CommandError>,
) -> Result<Page, CommandError> {
    let cursor = cursor(args.at(1)?)?;
    let elements = open(kv)?;
    if matches!(elements, Elements::None) {
        return Ok(Page::default());
    }
    let options = Options::of_elements(args.from(2), collection)?;
    let mut page = elements.page(kv, cursor, options.count)?;
    page.elements.retain(|element| options.matches(&element.name));
    Ok(Page { next: page.next.unwrap_or(0), found: page.elements, names_only: options.names_only })
}

pub fn page_reply(next: u32, found: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::bulk(itoa::Buffer::new().format(next)), Reply::Array(found)])
}
