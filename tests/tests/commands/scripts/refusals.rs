//! Tests that a script or transaction that the server refuses or stops halfway leaves nothing, and that none is
//! refused or stopped without need.

use std::time::Duration;

use local_cluster::{Config, MemberId, Role};
use miraft_tests::{
    cluster::{self, TestCluster, one_server, separate},
    resp::{Connection, encode, play},
    wait,
};

use super::{TIMEOUT, call, keys, open};

const STORAGE: MemberId = MemberId::storage(1);
/// The beginning of a script that takes a job and tells subscribers.
const TAKE: &str = "local job = redis.call('LPOP', 'from') redis.call('PUBLISH', 'news', job)";

async fn lone_node(change: impl FnOnce(Config) -> Config) -> TestCluster {
    TestCluster::start_for_faults(|config| change(one_server(config))).await
}

/// A client with a queue of jobs, and a subscriber to all messages and keyspace events.
struct Jobs {
    client: Connection,
    subscriber: Connection,
    /// The reply to DBSIZE before any job.
    keys: String,
}

impl Jobs {
    async fn on(cluster: &TestCluster) -> Self {
        let (mut client, mut subscriber) = (cluster.connect().await, cluster.connect().await);
        play(&mut client, "CONFIG SET notify-keyspace-events KA => OK").await;
        play(&mut subscriber, "PSUBSCRIBE * => [psubscribe * 1]").await;
        let keys = call(&mut client, &["DBSIZE"]).await;
        Self { client, subscriber, keys }
    }

    /// Asserts that a script which takes a job and then runs `code` fails with `error` and leaves nothing: alone,
    /// as a function, and inside a transaction.
    async fn script_is_undone(&mut self, code: &str, error: &str) {
        let script = format!("{TAKE} {code}");
        let library = format!("#!lua name=jobs\nredis.register_function('take', function() {script} end)");
        assert_eq!(call(&mut self.client, &["FUNCTION", "LOAD", "REPLACE", &library]).await, "jobs");
        for command in [["EVAL", &script, "0"], ["FCALL", "take", "0"]] {
            let reply = call(&mut self.client, &command).await;
            assert!(reply.starts_with(error), "{command:?}: {reply:.200}");
            self.assert_untouched(code).await;
        }
        self.transaction_is_undone(&["EVAL", &format!("local job = 'x' {code}"), "0"], error).await;
    }

    /// Asserts that a transaction which takes a job and then runs `command` fails with `error` and leaves nothing.
    async fn transaction_is_undone(&mut self, command: &[&str], error: &str) {
        let commands: [&[&str]; 8] = [
            &["MULTI"],
            &["LPOP", "from"],
            &["PUBLISH", "news", "taken"],
            &["EVAL", TAKE, "0"],
            &["DEL", "from"],
            command,
            &["DEL", "large"],
            &["EXEC"],
        ];
        let replies = self.client.pipeline(&commands.map(encode)).await.unwrap();
        let reply = replies[7].to_string();
        assert!(reply.starts_with(error), "{command:?}: {reply:.200}");
        self.assert_untouched(command[1]).await;
    }

    async fn assert_untouched(&mut self, after: &str) {
        assert_eq!(call(&mut self.client, &["LRANGE", "from", "0", "-1"]).await, "[a b c]", "{after}");
        assert_eq!(call(&mut self.client, &["DBSIZE"]).await, self.keys, "{after}");
        call(&mut self.client, &["EVAL", "return redis.call('PUBLISH', 'news', 'end')", "0"]).await;
        assert_eq!(self.subscriber.read().await.unwrap().to_string(), "[pmessage * news end]", "{after}");
    }
}

// covers: D3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_or_transaction_that_is_refused_halfway_leaves_nothing() {
    let mut cluster = lone_node(|config| {
        separate(config).option(Role::Storage, "command_memory_bytes", 32 << 20).option(
            Role::Storage,
            "script_limit_ms",
            500,
        )
    })
    .await;
    let mut client = cluster.connect().await;
    play(&mut client, "RPUSH from a b c => 3\nSETRANGE large 9999999 x => 10000000\nSETRANGE sparse 99999999 x => 100000000").await;
    let mut jobs = Jobs::on(&cluster).await;
    let too_much = "-ERR too much would be written";
    for (code, error) in [
        ("redis.call('GETDEL', 'sparse')", too_much),
        ("redis.pcall('GETDEL', 'sparse') return 1", too_much),
        ("return string.rep(job, 1e9)", "-ERR not enough memory"),
        ("pcall(string.rep, job, 1e9) return 1", "-ERR not enough memory"),
        ("while true do end", "-ERR Script stopped: it ran for too long"),
    ] {
        jobs.script_is_undone(code, error).await;
    }
    jobs.transaction_is_undone(&["GETDEL", "sparse"], too_much).await;
    let refused = call(&mut client, &["EVAL", "return redis.call('GET', KEYS[1])", "1", "sparse"]).await;
    assert!(
        refused.contains("may use 33554432 bytes") && refused.contains("`command_memory_bytes`"),
        "{refused}"
    );

    cluster.kill(STORAGE).unwrap();
    cluster.reconfigure(|config| config.option(Role::Storage, "disk_reserve_bytes", 1u64 << 60)).unwrap();
    cluster.restart(STORAGE).unwrap();
    wait::until_true("the disk counts as full", TIMEOUT, async || {
        call(&mut client, &["SET", "large", "x", "NX"]).await.starts_with("-MISCONF ")
    })
    .await;
    let mut jobs = Jobs::on(&cluster).await;
    jobs.script_is_undone("return redis.call('RPUSH', 'to', job)", "-MISCONF ").await;
    jobs.script_is_undone("redis.pcall('RPUSH', 'to', job) return 1", "-MISCONF ").await;
    jobs.transaction_is_undone(&["RPUSH", "to", "x"], "-MISCONF ").await;
    // A script that has written nothing may handle the error, and one that only deletes still works.
    let handled = "return redis.pcall('RPUSH', 'to', 'x').err and 'full'";
    assert_eq!(call(&mut client, &["EVAL", handled, "0"]).await, "full");
    assert_eq!(call(&mut client, &["EVAL", &format!("{TAKE} return job"), "0"]).await, "a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_outlasts_a_pause_of_its_node_but_cannot_hold_the_node() {
    const PAUSE: Duration = Duration::from_millis(1700);
    let mut cluster = lone_node(|config| config.option(Role::Storage, "script_limit_ms", 1600)).await;
    // The script becomes a job, waits for the pause where it cannot yield, and works on afterwards.
    let script = "local paused = false
        for i = 1, 1e7 do end
        table.sort({2, 1}, function()
            local last = os.clock()
            redis.log(redis.LOG_WARNING, 'waiting\\nERROR forged\\27[0m')
            while not paused do local now = os.clock() paused, last = now - last > 1.6, now end
            for i = 1, 10000 do end
        end)
        return redis.call('INCR', KEYS[1])";
    let mut client = cluster.connect().await;
    client.write(&encode(["EVAL", script, "1", "n"])).await.unwrap();
    let log = cluster.log(STORAGE);
    let logged = wait::until("the script runs", TIMEOUT, async || {
        std::fs::read_to_string(&log).ok().filter(|text| text.contains("forged")).ok_or("no line")
    })
    .await;
    cluster.pause(STORAGE).unwrap();
    tokio::time::sleep(PAUSE).await;
    cluster.resume(STORAGE).unwrap();
    assert_eq!(client.read().await.unwrap().to_string(), "1");
    assert!(logged.contains(r#"a script logs "waiting\nERROR forged\u{1b}[0m""#), "{logged}");

    let endless = "redis.call('INCR', 'n') table.sort({2, 1}, function() while true do end end)";
    let stopped = call(&mut client, &["EVAL", endless, "0"]).await;
    assert!(stopped.starts_with("-ERR Script stopped: it ran for too long"), "{stopped}");
    play(&mut client, "GET n => 1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_on_a_proxy_that_has_just_started_wait_for_the_topology() {
    let mut cluster = lone_node(|config| {
        cluster::three_groups(separate(config)).option(Role::Proxy, "deadline_ms", 60_000)
    })
    .await;
    let mut client = cluster.connect().await;
    let digest = call(&mut client, &["SCRIPT", "LOAD", "return 7"]).await;
    let (meta, proxy) = (MemberId::meta(1), MemberId::proxy(1));
    cluster.kill(meta).unwrap();
    cluster.kill(proxy).unwrap();
    cluster.restart(proxy).unwrap();
    let pairs: String = keys().map(|key| format!(" {key} 1")).collect();
    let mut waiting = Vec::new();
    for (commands, expected) in [
        ("MULTI\r\nINCR n\r\nINCR n\r\nEXEC".to_owned(), "OK QUEUED QUEUED [1 2]"),
        ("KEYS none".to_owned(), "[]"),
        ("SCAN 0 MATCH none COUNT 1000".to_owned(), ""),
        (format!("MSET{pairs}"), "OK"),
        (format!("EVALSHA {digest} 0"), "7"),
        (format!("SCRIPT EXISTS {digest}"), "[1]"),
        ("FUNCTION LIST".to_owned(), "[]"),
    ] {
        let address = cluster.plain();
        let mut client =
            wait::until("the proxy listens", TIMEOUT, async || Connection::open(&address).await).await;
        // The reply to ECHO shows that the proxy has read the commands behind it.
        client.write(format!("ECHO read\r\n{commands}\r\n").as_bytes()).await.unwrap();
        assert_eq!(client.read().await.unwrap().to_string(), "read");
        waiting.push((client, commands, expected));
    }
    cluster.restart(meta).unwrap();
    for (mut client, commands, expected) in waiting {
        let mut replies = Vec::new();
        for _ in commands.lines() {
            replies.push(client.read().await.unwrap().to_string());
        }
        let replies = replies.join(" ");
        assert!(replies.starts_with(expected) && !replies.starts_with('-'), "{commands}: {replies}");
    }

    cluster.kill(meta).unwrap();
    cluster.kill(proxy).unwrap();
    cluster.reconfigure(|config| config.option(Role::Proxy, "deadline_ms", 300)).unwrap();
    cluster.restart(proxy).unwrap();
    let address = cluster.cluster_addresses().swap_remove(0);
    wait::until("the proxy listens", TIMEOUT, async || Connection::open(&address).await).await;
    play(&mut open(&address).await, "FLUSHALL => -CLUSTERDOWN The cluster is down").await;
}
