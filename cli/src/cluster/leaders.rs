//! `miraft cluster leaders`: shows where the groups' leaders are, keeps them in a zone, or hands them over.

use std::time::Duration;

use admin::{Place, Snapshot, names};
use anyhow::ensure;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use topology::GroupId;

use super::{Outcome, Target};
use crate::table::{Cell, Table};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait for the leaders. It allows for one attempt that fails.
const PATIENCE: Duration = Duration::from_secs(25);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Keep the leaders in this zone from now on, whenever a replica there can lead.
    #[arg(long, group = "place")]
    zone: Option<String>,
    /// Let the leaders be in any zone again.
    #[arg(long, group = "place")]
    any_zone: bool,
    /// Make this storage node or host lead its groups, for five minutes at least.
    #[arg(long, group = "place", value_name = "NODE")]
    to: Option<String>,
    /// Make this storage node or host lead no group for five minutes.
    #[arg(long, group = "place", value_name = "NODE")]
    from: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Report<'a> {
    /// The zone in which leaders should be.
    zone: Option<&'a str>,
    groups: Vec<Row<'a>>,
}

#[derive(Serialize)]
struct Row<'a> {
    id: GroupId,
    leader: Option<&'a str>,
    zone: Option<&'a str>,
}

pub(super) async fn run(Args { zone, any_zone, to, from, target }: Args) -> anyhow::Result<Outcome> {
    let admin = super::admin(&target)?;
    if let Some(place) =
        zone.or(any_zone.then(String::new)).map(Place::Zone).or(to.map(Place::To)).or(from.map(Place::From))
    {
        admin.place_leaders(place).await?;
        let deadline = Instant::now() + PATIENCE;
        while let waiting @ [_, ..] = &misplaced(&admin.snapshot().await?)[..] {
            ensure!(
                Instant::now() < deadline,
                "no replica has taken over {} yet, but the request stays in force: see `miraft doctor`",
                names::groups(waiting)
            );
            sleep(POLL_INTERVAL).await;
        }
    }
    let snapshot = admin.settled().await?;
    let report = Report::of(&snapshot);
    super::print(&target, &report, || report.text())?;
    Ok(Outcome::Fine)
}

/// Returns the groups whose leaders have yet to follow the hand-over, or without one the zone.
fn misplaced(Snapshot { state, leaders }: &Snapshot) -> Vec<GroupId> {
    let (now_ms, part) = state.leader_places.hand_over.map_or((0, 1), |request| (request.time_ms, 0));
    let rank = |replica| state.leader_rank(replica, now_ms)[part];
    let groups = state.groups.iter().filter(|(id, group)| {
        let leader = group.replicas.iter().find(|replica| leaders.get(id) == Some(&replica.store));
        leader.map(rank) != group.replicas.iter().map(rank).min()
    });
    groups.map(|(id, _)| *id).collect()
}

impl<'a> Report<'a> {
    fn of(Snapshot { state, leaders }: &'a Snapshot) -> Self {
        let named = |zone: &'a String| Some(zone.as_str()).filter(|zone| !zone.is_empty());
        let row = |&id: &GroupId| {
            let node = leaders.get(&id).and_then(|leader| state.stores.get(leader));
            Row {
                id,
                leader: node.map(|node| node.name.as_str()),
                zone: node.and_then(|node| named(&node.zone)),
            }
        };
        Self { zone: named(&state.leader_places.zone), groups: state.groups.keys().map(row).collect() }
    }

    fn text(&self) -> String {
        let mut table = Table::new(["GROUP", "LEADER", "ZONE"]);
        for row in &self.groups {
            table.row([Cell::of(row.id), Cell::known(row.leader), Cell::known(row.zone)]);
        }
        table.render()
            + &self.zone.map(|zone| format!("Leaders are kept in the zone {zone}.\n")).unwrap_or_default()
    }
}
