//! Trims a stream by deleting its oldest entries (XTRIM).

use std::ops::ControlFlow;

use super::Stream;
use super::id::StreamId;
use super::leaf::Leaf;
use super::parts::{owned, scan_ids};
use crate::kv::{KvMut, StoreError};

/// The maximum number of entries that are deleted one by one. More take a range delete, which slows down
/// nearby reads.
pub(super) const SINGLY_MAX: u64 = 16;
/// The number of leaves that a trim looks up one by one before it switches to a single scan.
const LEAVES_SINGLY_MAX: u64 = 4;

/// The threshold of a trim: a maximum length or a minimum id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bound {
    /// The MAXLEN threshold: the number of entries to keep.
    Len(u64),
    /// The MINID threshold: the smallest id to keep.
    Id(StreamId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trim {
    pub bound: Bound,
    /// True for the `~` option, which deletes only entire leaves.
    pub approximate: bool,
    /// The maximum number of entries to delete. 0 means no limit.
    pub limit: u64,
}

impl Stream {
    /// Deletes the oldest entries according to `trim`, and returns the number of deleted entries.
    pub fn trim(&mut self, kv: &mut dyn KvMut, trim: Trim) -> Result<u64, StoreError> {
        let before = self.state;
        let mut trimmed_until = None;
        let mut leaves = 0;
        while !self.is_within(trim.bound)
            && let Some(leaf) = self.first_leaf(kv)?
        {
            let deleted = before.len - self.state.len;
            if trim.limit > 0 && deleted + leaf.live > trim.limit {
                break;
            }
            if !self.is_fully_trimmed(leaf, trim.bound) {
                if !trim.approximate {
                    trimmed_until = self.trim_within(kv, leaf, trim.bound)?.or(trimmed_until);
                }
                break;
            }
            self.drop_leaf(kv, leaf)?;
            self.state.len = self.state.len.saturating_sub(leaf.live);
            trimmed_until = Some(leaf.last);
            self.find_first(kv, leaf.last)?;
            leaves += 1;
            if leaves == LEAVES_SINGLY_MAX {
                let deleted = before.len - self.state.len;
                trimmed_until = self.drop_leaves(kv, trim, deleted)?.or(trimmed_until);
            }
        }
        let deleted = before.len - self.state.len;
        if let Some(last) = trimmed_until {
            self.delete_until(kv, before.first, last, deleted)?;
        }
        Ok(deleted)
    }

    /// Drops the oldest leaves that the trim removes entirely, in one scan, because there may be a hundred
    /// thousand. `deleted` counts the entries that this trim has already removed. Returns the last id of the
    /// dropped leaves.
    fn drop_leaves(
        &mut self,
        kv: &mut dyn KvMut,
        trim: Trim,
        deleted: u64,
    ) -> Result<Option<StreamId>, StoreError> {
        let mut dropped = Vec::new();
        let mut last = None;
        let mut live = 0;
        self.each_closed_leaf(kv, &mut |leaf| {
            let is_fully_trimmed = match trim.bound {
                Bound::Len(max_len) => self.state.len - live - leaf.live >= max_len,
                Bound::Id(min_id) => leaf.last < min_id,
            };
            if !is_fully_trimmed || trim.limit > 0 && deleted + live + leaf.live > trim.limit {
                return ControlFlow::Break(());
            }
            live += leaf.live;
            last = Some(leaf.last);
            dropped.push(leaf.first);
            ControlFlow::Continue(())
        })?;
        if let Some(last) = last {
            self.state.len -= live;
            self.delete_oldest_leaves(kv, &dropped);
            self.find_first(kv, last)?;
        }
        Ok(last)
    }

    fn is_within(&self, bound: Bound) -> bool {
        match bound {
            Bound::Len(max_len) => self.state.len <= max_len,
            Bound::Id(min_id) => self.state.first >= min_id,
        }
    }

    /// Returns true if trimming to `bound` removes every entry of `leaf`, the oldest leaf.
    pub(super) fn is_fully_trimmed(&self, leaf: Leaf, bound: Bound) -> bool {
        match bound {
            Bound::Len(max_len) => self.state.len - leaf.live >= max_len,
            Bound::Id(min_id) => leaf.last < min_id,
        }
    }

    /// Trims part of the oldest leaf by updating the counts; the caller deletes the entries. Returns the last
    /// trimmed id.
    fn trim_within(
        &mut self,
        kv: &mut dyn KvMut,
        leaf: Leaf,
        bound: Bound,
    ) -> Result<Option<StreamId>, StoreError> {
        let mut last = None;
        let mut count = 0;
        let from = self.parts.entry(self.state.first);
        let to = self.parts.entries_after(leaf.last);
        scan_ids(kv, &from, &to, &mut |id, _| {
            let stays = match bound {
                Bound::Len(max_len) => self.state.len - count <= max_len,
                Bound::Id(min_id) => id >= min_id,
            };
            if stays {
                return Ok(ControlFlow::Break(()));
            }
            (last, count) = (Some(id), count + 1);
            Ok(ControlFlow::Continue(()))
        })?;
        self.state.len -= count;
        self.update_leaf(kv, Leaf { live: leaf.live - count, ..leaf })?;
        if let Some(last) = last {
            self.find_first(kv, last)?;
        }
        Ok(last)
    }

    /// Deletes the stored entries with ids in `first..=last`. `count` is their number.
    fn delete_until(
        &self,
        kv: &mut dyn KvMut,
        first: StreamId,
        last: StreamId,
        count: u64,
    ) -> Result<(), StoreError> {
        let from = self.parts.entry(first);
        let to = self.parts.entries_after(last);
        if count > SINGLY_MAX {
            kv.delete_range(owned(&from), owned(&to));
            return Ok(());
        }
        let mut ids = Vec::new();
        scan_ids(kv, &from, &to, &mut |id, _| {
            ids.push(id);
            Ok(ControlFlow::Continue(()))
        })?;
        ids.into_iter().for_each(|id| kv.delete(owned(&self.parts.entry(id))));
        Ok(())
    }
}
