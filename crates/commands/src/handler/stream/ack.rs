//! The handler of XACK.

use datatypes::WriteView;

use super::super::{Outcome, count};
use super::{in_group, parse_ids};
use crate::{Args, Cx};

/// Executes `XACK key group id [id …]` and returns how many of the ids were pending.
pub fn xack(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let released = in_group(kv, args.at(0)?, args.at(1)?, cx, |_, group, kv| {
        let mut released = 0;
        for id in parse_ids(args.from(2))? {
            released += usize::from(group.acknowledge(kv, id)?);
        }
        Ok(released)
    })?;
    Ok(count(released.unwrap_or(0)))
}
