//! Tests hashes, sets and sorted sets that are written at once, and then edited element by element.

use std::collections::{BTreeMap, BTreeSet};

use miraft_tests::{
    cluster::TestCluster,
    resp::{Connection, Value, play, run, send_all},
};
use test_kit::TIMEOUT;

const COUNT: usize = 6000;

/// Returns a name. Every hundredth is too long for a pack.
fn name(number: usize) -> String {
    format!("m{number:0width$}", width = if number.is_multiple_of(100) { 300 } else { 1 })
}

async fn call(client: &mut Connection, start: &str, rest: impl Iterator<Item = String>) -> String {
    client.call(start.split(' ').map(str::to_owned).chain(rest)).await.unwrap().to_string()
}

/// Returns the strings of a whole SSCAN, HSCAN or ZSCAN.
async fn scan(client: &mut Connection, start: &str) -> Vec<String> {
    let (mut found, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let reply = client.run(&format!("{start} {cursor} COUNT 70")).await.unwrap();
        cursor = reply.items()[0].text();
        found.extend(reply.items()[1].items().iter().map(Value::text));
        if cursor == "0" {
            return found;
        }
    }
}

#[tokio::test]
async fn collections_that_were_written_at_once_can_be_edited_and_survive_a_crash() {
    let mut cluster = TestCluster::start_for_faults(|config| config).await;
    let mut client = cluster.connect().await;
    assert_eq!(call(&mut client, "SADD low", (0..COUNT).chain(0..9).map(name)).await, "6000");
    assert_eq!(call(&mut client, "SADD even", (0..COUNT).map(|it| name(2 * it))).await, "6000");
    let pairs = || (0..COUNT).flat_map(|it| [name(it), it.to_string()]);
    assert_eq!(call(&mut client, "HSET first m1 old", pairs()).await, "6000");
    play(
        &mut client,
        "SINTERCARD 2 low even => 3000
         SDIFFSTORE odd low even => 3000
         SUNIONSTORE low low even => 9000
         ZUNIONSTORE scored 2 low odd WEIGHTS 1 10 => 9000
         ZCOUNT scored 11 11 => 3000
         COPY first hash => 1
         OBJECT ENCODING hash => hashtable",
    )
    .await;
    let bytes: usize = run(&mut client, "MEMORY USAGE odd").await.parse().unwrap();
    assert!((8 * 3000..20 * 3000).contains(&bytes), "{bytes} bytes");

    let mut members = BTreeSet::from_iter((0..COUNT).flat_map(|it| [it, 2 * it]).map(name));
    let mut fields = BTreeMap::from_iter((0..COUNT).map(|it| (name(it), it.to_string())));
    let mut edits = Vec::new();
    for number in (0..2 * COUNT).step_by(7) {
        let (gone, set) = (name(number), name(number + 1));
        edits.extend(["SREM low", "HDEL hash"].map(|command| format!("{command} {gone}")));
        edits.extend([format!("SADD low {set}"), format!("HSET hash {set} new")]);
        members.remove(&gone);
        fields.remove(&gone);
        members.insert(set.clone());
        fields.insert(set, "new".to_owned());
    }
    send_all(&mut client, edits).await;
    play(&mut client, "HPEXPIREAT hash 9999999999000 FIELDS 1 m2 => [1]").await;
    for popped in client.run("SPOP low 500").await.unwrap().items() {
        assert!(members.remove(&popped.text()));
    }

    cluster.crash_and_restart();
    cluster.wait_replicated(TIMEOUT).await;
    let mut client = cluster.connect().await;
    let dump = client.run("DUMP low").await.unwrap();
    client.call([&b"RESTORE"[..], b"restored", b"0", dump.bytes().unwrap()]).await.unwrap();
    for key in ["low", "restored"] {
        let mut found = scan(&mut client, &format!("SSCAN {key}")).await;
        found.sort();
        assert!(found.iter().eq(&members), "{key} differs");
        assert_eq!(run(&mut client, &format!("SCARD {key}")).await, members.len().to_string());
    }
    let mut found = scan(&mut client, "HSCAN hash").await.as_chunks::<2>().0.to_vec();
    found.sort();
    assert!(found.iter().map(|[field, value]| (field, value)).eq(&fields));
    play(&mut client, "HPEXPIRETIME hash FIELDS 2 m2 m3 => [9999999999000 -1]\nHGET first m1 => 1").await;
}
