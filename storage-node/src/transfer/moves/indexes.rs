//! The search indexes of a move's target. No index record travels: the target derives them, mostly before it takes the slots.

use bytes::Bytes;
use datatypes::{KvMut, StoreError, displaced, key};
use search::{Catalog, backlog};
use topology::{SLOT_COUNT, SlotSet};

/// Returns the slots that a copy has passed with this cursor.
fn passed(slots: &SlotSet, cursor: &[u8]) -> SlotSet {
    let end =
        if cursor.is_empty() { 0 } else { key::slot_of_stored(cursor).map_or(SLOT_COUNT, |it| it.number()) };
    slots.intersection(&SlotSet::from_ranges(end.checked_sub(1).map(|last| (0, last))))
}

/// Puts what a piece has brought into the backlog: the slots between its cursors, and the `changed` store keys. A piece that
/// has the source's `catalog` follows writes that were not logged for those indexes, so all passed slots are indexed again.
pub(super) fn follow_piece(
    kv: &mut dyn KvMut,
    (slots, [from, to]): (&SlotSet, [&[u8]; 2]),
    changed: &[Bytes],
    catalog: &Bytes,
) -> Result<(), StoreError> {
    Catalog::adopt(kv, catalog)?;
    let from = if catalog.is_empty() { from } else { b"" };
    Catalog::read(kv)?.make_stale(kv, &passed(slots, to).difference(&passed(slots, from)))?;
    mark(kv, changed.iter())
}

/// Marks the renamed values, whose parts may have arrived after their slots were indexed.
pub(super) fn follow_take(kv: &mut dyn KvMut, slots: &SlotSet) -> Result<(), StoreError> {
    let renamed = displaced::all(kv)?;
    mark(kv, renamed.iter().map(|value| &value.head).filter(|head| slots.contains(key::slot_of_head(head))))
}

fn mark<'a>(kv: &mut dyn KvMut, stored: impl Iterator<Item = &'a Bytes>) -> Result<(), StoreError> {
    let catalog = Catalog::read(kv)?;
    let db = kv.databases().stored(0);
    let heads = stored.filter_map(|stored| key::parse_head(stored));
    backlog::mark(kv, heads.filter(|head| head.db == db && catalog.covers(head.key)).map(|head| head.key))
}

/// Returns true if an index is stale in one of these slots.
pub(super) fn are_stale(kv: &mut dyn KvMut, slots: &SlotSet) -> Result<bool, StoreError> {
    let catalog = Catalog::read(kv)?;
    catalog
        .indexes()
        .iter()
        .try_fold(false, |found, index| Ok(found || index.stale_slots(kv)?.intersects(slots)))
}
