//! Pushes, pops, inserts and deletes list elements, moving blocks between the ends and the tree as needed.

use super::pack::{ENTRY_BYTES_MAX, Pack};
use super::read::{BlockRef, LargeBody};
use super::tree::{LEAF_BYTES, Tree, leaf_bytes};
use super::{End, List};
use crate::kv::{Kv, KvMut, StoreError};

/// The bytes by which the front or back block of a large list may exceed a leaf.
const END_SLACK_BYTES: usize = LEAF_BYTES / 2;

impl List {
    pub(super) fn push(&mut self, kv: &mut dyn KvMut, end: End, element: &[u8]) -> Result<(), StoreError> {
        if self.large.is_some() {
            let room = element.len() + ENTRY_BYTES_MAX;
            let is_long = room > LEAF_BYTES + END_SLACK_BYTES;
            // A long element is a leaf of its own, behind all that the end block has.
            self.make_room(kv, end, if is_long { usize::MAX } else { room })?;
            if is_long && let Some(large) = &mut self.large {
                return large.tree.push(kv, end, &Pack::of(std::iter::once(element)));
            }
        }
        let block = self.end(end);
        match end {
            End::Front => block.push_front(element),
            End::Back => block.push_back(element),
        }
        Ok(())
    }

    /// Deletes up to `count` elements from one end. Leaves that are deleted entirely are not read.
    pub(super) fn drop(&mut self, kv: &mut dyn KvMut, end: End, count: u64) -> Result<(), StoreError> {
        let mut left = count;
        while left > 0 && !self.is_empty() {
            let block = self.end(end);
            let here = block.len();
            if here > left {
                let kept = if end == End::Front { 0..left } else { here - left..here };
                return block.splice(kept, None);
            }
            left -= here;
            *block = Pack::new();
            left -= self.refill(kv, end, left)?;
        }
        Ok(())
    }

    pub(super) fn set(&mut self, kv: &mut dyn KvMut, index: u64, element: &[u8]) -> Result<(), StoreError> {
        self.splice(kv, index, 1, element)
    }

    /// Inserts an element before the element at `index`.
    pub(super) fn insert(
        &mut self,
        kv: &mut dyn KvMut,
        index: u64,
        element: &[u8],
    ) -> Result<(), StoreError> {
        match index {
            0 => self.push(kv, End::Front, element),
            _ if index >= self.len() => self.push(kv, End::Back, element),
            _ => self.splice(kv, index, 0, element),
        }
    }

    /// Deletes the elements at `indices`, which must be in ascending order.
    pub(super) fn remove(&mut self, kv: &mut dyn KvMut, indices: &[u64]) -> Result<(), StoreError> {
        let mut left = indices;
        while let Some(&last) = left.last() {
            let (place, start) = self.locate(kv, last)?;
            let mut block = self.block(kv, &place)?;
            let (others, here) = left.split_at(left.partition_point(|&index| index < start));
            block.remove(here.iter().map(|index| index - start))?;
            self.put_block(kv, &place, block)?;
            left = others;
        }
        Ok(())
    }

    /// Converts a small list to a large one by moving its elements into leaves under the collection `id`.
    pub(super) fn convert_to_large(
        &mut self,
        kv: &mut dyn KvMut,
        head: &[u8],
        id: u64,
    ) -> Result<(), StoreError> {
        let mut blocks = std::mem::take(&mut self.front).split(LEAF_BYTES)?;
        let back = blocks.pop().unwrap_or_default();
        let mut tree = Tree::new(head, id);
        for block in &blocks {
            tree.push(kv, End::Back, block)?;
        }
        self.large = Some(LargeBody { id, tree, back });
        self.make_room(kv, End::Back, 0)
    }

    /// Converts a large list to a small one. The caller must delete the old parts.
    pub(super) fn convert_to_small(&mut self, kv: &mut dyn Kv) -> Result<(), StoreError> {
        let mut all = Pack::new();
        self.blocks(kv)?.iter().for_each(|block| all.append(block));
        *self = Self { front: all, large: None };
        Ok(())
    }

    /// Writes the changed tree nodes of a large list. The caller writes the head record.
    pub(super) fn save(&mut self, kv: &mut dyn KvMut) {
        if let Some(large) = &mut self.large {
            large.tree.save(kv);
        }
    }

    fn end(&mut self, end: End) -> &mut Pack {
        match (end, &mut self.large) {
            (End::Back, Some(large)) => &mut large.back,
            _ => &mut self.front,
        }
    }

    /// Moves elements from an end block into the tree until `bytes` more fit in the block or the block is
    /// empty.
    fn make_room(&mut self, kv: &mut dyn KvMut, end: End, bytes: usize) -> Result<(), StoreError> {
        while self.end(end).entries_bytes().saturating_add(bytes)
            > leaf_bytes(self.end(end)) + END_SLACK_BYTES
            && !self.end(end).is_empty()
        {
            let block = self.end(end);
            let (leaf, kept) = match end {
                End::Front => {
                    let count = block.count_within_back(leaf_bytes(block))?;
                    let (kept, leaf) = block.cut(block.len().saturating_sub(count))?;
                    (leaf, kept)
                }
                End::Back => block.cut(block.count_within(leaf_bytes(block))?)?,
            };
            *block = kept;
            let Some(large) = &mut self.large else { return Ok(()) };
            large.tree.push(kv, end, &leaf)?;
        }
        Ok(())
    }

    /// Refills an empty end block from the nearest leaf, or from the other end if there is no leaf. If that
    /// leaf has at most `unwanted` elements, deletes the leaf instead. Returns the number of deleted
    /// elements.
    fn refill(&mut self, kv: &mut dyn KvMut, end: End, unwanted: u64) -> Result<u64, StoreError> {
        let Some(large) = &mut self.large else { return Ok(0) };
        let Some(leaf) = large.tree.edge(kv, end)? else {
            std::mem::swap(&mut self.front, &mut large.back);
            return Ok(0);
        };
        let removed = if leaf.len() <= unwanted { leaf.len() } else { 0 };
        if removed == 0 {
            let block = large.tree.read(kv, &leaf)?;
            large.tree.remove(kv, &leaf)?;
            *self.end(end) = block;
        } else {
            large.tree.remove(kv, &leaf)?;
        }
        Ok(removed)
    }

    fn splice(
        &mut self,
        kv: &mut dyn KvMut,
        index: u64,
        removed: u64,
        element: &[u8],
    ) -> Result<(), StoreError> {
        let (place, start) = self.locate(kv, index)?;
        let mut block = self.block(kv, &place)?;
        let at = index - start;
        block.splice(at..at + removed, Some(element))?;
        self.put_block(kv, &place, block)
    }

    fn put_block(&mut self, kv: &mut dyn KvMut, place: &BlockRef, block: Pack) -> Result<(), StoreError> {
        let end = match (place, &mut self.large) {
            (BlockRef::Leaf(leaf), Some(large)) => return large.tree.write(kv, leaf, block),
            (BlockRef::Back, Some(_)) => End::Back,
            _ => End::Front,
        };
        *self.end(end) = block;
        if self.large.is_some() { self.make_room(kv, end, 0) } else { Ok(()) }
    }
}
