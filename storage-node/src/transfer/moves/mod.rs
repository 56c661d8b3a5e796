//! Moves slots with their keys from a source group to a target group (ADR 58).
//!
//! The source's leader runs the `mover`. It sends `pieces` through a `link` to the `target`, and changes its own group
//! by the steps of `source`. Invariants:
//!
//! - The target takes only after the give is committed. The source serves given slots again only after the target's
//!   abort is committed.
//! - A target refuses the steps of earlier moves, and never begins to fill a slot that it serves.
//! - The source deletes nothing before meta has recorded the take.

mod indexes;
mod link;
pub mod mover;
pub mod pieces;
pub mod source;
pub mod target;

use std::collections::HashMap;

use datatypes::{Kv, StoreError, database, slots};
use tonic::Status;
use topology::SlotSet;

/// The cursor of a copy that has passed all slots.
const END: &[u8] = &[0xFF];

/// Returns the number of keys in `slots` for each database counter that has any.
fn key_counts(kv: &mut dyn Kv, slots: &SlotSet) -> Result<HashMap<u32, u64>, StoreError> {
    let mut counts = HashMap::new();
    for db in database::all() {
        let stored = kv.databases().stored(db);
        for (counter, stored) in [(db, stored), (database::expiring_of(db), database::expiring_of(stored))] {
            let keys = slots::key_count(kv, slots, stored)?;
            counts.extend((keys > 0).then_some((u32::from(counter), keys)));
        }
    }
    Ok(counts)
}

/// Refuses a step until a group from before format 1 has counted the keys of its slots.
fn check_counted(kv: &dyn Kv) -> Result<(), Status> {
    kv.key_counts(0).map(drop).ok_or_else(|| Status::unavailable("a group is still counting its keys"))
}

fn unusable(error: StoreError) -> Status {
    Status::unavailable(format!("a leader cannot use its store ({error})"))
}
