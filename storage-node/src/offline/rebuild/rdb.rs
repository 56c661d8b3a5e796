//! Encodes the rebuilt groups of one moment as an RDB file, like an export of the running cluster.

use std::{cell::Cell, ops::ControlFlow};

use bytes::Bytes;
use datatypes::rdb::export::{Exporter, Frame, Piece, Survey, Version, Wanted};
use topology::SlotSet;

use super::{Error, Rebuilt};
use crate::transfer::closed::Closed;

/// Passes the bytes of the file to `write`, and fails with [`Error::Stopped`] once that breaks.
/// Leaves out the keys that are not wanted. Returns the version.
pub fn write_rdb(
    groups: &[Rebuilt],
    time_ms: u64,
    wanted: Wanted,
    is_wanted: &dyn Fn(u8, &[u8]) -> bool,
    mut write: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<Version, Error> {
    let stopped = &Cell::new(false);
    let failure = |error| if stopped.get() { Error::Stopped } else { Error::Encoding(error) };
    let groups: Vec<_> = groups.iter().map(Rebuilt::closed).collect();
    let all = Closed { groups: &groups, is_stopped: &|| stopped.get() };
    let mut each = groups.chunks(1).map(|groups| Closed { groups, ..all });
    let surveys = each.clone().map(|group| group.survey(time_ms, Survey::searches(wanted)));
    let surveys = surveys.collect::<Result<Vec<_>, _>>().map_err(failure)?;
    let common = Survey::join(surveys, wanted).map_err(Error::Unfit)?;
    let version = common.version;

    let (mut frame, start) = Frame::begin(&common, time_ms, None);
    let mut put = |bytes: Bytes| stopped.set(stopped.get() || write(&bytes).is_break());
    put(start);
    let mut emit = |piece| match piece {
        Piece::Bytes(bytes) => put(frame.pass(bytes)),
        Piece::Namespace { db, name, fields } => put(frame.namespace(db, &name, fields)),
    };
    each.try_for_each(|group| Exporter { is_wanted, ..group.exporter(time_ms) }.keys(version, &mut emit))
        .map_err(failure)?;
    Exporter { kv: all, slots: &SlotSet::all(), now_ms: time_ms, is_wanted }
        .namespaces(version, &mut emit)
        .map_err(failure)?;
    put(frame.end());
    if stopped.get() { Err(Error::Stopped) } else { Ok(version) }
}
