//! `miraft cluster namespaces`: lists and changes the rules that spread a hash's fields over all groups.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Subcommand;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use topology::{ClusterState, Command as Change, namespace::Phase};

use super::{Outcome, Target, convert::Conversion};
use crate::{
    login::Login,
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
    /// Refused while matching keys exist, unless with `--convert`.
    Add {
        #[command(flatten)]
        named: RuleArgs,
        /// Move the fields of the hash with this name into the namespace. Its clients get TRYAGAIN meanwhile. Safe to run again.
        #[arg(long)]
        convert: bool,
        /// Add the rule although Redis replicas follow the cluster. They get no further writes.
        #[arg(long)]
        drop_replicas: bool,
        #[command(flatten)]
        login: Login,
    },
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
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    converting: bool,
}

impl Report {
    fn of(state: &ClusterState) -> Self {
        let row = |(text, rule): (&str, topology::namespace::Rule)| Row {
            rule: text.to_owned(),
            phase: rule.phase,
            converting: rule.is_converting,
        };
        Self { namespaces: state.namespaces.rules().map(row).collect() }
    }

    fn text(&self) -> String {
        let mut table = Table::new(["NAMESPACES", "STATE"]);
        for row in &self.namespaces {
            let phase = match row.phase {
                _ if row.converting => {
                    Cell::styled(styles::WARNING, "blocked until `add --convert` finishes")
                }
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
    if let Command::Add { named, drop_replicas, .. } = &command {
        let replicas = super::admin(&named.target)?.redis_replicas().await?;
        admin::redis_replicas::check(&replicas, *drop_replicas)?;
    }
    let target = match command {
        Command::List(ListArgs { target }) => target,
        Command::Add { named, convert: true, login, .. } => {
            convert(&named, &login).await?;
            named.target
        }
        Command::Add { named, .. } => {
            add(&named).await?;
            named.target
        }
        Command::Remove(named) => {
            let change = Change::RemoveNamespace { rule: named.rule.clone() };
            if settled(&named, &change).await?.is_some() {
                bail!("refused: there are namespaces that match '{}'; delete them first", named.rule);
            }
            named.target
        }
    };
    let report = Report::of(&super::admin(&target)?.snapshot().await?.state);
    super::print(&target, &report, || report.text())?;
    Ok(Outcome::Fine)
}

async fn add(named: &RuleArgs) -> anyhow::Result<()> {
    let phase = settled(named, &Change::AddNamespace { rule: named.rule.clone() }).await?;
    ensure!(
        phase == Some(Phase::Active),
        "refused: there are keys that match '{}', or a search index covers them; delete or rename them first, or keep one hash with --convert",
        named.rule
    );
    Ok(())
}

async fn convert(named: &RuleArgs, login: &Login) -> anyhow::Result<()> {
    let key = &named.rule;
    let admin = super::admin(&named.target)?;
    ensure!(!key.ends_with('*'), "--convert takes one hash: give its name, without `*`");
    let state = admin.snapshot().await?.state;
    let mut conversion = Conversion::connect(key, login, &named.target, &state).await?;
    if state.namespaces.get(key).is_none() {
        conversion.check().await?;
    }
    let guard = |is_converting| Change::SetConverting { key: key.clone(), is_converting };
    let steps = async {
        conversion.set_aside().await?;
        add(named).await?;
        conversion.fill().await?;
        anyhow::Ok(admin.apply(&guard(false)).await.map(drop)?)
    };
    admin.apply(&guard(true)).await?;
    steps.await.with_context(|| {
        format!("no field is lost, but '{key}' stays blocked until you run this command again")
    })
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
    // Asking for the outcome changes nothing, and meta replies only once no proxy blocks the rule's keys any more.
    let rule = named.rule.clone();
    let outcome =
        if phase.is_some() { Change::AddNamespace { rule } } else { Change::RemoveNamespace { rule } };
    admin.apply(&outcome).await?;
    Ok(phase)
}
