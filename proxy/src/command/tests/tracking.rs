//! Tests which invalidations a tracking client gets, and their order relative to replies.

use bytes::Bytes;
use proto::v1::{Changed, EventChanged};

use super::*;
use crate::{
    backend_api::TrackingEvents,
    pubsub::{PrefixEvent, tests::lead},
    tracking::TrackingObserver,
};

/// Connects a client with tracking on; also returns the hook through which the test reports reads and key
/// changes.
async fn tracker(fixture: &Fixture) -> (Client, TrackingObserver) {
    let mut client = fixture.connect(ListenerKind::Plain);
    client.send("hello 3\r\nclient tracking on\r\n").await;
    client.until("+OK\r\n").await;
    (client, TrackingObserver { tracking: fixture.worker.shared.tracking.clone(), worker: 0 })
}

fn changes(reader: &TrackingObserver, key: &'static str) {
    reader.keys_changed(Changed { keys: vec![Bytes::from(key)], ..Changed::default() });
}

fn invalidated(key: &str) -> String {
    format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n${}\r\n{key}\r\n", key.len())
}

#[test]
fn an_invalidation_follows_earlier_replies() {
    with_worker(Options::default(), async |fixture| {
        let (mut client, reader) = tracker(&fixture).await;
        client.ask("set k old", "+OK\r\n").await;
        fixture.backend.holding.set(true);
        client.send("get slow\r\nget k\r\nget later\r\n").await;
        until(|| fixture.backend.held() == 3).await;
        reader.key_read(client.id, b"k");
        fixture.backend.release_one(1);
        changes(&reader, "k");
        settle().await;
        fixture.backend.release_one(0);
        client.expect(&format!("_\r\n$3\r\nold\r\n{}", invalidated("k"))).await;
        fixture.backend.release(false);
        client.expect("_\r\n").await;
    });
}

#[test]
fn an_own_change_is_invalidated_in_one_write_with_the_reply() {
    with_worker(Options::default(), async |fixture| {
        let (mut client, reader) = tracker(&fixture).await;
        reader.key_read(client.id, b"k");
        fixture.backend.holding.set(true);
        client.send("set k new\r\n").await;
        until(|| fixture.backend.held() == 1).await;
        fixture.backend.release_and(|| changes(&reader, "k"));
        let mut read = vec![0; 1000];
        let count = timeout(TIMEOUT, client.io.read(&mut read)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&read[..count]), format!("+OK\r\n{}", invalidated("k")));
    });
}

#[test]
fn an_invalidation_overtakes_unanswered_commands() {
    with_worker(Options::default(), async |fixture| {
        let (mut client, reader) = tracker(&fixture).await;
        fixture.backend.holding.set(true);
        reader.key_read(client.id, b"k");
        client.send("get slow\r\n").await;
        until(|| fixture.backend.held() == 1).await;
        changes(&reader, "k");
        client.expect(&invalidated("k")).await;
        fixture.backend.release(false);
        client.expect("_\r\n").await;
    });
}

#[test]
fn an_invalidation_waits_for_merged_replies() {
    with_worker(Options::default(), async |fixture| {
        let (mut client, reader) = tracker(&fixture).await;
        client.ask("mset a 1 b 2", "+OK\r\n").await;
        fixture.backend.holding.set(true);
        client.send("mget a b\r\nmget a b\r\n").await;
        until(|| fixture.backend.held() == 4).await;
        fixture.backend.release_one(1);
        fixture.backend.release_one(0);
        // Only one part of the second command gets its reply.
        reader.key_read(client.id, b"a");
        fixture.backend.release_one(0);
        changes(&reader, "a");
        settle().await;
        fixture.backend.release(false);
        let both = "*2\r\n$1\r\n1\r\n$1\r\n2\r\n";
        client.expect(&format!("{both}{both}{}", invalidated("a"))).await;
    });
}

#[test]
fn a_bcast_invalidation_waits_for_earlier_commands() {
    with_worker(Options::default(), async |fixture| {
        let shared = fixture.worker.shared.clone();
        let leading = spawn_local(lead(shared.clone()));
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask("set k old", "+OK\r\n").await;
        client.send("hello 3\r\nclient tracking on bcast\r\n").await;
        client.until("+OK\r\n").await;
        fixture.backend.holding.set(true);
        client.send("get k\r\nget other\r\n").await;
        until(|| fixture.backend.held() == 2).await;
        let changed = EventChanged { keys: vec![Bytes::from("k")], ..EventChanged::default() };
        shared.tracking.on_prefix_event(PrefixEvent::Changed(changed));
        settle().await;
        fixture.backend.release(false);
        client.expect(&format!("$3\r\nold\r\n_\r\n{}", invalidated("k"))).await;
        leading.abort();
    });
}

#[test]
fn a_bcast_invalidation_waits_for_specially_routed_commands() {
    with_worker(Options::default(), async |fixture| {
        let shared = fixture.worker.shared.clone();
        let leading = spawn_local(lead(shared.clone()));
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask("set k old", "+OK\r\n").await;
        let script = format!("evalsha {} 1 k", "0".repeat(40));
        // The first call also copies the script to the group.
        client.ask(&script, ":1\r\n").await;
        client.send("hello 3\r\nclient tracking on bcast\r\n").await;
        client.until("+OK\r\n").await;
        fixture.backend.holding.set(true);
        let popped = "*2\r\n$1\r\nk\r\n$3\r\nold\r\n";
        for (command, reply) in [(script.as_str(), ":1\r\n"), ("blpop k 0", popped)] {
            client.send(format!("{command}\r\n")).await;
            until(|| fixture.backend.held() == 1).await;
            let changed = EventChanged { keys: vec![Bytes::from("k")], ..EventChanged::default() };
            shared.tracking.on_prefix_event(PrefixEvent::Changed(changed));
            settle().await;
            fixture.backend.release(false);
            client.expect(&format!("{reply}{}", invalidated("k"))).await;
        }
        leading.abort();
    });
}
