//! Tests keyspace notifications on a real cluster. Events arrive in order at every plain listener and at one
//! cluster listener, and no event is sent for a change that did not happen, even when a leader dies.

use std::{collections::BTreeMap, time::Duration};

use miraft_tests::{
    cluster::{TestCluster, all_masters},
    resp::{Connection, Value},
    wait,
};
use test_kit::TIMEOUT;

/// The time to wait for a notification before repeating the write.
const SILENCE: Duration = Duration::from_millis(500);

async fn open(address: &str) -> Connection {
    Connection::open(address).await.unwrap()
}

async fn announce(connection: &mut Connection, classes: &str) {
    let set = ["CONFIG", "SET", "notify-keyspace-events", classes];
    assert_eq!(connection.call(set).await.unwrap().text(), "OK");
}

async fn listening(address: &str, pattern: &str) -> Connection {
    let mut connection = open(address).await;
    // A cluster listener refuses a subscriber that has not read the slots.
    connection.run("CLUSTER SLOTS").await.unwrap();
    let confirmed = connection.call(["PSUBSCRIBE", pattern]).await.unwrap().to_string();
    assert_eq!(confirmed, format!("[psubscribe {pattern} 1]"));
    connection
}

/// The connections that are subscribed to keyspace notifications.
struct Listeners {
    plain: Vec<Connection>,
    /// The subscribers on the cluster listeners, keyed by port.
    nodes: BTreeMap<i64, Connection>,
    /// The reply to CLUSTER SLOTS.
    slots: Value,
}

impl Listeners {
    async fn open(cluster: &TestCluster, pattern: &str) -> Self {
        let (mut plain, mut nodes) = (Vec::new(), BTreeMap::new());
        for address in cluster.plain_addresses() {
            plain.push(listening(&address, pattern).await);
        }
        for address in cluster.cluster_addresses() {
            let port = address.rsplit_once(':').unwrap().1.parse().unwrap();
            nodes.insert(port, listening(&address, pattern).await);
        }
        let mut node = open(&cluster.cluster_addresses()[0]).await;
        Self { plain, nodes, slots: node.run("CLUSTER SLOTS").await.unwrap() }
    }

    /// Returns the subscribers that must receive events for `key`: all on plain listeners, and the one on the
    /// key's cluster node.
    fn of(&mut self, key: &str) -> impl Iterator<Item = &mut Connection> {
        let slot = i64::from(topology::slot_of(key.as_bytes()).number());
        let has_it = |range: &&Value| (range.items()[0].int()..=range.items()[1].int()).contains(&Some(slot));
        let range = self.slots.items().iter().find(has_it).unwrap();
        let port = range.items()[2].items()[1].int().unwrap();
        self.plain.iter_mut().chain(self.nodes.get_mut(&port))
    }
}

// covers: D3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyspace_events_reach_every_proxy() {
    let cluster = TestCluster::start_with(all_masters).await;
    let (plain, nodes) = (cluster.plain_addresses(), cluster.cluster_addresses());
    let mut writer = open(&plain[1]).await;
    announce(&mut writer, "KEAm").await;
    for address in plain.iter().chain(&nodes) {
        let shown = open(address).await.run("CONFIG GET notify-keyspace-events").await.unwrap();
        assert_eq!(shown.to_string(), "[notify-keyspace-events AKEm]");
    }
    let mut listeners = Listeners::open(&cluster, "__key*__:*").await;
    // The keys may be in different groups, whose events are not ordered, so wait for each event before the
    // next write.
    for (command, events) in [
        ("SET n:a 1", &["n:a set"][..]),
        ("INCR n:a", &["n:a incrby"]),
        ("EXPIRE n:a 100", &["n:a expire"]),
        ("GET n:missing", &["n:missing keymiss"]),
        ("LPUSH n:list x", &["n:list lpush"]),
        ("RPOP n:list", &["n:list rpop", "n:list del"]),
        ("EVAL return{redis.call('set',KEYS[1],1),redis.call('del',KEYS[1])} 1 n:s", &["n:s set", "n:s del"]),
        (r#"JSON.SET n:doc $ {"a":[]}"#, &["n:doc json.set"]),
        ("JSON.ARRPOP n:doc $.a", &[]),
        ("SET n:gone 1 PX 1", &["n:gone set", "n:gone expire", "n:gone expired"]),
        ("RENAME {n}:a {n}:b", &[]),
        ("MSET {n}:a 1 {n}:c 2", &["{n}:a set", "{n}:c set"]),
        ("RENAME {n}:a {n}:b", &["{n}:a rename_from", "{n}:b rename_to"]),
    ] {
        writer.run(command).await.unwrap();
        for event in events {
            let (key, event) = event.rsplit_once(' ').unwrap();
            let by_key = format!("[pmessage __key*__:* __keyspace@0__:{key} {event}]");
            let by_event = format!("[pmessage __key*__:* __keyevent@0__:{event} {key}]");
            for listener in listeners.of(key) {
                assert_eq!(listener.read().await.unwrap().to_string(), by_key, "{command}");
                assert_eq!(listener.read().await.unwrap().to_string(), by_event, "{command}");
            }
        }
    }
    announce(&mut writer, "El").await;
    writer.run("SET n:silent 1").await.unwrap();
    writer.run("RPUSH n:list x").await.unwrap();
    for listener in listeners.of("n:list") {
        let heard = listener.read().await.unwrap().to_string();
        assert_eq!(heard, "[pmessage __key*__:* __keyevent@0__:rpush n:list]");
    }
    // No subscriber has received any extra event.
    for listener in listeners.plain.iter_mut().chain(listeners.nodes.values_mut()) {
        assert_eq!(listener.run("PING").await.unwrap().to_string(), "[pong ]");
    }
    announce(&mut writer, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_event_class_is_refused() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.connect().await;
    let set = ["CONFIG", "SET", "timeout", "7", "notify-keyspace-events", "Kq"];
    let refused = client.call(set).await.unwrap();
    let text = "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - \
                Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.";
    assert_eq!(refused.error(), Some(text));
    assert_eq!(client.run("CONFIG GET timeout").await.unwrap().to_string(), "[timeout 0]");
}

// covers: R1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_uncommitted_event_is_published_when_a_leader_dies() {
    const KEY: &str = "counted";
    let mut cluster = TestCluster::start_for_faults(|config| config).await;
    let (leader, others) = cluster.leader_and_others(KEY).await;
    let mut writer = open(&others[0]).await;
    announce(&mut writer, "K$").await;
    let mut listener = listening(&others[1], "__keyspace@0__:*").await;
    let ended = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let counter = tokio::spawn({
        let ended = ended.clone();
        async move {
            let mut last = 0;
            while !ended.load(std::sync::atomic::Ordering::Relaxed) {
                last = writer.run(&format!("INCR {KEY}")).await.unwrap().int().expect("a number");
            }
            (writer, last)
        }
    });
    let told = format!("[pmessage __keyspace@0__:* __keyspace@0__:{KEY} incrby]");
    let mut heard = 0;
    while heard < 100 {
        assert_eq!(listener.read().await.unwrap().to_string(), told);
        heard += 1;
    }
    cluster.kill(leader).unwrap();
    // Events from before the leader died may still be in flight, so wait explicitly for a new leader.
    wait::until("another leader", TIMEOUT, || async {
        let now = cluster.leader_of(KEY).await;
        anyhow::ensure!(now != leader, "{leader} still leads");
        anyhow::Ok(())
    })
    .await;
    for _ in 0..200 {
        assert_eq!(listener.read().await.unwrap().to_string(), told);
        heard += 1;
    }
    ended.store(true, std::sync::atomic::Ordering::Relaxed);
    let (mut writer, last) = counter.await.unwrap();
    // All events so far may have come from the dead leader. The new leader only sends events once the proxies
    // have resubscribed, so repeat a final write until its event arrives.
    let end = format!("[pmessage __keyspace@0__:* __keyspace@0__:{{{KEY}}}end set]");
    let hears_the_end = async {
        loop {
            writer.run(&format!("SET {{{KEY}}}end 1")).await.unwrap();
            let Ok(message) = tokio::time::timeout(SILENCE, listener.read()).await else { continue };
            match message.unwrap().to_string() {
                message if message == end => break,
                message => assert_eq!(message, told),
            }
            heard += 1;
        }
    };
    tokio::time::timeout(TIMEOUT, hears_the_end).await.expect("the next leader tells what happens");
    assert_eq!(writer.run(&format!("GET {KEY}")).await.unwrap().text(), last.to_string());
    assert!(heard <= last, "{heard} increments were told, {last} happened");
}
