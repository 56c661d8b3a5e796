//! `miraft cluster groups`: lists the Raft groups with their slots, leaders and replicas.

use admin::rows::groups::{GroupRow, ReplicaRow, Report};

use super::{Outcome, Target};
use crate::{
    styles,
    table::{Cell, Table},
};

pub(super) async fn run(target: &Target) -> anyhow::Result<Outcome> {
    let report = Report::of(&super::overview(target).await?);
    super::print(target, &report, || text(&report))?;
    Ok(Outcome::Fine)
}

fn text(report: &Report) -> String {
    let mut table = Table::new(["GROUP", "SLOTS", "RANGES", "LEADER", "REPLICAS (LAG)", "KEYS"]);
    for row in &report.groups {
        let leader = match &row.leader {
            Some(name) => Cell::of(name),
            None => Cell::styled(styles::BAD, if row.formed { "none" } else { "not formed" }),
        };
        let replicas: Vec<String> = row.replicas.iter().map(replica_text).collect();
        table.row([
            Cell::of(row.id),
            Cell::of(row.slots),
            Cell::of(ranges_text(row)),
            leader,
            Cell::of(replicas.join(" ")),
            Cell::known(row.keys),
        ]);
    }
    table.render()
}

fn ranges_text(row: &GroupRow) -> String {
    const RANGES_MAX: usize = 3;
    let range = |(first, last): &(u16, u16)| format!("{first}-{last}");
    let mut text = row.ranges.iter().take(RANGES_MAX).map(range).collect::<Vec<_>>().join(" ");
    if row.ranges.len() > RANGES_MAX {
        text += &format!(" +{}", row.ranges.len() - RANGES_MAX);
    }
    text
}

fn replica_text(row: &ReplicaRow) -> String {
    if row.heard == Some(false) {
        return format!("{}(down)", row.store);
    }
    let lag = row.lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string());
    let failed = if row.failed == Some(true) { ", failed" } else { "" };
    format!("{}({lag}{failed})", row.store)
}

#[cfg(test)]
mod tests {
    use admin::sample;

    use super::*;

    #[test]
    fn a_silent_node_has_no_lag() {
        let mut seen = sample::seen();
        sample::silence(seen.health.as_mut(), 3);
        let report = Report::of(&seen);
        let message: Vec<String> = report.groups[0].replicas.iter().map(replica_text).collect();
        assert_eq!(message, ["storage-1(0)", "storage-2(0)", "storage-3(down)"]);
        assert_eq!(report.groups[0].replicas[2].lag, None);
    }
}
