//! `miraft cluster verify`: has every node read its files, and compares the replicas.

use std::time::Duration;

use admin::{
    Overview,
    integrity::{self, Checked, Verdict},
    names,
};
use daemon::env::Env;
use serde::Serialize;
use topology::Command;

use super::{Outcome, Target};
use crate::{
    progress::Transfer,
    table::{Cell, Table},
};

const POLL: Duration = Duration::from_millis(200);
/// The time without any progress after which the remaining replicas count as not checked.
const STALL_MAX: Duration = Duration::from_secs(120);

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Report {
    ok: bool,
    groups: Vec<Checked>,
}

pub(super) async fn run(target: &Target) -> anyhow::Result<Outcome> {
    let admin = super::admin(target)?;
    let state = admin.snapshot().await?.state;
    admin.apply(&Command::BeginCheck(state.integrity.next_check(Env::real().clock.now_ms(), true))).await?;
    let progress = Transfer::new("reading", 0);
    let mut last = (0, tokio::time::Instant::now());
    let groups = loop {
        tokio::time::sleep(POLL).await;
        let Overview { snapshot, health, members, metas } = Overview::of(&admin).await?;
        let mut groups = integrity::groups(&snapshot.state, &health.unwrap_or_default());
        groups.push(integrity::meta(&snapshot.state, &members, &metas));
        let read = groups.iter().map(|group| group.read_bytes).sum();
        progress.set(read, groups.iter().map(|group| group.total_bytes).sum());
        if read != last.0 {
            last = (read, tokio::time::Instant::now());
        }
        if groups.iter().all(|group| group.verdict != Verdict::Running) || last.1.elapsed() >= STALL_MAX {
            break groups;
        }
    };
    drop(progress);
    let report = Report { ok: groups.iter().all(|group| group.verdict == Verdict::Equal), groups };
    super::print(target, &report, || text(&report))?;
    Ok(if report.ok { Outcome::Fine } else { Outcome::Findings })
}

fn text(report: &Report) -> String {
    let mut table = Table::new(["GROUP", "COMPARED", "READ", "RESULT"]);
    for checked in &report.groups {
        let result = match checked.verdict {
            Verdict::Equal => "ok".to_owned(),
            Verdict::Running | Verdict::Incomplete => {
                "incomplete: a replica is down, behind or new".to_owned()
            }
            Verdict::Different => "the replicas differ".to_owned(),
            Verdict::Damaged => format!("damaged on {}", checked.damage.join("; ")),
        };
        let name = checked.group.map_or("meta".to_owned(), |group| group.to_string());
        let compared = format!("{} of {}", checked.compared, checked.replicas);
        table.row([name, compared, names::bytes(checked.read_bytes), result].map(Cell::of));
    }
    table.render()
        + match report.ok {
            true => "All data can be read, and all replicas are equal.\n",
            false => {
                "A bad replica is rebuilt by itself if most are healthy. See `miraft doctor`, and then verify again.\n"
            }
        }
}
