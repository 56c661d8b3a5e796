//! Tests the replies that a client gets for its commands.

use super::*;
use crate::backend_api::RouteError;

/// An MSET whose keys span both fake groups, which meet at slot 8192: a is in slot 15495, b in 3300, c in
/// 7365, d in 11298.
const MSET: &str = "mset a 1 b 2 c 3 d 4";

#[test]
fn pipelined_replies_keep_the_order_of_commands() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask("set a 1", "+OK\r\n").await;
        fixture.backend.holding.set(true);
        client.send("get a\r\nping\r\nget b\r\n*2\r\n$4\r\necho\r\n$2\r\nhi\r\nget a\r\n").await;
        until(|| fixture.backend.held() == 3).await;
        fixture.backend.release(true);
        client.expect("$1\r\n1\r\n+PONG\r\n$-1\r\n$2\r\nhi\r\n$1\r\n1\r\n").await;
    });
}

#[test]
fn commands_of_many_keys_are_split_and_merged() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Cluster);
        client.ask(MSET, "+OK\r\n").await;
        assert_eq!(fixture.backend.received.get(), 2);
        fixture.backend.holding.set(true);
        client.send("mget d no b a\r\ndel a b x\r\nmget c b{c}\r\n").await;
        until(|| fixture.backend.held() == 5).await;
        fixture.backend.release(true);
        client.expect("*4\r\n$1\r\n4\r\n$-1\r\n$1\r\n2\r\n$1\r\n1\r\n:2\r\n*2\r\n$1\r\n3\r\n$-1\r\n").await;
        fixture.backend.holding.set(false);
        client.ask("rename a b", "-CROSSSLOT Keys in request don't hash to the same slot\r\n").await;
    });
}

#[test]
fn many_keys_that_nobody_serves_are_refused_quickly() {
    with_worker(Options::default(), async |fixture| {
        fixture.backend.is_unserved.set(true);
        let mut client = fixture.connect(ListenerKind::Plain);
        let keys: String = (100_000..400_000).map(|key| format!("$6\r\n{key}\r\n")).collect();
        client.send(format!("*300001\r\n$4\r\nmget\r\n{keys}")).await;
        client.expect("-CLUSTERDOWN Hash slot not served\r\n").await;
    });
}

#[test]
fn broadcasts_see_what_the_listener_shows() {
    with_worker(Options::default(), async |fixture| {
        let mut plain = fixture.connect(ListenerKind::Plain);
        let mut cluster = fixture.connect(ListenerKind::Cluster);
        plain.ask(MSET, "+OK\r\n").await;
        plain.ask("dbsize", ":4\r\n").await;
        cluster.ask("dbsize", ":2\r\n").await;
        // The right group's slots start at 8192.
        let next = (8192u64 << 39).to_string();
        let all = ["b", "c", "a", "d"].map(|key| format!("$1\r\n{key}\r\n")).concat();
        plain.ask("scan 0", &format!("*2\r\n$1\r\n0\r\n*4\r\n{all}")).await;
        // With COUNT 2 the scan stops before the right group.
        plain.send("scan 0 count 2\r\n").await;
        plain.expect(&format!("*2\r\n${}\r\n{next}\r\n*2\r\n$1\r\nb\r\n$1\r\nc\r\n", next.len())).await;
        plain.ask(&format!("scan {next}"), "*2\r\n$1\r\n0\r\n*2\r\n$1\r\na\r\n$1\r\nd\r\n").await;
        cluster.ask("scan 0", "*2\r\n$1\r\n0\r\n*2\r\n$1\r\nb\r\n$1\r\nc\r\n").await;
        cluster.ask(&format!("scan {next}"), "*2\r\n$1\r\n0\r\n*0\r\n").await;
        plain.ask("scan x", "-ERR invalid cursor\r\n").await;
    });
}

#[test]
fn commands_go_by_the_newest_topology() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        fixture.backend.is_behind.set(true);
        client.ask("get k", "$-1\r\n").await;
    });
}

#[test]
fn wait_asks_where_scripts_have_written() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask("set b 1", "+OK\r\n").await;
        client.ask("wait 0 0", ":2\r\n").await;
        client.ask(&format!("evalsha {} 1 a", "0".repeat(40)), ":1\r\n").await;
        client.ask("wait 0 0", ":1\r\n").await;
    });
}

#[test]
fn commands_name_keys_of_several_slots_only_on_the_plain_listener() {
    with_worker(Options::default(), async |fixture| {
        let evaluated = |keys: &str| format!("evalsha {} 2 {keys}", "0".repeat(40));
        let crossing = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
        let mut plain = fixture.connect(ListenerKind::Plain);
        // The first round also copies the script to the group.
        for _ in 0..2 {
            plain.ask(&evaluated("b c"), ":1\r\n").await;
        }
        plain.ask("set b 1", "+OK\r\n").await;
        plain.ask("rename b c", "+OK\r\n").await;
        plain.ask("blpop b c 0.01", "*-1\r\n").await;
        let mut cluster = fixture.connect(ListenerKind::Cluster);
        for command in [&evaluated("b c"), "rename b c", "blpop b c 0"] {
            cluster.ask(command, crossing).await;
        }
        plain.ask("get c", "$1\r\n1\r\n").await;
    });
}

#[test]
fn databases_exist_on_the_plain_listener_only() {
    with_worker(Options::default(), async |fixture| {
        let mut plain = fixture.connect(ListenerKind::Plain);
        plain.ask("select 3", "+OK\r\n").await;
        plain.ask("set k v", "+OK\r\n").await;
        plain.ask("select 0", "+OK\r\n").await;
        plain.ask("get k", "$-1\r\n").await;
        plain.ask("select 16", "-ERR DB index is out of range\r\n").await;
        plain.ask("config get databases", "*2\r\n$9\r\ndatabases\r\n$2\r\n16\r\n").await;
        let mut cluster = fixture.connect(ListenerKind::Cluster);
        cluster.ask("select 0", "+OK\r\n").await;
        cluster.ask("select 1", "-ERR SELECT is not allowed in cluster mode\r\n").await;
        cluster.ask("config get databases", "*2\r\n$9\r\ndatabases\r\n$1\r\n1\r\n").await;
        cluster.ask("readonly", "+OK\r\n").await;
        plain.ask("readonly", "-ERR This instance has cluster support disabled\r\n").await;
        plain.ask("cluster info", "-ERR This instance has cluster support disabled\r\n").await;
    });
}

#[test]
fn new_clients_must_authenticate() {
    let options = Options { requirepass: "hush".to_owned(), ..Options::default() };
    with_worker(options, async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask("get k", "-NOAUTH Authentication required.\r\n").await;
        let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
        client.ask("auth wrong", wrong).await;
        client.ask("auth admin hush", wrong).await;
        client.ask("auth hush", "+OK\r\n").await;
        client.ask("get k", "$-1\r\n").await;
        client.ask("reset", "+RESET\r\n").await;
        client.ask("get k", "-NOAUTH Authentication required.\r\n").await;
        client.send("hello 3 auth default hush setname me\r\n").await;
        client.expect("%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n").await;
        let mut stranger = fixture.connect(ListenerKind::Plain);
        stranger.send("*11\r\n").await;
        assert_eq!(stranger.rest().await, "-ERR Protocol error: unauthenticated multibulk length\r\n");
    });
}

#[test]
fn resp3_is_agreed_upon_by_hello() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask("hello 4", "-NOPROTO unsupported protocol version\r\n").await;
        client.ask("hello 2 foo", "-ERR Syntax error in HELLO option 'foo'\r\n").await;
        client.ask("get k", "$-1\r\n").await;
        client.send("hello 3\r\n").await;
        client.expect("%7\r\n").await;
        client
            .expect("$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n8.8.0\r\n$5\r\nproto\r\n:3\r\n")
            .await;
        let id = client.id;
        let tail = "$4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n$7\r\nmodules\r\n*0\r\n";
        client.expect(&format!("$2\r\nid\r\n:{id}\r\n{tail}")).await;
        client.ask("get k", "_\r\n").await;
        client.ask("client getname", "_\r\n").await;
    });
}

#[test]
fn replies_can_be_turned_off() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.send("client reply off\r\nset k v\r\nping\r\nclient reply on\r\n").await;
        client.expect("+OK\r\n").await;
        client.send("client reply skip\r\nget k\r\nget k\r\n").await;
        client.expect("$1\r\nv\r\n").await;
        client.send("client reply skip\r\nping\r\nping\r\n").await;
        client.expect("+PONG\r\n").await;
    });
}

#[test]
fn mistakes_are_answered_as_redis_does() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask("nope a b", "-ERR unknown command 'nope', with args beginning with: 'a' 'b' \r\n").await;
        client.ask("get", "-ERR wrong number of arguments for 'get' command\r\n").await;
        client.ask("config nope", "-ERR unknown subcommand 'nope'. Try CONFIG HELP.\r\n").await;
        client
            .ask(
                "client setname a\"b c\"",
                "-ERR Client names cannot contain spaces, newlines or special characters.\r\n",
            )
            .await;
        client.ask("\r\n*0\r\nping", "+PONG\r\n").await;
        *fixture.backend.failure.borrow_mut() = Some(RouteError::ClusterDown("Hash slot not served"));
        client.ask("get k", "-CLUSTERDOWN Hash slot not served\r\n").await;
        client.ask("mget a b", "-CLUSTERDOWN Hash slot not served\r\n").await;
    });
}

#[test]
fn a_protocol_error_closes_only_its_sender() {
    with_worker(Options::default(), async |fixture| {
        let mut good = fixture.connect(ListenerKind::Plain);
        let mut bad = fixture.connect(ListenerKind::Plain);
        fixture.backend.holding.set(true);
        bad.send("get a\r\n*1\r\nboom\r\nping\r\n").await;
        until(|| fixture.backend.held() == 1).await;
        fixture.backend.release(false);
        fixture.backend.holding.set(false);
        assert_eq!(bad.rest().await, "$-1\r\n-ERR Protocol error: expected '$', got 'b'\r\n");
        let mut browser = fixture.connect(ListenerKind::Plain);
        browser.send("POST / HTTP/1.1\r\nHost: x\r\n\r\nflushall\r\n").await;
        assert_eq!(browser.rest().await, "");
        good.ask("get a", "$-1\r\n").await;
    });
}

#[test]
fn closing_clients_get_their_pending_replies() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        fixture.backend.holding.set(true);
        client.send("get a\r\nquit\r\nget b\r\n").await;
        until(|| fixture.backend.held() == 1).await;
        fixture.backend.release(false);
        assert_eq!(client.rest().await, "$-1\r\n+OK\r\n");
        let mut half = fixture.connect(ListenerKind::Plain);
        half.send("get a\r\n").await;
        half.io.shutdown().await.unwrap();
        until(|| fixture.backend.held() == 1).await;
        fixture.backend.release(false);
        assert_eq!(half.rest().await, "$-1\r\n");
        until(|| fixture.worker.shared.clients.is_empty()).await;
    });
}

#[test]
fn info_shows_the_statistics_of_the_process() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask(MSET, "+OK\r\n").await;
        client.send("info\r\n").await;
        let info = client.text().await;
        for line in [
            "redis_mode:standalone\r\n",
            "connected_clients:1\r\n",
            "db0:keys=4,expires=0,avg_ttl=0,subexpiry=0\r\n",
            "loading:0\r\n",
            "used_memory_peak:",
            "used_memory_startup:",
            "total_system_memory_human:",
            "allocator_resident:",
            "mem_fragmentation_ratio:",
            "used_cpu_sys_children:",
            "used_cpu_user_children:",
            "evicted_keys:0\r\n",
        ] {
            assert!(info.contains(line), "{line} in {info}");
        }
        assert!(info.find("used_memory:") < info.find("used_memory_human:"));
        assert!(!info.contains("db1:"));
        client.send("memory stats\r\n").await;
        let memory = client.until("slot-to-keys\r\n:0\r\n").await;
        for field in [
            "peak.allocated\r\n:",
            "total.allocated\r\n:",
            "startup.allocated\r\n:",
            "allocator.active\r\n:",
            "allocator-fragmentation.ratio\r\n$",
            "allocator-rss.bytes\r\n:",
            "rss-overhead.bytes\r\n:",
            "keys.count\r\n:4\r\n",
            "db.0\r\n",
        ] {
            assert!(memory.contains(field), "{field} in {memory}");
        }
        client.send("info server\r\n").await;
        assert!(!client.text().await.contains("Clients"));
        client.send("client list\r\n").await;
        let list = client.text().await;
        assert!(list.contains(&format!("id={} ", client.id)) && list.contains(" cmd=client|list "), "{list}");
    });
}

#[test]
fn group_counters_are_reset_for_all_groups_or_none() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        *fixture.backend.failure.borrow_mut() = Some(RouteError::Timeout);
        client.send("config resetstat\r\n").await;
        assert!(client.until("\r\n").await.starts_with("-ERR expired_keys"));
        *fixture.backend.failure.borrow_mut() = None;
        client.ask("config resetstat", "+OK\r\n").await;
    });
}

#[test]
fn settings_can_be_read_and_changed() {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.ask("config get save", "*2\r\n$4\r\nsave\r\n$0\r\n\r\n").await;
        client.ask("config set maxclients 77 timeout 5", "+OK\r\n").await;
        client.ask("config get maxclie*", "*2\r\n$10\r\nmaxclients\r\n$2\r\n77\r\n").await;
        let refusal = "-ERR CONFIG SET failed (possibly related to argument 'daemonize') - can't set immutable config: \
            a proxy stays in the foreground\r\n";
        client.ask("config set maxclients 5 daemonize yes", refusal).await;
        client.ask("config get maxclients", "*2\r\n$10\r\nmaxclients\r\n$2\r\n77\r\n").await;
        let unknown = "-ERR Unknown option or number of arguments for CONFIG SET - 'nope'\r\n";
        client.ask("config set nope 1", unknown).await;
    });
}
