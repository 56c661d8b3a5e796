//! `miraft cluster grow`, `split`, `merge`, `move` and `moves`: show a plan, have meta list its moves, and follow them.
//!
//! The cluster carries moves out by itself, so these commands may be interrupted at any time.

mod grow;
mod text;

use std::time::Duration;

use admin::{
    Admin, AdminError,
    moves::{Consent, MoveRow, Phase, Plan},
    names, redis_replicas,
};
use anyhow::{bail, ensure};
use serde::Serialize;
use tokio::time::sleep;
use topology::{Command, GroupId, SLOT_COUNT, SlotSet, moves::plan::Wish};

pub(crate) use self::grow::Grow;
use super::{admin, print};
use crate::{Outcome, confirm::confirmed, progress::Transfer, target::Target};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of polls in a row with the same obstacle after which it is shown.
const OBSTACLE_POLLS: u32 = 25;

#[derive(Debug, clap::Args)]
pub(crate) struct Shrink {
    /// The number of groups afterwards.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    groups: u32,
    #[command(flatten)]
    how: How,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Split {
    /// The id of the group, as `miraft cluster groups` shows it.
    group: u64,
    #[command(flatten)]
    how: How,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Merge {
    /// The id of one group, as `miraft cluster groups` shows it.
    one: u64,
    /// The id of the other group.
    other: u64,
    #[command(flatten)]
    how: How,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Move {
    /// Slots and ranges of slots, such as `0-999,4711`.
    #[arg(value_parser = parse_slots)]
    slots: SlotSet,
    /// The id of the group that gets them.
    group: u64,
    /// Move no key, and make the group serve the slots with the keys that it has. Only for what `miraft doctor` names.
    #[arg(long, conflicts_with_all = ["force", "dry_run", "no_wait"])]
    repair: bool,
    #[command(flatten)]
    how: How,
}

#[derive(Debug, clap::Args)]
struct How {
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    /// Has no effect.
    #[arg(long = "force", id = "force", hide = true)]
    _force: bool,
    /// Make a second group although Redis replicas follow the cluster. They get no further writes.
    #[arg(long)]
    drop_replicas: bool,
    /// Show the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as the moves are listed.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct List {
    #[command(subcommand)]
    action: Option<Action>,
    /// Follow the moves until all have ended.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Cancel moves, so that their slots stay where they were. Safe to run again.
    Cancel {
        /// The ids of the moves [default: all that have not passed their slots on]
        ids: Vec<u64>,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        target: Target,
    },
}

/// A list of moves, as `--json` prints it.
#[derive(Serialize)]
struct Report<'a> {
    moves: &'a [MoveRow],
}

fn parse_slots(text: &str) -> Result<SlotSet, String> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range: (u16, u16) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
        (range.0 <= range.1 && range.1 < SLOT_COUNT).then_some(range)
    };
    let ranges = text.split(',').map(range).collect::<Option<Vec<_>>>();
    ranges.map(SlotSet::from_ranges).ok_or_else(|| "write slots from 0 to 16383 like `0-999,4711`".to_owned())
}

impl Shrink {
    pub async fn run(self) -> anyhow::Result<Outcome> {
        self.how.carry_out(Wish::Shrink(self.groups as usize)).await
    }
}

impl Split {
    pub async fn run(self) -> anyhow::Result<Outcome> {
        self.how.carry_out(Wish::Split(GroupId(self.group))).await
    }
}

impl Merge {
    pub async fn run(self) -> anyhow::Result<Outcome> {
        self.how.carry_out(Wish::Merge(GroupId(self.one), GroupId(self.other))).await
    }
}

impl Move {
    pub async fn run(self) -> anyhow::Result<Outcome> {
        let Self { slots, group, repair, how } = self;
        if !repair {
            return how.carry_out(Wish::Move(slots, GroupId(group))).await;
        }
        let what = format!("group {group} serves {} with the keys that it has", names::slots(&slots));
        eprintln!("From now on {what}. The keys that other groups have in these slots are hidden.");
        ensure!(confirmed(how.yes)?, "nothing was changed");
        admin(&how.target)?.apply(&Command::RepairSlots { group: GroupId(group), slots }).await?;
        print(&how.target, &serde_json::json!({ "done": what }), || format!("{what}\n"))?;
        Ok(Outcome::Fine)
    }
}

impl How {
    async fn carry_out(&self, wish: Wish) -> anyhow::Result<Outcome> {
        let admin = admin(&self.target)?;
        let plan = admin.plan_moves(&wish, self.consent(), true).await?;
        if self.dry_run {
            print(&self.target, &plan, || text::plan(&plan))?;
            return Ok(Outcome::Fine);
        }
        if has_new_moves(&plan) {
            eprint!("{}", text::plan(&plan));
            redis_replicas::check(&plan.dropped_replicas, self.drop_replicas)?;
            ensure!(confirmed(self.yes)?, "nothing was changed");
        }
        let plan = self.list(&admin, &wish, plan).await?;
        let plan = self.wait(&admin, plan).await?;
        print(&self.target, &plan, || text::outcome(&plan.moves))?;
        check_none_cancelled(&plan)
    }

    fn consent(&self) -> Consent {
        Consent { drop_replicas: self.drop_replicas }
    }

    /// Has meta list the moves of a plan, unless all are listed.
    async fn list(&self, admin: &Admin, wish: &Wish, plan: Plan) -> Result<Plan, AdminError> {
        // A merge without moves may still retire an empty group.
        match plan.moves.is_empty() || has_new_moves(&plan) {
            true => admin.plan_moves(wish, self.consent(), false).await,
            false => Ok(plan),
        }
    }

    /// Follows the moves of a plan to their end, except with `--no-wait`.
    async fn wait(&self, admin: &Admin, mut plan: Plan) -> anyhow::Result<Plan> {
        if !self.no_wait {
            plan.moves = follow(admin, plan.moves).await?;
        }
        Ok(plan)
    }
}

fn has_new_moves(plan: &Plan) -> bool {
    plan.moves.iter().any(|row| row.phase == Phase::Planned)
}

fn check_none_cancelled(plan: &Plan) -> anyhow::Result<Outcome> {
    if let Some(MoveRow { id: Some(id), reason, .. }) =
        plan.moves.iter().find(|row| row.phase == Phase::Cancelled)
    {
        bail!(
            "move {id} was cancelled, because {}; its slots are where they were",
            reason.as_deref().unwrap_or_default()
        );
    }
    Ok(Outcome::Fine)
}

impl List {
    pub async fn run(self) -> anyhow::Result<Outcome> {
        if let Some(Action::Cancel { ids, yes, target }) = self.action {
            return cancel(ids, yes, &target).await;
        }
        let admin = admin(&self.target)?;
        let mut moves = admin.moves().await?;
        if self.wait {
            moves.retain(|row| !row.phase.has_ended());
            moves = follow(&admin, moves).await?;
        }
        print(&self.target, &Report { moves: &moves }, || text::list(&moves))?;
        Ok(Outcome::Fine)
    }
}

async fn cancel(mut ids: Vec<u64>, yes: bool, target: &Target) -> anyhow::Result<Outcome> {
    let admin = admin(target)?;
    let mut moves = admin.moves().await?;
    if ids.is_empty() {
        let open = moves
            .iter()
            .filter(|row| matches!(row.phase, Phase::Waiting | Phase::Copying | Phase::Cancelling));
        ids = open.filter_map(|row| row.id).collect();
    }
    moves.retain(|row| row.id.is_some_and(|id| ids.contains(&id)));
    if moves.iter().any(|row| matches!(row.phase, Phase::Waiting | Phase::Copying)) {
        eprintln!("{}What these moves have copied is deleted.", text::list(&moves));
        ensure!(confirmed(yes)?, "nothing was changed");
    }
    // Later moves wait for earlier ones, and would start if those ended first.
    ids.sort_unstable();
    for &id in ids.iter().rev() {
        admin.cancel_move(id).await?;
    }
    let moves = follow(&admin, moves).await?;
    print(target, &Report { moves: &moves }, || text::list(&moves))?;
    if let Some(MoveRow { id: Some(id), .. }) = moves.iter().find(|row| row.phase == Phase::Done) {
        bail!("move {id} had passed its slots on already; to undo it, move them back");
    }
    Ok(Outcome::Fine)
}

/// Shows the progress of moves until all have ended, and returns them as they are then. Outlasts meta's absence.
async fn follow(admin: &Admin, mut moves: Vec<MoveRow>) -> anyhow::Result<Vec<MoveRow>> {
    let transfer = Transfer::new("moving", moves.iter().map(|row| row.total_bytes).sum());
    let mut obstacle = None;
    let mut polls = 0;
    while !moves.iter().all(|row| row.phase.has_ended()) {
        sleep(POLL_INTERVAL).await;
        let newest = match admin.moves().await {
            Err(error @ AdminError::Unreachable(_)) => {
                eprintln!("{error}; waiting for it");
                continue;
            }
            newest => newest?,
        };
        for row in moves.iter_mut().filter(|row| !row.phase.has_ended()) {
            let Some(new) = newest.iter().find(|new| new.id == row.id).cloned() else {
                bail!("meta no longer knows the move; see `miraft cluster groups`");
            };
            // Meta keeps only the outcome of a move that has ended.
            *row = match new.phase {
                Phase::Done => {
                    MoveRow { phase: new.phase, copied_bytes: row.total_bytes, reason: None, ..row.clone() }
                }
                Phase::Cleaning | Phase::Cancelled => {
                    MoveRow { phase: new.phase, reason: new.reason, ..row.clone() }
                }
                _ => MoveRow { new_group: row.new_group, ..new },
            };
        }
        transfer.set(
            moves.iter().map(|row| row.copied_bytes).sum(),
            moves.iter().map(|row| row.total_bytes).sum(),
        );
        let current = moves.iter().filter(|row| !row.phase.has_ended()).find_map(|row| row.reason.clone());
        polls = if std::mem::replace(&mut obstacle, current) == obstacle { polls + 1 } else { 0 };
        if let Some(obstacle) = obstacle.as_ref().filter(|_| polls == OBSTACLE_POLLS) {
            eprintln!("still waiting: {obstacle}");
        }
    }
    Ok(moves)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_numbers_and_ranges() {
        assert_eq!(parse_slots("4711, 0-9,10"), Ok(SlotSet::from_ranges([(0, 10), (4711, 4711)])));
        assert!(["", "9-1", "16384", "1-", "a"].iter().all(|text| parse_slots(text).is_err()));
    }
}
