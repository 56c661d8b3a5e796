//! Reads and changes the markers of all groups as one. The group of slot 0 keeps the notes, and its phase is the import's.
//!
//! It begins an import first and takes every other step last. So after an interruption it never shows more progress than
//! another group has made, and the step can be repeated.

use futures::future::try_join_all;
use import::live::phase_change;
use proto::v1::{ImportPhase, MarkerRequest, MarkerState, marker_request::Step};
use resp::Reply;
use topology::GroupId;

use crate::local::journal::Groups;

pub async fn mark(groups: &Groups, request: MarkerRequest) -> Result<MarkerState, Reply> {
    let ids = groups.ids()?;
    let read = MarkerRequest::default();
    let home = ids[0];
    let others = &ids[1..];
    if matches!(request.step, Some(Step::Region(_))) {
        return groups.marker(groups.oldest()?, &request).await;
    }
    if request.step.is_none() && request != read || others.is_empty() {
        return groups.marker(home, &request).await;
    }
    let states = try_join_all(ids.iter().map(|&group| groups.marker(group, &read))).await?;
    let whole = MarkerState {
        keys: states.iter().map(|state| state.keys).sum(),
        regions: states.iter().flat_map(|state| state.regions.clone()).collect(),
        ..states[0].clone()
    };
    let without_notes = MarkerRequest { notes: Default::default(), ..request.clone() };
    let at_others =
        async || try_join_all(others.iter().map(|&group| groups.marker(group, &without_notes))).await;
    match &request.step {
        None => return Ok(whole),
        Some(Step::Begin(_)) if !whole.phase().is_unfinished() && whole.keys > 0 => {
            return Err(Reply::error(commands::replicated::HAS_KEYS));
        }
        Some(Step::Begin(_)) => {
            let state = groups.marker(home, &request).await?;
            return at_others().await.map(|_| state);
        }
        // The group of slot 0 refuses a change that is out of date, and the others do not get it.
        Some(Step::Change(change))
            if request.attempt != whole.attempt || ![change.from(), change.to()].contains(&whole.phase()) => {
        }
        Some(Step::Change(change)) if change.to() == ImportPhase::NoImport => {
            try_join_all(
                others
                    .iter()
                    .zip(&states[1..])
                    .map(|(&group, state)| close(groups, group, state, change.from())),
            )
            .await?;
        }
        Some(_) => drop(at_others().await?),
    }
    groups.marker(home, &request).await
}

/// Ends the import at a group, whose phase may differ from that of the whole. A part of a load is deleted.
async fn close(
    groups: &Groups,
    group: GroupId,
    state: &MarkerState,
    whole: ImportPhase,
) -> Result<MarkerState, Reply> {
    let attempt = state.attempt;
    let mut phase = state.phase();
    if (whole, phase) == (ImportPhase::ImportLoading, ImportPhase::ImportFollowing) {
        phase = groups
            .marker(
                group,
                &MarkerRequest { attempt, step: Some(Step::Begin(true)), ..MarkerRequest::default() },
            )
            .await?
            .phase();
    }
    groups.marker(group, &phase_change(attempt, phase, ImportPhase::NoImport, None)).await
}
