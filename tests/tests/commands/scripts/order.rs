//! Tests that the messages of scripts, functions and transactions arrive in the order of their commits.

use futures::future::join_all;
use local_cluster::Config;
use miraft_tests::{
    cluster::{self, TestCluster},
    resp::{Connection, encode, play},
};

use super::{call, open, open_all};

/// The channels, which belong to different groups if there are three.
const CHANNELS: [&str; 3] = ["b", "c", "d"];
/// The body of a script or function that appends to the list `log` and publishes the same text.
const APPEND: &str = "redis.call('RPUSH', KEYS[1], ARGV[3]) redis.call(ARGV[1], ARGV[2], ARGV[3])";

/// Commits and publishes texts that begin with `name`, in every way that there is.
async fn post(mut client: Connection, name: String, publish: &str, channel: &str) {
    for round in 0..5 {
        let [a, b, c, d, e] = ["a", "b", "c", "d", "e"].map(|way| format!("{name}:{round}:{way}"));
        let commands: [&[&str]; 9] = [
            &["EVAL", APPEND, "1", "log", publish, channel, &a],
            &["FCALL", "append", "1", "log", publish, channel, &b],
            &["MULTI"],
            &["RPUSH", "log", &c],
            &[publish, channel, &c],
            &["EVAL", APPEND, "1", "log", publish, channel, &d],
            &[publish, channel, &e],
            &["RPUSH", "log", &e],
            &["EXEC"],
        ];
        let replies = client.pipeline(&commands.map(encode)).await.unwrap();
        let executed = replies[8].items();
        assert_eq!((executed[1].int(), executed[3].int()), (Some(2), Some(2)), "{replies:?}");
    }
}

/// Posts through two proxies at once, and asserts that subscribers on both hear the texts in the order of the list.
async fn assert_ordered(cluster: &TestCluster, subscribe: &str, publish: &str, channel: &str) {
    let mut subscribers = open_all(cluster).await;
    subscribers.truncate(2);
    for subscriber in &mut subscribers {
        call(subscriber, &[subscribe, channel]).await;
    }
    let (mut client, mut posters) = (cluster.connect().await, Vec::new());
    call(&mut client, &["DEL", "log"]).await;
    for (number, address) in cluster.plain_addresses().iter().cycle().take(4).enumerate() {
        posters.push(post(open(address).await, number.to_string(), publish, channel));
    }
    join_all(posters).await;
    let committed = client.run("LRANGE log 0 -1").await.unwrap();
    assert_eq!(committed.items().len(), 100);
    for subscriber in &mut subscribers {
        for text in committed.items() {
            assert_eq!(subscriber.read().await.unwrap().items()[2], *text, "{publish} {channel}");
        }
        let unsubscribe = subscribe.replace("SUBSCRIBE", "UNSUBSCRIBE");
        assert!(call(subscriber, &[&unsubscribe]).await.contains("unsubscribe"), "a message came twice");
    }
}

// covers: D3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_arrive_in_the_order_of_their_commits() {
    let mut cluster =
        TestCluster::start_separate(|config| cluster::three_groups(Config { proxies: 2, ..config })).await;
    let state = cluster.state().await.unwrap();
    let mut groups = CHANNELS.map(|channel| state.owner(topology::slot_of(channel.as_bytes()))).to_vec();
    groups.dedup();
    assert_eq!(groups.len(), 3, "the channels cover the group of the list, and the others");
    let mut client = cluster.connect().await;
    let library =
        format!("#!lua name=bus\nredis.register_function('append', function(KEYS, ARGV) {APPEND} end)");
    assert_eq!(call(&mut client, &["FUNCTION", "LOAD", &library]).await, "bus");
    for channel in CHANNELS {
        assert_ordered(&cluster, "SUBSCRIBE", "PUBLISH", channel).await;
        assert_ordered(&cluster, "SSUBSCRIBE", "SPUBLISH", channel).await;
    }

    // As in Redis, a subscriber gets the reply to its script before the script's message.
    client.run("HELLO 3").await.unwrap();
    play(&mut client, "SUBSCRIBE log => [subscribe log 1]").await;
    assert_eq!(call(&mut client, &["EVAL", APPEND, "1", "log", "PUBLISH", "log", "own"]).await, "nil");
    assert_eq!(client.read().await.unwrap().to_string(), "[message log own]");

    let leader = cluster.leader_of("log").await;
    cluster.kill(leader).unwrap();
    for channel in CHANNELS {
        assert_ordered(&cluster, "SUBSCRIBE", "PUBLISH", channel).await;
    }
}
