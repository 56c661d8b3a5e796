//! The steps that the target of a move executes. `moves.proto` describes them.

use bytes::Bytes;
use commands::wire::take_bytes;
use datatypes::{
    DatabaseMap, key,
    moving::{self, Renumbering},
};
use planted::Bug;
use proto::v1::{MoveBegin, MovePiece, MoveRequest, MoveState, MoveTake, move_request::Step};
use tonic::Status;
use topology::moves::MoveStage;

use super::{END, check_counted, indexes, key_counts, unusable};
use crate::group::{
    LoadTarget, journal::MoveEvent, move_record::MoveRecord, store_scripts, stored_libraries,
};

/// Executes a step, unless it does not fit the group's record of the move. Returns the state afterwards.
pub fn run(group: &mut LoadTarget<'_>, request: &MoveRequest) -> Result<MoveState, Status> {
    let before = MoveRecord::read(group.kv).map_err(unusable)?;
    let started = request.started;
    if started < before.started || started == 0 {
        return Err(Status::unavailable("the target is in a later move"));
    }
    let is_at = |position: &Option<_>| position.as_ref() == Some(&before.position);
    let record = match (
        request.step.as_ref().ok_or_else(|| malformed("an unknown step"))?,
        before.stage_in(started),
    ) {
        (Step::Begin(step), MoveStage::None) => begin(group, before.clone(), started, step)?,
        (Step::Begin(step), MoveStage::Receiving) if is_at(&step.lost) => {
            begin(group, before.clone(), started, step)?
        }
        (Step::Piece(piece), MoveStage::Receiving) if is_at(&piece.from) => {
            receive(group, before.clone(), piece)?
        }
        (Step::Abort(reason), MoveStage::None | MoveStage::Receiving) => {
            abort(group, before.clone().at(started, MoveStage::Aborted), reason)?
        }
        (Step::Journal(part), MoveStage::Taken) => {
            group.journal_event = Some(MoveEvent::Inherited(part.clone()));
            before.clone()
        }
        _ => before.clone(),
    };
    if record != before {
        record.write(group.kv);
    }
    Ok(MoveState {
        stage: record.stage_in(started) as u32,
        is_indexing: indexes::are_stale(group.kv, &record.slots).map_err(unusable)?,
        position: Some(record.position),
        reason: record.reason,
    })
}

fn malformed(what: &str) -> Status {
    Status::invalid_argument(format!("the target has received {what}"))
}

fn begin(
    group: &mut LoadTarget<'_>,
    record: MoveRecord,
    started: u64,
    step: &MoveBegin,
) -> Result<MoveRecord, Status> {
    let listed = group.listed.filter(|listed| listed.started.0 == started);
    let slots =
        &listed.ok_or_else(|| Status::unavailable("the target has not heard of the move from meta"))?.slots;
    if slots.intersects(&group.slots) {
        return abort(
            group,
            record.at(started, MoveStage::Aborted),
            "the target serves these slots; see `miraft doctor`",
        );
    }
    check_counted(group.kv)?;
    moving::drop_slots(group.kv, slots).map_err(unusable)?;
    search::Catalog::adopt(group.kv, &step.catalog).map_err(unusable)?;
    let hidden = record.hidden.union(slots);
    let position = step.start.clone().unwrap_or_default();
    Ok(MoveRecord { slots: slots.clone(), hidden, position, ..record.at(started, MoveStage::Receiving) })
}

/// Drops the copy.
fn abort(group: &mut LoadTarget<'_>, record: MoveRecord, reason: &str) -> Result<MoveRecord, Status> {
    moving::drop_slots(group.kv, &record.slots).map_err(unusable)?;
    let hidden = record.hidden.difference(&record.slots);
    let reason = reason.to_owned();
    Ok(MoveRecord { stage: MoveStage::Aborted, hidden, position: Default::default(), reason, ..record })
}

fn receive(group: &mut LoadTarget<'_>, record: MoveRecord, piece: &MovePiece) -> Result<MoveRecord, Status> {
    let bytes: usize = piece.scripts.iter().chain([&piece.changed, &piece.copied]).map(Bytes::len).sum();
    if bytes as u64 >= group.room_bytes {
        return abort(group, record, "the disk of the target's leader is nearly full");
    }
    for _ in 0..=u8::from(group.planted.has(Bug::RepeatedPiece)) {
        apply(group, &record, piece)?;
    }
    let record = MoveRecord { position: piece.to.clone().unwrap_or_default(), ..record };
    match &piece.take {
        None => Ok(record),
        Some(_) if record.position.cursor != END => Err(malformed("a take before the end of the copy")),
        Some(source) => take(group, record, source),
    }
}

fn apply(group: &mut LoadTarget<'_>, record: &MoveRecord, piece: &MovePiece) -> Result<(), Status> {
    let slots = &record.slots;
    let own = group.kv.databases().0.to_vec();
    let renumbering = Renumbering { from: DatabaseMap(&record.position.databases), to: DatabaseMap(&own) };
    let ranges = pairs(&piece.deleted_ranges)?;
    let is_inside = |(from, to): &(Bytes, Bytes)| {
        let mut all = key::slot_set(slots);
        all.any(|range| range.from[..] <= from[..] && to[..] <= range.to[..])
    };
    if !ranges.iter().all(is_inside) {
        return Err(malformed("a range outside the moving slots"));
    }
    let ranges: Vec<_> = ranges.into_iter().flat_map(|range| renumbering.ranges(range)).collect();
    moving::delete_ranges(group.kv, &ranges).map_err(unusable)?;
    let deleted = strings(&piece.deleted)?.into_iter().map(|stored| (stored, None, false));
    let changed = pairs(&piece.changed)?.into_iter().map(|(stored, value)| (stored, Some(value), false));
    let copied = pairs(&piece.copied)?.into_iter().map(|(stored, value)| (stored, Some(value), true));
    let mut changed_keys = Vec::new();
    for (stored, value, is_new) in deleted.chain(changed).chain(copied) {
        if !key::slot_of_stored(&stored).is_some_and(|slot| slots.contains(slot)) {
            return Err(malformed("a key outside the moving slots"));
        }
        let value = value.map(|value| renumbering.value(&stored, value)).transpose().map_err(unusable)?;
        let stored = renumbering.key(stored);
        changed_keys.extend((!is_new).then(|| stored.clone()));
        moving::write(group.kv, stored, value, is_new).map_err(unusable)?;
    }
    let cursors = [&record.position.cursor[..], piece.to.as_ref().map_or(&[], |to| &to.cursor)];
    indexes::follow_piece(group.kv, (slots, cursors), &changed_keys, &piece.catalog).map_err(unusable)?;
    store_scripts(group.kv, &piece.scripts).map_err(unusable)
}

/// Makes the group serve the slots, if its copy agrees with the source.
fn take(group: &mut LoadTarget<'_>, record: MoveRecord, source: &MoveTake) -> Result<MoveRecord, Status> {
    if stored_libraries::version(group.kv).map_err(unusable)? < source.libraries_version {
        return Err(Status::unavailable("the target has not got the newest function libraries from meta"));
    }
    if key_counts(group.kv, &record.slots).map_err(unusable)? != source.key_counts {
        return abort(group, record, "the copy does not have as many keys as the source");
    }
    indexes::follow_take(group.kv, &record.slots).map_err(unusable)?;
    group.time_ms = group.time_ms.max(source.time_ms);
    group.slots = group.slots.union(&record.slots);
    group.journal_event =
        Some(MoveEvent::Taken { stamp: source.stamp, change_stream_bytes: source.change_stream_bytes });
    Ok(MoveRecord { stage: MoveStage::Taken, hidden: record.hidden.difference(&record.slots), ..record })
}

fn strings(encoded: &Bytes) -> Result<Vec<Bytes>, Status> {
    let mut rest = &encoded[..];
    let mut strings = Vec::new();
    while !rest.is_empty() {
        strings.push(encoded.slice_ref(take_bytes(&mut rest).map_err(|_| malformed("a truncated piece"))?));
    }
    Ok(strings)
}

fn pairs(encoded: &Bytes) -> Result<Vec<(Bytes, Bytes)>, Status> {
    let mut strings = strings(encoded)?.into_iter();
    let mut pairs = Vec::new();
    while let Some(first) = strings.next() {
        pairs.push((first, strings.next().ok_or_else(|| malformed("a truncated piece"))?));
    }
    Ok(pairs)
}
