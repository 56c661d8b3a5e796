//! Tests the diagnostic commands on a real cluster: INFO, SLOWLOG, LATENCY, MONITOR and CLIENT PAUSE.

use std::collections::BTreeSet;

use local_cluster::{Listener, Role};
use miraft_tests::{
    cluster::{TestCluster, metrics},
    resp::{Connection, encode, play, run},
    wait,
};
use test_kit::TIMEOUT;

async fn start() -> TestCluster {
    TestCluster::start().await
}

/// Returns the value of an INFO field, or an empty string if the field is missing.
async fn field(client: &mut Connection, section: &str, name: &str) -> String {
    let text = run(client, &format!("INFO {section}")).await;
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_default().trim().to_owned()
}

/// Returns a command's counts of calls, rejected calls and failed calls from INFO commandstats.
async fn calls(client: &mut Connection, command: &str) -> (u64, u64, u64) {
    let line = field(client, "commandstats", &format!("cmdstat_{command}")).await;
    let number = |name: &str| {
        let found = line.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
        found.map_or(0, |text| text.parse().unwrap())
    };
    (number("calls"), number("rejected_calls"), number("failed_calls"))
}

// covers: O3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn info_counts_what_commands_did() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    run(client, "CONFIG RESETSTAT").await;
    for command in
        ["SET a 1", "GET a", "GET a", "LPUSH a x", "GET", "NOSUCH", "CLIENT ID", "MSET x 1 y 2 z 3"]
    {
        run(client, command).await;
    }
    assert_eq!(calls(client, "get").await, (2, 1, 0));
    assert_eq!(calls(client, "lpush").await, (1, 0, 1));
    assert_eq!(calls(client, "mset").await, (1, 0, 0));
    assert_eq!(calls(client, "client|id").await, (1, 0, 0));
    assert_eq!(calls(client, "config|resetstat").await, (1, 0, 0));
    assert_eq!(field(client, "errorstats", "errorstat_ERR").await, "count=2");
    assert_eq!(field(client, "errorstats", "errorstat_WRONGTYPE").await, "count=1");
    assert_eq!(field(client, "stats", "total_error_replies").await, "3");
    wait::until_true("commands per second are told", TIMEOUT, async || {
        let rate = |text: String| text.parse::<f64>().unwrap();
        let commands = rate(field(client, "stats", "instantaneous_ops_per_sec").await);
        let input = rate(field(client, "stats", "instantaneous_input_kbps").await);
        commands > 0.0 && input > 0.0 && rate(field(client, "stats", "instantaneous_output_kbps").await) > 0.0
    })
    .await;
    let percentiles = field(client, "latencystats", "latency_percentiles_usec_set").await;
    assert!(percentiles.starts_with("p50=") && percentiles.contains(",p99.9="), "{percentiles}");

    for command in
        ["MULTI", "SET a{1} 1", "LPUSH a{1} x", "INFO commandstats", "SCAN 0", "CONFIG GET timeout"]
    {
        run(client, command).await;
    }
    let replies = run(client, "EXEC").await;
    assert!(replies.contains("WRONGTYPE") && replies.contains("cmdstat_set:calls=1"), "{replies}");
    assert_eq!((calls(client, "exec").await, calls(client, "set").await), ((1, 0, 0), (2, 0, 0)));
    assert_eq!(calls(client, "lpush").await, (2, 0, 2));

    assert!(field(client, "all", "cmdstat_get").await.starts_with("calls=2"));
    assert_eq!(field(client, "default", "cmdstat_get").await, "");
    assert_eq!(
        run(client, "CONFIG SET latency-tracking-info-percentiles 101").await.split(' ').next(),
        Some("-ERR")
    );
    run(client, "CONFIG SET latency-tracking no").await;
    assert_eq!(field(client, "latencystats", "latency_percentiles_usec_set").await, "");
    run(client, "CONFIG RESETSTAT").await;
    assert_eq!(calls(client, "set").await, (0, 0, 0));
    assert_eq!(field(client, "stats", "total_error_replies").await, "0");
}

/// Returns the arguments of each entry in the slow log, newest first.
async fn slow(client: &mut Connection) -> Vec<String> {
    let entries = client.run("SLOWLOG GET -1").await.unwrap();
    entries.items().iter().map(|entry| entry.items()[3].to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_slow_log_shows_arguments_and_clients_but_no_secrets() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    let other = &mut cluster.connect().await;
    run(other, "CLIENT SETNAME somebody").await;
    run(client, "CONFIG SET slowlog-log-slower-than 0").await;
    run(client, "SLOWLOG RESET").await;
    for command in ["SET a 1", "AUTH default hush", "MGET a b c d", "CONFIG SET requirepass hush timeout 0"] {
        run(other, command).await;
    }
    run(other, "CONFIG SET requirepass hush2").await;
    let long = "A".repeat(129);
    other.call(["INCRBY", &long, "1"]).await.unwrap();
    other.call(["EXISTS"; 33]).await.unwrap();
    for command in ["MULTI", "GET a", "ECHO x", "EXEC", "BLPOP nothing 0.01"] {
        run(other, command).await;
    }
    run(client, "CONFIG SET slowlog-log-slower-than -1").await;
    let words = slow(client).await;
    let clipped = format!("[INCRBY {}... (1 more bytes) 1]", "A".repeat(128));
    let many = format!("[{}... (2 more arguments)]", "EXISTS ".repeat(31));
    let expected = [
        "[BLPOP nothing 0.01]",
        "[ECHO x]",
        "[GET a]",
        "[MULTI]",
        &many,
        &clipped,
        "[CONFIG SET requirepass (redacted)]",
        "[CONFIG SET requirepass (redacted) timeout 0]",
        "[MGET a b c d]",
        "[AUTH (redacted) (redacted)]",
        "[SET a 1]",
        "[SLOWLOG RESET]",
    ];
    assert_eq!(words, expected);
    let entries = client.run("SLOWLOG GET 1").await.unwrap();
    let entry = entries.items()[0].items().to_vec();
    assert_eq!(entry[5].text(), "somebody");
    let address = run(other, "CLIENT INFO").await;
    assert!(address.contains(&format!(" addr={} ", entry[4].text())), "{address}");
    assert!(entry[2].int().unwrap() >= 10_000, "it waited for 10 ms: {:?}", entry[2]);
    run(client, "CONFIG SET slowlog-max-len 2").await;
    run(client, "CONFIG SET slowlog-log-slower-than 0").await;
    run(client, "PING").await;
    assert_eq!(run(client, "SLOWLOG LEN").await, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latency_is_recorded_and_reported() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    let report = run(client, "LATENCY DOCTOR").await;
    assert!(
        report.starts_with("I'm sorry, Dave") && report.contains("latency-monitor-threshold"),
        "{report}"
    );
    run(client, "CONFIG RESETSTAT").await;
    run(client, "CONFIG SET latency-monitor-threshold 30").await;
    run(client, "BLPOP nothing 0.05").await;
    let latest = client.run("LATENCY LATEST").await.unwrap();
    let row = latest.items().iter().find(|row| row.items()[0].text() == "command").unwrap().items().to_vec();
    assert!(row[2].int().unwrap() >= 50 && row[3].int() >= row[2].int(), "{latest}");
    assert!(!client.run("LATENCY HISTORY command").await.unwrap().items().is_empty());
    let graph = run(client, "LATENCY GRAPH command").await;
    assert!(graph.starts_with("command - high ") && graph.contains('#'), "{graph}");
    let report = run(client, "LATENCY DOCTOR").await;
    assert!(report.starts_with("Dave, ") && report.contains("command: "), "{report}");
    assert_eq!(run(client, "LATENCY RESET nothing").await, "0");
    assert_eq!(run(client, "LATENCY RESET command").await, "1");
    assert_eq!(run(client, "LATENCY HISTORY command").await, "[]");

    run(client, "CONFIG RESETSTAT").await;
    for command in ["SET a 1", "SET a 2", "GET a", "CLIENT ID"] {
        run(client, command).await;
    }
    let histogram = client.run("LATENCY HISTOGRAM set client|id hset nothing").await.unwrap();
    let [name, of_id, other, of_set] = histogram.items() else { panic!("{histogram}") };
    let mut found = [(name, of_id), (other, of_set)];
    found.sort_by_key(|(name, _)| name.text());
    assert_eq!(found[0].0.text(), "client|id");
    assert_eq!((found[1].0.text(), found[1].1.items()[1].int()), ("set".to_owned(), Some(2)));
    // The histogram is cumulative, so the last bucket counts all calls.
    assert_eq!(found[1].1.items()[3].items().last().and_then(|count| count.int()), Some(2));
    assert_eq!(client.run("LATENCY HISTOGRAM client").await.unwrap().items().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitors_see_transactions_as_they_are_executed() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    let mut monitor = cluster.connect().await;
    assert_eq!(run(&mut monitor, "MONITOR").await, "OK");
    for command in ["MULTI", "SET a 1", "ECHO x", "EXEC", "AUTH nobody hush", "CONFIG GET timeout", "GET a"] {
        run(client, command).await;
    }
    for expected in [
        "\"MULTI\"",
        "\"set\" \"a\" \"1\"",
        "\"echo\" \"x\"",
        "\"exec\"",
        "\"AUTH\" \"(redacted)\" \"(redacted)\"",
        "\"GET\" \"a\"",
    ] {
        let line = monitor.read().await.unwrap().text();
        assert!(line.ends_with(expected), "{line} is not {expected}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitors_see_what_scripts_call() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    let mut monitor = cluster.connect().await;
    assert_eq!(run(&mut monitor, "MONITOR").await, "OK");
    let script = "redis.call('SET', KEYS[1], 1); redis.pcall('LPUSH', KEYS[1], 2); redis.call('NOSUCH')";
    let failed = client.call(["EVAL", script, "1", "a"]).await.unwrap().to_string();
    assert!(failed.starts_with("-ERR Unknown Redis command"), "{failed}");
    for command in ["MULTI", "EVAL return(redis.call('GET',KEYS[1])) 1 a", "EXEC"] {
        run(client, command).await;
    }
    for (caller, expected) in [
        ("127.0.0.1:", "\"1\" \"a\""),
        ("lua]", "\"SET\" \"a\" \"1\""),
        ("lua]", "\"LPUSH\" \"a\" \"2\""),
        ("127.0.0.1:", "\"MULTI\""),
        ("127.0.0.1:", "\"1\" \"a\""),
        ("127.0.0.1:", "\"exec\""),
        ("lua]", "\"GET\" \"a\""),
    ] {
        let line = monitor.read().await.unwrap().text();
        assert!(
            line.contains(&format!("[0 {caller}")) && line.ends_with(expected),
            "{line} is not {expected}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_are_counted_where_they_happen() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    // Each server has read a key to find out that it is ready.
    run(client, "CONFIG RESETSTAT").await;
    for command in ["SET a 1", "GET a", "GET b", "EXISTS a b c", "GETDEL a", "GETDEL a", "DEL b", "TYPE c"] {
        run(client, command).await;
    }
    assert_eq!(field(client, "stats", "keyspace_hits").await, "3");
    assert_eq!(field(client, "stats", "keyspace_misses").await, "5");
    run(client, "CONFIG RESETSTAT").await;
    run(client, "GET b").await;
    assert_eq!(field(client, "stats", "keyspace_hits").await, "0");
    assert_eq!(field(client, "stats", "keyspace_misses").await, "1");
}

/// Reads by a client with CLIENT NO-TOUCH do not reset a key's idle time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_no_touch_client_lets_keys_age() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    run(client, "SET a 1").await;
    assert_eq!(run(client, "CLIENT NO-TOUCH ON").await, "OK");
    wait::until_true("the key is idle", TIMEOUT, async || {
        for command in ["GET a", "SET a 2", "EVAL return(redis.call('TOUCH',KEYS[1])) 1 a"] {
            run(client, command).await;
        }
        run(client, "OBJECT IDLETIME a").await != "0"
    })
    .await;
    run(client, "TOUCH a").await;
    assert_eq!(run(client, "OBJECT IDLETIME a").await, "0");
}

/// Waits until `count` clients are blocked or paused.
async fn held(client: &mut Connection, count: usize) {
    wait::until_true("clients are held back", TIMEOUT, async || {
        field(client, "clients", "blocked_clients").await == count.to_string()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_holds_back_what_it_says() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    run(client, "SET a before").await;
    run(client, "CLIENT PAUSE 100000 WRITE").await;
    // A second CLIENT PAUSE cannot shorten the first.
    run(client, "CLIENT PAUSE 1 WRITE").await;
    let mut held_back = Vec::new();
    for command in ["SET a after", "PUBLISH channel message", "EVAL return(1) 0", "PFCOUNT nothing"] {
        let mut other = cluster.connect().await;
        other.write(&encode(command.split(' '))).await.unwrap();
        held_back.push(other);
    }
    held(client, 4).await;
    assert_eq!(run(client, "GET a").await, "before");
    for (command, reply) in [("MULTI", "OK"), ("GET a", "QUEUED"), ("EXEC", "[before]")] {
        assert_eq!(run(client, command).await, reply);
    }
    assert!(run(client, "SET a").await.starts_with("-ERR wrong number"));
    let script = "#!lua flags=no-writes\nreturn 7";
    assert_eq!(client.call(["EVAL", script, "0"]).await.unwrap().int(), Some(7));
    run(client, "CLIENT UNPAUSE").await;
    let mut replies = Vec::new();
    for other in &mut held_back {
        replies.push(other.read().await.unwrap().to_string());
    }
    assert_eq!(replies, ["OK", "0", "1", "0"]);
    assert_eq!(run(client, "GET a").await, "after");
    held(client, 0).await;

    // A transaction queued before the pause is held at EXEC.
    let mut other = cluster.connect().await;
    run(&mut other, "MULTI").await;
    run(&mut other, "SET a last").await;
    run(client, "CLIENT PAUSE 100000 WRITE").await;
    other.write(&encode(["EXEC"])).await.unwrap();
    held(client, 1).await;
    assert_eq!(run(client, "GET a").await, "after");
    run(client, "CLIENT UNPAUSE").await;
    assert_eq!(other.read().await.unwrap().to_string(), "[OK]");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_of_writes_lets_pass_what_promises_not_to_write() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    let functions = "#!lua name=lib\n\
        redis.register_function{function_name='looks', callback=function() return 8 end, flags={'no-writes'}}\n\
        redis.register_function('may_write', function() return 9 end)";
    assert_eq!(client.call(["FUNCTION", "LOAD", functions]).await.unwrap().text(), "lib");
    run(client, "CLIENT PAUSE 100000 WRITE").await;
    let mut digests = Vec::new();
    for script in ["#!lua flags=no-writes\nreturn 7", "return 6"] {
        digests.push(client.call(["SCRIPT", "LOAD", script]).await.unwrap().text());
    }
    let (looks, may_write) = (format!("EVALSHA {} 0", digests[0]), format!("EVALSHA {} 0", digests[1]));
    for (command, reply) in [(&looks[..], "7"), ("FCALL looks 0", "8"), ("FCALL_RO LOOKS 0", "8")] {
        assert_eq!(run(client, command).await, reply);
    }
    let mut held_back = Vec::new();
    for command in [&may_write[..], "FCALL may_write 0", "FCALL unknown 0"] {
        let mut other = cluster.connect().await;
        other.write(&encode(command.split(' '))).await.unwrap();
        other.write(&encode(looks.split(' '))).await.unwrap();
        held_back.push(other);
    }
    held(client, 3).await;
    // Each command of a pipeline is checked against the pause separately.
    let pipeline: Vec<u8> =
        [&looks[..], "SET a during", "GET a"].iter().flat_map(|c| encode(c.split(' '))).collect();
    let mut other = cluster.connect().await;
    other.write(&pipeline).await.unwrap();
    assert_eq!(other.read().await.unwrap().int(), Some(7));
    held_back.push(other);
    held(client, 4).await;
    assert_eq!(run(client, "EXISTS a").await, "0");
    run(client, "CLIENT UNPAUSE").await;
    let mut replies = Vec::new();
    for other in &mut held_back {
        replies.push(other.read().await.unwrap().to_string());
        replies.push(other.read().await.unwrap().to_string());
    }
    assert_eq!(replies, ["6", "7", "9", "7", "-ERR Function not found", "7", "OK", "during"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flush_tells_who_reads_for_a_group() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    run(client, "XGROUP CREATE s g $ MKSTREAM").await;
    let mut reader = cluster.connect().await;
    reader.write(&encode("XREADGROUP GROUP g me BLOCK 0 STREAMS s >".split(' '))).await.unwrap();
    held(client, 1).await;
    assert_eq!(field(client, "clients", "total_blocking_keys").await, "1");
    assert_eq!(field(client, "clients", "total_blocking_keys_on_nokey").await, "1");
    run(client, "FLUSHALL").await;
    let reply = reader.read().await.unwrap().to_string();
    assert!(reply.starts_with("-NOGROUP No such key 's'"), "{reply}");
    held(client, 0).await;
    assert_eq!(field(client, "clients", "total_blocking_keys").await, "0");
    // The same holds if another client blocked earlier on the same key with BLPOP.
    let mut popper = cluster.connect().await;
    popper.write(&encode("BLPOP s 0".split(' '))).await.unwrap();
    held(client, 1).await;
    run(client, "XGROUP CREATE s g $ MKSTREAM").await;
    reader.write(&encode("XREADGROUP GROUP g me BLOCK 0 STREAMS s >".split(' '))).await.unwrap();
    held(client, 2).await;
    run(client, "DEL s").await;
    assert!(reader.read().await.unwrap().to_string().starts_with("-NOGROUP"));
    drop(popper);
    held(client, 0).await;
    // SMOVE of a member that the destination already contains does not modify the destination.
    for command in ["SADD {m}a x", "SADD {m}b x", "WATCH {m}b", "SMOVE {m}a {m}b x", "MULTI", "PING"] {
        run(client, command).await;
    }
    assert_eq!(run(client, "EXEC").await, "[PONG]");
    // Flushing an empty database does not invalidate a watched key.
    for command in ["SET w 1", "WATCH w", "DEL w", "UNWATCH", "WATCH w", "FLUSHALL", "MULTI", "PING"] {
        run(client, command).await;
    }
    assert_eq!(run(client, "EXEC").await, "[PONG]");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_are_set_together_or_not_at_all() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    let before = run(client, "CONFIG GET timeout slowlog-max-len").await;
    for (parameters, complaint) in [
        (
            "timeout 77 slowlog-max-len none",
            "'slowlog-max-len') - argument couldn't be parsed into an integer",
        ),
        ("timeout 77 nothing 1", "Unknown option or number of arguments for CONFIG SET - 'nothing'"),
        ("timeout 77 timeout 78", "'timeout') - duplicate parameter"),
        ("timeout 77 daemonize yes", "'daemonize') - can't set immutable config"),
        ("timeout 77 slowlog-max-len", "ERR syntax error"),
    ] {
        let refusal = run(client, &format!("CONFIG SET {parameters}")).await;
        assert!(refusal.contains(complaint), "{refusal}");
        assert_eq!(run(client, "CONFIG GET timeout slowlog-max-len").await, before);
    }
    assert_eq!(run(client, "CONFIG SET timeout 77 slowlog-max-len 5").await, "OK");
    assert_eq!(run(client, "CONFIG GET time*t slowlog-max-len").await, "[timeout 77 slowlog-max-len 5]");
    // An immutable setting may be set to its current value.
    let port = client.run("CONFIG GET port").await.unwrap().items()[1].text().to_owned();
    assert_eq!(run(client, &format!("CONFIG SET port {port} databases 16")).await, "OK");
    assert!(run(client, "CONFIG SET port 1").await.contains("can't set immutable config"));

    run(client, "PFADD sparse a").await;
    run(client, "CONFIG SET hll-sparse-max-bytes 0").await;
    run(client, "PFADD dense a").await;
    assert!(run(client, "STRLEN sparse").await.parse::<u32>().unwrap() < 100);
    assert_eq!(run(client, "STRLEN dense").await, "12304");

    // Commands that the proxy executes itself do not abort the transaction.
    for command in ["MULTI", "AUTH x", "HELLO 2", "CONFIG REWRITE", "CLUSTER INFO", "SET k v", "SCAN 0"] {
        run(client, command).await;
    }
    let replies = client.run("EXEC").await.unwrap();
    let [auth, _, rewrite, info, set, scan] = replies.items() else { panic!("{replies}") };
    assert!(auth.error().is_some_and(|text| text.starts_with("ERR AUTH")), "{auth}");
    assert_eq!(rewrite.to_string(), "OK");
    assert!(info.error().is_some_and(|text| text.contains("cluster support disabled")), "{info}");
    assert_eq!((set.to_string(), scan.items().len()), ("OK".to_owned(), 2));
}

/// The metrics listed in `docs/metrics.md` are exactly those that the processes export.
// covers: O3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_are_what_is_documented() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    for command in ["SET metric 1", "LPUSH metric x"] {
        run(client, command).await;
    }
    let mut exported = String::new();
    for role in [Role::Proxy, Role::Storage, Role::Meta] {
        for address in cluster.addresses(role, Listener::Http) {
            exported += &metrics::http_get(&address, "/metrics").await.unwrap();
        }
    }
    let expected = [
        "miraft_proxy_command_calls_total{command=\"set\"} 1",
        "miraft_proxy_command_failed_total{command=\"lpush\"} 1",
        "miraft_proxy_errors_total{code=\"WRONGTYPE\"} 1",
        "miraft_proxy_command_duration_seconds_count{command=\"set\"} 1",
        "miraft_proxy_command_duration_seconds_bucket{le=\"+Inf\",command=\"set\"} 1",
        "miraft_storage_clock_skew_seconds 0",
        "miraft_ready 1",
    ];
    for line in expected {
        assert!(
            exported.lines().any(|exported| exported.strip_suffix(".0").unwrap_or(exported) == line),
            "{line}"
        );
    }
    let exported: BTreeSet<&str> =
        exported.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split(' ').next()).collect();
    let root = test_kit::repository_path("");
    let document = std::fs::read_to_string(root.join("docs/metrics.md")).unwrap();
    // This cluster has no certificates, and this is its first scrape. The tests of TLS and of the console check those metrics.
    let rows = document.lines().filter(|line| line.starts_with("| `") && !line.contains("; absent "));
    let names = rows.flat_map(|row| row.split('|').nth(1).unwrap().split('`').skip(1).step_by(2));
    assert_eq!(exported, names.collect());
}

/// Returns `tot-cmds` of the client with this id.
async fn executed_by(client: &mut Connection, id: &str) -> u64 {
    let line = run(client, &format!("CLIENT LIST ID {id}")).await;
    line.split(' ').find_map(|field| field.strip_prefix("tot-cmds=")?.parse().ok()).unwrap()
}

#[tokio::test]
async fn a_command_counts_once_it_has_been_executed() {
    let cluster = start().await;
    let (mut observer, mut client) = (cluster.connect().await, cluster.connect().await);
    play(&mut observer, "ACL SETUSER worker on >word +@all ~* => OK").await;
    let id = run(&mut client, "CLIENT ID").await;
    play(&mut client, "AUTH worker word => OK\nEVAL redis.call('ping')redis.call('get','k') 0 => nil").await;
    client.write(&encode(["BLPOP", "jobs", "0"])).await.unwrap();
    let is_blocked = async || field(&mut observer, "clients", "blocked_clients").await == "1";
    wait::until_true("the client is blocked", TIMEOUT, is_blocked).await;
    assert_eq!(executed_by(&mut observer, &id).await, 5);

    play(&mut observer, "ACL SETUSER worker resetkeys => OK").await;
    assert!(client.read().await.unwrap().to_string().starts_with("-NOPERM"));
    assert_eq!(executed_by(&mut observer, &id).await, 6);
    assert_eq!(calls(&mut observer, "blpop").await, (0, 1, 0));
}

#[tokio::test]
async fn a_client_past_a_limit_is_closed_however_its_bytes_arrive() {
    let cluster = start().await;
    let (mut observer, long) = (cluster.connect().await, "x".repeat(1 << 20));
    play(&mut observer, "CONFIG SET client-query-buffer-limit 1mb => OK\nSETRANGE page 30000 x => 30001")
        .await;
    assert!(cluster.connect().await.call(["SET", "long", &long]).await.is_err());
    play(&mut observer, "EXISTS long => 0").await;
    assert_eq!(field(&mut observer, "stats", "client_query_buffer_limit_disconnections").await, "1");

    let limit = async |client: &mut Connection, limits| {
        assert_eq!(
            client.call(["CONFIG", "SET", "client-output-buffer-limit", limits]).await.unwrap().text(),
            "OK"
        );
    };
    limit(&mut observer, "normal 20000 0 0").await;
    assert!(cluster.connect().await.run("GET page").await.is_err());
    limit(&mut observer, "normal 0 0 0").await;

    play(&mut observer, "CONFIG SET requirepass sesame => OK").await;
    let (mut stranger, requests) = (cluster.connect().await, "GET k\r\n".repeat(10_000));
    wait::until_true("the stranger is closed", TIMEOUT, async || {
        stranger.write(requests.as_bytes()).await.is_err()
    })
    .await;
    assert_eq!(field(&mut observer, "stats", "client_output_buffer_limit_disconnections").await, "2");
}

#[tokio::test]
async fn info_tells_the_length_of_pipelines() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    play(&mut client, "CONFIG RESETSTAT => OK").await;
    client.pipeline(&vec![encode(["PING"]); 9]).await.unwrap();
    let length: f64 = field(&mut client, "stats", "avg_pipeline_length").await.parse().unwrap();
    assert!(length > 1.0 && length <= 5.0, "{length}");
}
