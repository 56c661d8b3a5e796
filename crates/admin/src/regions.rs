//! The clusters in other regions that a cluster remembers, in the words of its status and of the doctor (ADR 103).

use anyhow::bail;
use serde::Serialize;
use topology::ClusterState;

use crate::{Health, Region, Relation, names, stores::Stores};

impl Health {
    /// Returns the clusters in other regions that this one remembers.
    pub fn regions<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = &'a Region> {
        state.groups.keys().filter_map(|&id| self.leader_of(id)).flat_map(|leader| &leader.regions)
    }
}

/// One remembered cluster, as `miraft status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RegionRow {
    pub url: String,
    /// `standby`, `earlier_origin`, `fenced_origin`, `successor` or `forgotten`.
    pub relation: String,
    /// The time since a standby was last known to follow, or else since the relation began.
    pub unseen_ms: u64,
    /// False if the operator should act.
    pub ok: bool,
    pub text: String,
    /// The next step; empty if there is none.
    pub next: String,
}

impl RegionRow {
    pub fn of(region: &Region) -> Self {
        let url = region.url();
        let since = names::lag(region.unseen_ms);
        let follow = "save what only it has, and run `miraft standby follow URL --replace` there, with the URL of the \
            cluster that takes the writes";
        let (ok, text, next) = match region.relation() {
            Relation::Standby if region.is_missed() => (
                false,
                format!("the standby {url} has not followed for {since}"),
                "start it and see `miraft standby status` there, or give it up with `miraft standby forget`"
                    .to_owned(),
            ),
            Relation::Standby => (true, format!("the standby {url} follows"), String::new()),
            Relation::EarlierOrigin => (
                false,
                format!("the earlier origin {url} is not fenced yet, and is called until it is"),
                format!(
                    "keep the application away from it; if it is gone for good, run `miraft standby forget {url}`"
                ),
            ),
            Relation::FencedOrigin => (
                true,
                format!("the earlier origin {url} is fenced"),
                format!("{follow}; or give it up with `miraft standby forget {url}`"),
            ),
            Relation::Successor => (
                false,
                format!(
                    "the cluster is fenced and refuses writes, because its standby {url} has been promoted"
                ),
                format!("{follow}; or let it take writes of its own with `miraft standby forget`"),
            ),
            Relation::Forgotten | Relation::Origin | Relation::Unrelated => (
                true,
                "another cluster is forgotten, and the user of its link is being deleted".to_owned(),
                String::new(),
            ),
        };
        let relation = region.relation().as_str_name().to_lowercase();
        Self { url: url.to_owned(), relation, unseen_ms: region.unseen_ms, ok, text, next }
    }
}

/// Returns the names of the standbys that the cluster remembers. While no leader reports them, their users stand for them.
pub(crate) fn standbys(Stores { state, health }: &Stores) -> Vec<String> {
    if state.groups.keys().all(|&id| health.leader_of(id).is_some()) {
        let standbys = health.regions(state).filter(|region| region.relation() == Relation::Standby);
        return standbys.map(|region| region.url().to_owned()).collect();
    }
    state.users.by_name.keys().filter(|name| name.starts_with(proto::STANDBY_USER_PREFIX)).cloned().collect()
}

/// Fails if the cluster is fenced. It then keeps its one group without namespaces, which a standby needs.
pub fn check_unfenced(Stores { state, health }: &Stores) -> anyhow::Result<()> {
    if let Some(successor) = health.regions(state).find(|region| region.relation() == Relation::Successor) {
        let RegionRow { text, next, .. } = RegionRow::of(successor);
        bail!("nothing was changed: {text}; {next}");
    }
    Ok(())
}
