//! The rules about the clusters in other regions that every kind of process needs (ADR 103).

use crate::v1::{MarkerRequest, MarkerState, Region, RegionRoute, region::Relation};

/// The beginning of the name of the user with which a standby logs in at its origin.
pub const STANDBY_USER_PREFIX: &str = "miraft-standby-";
/// The beginning of the name of the user with which a Redis follows the cluster after a cut-over.
pub const ORIGIN_USER_PREFIX: &str = "miraft-origin-";
/// The time without a sign after which an origin misses its standby.
const MISSED_AFTER_MS: u64 = 10_000;
/// The name of the note with the [`Parting`]. The marker does not store it.
const PARTING: &str = "parting";

/// Returns the name of the user that an origin gets for the standby with this id. After a switch, it serves the other direction.
pub fn standby_user(cluster_id: &str) -> String {
    let id = String::from_iter(cluster_id.chars().filter(char::is_ascii_alphanumeric).take(12));
    format!("{STANDBY_USER_PREFIX}{id}")
}

/// Returns true if this user exists only for the link of a standby or of a Redis. No ACL file has a say about it.
pub fn is_link_user(name: &[u8]) -> bool {
    [STANDBY_USER_PREFIX, ORIGIN_USER_PREFIX].iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// The ways in which a standby ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parting {
    /// The standby takes the writes, and fences its origin.
    Promoted,
    /// The standby takes the writes, and its origin follows it.
    Switched,
    /// The standby becomes a cluster of its own, and its origin goes on taking writes.
    Detached,
}

impl MarkerRequest {
    /// Returns the way in which this request ends a standby. One that names none is a promotion.
    pub fn parting(&self) -> Parting {
        match self.notes.get(PARTING).map(|note| &note[..]) {
            Some(b"switched") => Parting::Switched,
            Some(b"detached") => Parting::Detached,
            _ => Parting::Promoted,
        }
    }

    pub fn with_parting(mut self, parting: Parting) -> Self {
        let note = match parting {
            Parting::Promoted => return self,
            Parting::Switched => "switched",
            Parting::Detached => "detached",
        };
        self.notes.insert(PARTING.to_owned(), note.into());
        self
    }
}

impl MarkerState {
    fn note(&self, name: &str) -> String {
        self.notes.get(name).map_or_else(String::new, |note| String::from_utf8_lossy(note).into())
    }

    /// Returns the origin of a standby. While a switch may still give a cluster its writes back, that has none.
    pub fn origin(&self) -> Option<Region> {
        let is_undecided = !self.note("hands_over").is_empty() && self.note("witness").is_empty();
        let cluster_id = Some(self.note("standby_of")).filter(|id| !id.is_empty() && !is_undecided)?;
        let route = RegionRoute {
            url: self.note("origin"),
            servers: self.note("servers").lines().map(str::to_owned).collect(),
            user: self.note("user"),
            password: self.note("password"),
            authorities: self.note("authorities"),
            needs_certificate: !self.note("needs_certificate").is_empty(),
        };
        Some(Region { cluster_id, relation: Relation::Origin.into(), route: Some(route), unseen_ms: 0 })
    }

    /// Returns true if a standby has a complete copy of its origin, or has had one that it now replaces.
    pub fn has_had_copy(&self) -> bool {
        let has_had_data =
            self.phase() == crate::v1::ImportPhase::ImportFollowing || !self.note("earlier_copy").is_empty();
        has_had_data && self.note("lacks_origin").is_empty()
    }

    /// Returns the clusters that this one keeps fenced.
    pub fn earlier_origins(&self) -> impl Iterator<Item = &Region> {
        self.regions.iter().filter(|region| region.relation().is_earlier_origin())
    }

    /// Returns the promoted standby that has fenced this cluster.
    pub fn successor(&self) -> Option<&Region> {
        self.regions.iter().find(|region| region.relation() == Relation::Successor)
    }
}

impl Relation {
    /// Returns true if the other cluster has lost the writes to this one, whether or not it has confirmed that.
    pub fn is_earlier_origin(self) -> bool {
        matches!(self, Self::EarlierOrigin | Self::FencedOrigin)
    }
}

impl Region {
    /// Returns the URL by which messages name the cluster.
    pub fn url(&self) -> &str {
        self.route.as_ref().map_or("", |route| &route.url)
    }

    /// Returns the name of the user of the link to the cluster.
    pub fn user(&self) -> &str {
        self.route.as_ref().map_or("", |route| &route.user)
    }

    /// Returns true if this is a standby that has not followed lately.
    pub fn is_missed(&self) -> bool {
        self.relation() == Relation::Standby && self.unseen_ms >= MISSED_AFTER_MS
    }

    /// Returns the record with only the URL and the user's name of its route.
    pub fn without_login(self) -> Self {
        let route = RegionRoute {
            url: self.url().to_owned(),
            user: self.user().to_owned(),
            ..RegionRoute::default()
        };
        Self { route: Some(route), ..self }
    }
}
