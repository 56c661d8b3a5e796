//! Random writes reach the other side in both directions, through killed servers and a cut link.

use std::collections::BTreeSet;

use command_kit::{
    server::Client,
    writes::{Writes, spec_of},
};
use miraft_tests::{
    cluster::{TestCluster, info_field, one_server, three_groups},
    relay::{Link, Relay},
    resp::{encode, run},
};

use super::{assert_equal, connect, import, importing, origin, replace_leader};

/// Sends rounds of random writes, and remembers the commands that have succeeded.
pub(super) struct Writer {
    writes: Writes,
    succeeded: BTreeSet<&'static str>,
}

impl Writer {
    pub fn new(origin: &str, is_for_cluster: bool) -> Self {
        Self { writes: Writes::new(&mut Client::dial(origin), is_for_cluster), succeeded: BTreeSet::new() }
    }

    /// Returns a writer for a cluster whose changes go to this server.
    pub fn for_follower(follower: &str) -> Self {
        let all = Self::new(follower, false);
        Self { writes: all.writes.only_known(), ..all }
    }

    /// Sends about `count` commands. Each round goes to every server, of which only the one with its slot takes it.
    pub async fn write(&mut self, servers: &[&str], count: u64) {
        let mut clients = futures::future::join_all(servers.iter().map(|server| connect(server))).await;
        let mut sent = 0;
        while sent < count {
            let (commands, key) = self.writes.round();
            for client in &mut clients {
                if run(client, &format!("EXISTS {key}")).await.starts_with("-MOVED") {
                    continue;
                }
                let replies = client.pipeline(&Vec::from_iter(commands.iter().map(encode))).await.unwrap();
                for (command, _) in commands
                    .iter()
                    .zip(replies)
                    .filter(|(_, reply)| reply.error().is_none() && reply.text() != "QUEUED")
                {
                    self.succeeded.extend(spec_of(command).map(|spec| spec.full_name));
                }
            }
            sent += commands.len() as u64;
        }
    }

    /// Checks that every writing command has succeeded since the last check.
    fn assert_reached_all(&mut self) {
        let missed = &self.writes.names() - &std::mem::take(&mut self.succeeded);
        assert!(missed.is_empty(), "never succeeded: {missed:?}");
    }
}

async fn both_directions(variable: &str, has_groups: bool) {
    let Some(redis) = origin(variable, &[]).await else { return };
    let mut cluster = TestCluster::start_for_faults(|config| {
        importing(if has_groups { three_groups(config) } else { config })
    })
    .await;
    let (proxy, old) = (cluster.plain(), [&redis.address[..]]);
    let relay = Relay::start(0..=0).await.unwrap();
    relay.lead_to(redis.address.clone());
    let (follow, share) = (format!("redis://{}", relay.address()), Writes::count(20_000) / 4);
    let mut writer = Writer::new(&redis.address, false);

    writer.write(&old, share).await;
    let (followed, ()) = tokio::join!(import(&proxy, &follow), writer.write(&old, share));
    followed.unwrap();
    relay.set(Link::Cut);
    writer.write(&old, share / 2).await;
    relay.set(Link::Up);
    tokio::join!(replace_leader(&mut cluster), writer.write(&old, share));
    // The killed server may have done the work.
    import(&proxy, &follow).await.unwrap();
    writer.write(&old, share).await;
    writer.assert_reached_all();
    assert_equal(&proxy, &old, 3).await;
    let client = &mut connect(&redis.address).await;
    assert_eq!(info_field(client, "INFO stats", "sync_full").await.unwrap(), "1");

    import(&proxy, if has_groups { "cutover --writers-stopped" } else { "cutover" }).await.unwrap();
    let logs = String::from_iter(
        cluster.processes().into_iter().map(|id| miraft_tests::hosts::text(&cluster.log(id))),
    );
    assert!(
        !logs.contains("sent a Redis replica its full copy"),
        "the origin does not continue where it was"
    );
    writer.write(&[&proxy], 2 * share).await;
    replace_leader(&mut cluster).await;
    if has_groups {
        import(&proxy, "back").await.unwrap();
    }
    writer.write(&[&proxy], 2 * share).await;
    writer.assert_reached_all();
    assert_equal(&proxy, &old, 3).await;
    import(&proxy, "revert").await.unwrap();
    assert_eq!(run(client, "SET back yes").await, "OK");
    assert!(run(&mut connect(&proxy).await, "SET back yes").await.starts_with("-READONLY"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_writes_go_from_and_to_the_installed_redis() {
    both_directions("", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_writes_go_from_and_to_redis_8() {
    both_directions("MIRAFT_RECENT_REDIS", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_writes_go_from_and_to_valkey() {
    both_directions("MIRAFT_VALKEY", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_writes_go_between_one_redis_and_three_groups() {
    both_directions("MIRAFT_RECENT_REDIS", true).await;
}

/// No other server here knows all writing commands, with those of JSON and Bloom filters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_writes_go_from_one_cluster_to_another() {
    let (from, to) = tokio::join!(
        TestCluster::start_with(one_server),
        TestCluster::start_with(|config| importing(one_server(config)))
    );
    let (old, new) = (from.plain(), to.plain());
    import(&new, &format!("redis://{old}")).await.unwrap();
    let mut writer = Writer::new(&old, false);
    writer.write(&[&old], Writes::count(12_000)).await;
    writer.assert_reached_all();
    assert_equal(&new, &[&old], 3).await;
}
