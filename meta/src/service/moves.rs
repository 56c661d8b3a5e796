//! The calls of the `MetaAdmin` service that plan, list and cancel moves of slots.

use ::admin::{redis_replicas, regions};
use proto::v1::{MoveList, MovePlan, MoveStatus, NewGroup, PlanOptions, SlotRange, move_status::Phase};
use tokio::time::Instant;
use tonic::{Response, Status};
use topology::{
    ClusterState, Command, MoveId, SLOT_COUNT, SlotSet,
    moves::{
        Destination, EndedMove, Move, MovePhase, MoveRefused, RequestedMove,
        plan::{Facts, Wish, plan},
    },
};

use super::{Service, admin::check_operation, cluster::ranges_of};
use crate::proposal::Proposal;

/// Decodes the slots of a request.
pub(super) fn slots_of(ranges: &[SlotRange]) -> Result<SlotSet, Status> {
    if ranges.is_empty()
        || ranges.iter().any(|range| range.first > range.last || range.last >= SLOT_COUNT.into())
    {
        return Err(Status::invalid_argument("slots: one or more ascending ranges from 0 to 16383"));
    }
    Ok(SlotSet::from_ranges(ranges.iter().map(|range| (range.first as u16, range.last as u16))))
}

fn planned(
    state: &ClusterState,
    facts: &Facts,
    RequestedMove { source, target, slots }: &RequestedMove,
) -> MoveStatus {
    let (target, new_group) = match *target {
        Destination::Group(id) => (id.0, 0),
        Destination::New(at) => (0, at as u32 + 1),
    };
    MoveStatus {
        source: source.0,
        target,
        new_group,
        slot_count: slots.len() as u32,
        slots: ranges_of(slots),
        total_bytes: facts.bytes_of(state, *source, slots),
        ..MoveStatus::default()
    }
}

fn ended(EndedMove { id, source, target, slot_count, failure }: &EndedMove) -> MoveStatus {
    MoveStatus {
        id: id.0,
        phase: if failure.is_some() { Phase::Cancelled } else { Phase::Done }.into(),
        source: source.0,
        target: target.0,
        slot_count: *slot_count as u32,
        reason: failure.clone().unwrap_or_default(),
        ..MoveStatus::default()
    }
}

impl Service {
    /// Plans a wish, and lists its moves unless this is a dry run.
    pub(super) async fn carry_out(
        &self,
        wish: Wish,
        options: Option<PlanOptions>,
    ) -> Result<Response<MovePlan>, Status> {
        let leadership = self.leadership()?;
        let options = options.unwrap_or_default();
        check_operation(&options.operation_id)?;
        let published = self.core.states.borrow().clone();
        let state = &published.state;
        let facts = self.core.tracker.lock().move_facts(Instant::now());
        let plan = plan(state, &facts, &wish).map_err(|refused| match refused {
            MoveRefused::NoLeader(_) | MoveRefused::TooFewStores { .. }
                if leadership.begun.elapsed() < self.core.tracker.lock().silence() =>
            {
                Status::unavailable("meta's new leader has not heard from every storage node yet")
            }
            refused => Status::failed_precondition(refused.to_string()),
        })?;
        let mut moves: Vec<MoveStatus> =
            plan.request.moves.iter().map(|it| planned(state, &facts, it)).collect();
        moves.retain(|planned| planned.slot_count > 0);
        let is_first_split = !plan.request.moves.is_empty() && state.groups_of(&SlotSet::all()).len() == 1;
        let dropped_replicas = match is_first_split && !moves.is_empty() {
            true => {
                let now = self.settled().await?;
                regions::check_unfenced(&now)
                    .map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
                redis_replicas::following(&now)
            }
            false => Vec::new(),
        };
        if !options.dry_run && !plan.request.moves.is_empty() {
            redis_replicas::check(&dropped_replicas, options.drop_replicas)
                .map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
            let command = Command::RequestMoves(plan.request.clone());
            self.decide(Proposal { operation: options.operation_id, ..command.into() }).await?;
            let listed = self.moves().moves;
            for status in &mut moves {
                let same = listed.iter().find(|it| (it.source, &it.slots) == (status.source, &status.slots));
                let same =
                    same.ok_or_else(|| Status::already_exists("this request was carried out before"))?;
                *status = MoveStatus { new_group: status.new_group, ..same.clone() };
            }
        }
        moves.extend(self.moves().moves.into_iter().filter(|it| plan.listed.contains(&MoveId(it.id))));
        let names = |stores: &Vec<_>| NewGroup {
            stores: stores.iter().map(|id| state.stores[id].name.clone()).collect(),
        };
        Ok(Response::new(MovePlan {
            moves,
            new_groups: plan.request.groups.iter().map(names).collect(),
            across_groups: state.settings.across_groups.name().to_owned(),
            is_first_split,
            dropped_replicas,
            ..MovePlan::default()
        }))
    }

    pub(super) async fn cancel(&self, id: MoveId) -> Result<Response<MoveList>, Status> {
        self.leadership()?;
        let moves = self.moves().moves;
        if !moves.iter().any(|known| known.id == id.0) {
            return Err(Status::not_found(MoveRefused::NoSuchMove(id).to_string()));
        }
        self.decide(Command::CancelMove { id }.into()).await?;
        Ok(Response::new(self.moves()))
    }

    async fn decide(&self, proposal: Proposal) -> Result<(), Status> {
        let proposed = self.core.propose(&proposal, self.core.apply_timeout).await;
        match proposed.map_err(|error| self.propose_status(error))?.error {
            error if error.is_empty() => Ok(()),
            error => Err(Status::failed_precondition(error.trim_start_matches("ERR "))),
        }
    }

    /// Returns the recently ended moves, and then the listed ones.
    pub(super) fn moves(&self) -> MoveList {
        let published = self.core.states.borrow().clone();
        let now = Instant::now();
        let state = &published.state;
        let tracker = self.core.tracker.lock();
        let facts = tracker.move_facts(now);
        let listed = |(id, listed): (&MoveId, &Move)| {
            let phase = match listed.phase {
                MovePhase::Recorded => Phase::Cleaning,
                _ if listed.cancel.is_some() => Phase::Cancelling,
                MovePhase::Requested => Phase::Waiting,
                MovePhase::Started => Phase::Copying,
            };
            let source = listed.source;
            let target = Destination::Group(listed.target);
            let estimate =
                planned(state, &facts, &RequestedMove { source, target, slots: listed.slots.clone() });
            let progress = tracker.move_progress(listed, now).unwrap_or_default();
            let unled = [source, listed.target].into_iter().find(|group| !facts.groups.contains_key(group));
            let obstacle = unled.map_or(progress.obstacle, |group| format!("group {group} has no leader"));
            MoveStatus {
                id: id.0,
                phase: phase.into(),
                total_bytes: if progress.total_bytes > 0 {
                    progress.total_bytes
                } else {
                    estimate.total_bytes
                },
                copied_bytes: progress.copied_bytes,
                bytes_per_second: progress.rate,
                reason: listed.cancel.clone().unwrap_or(obstacle),
                ..estimate
            }
        };
        MoveList {
            moves: state.moves.ended.iter().map(ended).chain(state.moves.listed.iter().map(listed)).collect(),
        }
    }
}
