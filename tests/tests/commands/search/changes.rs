//! Compares an index with the stored keys after random changes of every kind, and while slots move and leaders die.

use std::{cell::Cell, collections::BTreeMap};

use local_cluster::Role;
use miraft_tests::{rng::Rng, wait};
use test_kit::{TIMEOUT, by_tier};

use super::*;

const KEYS: usize = 40;
/// Each `#` stands for a number below [`KEYS`], and `@` for enough fields to make a hash large.
const CHANGES: [&str; 22] = [
    "HSET doc:# n #",
    "HSET doc:# n # @",
    "HINCRBY doc:# n 1",
    "HDEL doc:# n",
    "HSET doc:# n bad",
    "DEL doc:# doc:#",
    "SET doc:# text",
    "RENAME doc:# doc:#",
    "RENAME doc:# other:#",
    "RENAME other:# doc:#",
    "COPY doc:# doc:# REPLACE",
    "MOVE doc:# 1",
    "SELECT 1; HSET doc:# n #; SELECT 0",
    "EXPIRE doc:# 9000",
    "PEXPIREAT doc:# 1",
    "HPEXPIREAT doc:# 1 FIELDS 1 n",
    "MULTI; HSET doc:# n #; HSET doc:# n #; DEL doc:#; EXEC",
    "MULTI; HSET doc:# n #; NOTHING; EXEC",
    "EVAL for\ti=1,300\tdo\tredis.call('HSET','doc:many:'..i,'m',#)end\tredis.call('HSET','doc:#','n',#) 0",
    "EVAL redis.call('HSET','doc:#','n',#)error() 0",
    "SWAPDB 0 1",
    "FT.DROPINDEX numbers; FT.CREATE numbers PREFIX 1 doc: SCHEMA n NUMERIC",
];
const NUMBERS: &str = "FT.CREATE numbers PREFIX 1 doc: SCHEMA n NUMERIC";

fn fields() -> String {
    Vec::from_iter((0..600).map(|at| format!("field{at} {at:0>40}"))).join(" ")
}

/// Returns the number of each key that the index finds.
async fn found(client: &mut Connection) -> Result<BTreeMap<String, String>, Value> {
    let query = [
        "FT.SEARCH",
        "numbers",
        "@n:[-inf +inf]",
        "RETURN",
        "1",
        "n",
        "WITHSORTKEYS",
        "SORTBY",
        "n",
        "LIMIT",
        "0",
        "9999",
    ];
    let reply = client.call(query).await.unwrap();
    let (total, rows) = reply.items().split_first().ok_or_else(|| reply.clone())?;
    // The sort key comes from the index, and the returned value from the key.
    let row = |row: &[Value]| {
        assert_eq!(format!("[n {}]", &row[1].text()[1..]), row[2].to_string(), "{}", row[0]);
        (row[0].text(), row[2].items()[1].text())
    };
    let found = BTreeMap::from_iter(rows.chunks(3).map(row));
    assert_eq!(total.int(), Some(found.len() as i64), "{reply}");
    Ok(found)
}

async fn stored(client: &mut Connection) -> BTreeMap<String, String> {
    let keys = Vec::from_iter((0..KEYS).map(|at| format!("doc:{at}")));
    let values =
        client.pipeline(&Vec::from_iter(keys.iter().map(|key| encode(["HGET", key, "n"])))).await.unwrap();
    let is_number = |value: &Value| value.bytes().is_some() && value.text().parse::<u64>().is_ok();
    keys.into_iter()
        .zip(values)
        .filter(|(_, value)| is_number(value))
        .map(|(key, value)| (key, value.text()))
        .collect()
}

async fn change_and_compare(client: &mut Connection, rng: &mut Rng) {
    let mut line = (*rng.pick(&CHANGES)).to_owned();
    while line.contains('#') {
        line = line.replacen('#', &rng.below(KEYS).to_string(), 1);
    }
    let commands =
        Vec::from_iter(line.replace('@', &fields()).split("; ").map(|command| encode(command.split(' '))));
    client.pipeline(&commands).await.unwrap();
    let found = found(client).await.unwrap_or_else(|error| panic!("{error} after {line}"));
    assert_eq!(found, stored(client).await, "after {line}");
}

// covers: D10
#[tokio::test]
async fn a_search_sees_every_kind_of_change() {
    for cluster in both_layouts().await {
        let (mut client, mut rng) = (cluster.connect().await, Rng::new(7, "changes"));
        send_all(&mut client, [NUMBERS.to_owned()]).await;
        for _ in 0..by_tier(500, 20_000) {
            change_and_compare(&mut client, &mut rng).await;
        }
    }
}

// covers: D10
#[tokio::test]
async fn a_search_sees_every_change_while_groups_split_and_merge() {
    let cluster =
        TestCluster::start_with(|config| one_server(config).option(Role::Storage, "move_rate", 400_000))
            .await;
    let (mut client, mut rng) = (cluster.connect().await, Rng::new(8, "changes"));
    send_all(&mut client, [NUMBERS.to_owned()]).await;
    send_all(&mut client, (0..KEYS).map(|at| format!("HSET doc:{at} n {at} {}", fields()))).await;
    for _ in 0..by_tier(1, 10) {
        for step in ["split", "merge"] {
            let groups =
                Vec::from_iter(cluster.state().await.unwrap().groups.keys().map(ToString::to_string));
            let force = if step == "split" { " --force" } else { "" };
            cluster.miraft(&format!("cluster {step} {} --yes --no-wait{force}", groups.join(" "))).unwrap();
            loop {
                for _ in 0..20 {
                    change_and_compare(&mut client, &mut rng).await;
                }
                let state = cluster.state().await.unwrap();
                if state.groups.len() != groups.len() && state.moves.listed.is_empty() {
                    break;
                }
            }
        }
    }
}

/// Clients move a number between two keys of different groups, and each time find both by their new numbers.
// covers: D10
#[tokio::test]
async fn a_search_sees_acknowledged_writes_to_lent_keys_and_outlives_a_leader() {
    let mut cluster = TestCluster::start_for_faults(three_groups).await;
    let (leader, others) = cluster.leader_and_others("{a}").await;
    send_all(&mut cluster.connect().await, [NUMBERS.to_owned()]).await;
    let (rounds, is_over) = (Cell::new(0), Cell::new(false));
    let client = async |at: usize| {
        let [mut writer, mut reader] =
            [Connection::open(&others[0]).await.unwrap(), Connection::open(&others[1]).await.unwrap()];
        let keys = ["a", "b", "c"].map(|tag| format!("doc:{{{tag}}}{at}"));
        for number in (0..).take_while(|_| !is_over.get()).map(|number: u64| number.to_string()) {
            let script = "for _, key in ipairs(KEYS) do redis.call('HSET', key, 'n', ARGV[1]) end";
            let written =
                writer.call(["EVAL", script, "3", &keys[0], &keys[1], &keys[2], &number]).await.unwrap();
            assert_eq!(written.error(), None);
            let found = found(&mut reader).await.unwrap();
            assert!(keys.iter().all(|key| found.get(key) == Some(&number)), "{number} in {found:?}");
            rounds.set(rounds.get() + 1);
        }
    };
    let fault = async {
        wait::until_true("the clients run", TIMEOUT, async || rounds.get() >= 200).await;
        cluster.kill(leader).unwrap();
        wait::until_true("the clients go on", TIMEOUT, async || rounds.get() >= 400).await;
        is_over.set(true);
    };
    tokio::join!(futures::future::join_all((0..4).map(client)), fault);
}

#[tokio::test]
async fn an_expired_key_or_field_is_not_found() {
    let cluster = TestCluster::start_with(one_server).await;
    let mut client = cluster.connect().await;
    send_all(&mut client, [NUMBERS.to_owned()]).await;
    for (at, expire) in
        ["PEXPIRE doc:1 30", "HPEXPIRE doc:1 30 FIELDS 1 n"].iter().cycle().take(10).enumerate()
    {
        send_all(&mut client, [format!("HSET doc:1 n {at} other x"), (*expire).to_owned()]).await;
        // HGET finds the expiry before the key is deleted.
        while client.run("HGET doc:1 n").await.unwrap().bytes().is_some() {}
        assert_eq!(found(&mut client).await.unwrap(), BTreeMap::new());
    }
}
