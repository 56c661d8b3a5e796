//! `miraft cluster storage drain`: moves all replicas off a storage node and shows the progress.

use std::time::Duration;

use admin::{AdminError, Health, names};
use anyhow::bail;
use tokio::time::sleep;
use topology::{ClusterState, Command as Change, GroupId, StoreId};

use super::{Cluster, Report};
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub(super) async fn undo(cluster: &Cluster, store: StoreId) -> anyhow::Result<Report> {
    cluster.admin.apply(&Change::DrainStore { store, drain: false }).await?;
    let done = format!(
        "{} is no longer draining: it keeps its replicas and may get more",
        cluster.stores.name(store)
    );
    Ok(cluster.report(store, done, &[]))
}

/// Starts draining a storage node and waits until it is empty. Interrupting the command does not stop the
/// drain.
pub(super) async fn run(cluster: &Cluster, store: StoreId, is_quiet: bool) -> anyhow::Result<Report> {
    cluster.stores.check_drainable(store)?;
    let name = cluster.stores.name(store);
    cluster.admin.apply(&Change::DrainStore { store, drain: true }).await?;
    let mut progress = Progress::new(is_quiet);
    progress.print_line(&format!(
        "moving all replicas off {name}; this continues if the command is interrupted; `miraft cluster \
         storage drain {name} --undo` cancels it"
    ));
    let mut most = 0;
    loop {
        let state = match cluster.admin.snapshot().await {
            Err(silent @ AdminError::Unreachable(_)) => {
                progress.print_line(&silent.to_string());
                continue;
            }
            asked => asked?.state,
        };
        let left = still_on(&state, store)?;
        if left.is_empty() {
            break;
        }
        most = most.max(left.len());
        let health = cluster.admin.health().await.ok();
        progress.show(most - left.len(), most, &waiting_for(&state, health.as_ref(), store, &left));
        sleep(POLL_INTERVAL).await;
    }
    drop(progress);
    let next = [
        format!("to remove it permanently: `miraft cluster storage remove {name}`"),
        format!("to use it again: `miraft cluster storage drain {name} --undo`"),
    ];
    Ok(cluster.report(store, format!("{name} is drained and gets no new replicas"), &next))
}

/// Returns the groups that still have a replica on the draining node, or an error if the drain was cancelled.
fn still_on(state: &ClusterState, store: StoreId) -> anyhow::Result<Vec<GroupId>> {
    match state.stores.get(&store) {
        Some(node) if !node.gone && node.draining => {}
        _ => bail!("the drain was cancelled, or the node was removed: see `miraft cluster nodes`"),
    }
    Ok(state.groups.iter().filter(|(_, group)| group.is_on(store)).map(|(&id, _)| id).collect())
}

/// Describes the groups left to move, and names the nodes that block them: meta moves a replica only while
/// the group's other replicas are up.
pub(in crate::cluster) fn waiting_for(
    state: &ClusterState,
    health: Option<&Health>,
    store: StoreId,
    left: &[GroupId],
) -> String {
    let others = left.iter().flat_map(|id| &state.groups[id].replicas).map(|replica| replica.store);
    let mut silent: Vec<StoreId> = others
        .filter(|other| *other != store && health.is_some_and(|health| !health.is_up(*other)))
        .collect();
    silent.sort_unstable();
    silent.dedup();
    let groups = names::groups(left);
    match silent.is_empty() {
        true => format!("{groups} to go"),
        false => {
            let silent = names::list(silent.into_iter().map(|other| names::store(state, other)));
            format!("{groups} to go, waiting for {silent}")
        }
    }
}

#[cfg(test)]
mod tests {
    use admin::sample;

    use super::*;

    #[test]
    fn nodes_that_block_a_drain_are_named() {
        let mut seen = sample::seen();
        sample::silence(seen.health.as_mut(), 2);
        let left = [1, 2].map(GroupId);
        let message = waiting_for(&seen.snapshot.state, seen.health.as_ref(), StoreId(3), &left);
        assert_eq!(message, "groups 1 and 2 to go, waiting for storage-2");
    }
}
