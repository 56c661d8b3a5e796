//! Follows the moments of a cluster that records one every second, and restores them.

use std::time::Duration;

use miraft_tests::{cluster::TestCluster, resp::send_all, wait};
use serde_json::Value as Json;
use tokio::time::sleep;

use crate::support::{TIMEOUT, backup, backup_json};

/// The pause between two listings, each of which starts a process.
const LIST_PAUSE: Duration = Duration::from_millis(100);

/// Waits until `holds` is true for the output of `miraft backup list --moments`, and returns that output.
pub async fn list_until(
    cluster: &TestCluster,
    what: &str,
    mut holds: impl AsyncFnMut(&Json) -> bool,
) -> Json {
    wait::until(what, TIMEOUT, async || {
        let list = backup_json(cluster, "list --moments").await;
        if holds(&list).await {
            return Ok(list);
        }
        sleep(LIST_PAUSE).await;
        Err(list)
    })
    .await
}

/// Returns the items of an array in the output of `miraft backup list`.
pub fn items<'a>(list: &'a Json, name: &str) -> &'a [Json] {
    list[name].as_array().unwrap()
}

/// Waits until meta has heard of the archive from the coordinator.
pub async fn wait_for_archive(cluster: &TestCluster) {
    let is_known = async || cluster.state().await.is_ok_and(|state| !state.backups.archive.is_empty());
    wait::until_true("the cluster has an archive", TIMEOUT, is_known).await;
}

/// Sets a policy with a moment every second, and waits for the first copy.
pub async fn begin(cluster: &TestCluster) {
    wait_for_archive(cluster).await;
    backup(cluster, "policy --moment-every 1s").await.ok();
    let is_made = async || cluster.state().await.is_ok_and(|state| state.backups.completed > 0);
    wait::until_true("the first copy", TIMEOUT, is_made).await;
}

/// Waits for a restorable moment that was taken after this call, and returns its id.
pub async fn next(cluster: &TestCluster) -> String {
    let (mut client, mut known) = (cluster.connect().await, None);
    let has_two_more = async |list: &Json| {
        // An idle cluster records no moments. This write leaves nothing behind.
        send_all(&mut client, ["MULTI", "SET tick 1", "DEL tick", "EXEC"].map(str::to_owned)).await;
        // The first new moment may have been taken before this call.
        let count = items(list, "moments").len();
        count >= *known.get_or_insert(count) + 2
    };
    let list = list_until(cluster, "two more moments", has_two_more).await;
    items(&list, "moments").last().unwrap().as_str().unwrap().to_owned()
}

/// Returns the arguments of `miraft backup` that restore a moment of `archive`.
pub fn restoring(archive: &str, moment: &str) -> String {
    format!("restore --archive {archive} --at {moment}")
}

/// Empties `target`, and restores a moment of `archive` into it.
pub async fn restore(target: &TestCluster, archive: &str, moment: &str) {
    send_all(&mut target.connect().await, ["FLUSHALL".to_owned()]).await;
    backup(target, &restoring(archive, moment)).await.ok();
}

/// Returns commands that write `count` keys, each with `bytes` hex digits that compress to no less than half.
pub fn filler(prefix: &str, count: usize, bytes: usize) -> impl Iterator<Item = String> {
    let mut random = miraft_tests::rng::Rng::new(0, prefix);
    (0..count).map(move |number| {
        let value: String = (0..bytes / 16).map(|_| format!("{:016x}", random.u64())).collect();
        format!("SET {prefix}:{number} {value}")
    })
}
