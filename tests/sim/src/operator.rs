//! The simulated operator, who restores every group to its full number of replicas after the faults have
//! ended.

use std::time::Duration;

use daemon::meta_client::MetaClient;
use proto::v1::{ApplyRequest, GetHealthRequest, GetHealthResponse, GetStateRequest, ReplicaReport};
use tokio::time::{Instant, sleep};
use topology::{
    ClusterState, Command, Group, GroupId, StoreId,
    moves::{EndedMove, Moves},
};

use super::{client::Shared, env};

const POLL: Duration = Duration::from_millis(200);
/// The time for which the operator lets the cluster heal by itself.
const SELF_HEALING: Duration = Duration::from_secs(10);

/// Waits until no slots move and every group has all its replicas, and gives up the stores whose data directory no
/// longer exists. Returns the moves that have ended.
pub async fn make_whole(shared: &Shared) -> Vec<EndedMove> {
    let env = env::env(shared.seed, "operator", 1, env::Skew::default(), shared.trace.clone());
    let (client, begun) = (MetaClient::new(env, shared.metas.clone()), Instant::now());
    loop {
        shared.awaited.replace("an answer of meta".to_owned());
        if let Some((state, health)) = look(&client).await {
            let Some(missing) = missing(&state, &health) else { return state.moves.ended.into() };
            shared.awaited.replace(missing);
            if begun.elapsed() >= SELF_HEALING {
                give_up_lost(shared, &client, &state, &health).await;
            }
        }
        sleep(POLL).await;
    }
}

/// Describes what the cluster still lacks. Returns `None` if it is whole.
fn missing(state: &ClusterState, health: &GetHealthResponse) -> Option<String> {
    let is_whole = |(id, group): &(&GroupId, &Group)| {
        !group.retired
            && group.replicas.len() == state.replication as usize
            && is_settled(id.0, group, health)
    };
    if let Some((id, group)) = state.groups.iter().find(|group| !is_whole(group)) {
        return Some(format!("group {id}, which is {group:?} and reports {:?}", reports_of(id.0, health)));
    }
    let Moves { listed, removed, .. } = &state.moves;
    (!listed.is_empty() || !removed.is_empty())
        .then(|| format!("the moves {listed:?} and the removed groups {removed:?}"))
}

fn reports_of(group: u64, health: &GetHealthResponse) -> Vec<&ReplicaReport> {
    let reports = health.stores.iter().filter(|store| store.connected).flat_map(|store| &store.replicas);
    reports.filter(|report| report.group == group).collect()
}

pub async fn look(client: &MetaClient) -> Option<(ClusterState, GetHealthResponse)> {
    let state = client.admin(async |mut admin| admin.get_state(GetStateRequest {}).await).await.ok()?;
    let health = client.admin(async |mut admin| admin.get_health(GetHealthRequest {}).await).await.ok()?;
    Some((serde_json::from_slice(&state.state).ok()?, health))
}

/// Returns true if all replicas of the group are voters at the same applied index and no removed replica
/// remains.
fn is_settled(id: u64, group: &Group, health: &GetHealthResponse) -> bool {
    let reports = reports_of(id, health);
    let Some(leader) = reports.iter().find(|report| report.is_leader) else { return false };
    let has_vote = |id: u64| leader.voters.contains(&id);
    let is_level = |report: &&ReplicaReport| report.applied_index == leader.applied_index;
    reports.len() == group.replicas.len()
        && leader.voters.len() == reports.len()
        && group.replicas.iter().all(|replica| has_vote(replica.id.0))
        && reports.iter().all(|report| has_vote(report.replica) && is_level(report))
        && group.leaving.is_empty()
        && group.left.is_empty()
}

/// Gives up the stores that are not connected to meta, unless their disks are intact.
///
/// Silence alone does not show that a disk is lost. The simulated network never resends a segment, so a connection that
/// was cut in one direction stays half open until meta's keepalive closes it.
async fn give_up_lost(
    shared: &Shared,
    client: &MetaClient,
    state: &ClusterState,
    health: &GetHealthResponse,
) {
    let is_connected =
        |id: &StoreId| health.stores.iter().any(|store| store.store_id == id.0 && store.connected);
    let is_intact = |id: &StoreId| shared.intact_stores.borrow().contains(id);
    let lost = state.stores.iter().filter(|(id, node)| !node.gone && !is_connected(id) && !is_intact(id));
    for (&store, _) in lost {
        let command = serde_json::to_vec(&Command::GiveUpStore { store }).expect("commands are JSON");
        let request = ApplyRequest {
            operation_id: format!("lost-{store}"),
            command: command.into(),
            ..Default::default()
        };
        // Ignore a failure: the next poll finds the store again and retries.
        let _ = client.admin(async |mut admin| admin.apply(request.clone()).await).await;
    }
}
