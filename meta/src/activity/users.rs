//! Adds up what the proxies report about each user.

use std::collections::BTreeMap;

use proto::v1::{Figures, UserFigures, UserSample};

/// Returns the users that take most of the leaders' time, the busiest first.
pub fn busiest(nodes: impl Iterator<Item = Figures>) -> Vec<UserSample> {
    let mut users: BTreeMap<String, UserSample> = BTreeMap::new();
    for node in nodes {
        let per_s = |count: u64| count as f64 * 1000.0 / node.elapsed_ms.max(1) as f64;
        for (user, figures) in &node.by_user {
            let sample = users.entry(user.clone()).or_default();
            sample.commands_per_s += per_s(figures.commands);
            sample.leader_percent += per_s(figures.leader_us) / 1e4;
            sample.input_bytes_per_s += per_s(figures.input_bytes);
            sample.output_bytes_per_s += per_s(figures.output_bytes);
            sample.clients = sample.clients.saturating_add(figures.clients);
        }
    }
    let mut users = Vec::from_iter(users.into_iter().map(|(user, sample)| UserSample { user, ..sample }));
    users.sort_by(|one, other| other.leader_percent.total_cmp(&one.leader_percent));
    users.truncate(UserFigures::USERS_MAX);
    users
}
