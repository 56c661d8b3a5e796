//! Tests commands whose keys are in several groups. With three groups, the tags `{a}`, `{b}` and `{c}` are in different ones.

mod bundles;
mod endless_scripts;
mod failures;
mod found_keys;
mod generated;
mod instants;
mod large_values;
mod long_scripts;
mod maxmemory;
mod own_promise;

use command_kit::{families, server::Client};
use futures::future::join_all;
use local_cluster::{Listener, Role};
use miraft_tests::{
    cluster::{TestCluster, metrics, one_server, three_groups},
    resp::{Connection, Value, encode, play, run, send_all},
    wait,
};
use test_kit::{TIMEOUT, by_tier};

/// Starts three groups, with a deadline that long commands meet on a slow machine too.
async fn start() -> TestCluster {
    TestCluster::start_with(|config| {
        three_groups(one_server(config)).option(Role::Proxy, "deadline_ms", 60_000)
    })
    .await
}

async fn pipe(client: &mut Connection, commands: &[&str]) -> Vec<String> {
    let commands = Vec::from_iter(commands.iter().map(|command| encode(command.split(' '))));
    client.pipeline(&commands).await.unwrap().iter().map(Value::to_string).collect()
}

async fn eval(client: &mut Connection, script: &str, words: &str) -> String {
    client.call(["EVAL", script].into_iter().chain(words.split(' '))).await.unwrap().to_string()
}

/// Sends a blocking command on a new connection, and waits until `count` clients are blocked.
async fn block(cluster: &TestCluster, command: &str, count: usize) -> Connection {
    let (mut waiter, mut client) = (cluster.connect().await, cluster.connect().await);
    waiter.write(&encode(command.split(' '))).await.unwrap();
    let is_blocked =
        async || run(&mut client, "INFO clients").await.contains(&format!("blocked_clients:{count}"));
    wait::until_true("the client is blocked", TIMEOUT, is_blocked).await;
    waiter
}

// covers: D4
#[tokio::test]
async fn random_commands_on_keys_of_three_groups_answer_as_redis_does() {
    let cluster = start().await;
    let mut client = Client::dial(&cluster.plain());
    let compare = move || families::compare_across_slots(&mut client, by_tier(6000, 1_000_000));
    tokio::task::spawn_blocking(compare).await.unwrap();
}

#[tokio::test]
async fn scripts_take_keys_that_they_do_not_declare() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    play(&mut client, "MSET {a}0 {b}1 {b}1 {c}2 {c}2 {a}3 {a}3 {c}4 => OK").await;
    let follow =
        "local key = KEYS[1] while redis.call('EXISTS', key) == 1 do key = redis.call('GET', key) end
                  redis.call('SET', key, KEYS[1]) return key";
    assert_eq!(eval(&mut client, follow, "1 {a}0").await, "{c}4");
    play(&mut client, "GET {c}4 => {a}0").await;

    // Neither a caught error nor a message of an attempt that missed a key may show.
    let mut subscriber = cluster.connect().await;
    subscriber.run("SUBSCRIBE news").await.unwrap();
    let count = "redis.call('INCR', KEYS[1]) local value = redis.pcall('GET', '{b}1')
                 redis.call('PUBLISH', 'news', tostring(value)) return redis.call('INCR', '{c}count')";
    assert_eq!(eval(&mut client, count, "1 {a}count").await, "1");
    play(&mut client, "PUBLISH news end => 1\nMGET {a}count {c}count => [1 1]").await;
    let mut messages =
        [subscriber.read().await, subscriber.read().await].map(|it| it.unwrap().items()[2].text());
    messages.sort();
    assert_eq!(messages, ["end", "{c}2"]);

    // As in Redis, a script that fails keeps its earlier writes.
    assert!(
        eval(&mut client, "redis.call('DEL', '{b}1', '{c}2') error('on purpose')", "0")
            .await
            .contains("on purpose")
    );
    let whole = "local keys = redis.call('KEYS', '*') table.sort(keys) return {keys, redis.call('DBSIZE')}";
    assert_eq!(eval(&mut client, whole, "0").await, "[[{a}0 {a}3 {a}count {c}4 {c}count] 5]");
    let flush = "redis.call('FLUSHALL') redis.call('SET', '{b}new', 1) return redis.call('DBSIZE')";
    assert_eq!(eval(&mut client, flush, "0").await, "1");
    play(
        &mut client,
        "KEYS * => [{b}new]
         RPUSH list a b c => 3
         MSET weight_a 3 weight_b 1 weight_c 2 name_a A name_b B name_c C => OK
         SORT list BY weight_* GET name_* => [B C A]
         SORT_RO list BY weight_* DESC => [a c b]",
    )
    .await;
}

// covers: D3
#[tokio::test]
async fn a_transaction_watches_and_changes_keys_of_any_group() {
    let cluster = start().await;
    let (mut client, mut other) = (cluster.connect().await, cluster.connect().await);
    let transaction = ["MULTI", "INCR {a}n", "INCR {b}n", "EXEC"];
    for (change, reply) in [
        ("GET {c}w", "[1 1]"),
        ("SET {c}w 1", "nil"),
        ("RENAME {c}w {b}other", "nil"),
        ("RENAME {b}other {c}w", "nil"),
        ("SINTERSTORE {b}none {b}no {a}no", "[2 2]"),
        ("MSETNX {a}w 1 {c}w 1", "[3 3]"),
        ("FLUSHALL", "nil"),
    ] {
        play(&mut client, "WATCH {c}w {a}w => OK").await;
        assert_eq!(other.run(change).await.unwrap().error(), None);
        assert_eq!(pipe(&mut client, &transaction).await[3], reply, "after {change}");
    }
    let whole =
        ["MULTI", "MSET a 1 b 2", "FLUSHDB", "SET c 3", "SWAPDB 0 1", "SET a 4", "DBSIZE", "KEYS *", "EXEC"];
    assert_eq!(pipe(&mut client, &whole).await[8], "[OK OK OK OK OK 1 [a]]");
    play(&mut client, "MGET a b c => [4 nil nil]\nSELECT 1 => OK\nMGET a b c => [nil nil 3]").await;
}

// covers: D3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_reader_sees_a_part_of_a_command_or_a_pipeline_out_of_order() {
    let cluster = TestCluster::start_with(three_groups).await;
    let open = async |number: usize| Connection::open(&cluster.plain_addresses()[number % 3]).await.unwrap();
    let rounds = by_tier(60, 3000);
    send_all(&mut open(0).await, ["MSET {a}sum 0 {b}sum 0 {c}sum 0".to_owned()]).await;
    let write = async |number: usize| {
        let (mut client, tags) = (open(number).await, ["{a}", "{b}", "{c}"]);
        let [from, to] = [tags[number % 3], tags[(number + 1) % 3]];
        for round in 0..rounds {
            let value = round * 10 + number;
            let mset =
                format!("MSET {from}same {value} {to}same {value} {}same {value}", tags[(number + 2) % 3]);
            send_all(
                &mut client,
                ["MULTI".to_owned(), format!("DECR {from}sum"), format!("INCR {to}sum"), "EXEC".to_owned()],
            )
            .await;
            send_all(&mut client, [if round % 20 == 19 { "SWAPDB 1 2".to_owned() } else { mset }]).await;
            send_all(
                &mut client,
                ["{a}", "{b}", "{c}", "{a}x", "{b}x"].map(|tag| format!("INCR {tag}piped")),
            )
            .await;
        }
    };
    let read = async |number: usize| {
        let mut client = open(number).await;
        let numbers =
            |reply: Value| Vec::from_iter(reply.items().iter().map(|it| it.text().parse().unwrap_or(0i64)));
        for _ in 0..3 * rounds {
            let all = numbers(client.run("MGET {a}same {b}same {c}same {a}sum {b}sum {c}sum").await.unwrap());
            assert!(all[0] == all[1] && all[1] == all[2] && all[3..].iter().sum::<i64>() == 0, "{all:?}");
            let gets =
                ["{b}x", "{a}x", "{c}", "{b}", "{a}"].map(|tag| encode(["GET", &format!("{tag}piped")]));
            let piped = numbers(Value::Array(client.pipeline(&gets).await.unwrap()));
            assert!(piped.is_sorted(), "{piped:?}");
        }
    };
    tokio::join!(join_all((0..6).map(write)), join_all((0..3).map(read)));
    assert_eq!(
        run(&mut open(0).await, "MGET {a}piped {c}piped {c}sum").await,
        format!("[{0} {0} 0]", 6 * rounds)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flush_and_a_swap_take_effect_in_all_groups_at_once() {
    let cluster = start().await;
    let (mut writer, mut reader) = (cluster.connect().await, cluster.connect().await);
    let write = async {
        for _ in 0..by_tier(30, 1000) {
            play(&mut writer, "MSET a 1 b 1 c 1 => OK\nSWAPDB 0 1 => OK\nSWAPDB 1 0 => OK\nFLUSHALL => OK")
                .await;
        }
    };
    let read = async {
        loop {
            let seen = run(&mut reader, "MGET a b c").await;
            assert!(["[1 1 1]", "[nil nil nil]"].contains(&&*seen), "{seen}");
        }
    };
    tokio::select! {
        () = write => {}
        () = read => {}
    }
}

#[tokio::test]
async fn under_fast_a_pipeline_keeps_its_order_around_a_command_over_groups() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    play(
        &mut client,
        "CONFIG GET across-groups => [across-groups strict]\nCONFIG SET across-groups fast => OK",
    )
    .await;
    assert!(run(&mut client, "CONFIG SET across-groups loose").await.contains("strict, fast"));
    let round = [
        "RPUSH a 1 2",
        "RPUSH b 3",
        "LMOVE a b LEFT LEFT",
        "LPOP b 5",
        "RENAME a c",
        "LPOP c",
        "EXISTS a b c",
    ];
    let replies = pipe(&mut client, &round.repeat(40)).await;
    assert_eq!(replies, ["2", "1", "1", "[1 3]", "OK", "2", "0"].repeat(40));
}

#[tokio::test]
async fn blocked_clients_are_served_in_order_from_any_group() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    let mut first = block(&cluster, "BLPOP {a}q {b}q 0", 1).await;
    let mut second = block(&cluster, "BLPOP {a}q {b}q 0", 2).await;
    play(&mut client, "RPUSH {b}q one => 1").await;
    assert_eq!(first.read().await.unwrap().to_string(), "[{b}q one]");
    let mut mover = block(&cluster, "BLMOVE {c}q {b}q LEFT LEFT 0", 2).await;
    play(&mut client, "RPUSH {c}q two => 1").await;
    assert_eq!(mover.read().await.unwrap().to_string(), "two");
    assert_eq!(second.read().await.unwrap().to_string(), "[{b}q two]");
    play(&mut client, "BLPOP {a}q {b}q {c}q 0.05 => nil\nRPUSH {c}q kept => 1\nLLEN {c}q => 1").await;
}

#[tokio::test]
async fn a_blocked_client_gets_a_short_lived_element_of_another_group() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    let mut waiter = block(&cluster, "BLPOP {a}q {b}q 0", 1).await;
    // The proxy counts the client as blocked before the groups know of it.
    let is_taken = async || pipe(&mut client, &["RPUSH {b}q job", "DEL {b}q"]).await == ["1", "0"];
    wait::until_true("the waiter takes the job", TIMEOUT, is_taken).await;
    assert_eq!(waiter.read().await.unwrap().to_string(), "[{b}q job]");
}

#[tokio::test]
async fn borrowed_keys_expire_and_are_announced_and_tracked_like_others() {
    let cluster = start().await;
    let (mut client, mut subscriber, mut caching) =
        (cluster.connect().await, cluster.connect().await, cluster.connect().await);
    play(&mut client, "SET {a}k v PX 300 => OK\nCONFIG SET notify-keyspace-events KA => OK").await;
    subscriber.run("SUBSCRIBE __keyspace@0__:{b}k").await.unwrap();
    for command in ["HELLO 3", "CLIENT TRACKING ON", "GET {b}k"] {
        caching.run(command).await.unwrap();
    }
    play(&mut client, "PEXPIRE {a}k 1000 => 1\nRENAME {a}k {b}k => OK").await;
    assert_eq!(caching.read().await.unwrap().to_string(), "[invalidate [{b}k]]");
    for event in ["rename_to", "expired"] {
        assert_eq!(subscriber.read().await.unwrap().items()[2].text(), event);
    }
    play(&mut client, "DBSIZE => 0\nSADD {c}s 1 => 1").await;

    // A read of a borrowed key is invalidated at once, because only its lender learns of changes.
    assert_eq!(run(&mut caching, "SUNION {a}s {c}s").await, "[1]");
    play(&mut client, "SADD {c}s 2 => 1").await;
    assert_eq!(caching.read().await.unwrap().to_string(), "[invalidate [{c}s]]");

    play(&mut client, "ACL SETUSER some on nopass ~{a}* +@all => OK\nAUTH some any => OK").await;
    assert!(
        eval(&mut client, "return redis.call('SCARD', '{c}s')", "0")
            .await
            .contains("No permissions to access a key")
    );
}

#[tokio::test]
async fn a_pipeline_that_waits_for_a_lent_key_does_not_invalidate_the_cache_of_its_client() {
    let cluster = start().await;
    let (mut borrower, mut caching) = (cluster.connect().await, cluster.connect().await);
    for command in ["HELLO 3", "CLIENT TRACKING ON"] {
        caching.run(command).await.unwrap();
    }
    let address = &cluster.addresses(Role::Proxy, Listener::Http)[0];
    let deferred = async || metrics::sum(address, "miraft_proxy_commands_put_off_total").await.unwrap();
    let borrow = async {
        loop {
            play(&mut borrower, "MSET a 1 b 1 => OK").await;
        }
    };
    let read = async {
        while deferred().await < 20 {
            // An invalidation would take the place of a reply.
            assert_eq!(pipe(&mut caching, &["SET a 2", "GET {a}cached"]).await, ["OK", "nil"]);
            assert_eq!(pipe(&mut caching, &["SET b 2", "GET {b}cached"]).await, ["OK", "nil"]);
        }
    };
    tokio::select! {
        () = borrow => {}
        () = read => {}
    }
}

#[tokio::test]
async fn a_command_borrows_tens_of_thousands_of_keys() {
    let cluster = start().await;
    let (mut client, count) = (cluster.connect().await, by_tier(30_000, 100_000));
    let keys = || (0..count).map(|number: u32| number.to_string());
    let set =
        client.call(["MSET".to_owned()].into_iter().chain(keys().flat_map(|key| [key.clone(), key]))).await;
    assert_eq!(set.unwrap().to_string(), "OK");
    let deleted = client.call(["DEL".to_owned()].into_iter().chain(keys())).await;
    assert_eq!(deleted.unwrap().to_string(), count.to_string());
}
