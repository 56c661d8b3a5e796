//! `miraft cluster namespaces`: lists and changes the rules that spread a hash's fields over all groups.

use std::time::Duration;

use admin::Admin;
use anyhow::bail;
use clap::Subcommand;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use topology::{ClusterState, Command as Change, namespace::Phase};

use super::{Outcome, Target};
use crate::{
    styles,
    table::{Cell, Table},
};

/// The interval for polling whether a namespace rule has taken effect.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the namespace rules.
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Add a rule that makes the hash with this name, or all hashes with a prefix (`prefix*`), namespaces.
    /// Refused while matching keys exist.
    Add(RuleArgs),
    /// Remove a rule, so that the names are ordinary keys again. Refused while matching namespaces exist.
    #[command(visible_alias = "rm")]
    Remove(RuleArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RuleArgs {
    /// A key name, or a prefix followed by `*`.
    rule: String,
    /// Seconds to wait for all groups to check for conflicting keys.
    #[arg(long, default_value_t = 60)]
    patience_s: u64,
    #[command(flatten)]
    target: Target,
}

/// The list of namespace rules, as `--json` prints it.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Report {
    namespaces: Vec<Row>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Row {
    rule: String,
    phase: Phase,
}

impl Report {
    fn of(state: &ClusterState) -> Self {
        let row = |(text, rule): (&str, topology::namespace::Rule)| Row {
            rule: text.to_owned(),
            phase: rule.phase,
        };
        Self { namespaces: state.namespaces.rules().map(row).collect() }
    }

    fn text(&self) -> String {
        let mut table = Table::new(["NAMESPACES", "STATE"]);
        for row in &self.namespaces {
            let phase = match row.phase {
                Phase::Active => Cell::styled(styles::GOOD, "in force"),
                Phase::Adding => Cell::styled(styles::WARNING, "being added (keys blocked)"),
                Phase::Removing => Cell::styled(styles::WARNING, "being removed (keys blocked)"),
            };
            table.row([Cell::of(&row.rule), phase]);
        }
        table.render()
    }
}

pub(super) async fn run(command: Command) -> anyhow::Result<Outcome> {
    match command {
        Command::List(ListArgs { target }) => show(&target, &super::admin(&target)?).await?,
        Command::Add(named) => {
            let change = Change::AddNamespace { rule: named.rule.clone() };
            if settled(&named, &change).await? != Some(Phase::Active) {
                bail!("refused: there are keys that match '{}'; delete or rename them first", named.rule);
            }
        }
        Command::Remove(named) => {
            let change = Change::RemoveNamespace { rule: named.rule.clone() };
            if settled(&named, &change).await?.is_some() {
                bail!("refused: there are namespaces that match '{}'; delete them first", named.rule);
            }
        }
    }
    Ok(Outcome::Fine)
}

/// Adds or removes a namespace rule and waits until the change has taken effect or was refused. Returns the
/// rule's final phase.
async fn settled(named: &RuleArgs, change: &Change) -> anyhow::Result<Option<Phase>> {
    let admin = super::admin(&named.target)?;
    admin.apply(change).await?;
    let deadline = Instant::now() + Duration::from_secs(named.patience_s);
    let phase = loop {
        let state = admin.snapshot().await?.state;
        let phase = state.namespaces.get(&named.rule).map(|rule| rule.phase);
        if matches!(phase, None | Some(Phase::Active)) {
            break phase;
        }
        if Instant::now() >= deadline {
            bail!(
                "timed out while the groups check for conflicting keys; the change continues in the \
                 background"
            );
        }
        sleep(POLL_INTERVAL).await;
    };
    let wanted = matches!(change, Change::AddNamespace { .. });
    if phase.is_some() == wanted {
        // Repeat the change, because meta replies to it only once every proxy has the final state.
        admin.apply(change).await?;
        show(&named.target, &admin).await?;
    }
    Ok(phase)
}

async fn show(target: &Target, admin: &Admin) -> anyhow::Result<()> {
    let report = Report::of(&admin.snapshot().await?.state);
    super::print(target, &report, || report.text())
}
