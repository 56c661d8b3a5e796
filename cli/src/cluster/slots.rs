//! `miraft cluster slots`: shows each slot range's master proxy and storage group, and can rebalance the
//! slots among the proxies.

use admin::rows::slots::{Report, State};
use topology::Command;

use super::{Outcome, Target};
use crate::{
    styles,
    table::{Cell, Table},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// First rebalance the slots evenly among all live masters. New proxies then get a share automatically,
    /// until slots are next assigned by hand. With one master (`announce`), that one gets all slots.
    #[arg(long)]
    even: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<Outcome> {
    let admin = super::admin(&args.target)?;
    if args.even {
        admin.apply(&Command::ShareEvenly {}).await?;
    }
    let report = Report::of(&admin.snapshot().await?);
    super::print(&args.target, &report, || text(&report))?;
    Ok(Outcome::Fine)
}

fn text(report: &Report) -> String {
    let mut table = Table::new(["SLOTS", "COUNT", "STATE", "PROXY", "GROUP", "LEADER"]);
    for range in &report.ranges {
        let owner = &range.owner;
        table.row([
            Cell::of(format!("{}-{}", range.first, range.last)),
            Cell::of(range.slot_count()),
            state_cell(owner.state),
            Cell::of(owner.proxy.as_deref().unwrap_or_default()),
            Cell::of(owner.group.map(|id| id.to_string()).unwrap_or_default()),
            Cell::of(owner.leader.as_deref().unwrap_or_default()),
        ]);
    }
    table.render()
}

fn state_cell(state: State) -> Cell {
    match state {
        State::Served => Cell::styled(styles::GOOD, "served"),
        State::Unled => Cell::styled(styles::BAD, "without a leader"),
        State::Unassigned => Cell::styled(styles::BAD, "unassigned"),
    }
}
