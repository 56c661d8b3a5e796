//! Decodes the head record of a list, and locates and reads its elements.

use std::ops::ControlFlow;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::End;
use super::node::Weight;
use super::pack::{Item, Pack};
use super::tree::{Leaf, Tree};
use crate::key;
use crate::kv::{Kv, StoreError};
use crate::record::{Record, corrupt};

/// The format byte of a small list. Only this format exists so far.
const FORM_LISTPACK: u8 = 0;
/// The callback of a list scan, called with the index and value of each element.
pub type VisitItem<'a> = dyn FnMut(u64, &Item<'_>) -> ControlFlow<()> + 'a;

/// A handle to the list stored at one key.
#[derive(Debug, Clone, Default)]
pub struct List {
    /// The front block of a large list, or all elements of a small list.
    pub(super) front: Pack,
    pub(super) large: Option<LargeBody>,
}

/// The components that only a large list has: its collection id, its tree of leaves, and its back block.
#[derive(Debug, Clone)]
pub(super) struct LargeBody {
    pub id: u64,
    pub tree: Tree,
    pub back: Pack,
}

/// The block that contains a list element: the front block, a leaf, or the back block.
pub(super) enum BlockRef {
    Front,
    Leaf(Leaf),
    Back,
}

impl List {
    /// Opens the list in `record`, which is stored at `key` in database `db`.
    pub fn of(record: &Record, db: u8, key: &[u8]) -> Result<Self, StoreError> {
        Self::decode(record, &key::head_buf(db, key))
    }

    /// Opens the list in `record`, whose store key is `head`.
    pub(crate) fn decode(record: &Record, head: &[u8]) -> Result<Self, StoreError> {
        let mut payload = record.payload.clone();
        if !record.large {
            return match payload.try_get_u8() {
                Ok(FORM_LISTPACK) => Ok(Self { front: Pack::decode(payload)?, large: None }),
                _ => Err(corrupt()),
            };
        }
        let mut number = || payload.try_get_u64().map_err(|_| corrupt());
        let id = number()?;
        let len = number()?;
        let height = payload.try_get_u8().map_err(|_| corrupt())?;
        let mut number = || payload.try_get_u64().map_err(|_| corrupt());
        let next = number()?;
        let bytes = number()?;
        let front_bytes = payload.try_get_u32().map_err(|_| corrupt())? as usize;
        if payload.len() < front_bytes {
            return Err(corrupt());
        }
        let front = Pack::decode(payload.split_to(front_bytes))?;
        let back = Pack::decode(payload)?;
        let elements = len.checked_sub(front.len() + back.len()).ok_or_else(corrupt)?;
        let tree = Tree::open(&record.place_of_parts(head), id, height, next, Weight { elements, bytes })?;
        Ok(Self { front, large: Some(LargeBody { id, tree, back }) })
    }

    /// Encodes the list as the payload of its head record.
    pub(super) fn payload(&self) -> Bytes {
        let front = self.front.as_slice();
        let Some(LargeBody { id, tree, back }) = &self.large else {
            return Bytes::from([&[FORM_LISTPACK], front].concat());
        };
        let mut payload = BytesMut::with_capacity(40 + front.len() + back.as_slice().len());
        payload.put_u64(*id);
        payload.put_u64(self.len());
        payload.put_u8(tree.height());
        payload.put_u64(tree.next());
        payload.put_u64(tree.weight().bytes);
        payload.put_u32(front.len() as u32);
        payload.put_slice(front);
        payload.put_slice(back.as_slice());
        payload.freeze()
    }

    /// Returns the id under which a large list's parts are stored, or `None` for a small list.
    pub(super) fn id(&self) -> Option<u64> {
        self.large.as_ref().map(|large| large.id)
    }

    pub fn len(&self) -> u64 {
        let after_front = |large: &LargeBody| large.tree.weight().elements.saturating_add(large.back.len());
        self.front.len().saturating_add(self.large.as_ref().map_or(0, after_front))
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the size in bytes that the list would have as a single listpack.
    pub fn bytes(&self) -> u64 {
        let after_front =
            |large: &LargeBody| large.tree.weight().bytes.saturating_add(large.back.entries_bytes() as u64);
        Pack::bytes_of(
            (self.front.entries_bytes() as u64).saturating_add(self.large.as_ref().map_or(0, after_front)),
        )
    }

    /// Returns the element at `index`, or `None` if the index is out of range.
    pub fn get(&mut self, kv: &mut dyn Kv, index: u64) -> Result<Option<Bytes>, StoreError> {
        if index >= self.len() {
            return Ok(None);
        }
        let (place, start) = self.locate(kv, index)?;
        self.block(kv, &place)?.get(index - start).map(Some)
    }

    /// Visits the elements starting at index `from`: towards the back if `direction` is `Front`, and towards
    /// the front if it is `Back`.
    pub fn each(
        &mut self,
        kv: &mut dyn Kv,
        from: u64,
        direction: End,
        visit: &mut VisitItem<'_>,
    ) -> Result<(), StoreError> {
        let mut next = (from < self.len()).then_some(from);
        while let Some(from) = next {
            let (place, start) = self.locate(kv, from)?;
            let block = self.block(kv, &place)?;
            next = match direction {
                End::Front => Some(start + block.len()).filter(|&next| next < self.len()),
                End::Back => start.checked_sub(1),
            };
            if visit_block(&block, start, from, direction, visit)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns up to `count` elements starting at index `from`, in the given direction.
    pub fn range(
        &mut self,
        kv: &mut dyn Kv,
        from: u64,
        direction: End,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        let mut found = Vec::new();
        if count > 0 {
            self.each(kv, from, direction, &mut |_, item| {
                found.push(item.to_bytes());
                if (found.len() as u64) < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        Ok(found)
    }

    /// Returns the listpacks of all non-empty blocks of the list, in order.
    pub fn listpacks(&mut self, kv: &mut dyn Kv) -> Result<Vec<Bytes>, StoreError> {
        let blocks = self.blocks(kv)?;
        Ok(blocks.iter().map(Pack::to_bytes).collect())
    }

    pub(super) fn tree(&mut self) -> Option<&mut Tree> {
        self.large.as_mut().map(|large| &mut large.tree)
    }

    /// Returns the block that contains the element at `index`, and the index of that block's first element.
    pub(super) fn locate(&mut self, kv: &mut dyn Kv, index: u64) -> Result<(BlockRef, u64), StoreError> {
        let front = self.front.len();
        let len = self.len();
        let Some(large) = self.large.as_mut().filter(|_| index >= front) else {
            return Ok((BlockRef::Front, 0));
        };
        let back = len.saturating_sub(large.back.len());
        if index >= back {
            return Ok((BlockRef::Back, back));
        }
        let leaf = large.tree.leaf(kv, index - front)?;
        let start = front.saturating_add(leaf.start);
        Ok((BlockRef::Leaf(leaf), start))
    }

    pub(super) fn block(&self, kv: &mut dyn Kv, place: &BlockRef) -> Result<Pack, StoreError> {
        match (place, &self.large) {
            (BlockRef::Leaf(leaf), Some(large)) => {
                let block = large.tree.read(kv, leaf)?;
                if block.len() == leaf.len() { Ok(block) } else { Err(corrupt()) }
            }
            (BlockRef::Back, Some(large)) => Ok(large.back.clone()),
            _ => Ok(self.front.clone()),
        }
    }

    pub(super) fn blocks(&mut self, kv: &mut dyn Kv) -> Result<Vec<Pack>, StoreError> {
        let mut blocks = Vec::new();
        let mut next = 0;
        while next < self.len() {
            let (place, start) = self.locate(kv, next)?;
            let block = self.block(kv, &place)?;
            next = start.saturating_add(block.len());
            blocks.push(block);
        }
        Ok(blocks)
    }
}

fn visit_block(
    block: &Pack,
    start: u64,
    from: u64,
    direction: End,
    visit: &mut VisitItem<'_>,
) -> Result<ControlFlow<()>, StoreError> {
    let mut cursor = block.cursor();
    let (mut index, mut skipped) = match direction {
        End::Front => (start, from - start),
        End::Back => (start + block.len() - 1, start + block.len() - 1 - from),
    };
    let mut step = || match direction {
        End::Front => cursor.next(),
        End::Back => cursor.next_back(),
    };
    while let Some(item) = step()? {
        if skipped > 0 {
            skipped -= 1;
        } else if visit(index, &item).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        index = match direction {
            End::Front => index + 1,
            End::Back => index.wrapping_sub(1),
        };
    }
    Ok(ControlFlow::Continue(()))
}
