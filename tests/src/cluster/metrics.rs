//! Reads the Prometheus metrics of processes, such as the state of a storage node's replicas.

use std::{collections::BTreeMap, io, time::Duration};

use tokio::time::timeout;

use crate::http;

const TIMEOUT: Duration = Duration::from_secs(3);
const LEADER: &str = "miraft_storage_group_leader";

/// The metrics that a storage node reports for one replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Replica {
    pub applied_index: u64,
    pub keys: u64,
    /// True if the replica is a voter and its group's membership is not changing.
    pub votes: bool,
}

/// Sends an HTTP GET request for `path` and returns the body of the response.
pub async fn http_get(address: &str, path: &str) -> io::Result<String> {
    let answer = timeout(TIMEOUT, http::request(address, &format!("GET {path}"), &[], "")).await??;
    match answer.status {
        200 => Ok(answer.body),
        status => Err(io::Error::other(format!("status {status}: {}", answer.body))),
    }
}

/// Returns the metrics of each replica on a storage node, keyed by group id.
pub async fn replicas(address: &str) -> io::Result<BTreeMap<u64, Replica>> {
    Ok(parse(&http_get(address, "/metrics").await?))
}

/// Waits until the replicas of a restarted storage node have applied what those of `peer` have now. Needs no meta.
pub async fn wait_for_catch_up(restarted: &str, peer: &str) {
    let goals =
        crate::wait::until("the peer answers", test_kit::TIMEOUT, async || replicas(peer).await).await;
    crate::wait::until("the node has caught up", test_kit::TIMEOUT, async || {
        let own = replicas(restarted).await?;
        // The node may not have been told of a new group.
        let is_level = goals.iter().all(|(group, goal)| {
            own.get(group).map_or(goal.keys == 0, |own| own.applied_index >= goal.applied_index)
        });
        anyhow::ensure!(is_level, "it has {own:?} of {goals:?}");
        anyhow::Ok(())
    })
    .await;
}

/// Returns the ids of the groups that a storage node leads.
pub async fn led_groups(address: &str) -> io::Result<Vec<u64>> {
    let text = http_get(address, "/metrics").await?;
    let led = text.lines().filter_map(reading);
    Ok(led.filter(|(name, _, value)| *name == LEADER && *value == 1).map(|(_, group, _)| group).collect())
}

/// Returns the sum of a whole-numbered metric over all its labels, such as the groups of a storage node.
pub async fn sum(address: &str, metric: &str) -> io::Result<u64> {
    sum_in(&http_get(address, "/metrics").await?, metric)
        .ok_or_else(|| io::Error::other(format!("there is no metric {metric}")))
}

/// Returns the number of commands that a storage node with these metrics has executed in bundles.
pub fn bundled_commands(text: &str) -> u64 {
    sum_in(text, "miraft_storage_group_bundled_commands_total").unwrap_or(0)
}

fn sum_in(text: &str, metric: &str) -> Option<u64> {
    let series = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(metric));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).reduce(|sum, value| sum + value)
}

fn parse(text: &str) -> BTreeMap<u64, Replica> {
    let mut replicas = BTreeMap::<u64, Replica>::new();
    for line in text.lines() {
        let Some((name, group, value)) = reading(line) else { continue };
        match name {
            "miraft_storage_group_applied_index" => replicas.entry(group).or_default().applied_index = value,
            "miraft_storage_group_voter" => replicas.entry(group).or_default().votes = value == 1,
            "miraft_storage_group_keys" => replicas.entry(group).or_default().keys = value,
            _ => {}
        }
    }
    replicas
}

fn reading(line: &str) -> Option<(&str, u64, u64)> {
    let (name, rest) = line.split_once("{group=\"")?;
    let (group, value) = rest.split_once("\"} ")?;
    Some((name, group.parse().ok()?, value.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_are_found() {
        let text = "# HELP x y\nmiraft_storage_group_keys{group=\"7\"} 12\n\
                    miraft_storage_group_voter{group=\"7\"} 1\n\
                    miraft_storage_group_applied_index{group=\"7\"} 40\nother 3\n";
        let expected = BTreeMap::from([(7, Replica { applied_index: 40, keys: 12, votes: true })]);
        assert_eq!(parse(text), expected);
        let sums = ["miraft_storage_group_keys", "other", "miraft_storage"].map(|name| sum_in(text, name));
        assert_eq!(sums, [Some(12), Some(3), None]);
    }
}
