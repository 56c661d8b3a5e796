//! The handlers of the internal commands with which the proxy serves CLUSTER COUNTKEYSINSLOT and
//! GETKEYSINSLOT.

use std::ops::ControlFlow;

use datatypes::{ReadView, Slot, database, slots};
use resp::Reply;
use topology::SlotSet;

use super::super::Outcome;
use crate::{Args, CommandError, Cx};

/// Returns the number of keys in the slot given as the argument. Each shard of a namespace counts as one key.
pub fn count_keys_in_slot(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let slot = slot(args.int(0)?).ok_or(CommandError::InvalidSlot)?;
    let slot = SlotSet::from_slots([slot]);
    let keys = slots::key_count(kv, &slot, cx.db)? + slots::key_count(kv, &slot, database::shards_of(cx.db))?;
    Ok(Reply::Int(keys.cast_signed()))
}

/// Returns keys of a slot; the arguments are the slot and the maximum number of keys.
pub fn get_keys_in_slot(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let number = args.int(0)?;
    let most = args.int(1)?;
    let slot = slot(number).ok_or(CommandError::InvalidKeyCount)?;
    let most = usize::try_from(most).map_err(|_| CommandError::InvalidKeyCount)?;
    let mut keys = Vec::new();
    if most > 0 {
        slots::keys_of_slot(kv, slot, cx.db, cx.now_ms, &mut |key, _| {
            keys.push(Reply::bulk(key));
            if keys.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(Reply::Array(keys))
}

fn slot(number: i64) -> Option<Slot> {
    u16::try_from(number).ok().and_then(Slot::new)
}
