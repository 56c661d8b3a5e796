//! `miraft server` with a redis.conf, and with the flags of redis-server.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Output},
};

use miraft_tests::{
    binary,
    hosts::{Hosts, text},
    resp::Connection,
};
use test_kit::tool;

use super::support::{ask, expect, until_logged};

pub(super) fn server(arguments: &[&str]) -> Command {
    let mut command = Command::new(binary("miraft"));
    command.arg("server").args(arguments);
    command
}

fn free_port() -> String {
    miraft_tests::free_port().to_string()
}

pub(super) fn said(output: Output) -> String {
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[tokio::test]
async fn a_redis_conf_and_flags_start_two_servers_on_one_machine() {
    let mut hosts = Hosts::new(1);
    let (port, dir, extra) = (free_port(), hosts.dir().display().to_string(), hosts.address(9));
    fs::write(format!("{dir}/memory.conf"), "maxmemory 256MiB\nMAXMEMORY-POLICY allkeys-lfu\n").unwrap();
    let conf = format!(
        "bind 127.0.0.1 {extra} -198.51.100.1\nport 1\ndir {dir}/1\nrequirepass \"two words\"\ndaemonize yes\nsave 900 1\n\
         appendonly yes\ndatabases 40\ntimeout 5m\nhash-max-ziplist-entries 2\nnotify-keyspace-events Ex\n\
         user app on >a,b ~app:* +@all\nunixsocket {dir}/redis.sock\nunixsocketperm 770\ninclude {dir}/memory.conf\n"
    );
    let file = format!("{dir}/redis.conf");
    fs::write(&file, conf).unwrap();
    hosts.spawn(1, server(&[&file, "--port", &port]));
    until_logged(&hosts, 1, "ready: redis-cli").await;
    let log = text(&hosts.log(1));
    assert!(log.contains("these settings of Redis have no effect here: daemonize, save\n"), "{log}");
    assert!(!log.contains("two words"), "{log}");

    let mut client = Connection::open(&format!("{extra}:{port}")).await.unwrap();
    expect(&mut client, &[("GET a", "NOAUTH"), ("AUTH app a,b", "OK"), ("GET a", "NOPERM")]).await;
    assert_eq!(client.call(["AUTH", "two words"]).await.unwrap().text(), "OK");
    let script = [
        ("CONFIG GET maxmemory", "maxmemory 268435456"),
        ("CONFIG GET maxmemory-policy", "maxmemory-policy allkeys-lfu"),
        ("CONFIG GET timeout", "timeout 300"),
        ("CONFIG GET notify-keyspace-events", "notify-keyspace-events xE"),
        ("SELECT 40", "ERR DB index is out of range"),
        ("SELECT 39", "OK"),
        ("HSET h a 1 b 2 c 3", "3"),
        ("OBJECT ENCODING h", "hashtable"),
        ("MOVE h 40", "ERR DB index is out of range"),
        ("CONFIG SET databases 16", "ERR The number of databases can only be raised"),
        ("CONFIG SET databases 64", "OK"),
        ("COPY h h DB 63", "1"),
        ("INFO keyspace", "# Keyspace\r\ndb39:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\ndb63:keys=1,"),
    ];
    expect(&mut client, &script).await;

    let other = free_port();
    hosts.spawn(
        2,
        server(&["--port", &other, "--dir", &format!("{dir}/2"), "--save", "", "--appendonly", "no"]),
    );
    until_logged(&hosts, 2, "ready: redis-cli").await;
    expect(
        &mut Connection::open(&format!("127.0.0.1:{other}")).await.unwrap(),
        &[("SELECT 1", "OK"), ("DBSIZE", "0")],
    )
    .await;

    // The socket that a killed server leaves behind is replaced.
    hosts.kill(1);
    fs::remove_file(hosts.log(1)).unwrap();
    hosts.spawn(1, server(&[&file, "--port", &port]));
    until_logged(&hosts, 1, "ready: redis-cli").await;
    let socket = format!("{dir}/redis.sock");
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o770);
    let words = ["-s", &socket, "-a", "two words", "--no-auth-warning", "-n", "63", "HLEN", "h"];
    assert_eq!(said(tool("redis-cli").args(words).output().unwrap()), "3\n");
    hosts.stop(1).await;
    assert!(!fs::exists(socket).unwrap());
}

#[test]
fn settings_of_other_servers_get_our_name_or_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let check = |file: &str, content: &str, flags: &[&str]| {
        fs::write(dir.path().join(file), content).unwrap();
        said(server(&[file, "--check-config"]).args(flags).current_dir(dir.path()).output().unwrap())
    };
    for (key, expected) in [
        ("num_shards", "write `groups` into the table [meta]"),
        ("storage_compression", "write `compression` into the table [storage]"),
        ("async_write", "always acknowledged by a majority"),
        ("batch_size", "batched by themselves"),
        ("slot_ranges", "share the slots by themselves"),
        ("output_compression", "RESP has no compression"),
    ] {
        let said = check("miraft.toml", &format!("{key} = 1"), &[]);
        assert!(said.contains("miraft.toml:1: ") && said.contains(expected), "{said}");
    }
    assert!(check("miraft.toml", "", &["--host", "127.0.0.7", "--dump-config"]).contains("127.0.0.7:6379"));
    let units = "[proxy]\nmaxmemory = '4gb'\ndeadline_ms = '10s'\n[storage]\nblock_cache_bytes = '256MiB'";
    let dump = check("miraft.toml", units, &["--dump-config"]);
    for line in ["maxmemory = 4294967296", "deadline_ms = 10000", "block_cache_bytes = 268435456"] {
        assert!(dump.contains(line), "{dump}");
    }
    let lines = "maxclients 77\ntimeout 5\nprotected-mode no\nmaxmemory 1mb\ndatabases 20\nhz 20\n\
                 commandlog-slow-execution-max-len 9\nclient-output-buffer-limit normal 2mb 0 0";
    let dump = check("redis.conf", lines, &["--dump-config"]);
    let options = "maxclients = 77; timeout_s = 5; protected_mode = false; maxmemory = 1048576; databases = 20; \
                   slowlog_len = 9; output_buffer_bytes = 2097152";
    for line in options.split("; ") {
        assert!(dump.contains(&format!("\n{line}\n")), "{line} in {dump}");
    }
    assert!(dump.contains("hz 20") && !dump.contains("maxclients 77"), "{dump}");
    assert!(check("miraft.toml", "[proxy]\nmaxmemory = '4xb'", &[]).contains("a size such as 256mb"));
    assert!(
        check("redis.conf", "\nloadmodule redistimeseries.so", &[]).contains("redis.conf:2: `loadmodule`: ")
    );
    assert!(
        check("redis.conf", "include redis.conf", &[])
            .contains("redis.conf:1: `include`: redis.conf includes itself")
    );
}

#[tokio::test]
async fn edits_of_a_redis_conf_take_effect_or_are_named() {
    let mut hosts = Hosts::new(1);
    let (port, file, dir) = (free_port(), hosts.dir().join("redis.conf"), hosts.data_dir(1));
    let mut start = async |lines: &str, script: &[(&str, &str)]| {
        fs::write(
            &file,
            format!("bind 127.0.0.1\nport {port}\ndir {}\n{}", dir.display(), lines.replace("; ", "\n")),
        )
        .unwrap();
        hosts.spawn(1, server(&[file.to_str().unwrap()]));
        until_logged(&hosts, 1, "ready: redis-cli").await;
        expect(&mut Connection::open(&format!("127.0.0.1:{port}")).await.unwrap(), script).await;
        hosts.kill(1);
        let log = text(&hosts.log(1));
        fs::remove_file(hosts.log(1)).unwrap();
        log
    };
    let first = "user old on >o +@all; user app on >a ~* +@all; maxmemory 1mb; maxmemory-policy allkeys-lru; lfu-log-factor 3";
    start(first, &[("ACL SETUSER app -keys", "OK"), ("CONFIG SET lfu-log-factor 4", "OK")]).await;

    let users = "user new on >n +@all; user app on >b ~* +@all";
    let script = [
        ("SET a b", "NOAUTH"),
        ("AUTH old o", "WRONGPASS"),
        ("AUTH app a", "WRONGPASS"),
        ("AUTH new n", "OK"),
        ("AUTH app b", "OK"),
        ("KEYS *", "NOPERM"),
        ("CONFIG GET maxmemory", "maxmemory 0"),
        ("CONFIG GET maxmemory-policy", "maxmemory-policy noeviction"),
        ("CONFIG GET lfu-log-factor", "lfu-log-factor 4"),
        ("ACL DELUSER new", "1"),
    ];
    let log = start(&format!("user default off; {users}"), &script).await;
    assert!(log.contains("`lfu-log-factor` is no longer configured, but stays"), "{log}");

    let log = start(users, &[("SET a b", "NOAUTH"), ("AUTH new n", "WRONGPASS")]).await;
    assert!(log.contains("never opens a cluster") && log.contains(r#"["app", "new"]"#), "{log}");
}

#[tokio::test]
async fn a_new_server_applies_its_password_only_if_the_configuration_is_shared() {
    let mut hosts = Hosts::new(1);
    for (host, password, is_shared, in_force) in
        [(1, "one", true, "one"), (2, "two", false, "one"), (3, "three", true, "three")]
    {
        let mut server = hosts.server(host);
        server
            .env("MIRAFT_PROXY_REQUIREPASS", password)
            .env("MIRAFT_PROXY_SHARED_CONFIGURATION", is_shared.to_string());
        hosts.spawn(host, server);
        until_logged(&hosts, host, "ready: redis-cli").await;
        expect(
            &mut Connection::open(&hosts.plain(host)).await.unwrap(),
            &[(&format!("AUTH {in_force}"), "OK")],
        )
        .await;
    }
}

#[tokio::test]
async fn a_mistaken_config_set_is_undone_by_a_new_line_or_by_the_command_line() {
    let mut hosts = Hosts::new(1);
    hosts.flags = ["--tcp-keepalive", "300", "--maxmemory-samples", "7"].map(String::from).into();
    hosts.start(1);
    let mistakes = [
        ("CONFIG SET maxclients 20 timeout 900 tcp-keepalive 9", "OK"),
        ("CONFIG SET maxmemory-samples 1", "OK"),
    ];
    expect(&mut hosts.client(1).await, &mistakes).await;
    hosts.stop(1).await;

    fs::remove_file(hosts.log(1)).unwrap();
    let mut server = hosts.server(1);
    server.env("MIRAFT_PROXY_MAXCLIENTS", "10000").args(["--timeout", "0"]);
    hosts.spawn(1, server);
    until_logged(&hosts, 1, "the configured `tcp-keepalive` is not in force").await;
    let mut client = hosts.client(1).await;
    let script = [
        ("CONFIG GET maxclients", "maxclients 10000"),
        ("CONFIG GET timeout", "timeout 0"),
        ("CONFIG GET tcp-keepalive", "tcp-keepalive 9"),
        ("CONFIG SET maxclients 1", "OK"),
    ];
    expect(&mut client, &script).await;

    let refusal = ask(&hosts, 1, "cluster settings --reset maxclients maxclient").unwrap_err();
    assert!(refusal.contains("stores no `maxclient`"), "{refusal}");
    assert_eq!(ask(&hosts, 1, "cluster settings").unwrap()["settings"]["maxclients"], "1");
    let left = ask(&hosts, 1, "cluster settings --reset maxclients maxmemory-samples").unwrap();
    assert_eq!(left["settings"]["maxmemory-samples"], "7");
    assert_eq!(left["settings"]["tcp-keepalive"], "9");
    expect(&mut hosts.client(1).await, &[("CONFIG GET maxclients", "maxclients 10000")]).await;
}
