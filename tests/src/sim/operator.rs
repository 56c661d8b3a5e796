//! The simulated operator, who restores every group to its full number of replicas after the faults have
//! ended.

use std::time::Duration;

use daemon::{env::Env, meta_client::MetaClient};
use proto::v1::{ApplyRequest, GetHealthRequest, GetHealthResponse, GetStateRequest, ReplicaReport};
use tokio::time::{Instant, sleep};
use topology::{ClusterState, Command, Group, GroupId, StoreId, moves::EndedMove};

const POLL: Duration = Duration::from_millis(200);
/// The time within which every storage node that still exists has reconnected to meta.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until no slots move and every group has all its replicas, and gives up the stores whose data directory no
/// longer exists. Returns the moves that have ended.
pub async fn make_whole(env: Env, metas: Vec<String>) -> Vec<EndedMove> {
    let (client, begun) = (MetaClient::new(env, metas), Instant::now());
    loop {
        if let Some((state, health)) = look(&client).await {
            let is_whole = |(id, group): (&GroupId, &Group)| {
                !group.retired
                    && group.replicas.len() == state.replication as usize
                    && is_settled(id.0, group, &health)
            };
            let moves = &state.moves;
            if state.groups.iter().all(is_whole) && moves.listed.is_empty() && moves.removed.is_empty() {
                return moves.ended.clone().into();
            }
            if begun.elapsed() >= TIMEOUT {
                give_up_lost(&client, &state, &health).await;
            }
        }
        sleep(POLL).await;
    }
}

pub async fn look(client: &MetaClient) -> Option<(ClusterState, GetHealthResponse)> {
    let state = client.admin(async |mut admin| admin.get_state(GetStateRequest {}).await).await.ok()?;
    let health = client.admin(async |mut admin| admin.get_health(GetHealthRequest {}).await).await.ok()?;
    Some((serde_json::from_slice(&state.state).ok()?, health))
}

/// Returns true if all replicas of the group are voters at the same applied index and no removed replica
/// remains.
fn is_settled(id: u64, group: &Group, health: &GetHealthResponse) -> bool {
    let reports = health.stores.iter().filter(|store| store.connected).flat_map(|store| &store.replicas);
    let reports: Vec<&ReplicaReport> = reports.filter(|report| report.group == id).collect();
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

async fn give_up_lost(client: &MetaClient, state: &ClusterState, health: &GetHealthResponse) {
    let is_connected =
        |id: &StoreId| health.stores.iter().any(|store| store.store_id == id.0 && store.connected);
    let lost = state.stores.iter().filter(|(id, node)| !node.gone && !is_connected(id));
    for (&store, _) in lost {
        let command = serde_json::to_vec(&Command::GiveUpStore { store }).expect("commands are JSON");
        let request =
            ApplyRequest { operation_id: format!("lost-{store}"), command: command.into(), timeout_ms: 0 };
        // Ignore a failure: the next poll finds the store again and retries.
        let _ = client.admin(async |mut admin| admin.apply(request.clone()).await).await;
    }
}
