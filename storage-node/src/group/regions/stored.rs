//! The stored form of the remembered clusters. Each text has its length before it, and all numbers are varints.
//!
//! ```text
//! FF 12 01  →  (relation  seen_ms  needs_certificate  cluster_id  url  servers  user  password  authorities)*
//!   servers := one text, with an address on each line
//! ```

use bytes::Bytes;
use commands::wire::{put_bytes, take_bytes};
use datatypes::{StoreError, System, varint};
use proto::v1::{RegionRoute, region::Relation};

use super::{Record, Regions};
use crate::group::store::state::GroupState;

pub const KEY: &[u8] = &System::Import.key(1);

/// The relations in the order of their stored numbers.
const RELATIONS: [Relation; 5] = [
    Relation::Standby,
    Relation::EarlierOrigin,
    Relation::FencedOrigin,
    Relation::Successor,
    Relation::Forgotten,
];

impl Regions {
    pub fn applied(state: &GroupState) -> Result<Self, StoreError> {
        Self::of(state.get(KEY).map_err(|error| StoreError::Engine(Box::new(error)))?)
    }

    /// Decodes the stored records. A group that has never known another cluster has none.
    pub fn of(stored: Option<Bytes>) -> Result<Self, StoreError> {
        let mut rest = stored.as_deref().unwrap_or_default();
        let mut records = Vec::new();
        while !rest.is_empty() {
            records.push(Record::decode(&mut rest).ok_or(StoreError::Corrupt("record of another cluster"))?);
        }
        Ok(Self(records))
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        for Record { cluster_id, relation, route, seen_ms } in &self.0 {
            let relation =
                RELATIONS.iter().position(|it| it == relation).expect("a record has a stored relation");
            for number in [relation as u64, *seen_ms, route.needs_certificate.into()] {
                varint::put(&mut out, number);
            }
            let RegionRoute { url, servers, user, password, authorities, .. } = route;
            for text in [cluster_id, url, &servers.join("\n"), user, password, authorities] {
                put_bytes(&mut out, text.as_bytes());
            }
        }
        out.into()
    }
}

impl Record {
    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let relation = *RELATIONS.get(usize::try_from(varint::take(rest)?).ok()?)?;
        let seen_ms = varint::take(rest)?;
        let needs_certificate = varint::take(rest)? > 0;
        let mut text = || String::from_utf8(take_bytes(rest).ok()?.to_vec()).ok();
        let cluster_id = text()?;
        let route = RegionRoute {
            url: text()?,
            servers: text()?.lines().map(str::to_owned).collect(),
            user: text()?,
            password: text()?,
            authorities: text()?,
            needs_certificate,
        };
        Some(Self { cluster_id, relation, route, seen_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_the_round_trip() {
        let route = RegionRoute {
            url: "rediss://west:1".into(),
            servers: vec!["a:1".into(), "b:2".into()],
            user: "user".into(),
            password: "password".into(),
            authorities: "two\nlines".into(),
            needs_certificate: true,
        };
        let record =
            |relation| Record { cluster_id: "west".into(), relation, route: route.clone(), seen_ms: 7 };
        let regions = Regions(RELATIONS.map(record).into());
        assert_eq!(Regions::of(Some(regions.encode())).unwrap(), regions);
    }
}
