//! Refuses the changes by which a standby would differ from its origin, as far as its group has reported that it is one.

use admin::{Health, stores::Stores};
use anyhow::ensure;
use topology::{ClusterState, Command};

/// Returns the refusal of a new namespace in a cluster that follows another server.
pub(super) fn refusal(
    state: &ClusterState,
    command: &Command,
    health: impl Fn() -> Health,
) -> Option<String> {
    if !matches!(command, Command::AddNamespace { .. } | Command::SetConverting { is_converting: true, .. }) {
        return None;
    }
    let health = health();
    let report = health.import(state).filter(|report| report.phase().is_unfinished())?;
    let (role, end) = match report.is_standby {
        true => ("is a standby", "standby promote"),
        false => ("has an import", "import cutover"),
    };
    Some(format!(
        "the cluster {role}, and a namespace would stop the writes of its origin; end that first with `miraft {end}`"
    ))
}

/// Fails at a standby, whose users and functions are those of its origin.
pub(super) fn check_copied_change(Stores { state, health }: &Stores) -> anyhow::Result<()> {
    let report = health.import(state);
    ensure!(
        !report.is_some_and(|report| report.is_standby),
        "the cluster is a standby, which has the users and functions of its origin; make the change there"
    );
    Ok(())
}
