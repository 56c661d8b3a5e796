//! Recognizes the atomic slot migrations of Redis and Valkey, which CLUSTER NODES does not show until they have ended.
//!
//! The target passes the arriving keys on to its Redis replicas as ordinary writes, while the source still has them. The import
//! applies none of those, and copies again once the migration has ended.

use anyhow::ensure;
use resp::Reply;

use super::{
    link::{Link, items, text},
    origin::{Layout, Origin, masters_of},
};

fn begins_with(argv: &[&[u8]], words: &[&str]) -> bool {
    argv.len() >= words.len()
        && argv.iter().zip(words).all(|(arg, word)| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns true if a command only tells replicas the state of a migration.
pub(super) fn is_announcement(argv: &[&[u8]]) -> bool {
    begins_with(argv, &["CLUSTER", "SYNCSLOTS"])
}

/// Returns true if a command deletes the keys of whole slots.
pub(super) fn empties_slots(argv: &[&[u8]]) -> bool {
    begins_with(argv, &["SFLUSH"])
        || begins_with(argv, &["TRIMSLOTS"])
        || begins_with(argv, &["CLUSTER", "FLUSHSLOT"])
}

async fn is_migrating(link: &mut Link) -> anyhow::Result<bool> {
    // Redis counts its migrations, and Valkey lists them.
    let info = text(&link.ask(&["CLUSTER", "INFO"]).await?);
    if let Some(count) =
        info.lines().find_map(|line| line.strip_prefix("cluster_slot_migration_active_tasks:"))
    {
        return Ok(count != "0");
    }
    let is_open = |pair: &[Reply; 2]| {
        text(&pair[0]) == "state" && !matches!(&*text(&pair[1]), "success" | "failed" | "cancelled")
    };
    let jobs = items(link.ask(&["CLUSTER", "GETSLOTMIGRATIONS"]).await?);
    Ok(jobs.into_iter().any(|job| items(job).as_chunks::<2>().0.iter().any(is_open)))
}

/// Fails unless each master of a cluster agrees with the layout's slots, and migrates none.
pub(super) async fn check_settled(origin: &Origin, layout: &Layout) -> anyhow::Result<()> {
    for master in layout.masters.iter().filter(|_| layout.is_cluster) {
        let mut link = origin.connect(&master.address).await?;
        let is_moving = is_migrating(&mut link).await?;
        let masters = masters_of(&text(&link.call(&["CLUSTER", "NODES"]).await?), &master.address)?;
        let agrees = masters.iter().map(|it| &it.slots).eq(layout.masters.iter().map(|it| &it.slots));
        ensure!(agrees && !is_moving, "the origin is moving slots: wait until that has ended");
    }
    Ok(())
}
