//! Moves the parts of [displaced](datatypes::displaced) values to the slots of their keys, because a restore may give
//! the two slots to different groups. Deletes what a group stored for a move and did not serve.

use datatypes::{Record, System, displaced::Displaced, key};

use crate::{
    engine::{EngineError, GroupDb},
    group::move_record::MoveRecord,
};

/// The bytes of parts that are written at once.
const BATCH_BYTES: usize = 4 << 20;

/// Rewrites a database that nothing else uses. Returns false if its list of displaced values is damaged.
pub fn bring_home(db: &GroupDb) -> Result<bool, EngineError> {
    let range = System::Displaced.range();
    let mut listed = db.reader().range(&range.from, &range.to);
    while let Some((stored, head)) = listed.item() {
        let Some(value) = Displaced::parse(stored, head) else { return Ok(false) };
        let record = db.get(head)?.and_then(|record| Record::decode(record).ok());
        let Some(record) = record.filter(|record| record.parts(head) == Some(value.parts)) else {
            return Ok(false);
        };
        let home = key::place(head);
        let mut batch = db.batch(0);
        let mut parts = db.reader().range(&value.parts.from, &value.parts.to);
        while let Some((part, bytes)) = parts.item() {
            batch.delete(part);
            batch.put([&home, &part[home.len()..]].concat(), bytes);
            if batch.bytes() >= BATCH_BYTES {
                std::mem::replace(&mut batch, db.batch(0)).write()?;
            }
            parts.next();
        }
        parts.status()?;
        batch.put(head, Record { place: None, ..record }.encode());
        batch.delete(stored);
        batch.write()?;
        listed.next();
    }
    listed.status().map(|()| true)
}

/// Deletes the records of the hidden slots, and the staged parts, from a database that nothing else uses.
pub fn drop_hidden(db: &GroupDb, MoveRecord { hidden, staged, .. }: &MoveRecord) -> Result<(), EngineError> {
    let mut batch = db.batch(0);
    staged.iter().for_each(|staged| batch.delete_range(&staged.copy().from, &staged.copy().to));
    for range in key::slot_set(hidden) {
        batch.delete_range(&range.from, &range.to);
    }
    let range = System::Displaced.range();
    let mut listed = db.reader().range(&range.from, &range.to);
    while let Some((stored, head)) = listed.item() {
        if key::slot_of_stored(head).is_some_and(|slot| hidden.contains(slot)) {
            batch.delete(stored);
        }
        listed.next();
    }
    listed.status()?;
    batch.write()
}
