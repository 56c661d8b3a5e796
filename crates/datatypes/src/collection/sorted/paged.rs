//! Keeps the two trees of a sorted set in step, and converts a set that has a rank index in slices.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use topology::Feature;

use super::{Boundary, Scored, score};
use crate::kv::{Kv, KvMut, StoreError};
use crate::layout::tree::{Change, Edit, Key, NUMBER_BYTES, Pages, Start, Tree};
use crate::layout::{Large, member_key, position};
use crate::record::corrupt;

/// The members, and the bytes of members, that one write converts.
const SLICE_MEMBERS: usize = if cfg!(test) { 8 } else { 256 };
const SLICE_BYTES: usize = 256 << 10;

fn order_key(member: &[u8], score: f64) -> Key<'_> {
    Key { number: u64::from_be_bytes(score::order(score)), name: member }
}

/// Returns the value of a member in [`Tree::Order`], whose key does not tell -0 from 0.
fn mark(score: f64) -> [u8; 1] {
    [u8::from(score::encode(score) == score::encode(-0.0))]
}

/// Fills empty trees with these elements. Returns false, and changes nothing, if a member occurs twice.
pub(super) fn fill<'e>(
    pages: &mut Pages,
    kv: &mut dyn Kv,
    elements: impl ExactSizeIterator<Item = (f64, &'e [u8])> + Clone,
) -> Result<bool, StoreError> {
    crate::memory::check_for::<(Key<'_>, f64)>(elements.len())?;
    let mut sorted = Vec::from_iter(elements.clone().map(|(score, member)| (member_key(member), score)));
    sorted.sort_unstable_by_key(|(key, _)| *key);
    if sorted.array_windows().any(|[a, b]| a.0 == b.0) {
        return Ok(false);
    }
    pages.fill(kv, Tree::Members, sorted.iter().map(|&(key, score)| (key, score::encode(score))))?;
    // The elements mostly come in this order already.
    sorted.clear();
    sorted.extend(elements.map(|(score, member)| (order_key(member, score), score)));
    sorted.sort_unstable_by_key(|(key, _)| *key);
    pages.fill(kv, Tree::Order, sorted.iter().map(|&(key, score)| (key, mark(score))))?;
    Ok(true)
}

/// Changes the score of a member from `old` to `new`, where `None` means that it is not in the set.
pub(super) fn set(
    pages: &mut Pages,
    kv: &mut dyn Kv,
    member: &[u8],
    old: Option<f64>,
    new: Option<f64>,
) -> Result<(), StoreError> {
    let encoded = new.map(score::encode);
    pages.apply(
        kv,
        Tree::Members,
        Edit::Changes(&[(member_key(member), encoded.as_ref().map(|it| &it[..]))]),
    )?;
    let mark = new.map_or([0], mark);
    let removal: Option<Change<'_>> = old.map(|score| (order_key(member, score), None));
    match (removal, new.map(|score| (order_key(member, score), Some(&mark[..])))) {
        (Some(old), Some(new)) if old.0 != new.0 => {
            pages.apply(kv, Tree::Order, Edit::Changes(&[old.min(new), old.max(new)]))
        }
        (old, new) => pages.apply(kv, Tree::Order, Edit::Changes(new.or(old).as_slice())),
    }
}

/// Removes existing elements, which are in the set's order.
pub(super) fn remove_run(pages: &mut Pages, kv: &mut dyn Kv, run: &[Scored]) -> Result<(), StoreError> {
    crate::memory::check_for::<Change<'_>>(run.len())?;
    let mut changes: Vec<Change<'_>> = run.iter().map(|it| (order_key(&it.member, it.score), None)).collect();
    pages.apply(kv, Tree::Order, Edit::Changes(&changes))?;
    changes.iter_mut().for_each(|(key, _)| *key = member_key(key.name));
    changes.sort_unstable_by_key(|(key, _)| *key);
    pages.apply(kv, Tree::Members, Edit::Changes(&changes))
}

/// Removes the elements with these ranks in one pass over the pages, without listing them.
pub(super) fn sweep(pages: &mut Pages, kv: &mut dyn Kv, ranks: Range<u64>) -> Result<(), StoreError> {
    let mut before = |rank| {
        let mut found = Boundary::end();
        let scanned = pages.scan(kv, Tree::Order, Start::Rank(rank), &mut |key, _| {
            found = Boundary::of_key(&[&key.number.to_be_bytes(), key.name].concat());
            ControlFlow::Break(())
        });
        scanned.map(|()| found)
    };
    let from = before(ranks.start)?;
    let to = before(ranks.end)?;
    let keys = from.tree_key()..to.tree_key();
    let is_deleted = |member: Key<'_>, score: &[u8]| {
        score::decode(score).is_ok_and(|score| keys.contains(&order_key(member.name, score)))
    };
    pages.apply(kv, Tree::Order, Edit::DeleteRanks(ranks.start, ranks.end))?;
    pages.apply(kv, Tree::Members, Edit::DeleteIf(&is_deleted))
}

/// The pages that are being built for a set with a rank index. They have exactly the members before a position.
pub(super) struct Conversion {
    pub pages: Pages,
    /// The first position that is not converted. No member has `u32::MAX`.
    next: u32,
}

impl Conversion {
    /// Returns the conversion of a set, if it has begun.
    pub fn stored(kv: &mut dyn Kv, large: &Large) -> Result<Option<Self>, StoreError> {
        let Some(stored) = kv.get(&Pages::prefix(large.parts()))? else { return Ok(None) };
        let (state, next) = stored.split_first_chunk::<NUMBER_BYTES>().ok_or_else(corrupt)?;
        let next = u32::from_be_bytes(next.try_into().map_err(|_| corrupt())?);
        Ok(Some(Self { pages: Pages::open(large.parts(), state), next }))
    }

    /// Converts the next slice of a set, without writing it yet. Returns `None` while the store's format has no pages.
    pub fn advance(kv: &mut dyn KvMut, large: &Large) -> Result<Option<Self>, StoreError> {
        let Self { mut pages, next: from } = match Self::stored(kv, large)? {
            Some(begun) => begun,
            None if kv.format().allows(Feature::SortedPages) => {
                Self { pages: Pages::new(large.parts()), next: 0 }
            }
            None => return Ok(None),
        };
        let mut slice = Vec::new();
        let mut bytes = 0;
        let mut last = from;
        let mut next = u32::MAX;
        large.scan(kv, from, &mut |position, member, value| {
            if position != last && (slice.len() >= SLICE_MEMBERS || bytes >= SLICE_BYTES) {
                next = position;
                return ControlFlow::Break(());
            }
            (last, bytes) = (position, bytes + member.len());
            slice.push((member.to_vec(), score::decode(value)));
            ControlFlow::Continue(())
        })?;
        for (member, score) in slice {
            set(&mut pages, kv, &member, None, Some(score?))?;
        }
        Ok(Some(Self { pages, next }))
    }

    /// Repeats a change of the set, if its member is already converted.
    pub fn repeat(
        &mut self,
        kv: &mut dyn Kv,
        member: &[u8],
        old: Option<f64>,
        new: Option<f64>,
    ) -> Result<(), StoreError> {
        if position(member) < self.next { set(&mut self.pages, kv, member, old, new) } else { Ok(()) }
    }

    /// Writes the progress. After the last slice, deletes the old parts and returns the state of the pages.
    pub fn save(self, kv: &mut dyn KvMut, large: &Large) -> Option<[u8; NUMBER_BYTES]> {
        let state = self.pages.save(kv);
        let key = Pages::prefix(large.parts());
        if self.next < u32::MAX {
            kv.put(Bytes::copy_from_slice(&key), [&state[..], &self.next.to_be_bytes()].concat().into());
            return None;
        }
        kv.delete_range(Bytes::copy_from_slice(&large.parts().from), [&key[..], &[0]].concat().into());
        Some(state)
    }
}
