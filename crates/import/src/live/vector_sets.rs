//! Compares the vector sets of both sides at a cut-over. Redis 8.8 does not send its Redis replicas a VADD that changes an existing element.

use anyhow::bail;
use bytes::Bytes;
use datatypes::Type;
use topology::SlotSet;

use super::{
    link::{FIRST, Info, Link},
    servers::Servers,
    sides::Sides,
};
use crate::printable;

pub(super) const UNSENT_UPDATES: &str = "Redis does not send Redis replicas a VADD that changes an existing element, so the cut-over \
    compares all vector sets while writes are refused: if the application changes elements, use `miraft import scan`";

/// Returns true for a Redis that has vector sets.
pub(super) fn omits_updates(info: &Info) -> bool {
    info.number("redis_version") >= 8 && info.text("miraft_cluster_id").is_empty()
}

/// Returns the next names of vector sets in a database.
async fn next_sets(link: &mut Link, db: u64, cursor: &mut Option<Bytes>) -> anyhow::Result<Vec<Bytes>> {
    link.scan_with(db, cursor, &[b"COUNT", b"10000", b"TYPE", Type::VectorSet.name().as_bytes()]).await
}

impl Sides<'_> {
    /// Returns true if the full copy depends on the origin's commands, and those may leave out a change of a vector set.
    async fn may_miss_updates(&mut self) -> anyhow::Result<bool> {
        Ok(!self.status.is_scan() && omits_updates(&self.link().info("server").await?))
    }

    /// Returns the number of VADDs that the origin has executed, if it counts commands.
    async fn additions(&mut self) -> anyhow::Result<Option<u64>> {
        let infos = self.servers.infos("commandstats").await?;
        let rows = infos.iter().flat_map(|info| info.rows("cmdstat_", "calls"));
        Ok(rows
            .map(|(name, calls)| if name.eq_ignore_ascii_case("vadd") { calls } else { 0 })
            .reduce(u64::saturating_add))
    }

    /// Looks for vector sets while the origin takes writes, so that one without any need not be searched during the pause.
    pub async fn look_for_vector_sets(&mut self) -> anyhow::Result<()> {
        if !self.may_miss_updates().await? {
            return Ok(());
        }
        let before = self.additions().await?;
        let mut link = self.inspector().await?;
        for db in link.info("keyspace").await?.databases() {
            let mut cursor = FIRST;
            while cursor.is_some() {
                if !next_sets(&mut link, db, &mut cursor).await?.is_empty() {
                    return Ok(());
                }
            }
        }
        self.additions_without_sets = before;
        Ok(())
    }

    /// Fails unless the cluster has the vector sets of the origin, which must be at rest.
    pub async fn check_vector_sets(&mut self) -> anyhow::Result<()> {
        if !self.may_miss_updates().await?
            || self.additions_without_sets.is_some() && self.additions().await? == self.additions_without_sets
        {
            return Ok(());
        }
        let mut link = self.inspector().await?;
        let mut own = Servers(vec![(SlotSet::all(), self.inspector().await?)]);
        for db in link.info("keyspace").await?.databases() {
            let mut cursor = FIRST;
            while cursor.is_some() {
                // One set at a time bounds the memory.
                for name in next_sets(&mut link, db, &mut cursor).await? {
                    if self.are_equal(&mut own, db, std::slice::from_ref(&name)).await? != [true] {
                        bail!(
                            "the vector set \"{}\" has changes that Redis does not send to Redis replicas: copy again with \
                             `miraft import scan URL --replace`",
                            printable(&name)
                        );
                    }
                }
            }
        }
        Ok(())
    }
}
