//! Asks meta to plan, list and cancel moves of slots.

use daemon::meta_client::Admin as Stub;
use proto::v1::{
    CancelMoveRequest, GrowRequest, ListMovesRequest, MergeGroupsRequest, MovePlan, MoveSlotsRequest,
    MoveStatus, PlanOptions, SlotRange, SplitGroupRequest, move_status,
};
use serde::Serialize;
use topology::moves::plan::Wish;

use crate::{Admin, AdminError};

/// The moves that fulfil a wish, as `--json` prints them.
#[derive(Debug, Clone, Serialize)]
pub struct Plan {
    pub moves: Vec<MoveRow>,
    /// The storage nodes of each new group. The first is to lead it.
    pub new_groups: Vec<Vec<String>>,
    /// Always 0, like `parted_slots`. Scripts that read the JSON expect both.
    pub kept_slots: u32,
    pub parted_slots: u32,
    pub is_first_split: bool,
    /// The cluster's setting `across-groups`; `None` if its groups cannot lend each other keys yet.
    pub across_groups: Option<String>,
    /// The addresses of the Redis replicas that the moves drop.
    pub dropped_replicas: Vec<String>,
}

/// The consequences of moves that the operator accepts.
#[derive(Debug, Clone, Copy)]
pub struct Consent {
    pub drop_replicas: bool,
}

/// One planned, listed or ended move.
#[derive(Debug, Clone, Serialize)]
pub struct MoveRow {
    /// The move's id; `None` while it is only planned.
    pub id: Option<u64>,
    pub phase: Phase,
    pub source: u64,
    /// The target's id; `None` while it is a planned group.
    pub target: Option<u64>,
    /// The position of a new target in the plan's groups, counted from 1.
    pub new_group: Option<u32>,
    pub slots: u32,
    pub ranges: Vec<(u32, u32)>,
    pub total_bytes: u64,
    pub copied_bytes: u64,
    pub bytes_per_second: u64,
    /// The reason why the move is cancelled, or does not advance.
    pub reason: Option<String>,
}

/// The progress of a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    Planned,
    Waiting,
    Copying,
    Cleaning,
    Cancelling,
    Done,
    Cancelled,
}

impl Phase {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Cancelled)
    }
}

impl From<MoveStatus> for MoveRow {
    fn from(status: MoveStatus) -> Self {
        let phase = match status.phase() {
            move_status::Phase::Planned => Phase::Planned,
            move_status::Phase::Waiting => Phase::Waiting,
            move_status::Phase::Copying => Phase::Copying,
            move_status::Phase::Cleaning => Phase::Cleaning,
            move_status::Phase::Cancelling => Phase::Cancelling,
            move_status::Phase::Done => Phase::Done,
            move_status::Phase::Cancelled => Phase::Cancelled,
        };
        Self {
            id: (status.id > 0).then_some(status.id),
            phase,
            source: status.source,
            target: (status.target > 0).then_some(status.target),
            new_group: (status.new_group > 0).then_some(status.new_group),
            slots: status.slot_count,
            ranges: status.slots.iter().map(|range| (range.first, range.last)).collect(),
            total_bytes: status.total_bytes,
            copied_bytes: status.copied_bytes,
            bytes_per_second: status.bytes_per_second,
            reason: (!status.reason.is_empty()).then_some(status.reason),
        }
    }
}

pub(crate) fn rows(moves: Vec<MoveStatus>) -> Vec<MoveRow> {
    moves.into_iter().map(MoveRow::from).collect()
}

impl Admin {
    /// Has meta plan a wish, and list its moves unless this is a `dry_run`.
    pub async fn plan_moves(&self, wish: &Wish, consent: Consent, dry_run: bool) -> Result<Plan, AdminError> {
        let Consent { drop_replicas } = consent;
        let options = PlanOptions { dry_run, drop_replicas, operation_id: self.operation_id(), force: false };
        let call = |mut admin: Stub| {
            let wish = wish.clone();
            let options = Some(options.clone());
            async move {
                match wish {
                    Wish::Split(group) => {
                        admin.split_group(SplitGroupRequest { group: group.0, options }).await
                    }
                    Wish::Merge(one, other) => {
                        admin.merge_groups(MergeGroupsRequest { one: one.0, other: other.0, options }).await
                    }
                    Wish::Move(slots, group) => {
                        let range = |&(first, last): &(u16, u16)| SlotRange {
                            first: first.into(),
                            last: last.into(),
                        };
                        let slots = slots.ranges().iter().map(range).collect();
                        admin.move_slots(MoveSlotsRequest { slots, group: group.0, options }).await
                    }
                    Wish::Shrink(groups) => {
                        admin.shrink(proto::v1::ShrinkRequest { groups: groups as u32, options }).await
                    }
                    Wish::Grow(groups) => {
                        admin.grow(GrowRequest { groups: groups.unwrap_or(0) as u32, options }).await
                    }
                }
            }
        };
        let MovePlan {
            moves,
            new_groups,
            kept_slots,
            parted_slots,
            is_first_split,
            across_groups,
            dropped_replicas,
        } = self.ask("move slots", call).await?;
        let new_groups = new_groups.into_iter().map(|group| group.stores).collect();
        let across_groups = Some(across_groups).filter(|name| !name.is_empty());
        Ok(Plan {
            moves: rows(moves),
            new_groups,
            kept_slots,
            parted_slots,
            is_first_split,
            across_groups,
            dropped_replicas,
        })
    }

    /// Returns the recently ended moves, and then the listed ones.
    pub async fn moves(&self) -> Result<Vec<MoveRow>, AdminError> {
        let call = async |mut admin: Stub| admin.list_moves(ListMovesRequest {}).await;
        Ok(rows(self.ask("list moves", call).await?.moves))
    }

    pub async fn cancel_move(&self, id: u64) -> Result<(), AdminError> {
        let call = async |mut admin: Stub| admin.cancel_move(CancelMoveRequest { id }).await;
        self.ask("cancel moves", call).await.map(drop)
    }
}
