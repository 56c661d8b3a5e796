//! Configurations of Redis and Valkey as people ship them.

use std::{fs, process::Command};

use miraft_tests::{
    binary, free_port,
    hosts::{Hosts, text},
    real_redis::RealRedis,
    resp::Connection,
};

use super::support::{expect, until_logged};

fn server(hosts: &Hosts, conf: &[u8]) -> Command {
    fs::write(hosts.dir().join("redis.conf"), conf).unwrap();
    let mut command = Command::new(binary("miraft"));
    command.args(["server", "redis.conf", "--advertise", &hosts.address(1)]).current_dir(hosts.dir());
    command
}

async fn start(hosts: &mut Hosts, conf: &[u8]) {
    hosts.spawn(1, server(hosts, conf));
    until_logged(hosts, 1, "ready: redis-cli").await;
}

#[tokio::test]
async fn every_parameter_of_redis_and_valkey_is_a_known_directive() {
    for variable in ["MIRAFT_RECENT_REDIS", "MIRAFT_VALKEY"] {
        let Some(real) = RealRedis::start_named(variable, &["--bind", "127.0.0.1"]).await else { continue };
        let all = Connection::open(&real.address).await.unwrap().run("CONFIG GET *").await.unwrap();
        assert!(all.items().len() > 400);
        let conf: String =
            all.items().chunks(2).map(|pair| format!("{} {:?}\n", pair[0].text(), pair[1].text())).collect();
        let (hosts, conf) = (Hosts::new(1), format!("{conf}port {}\n", free_port()));
        let output = server(&hosts, conf.as_bytes()).arg("--check-config").output().unwrap();
        assert!(output.status.success(), "{variable}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Gives each parameter the extreme values that Redis takes for it.
#[tokio::test]
async fn every_range_of_redis_is_accepted() {
    const VALUES: [&str; 14] = [
        "",
        "-2147483648",
        "-1",
        "0",
        "1",
        "010mb",
        "64",
        "65535",
        "2147483647",
        "4294967295",
        "4gb",
        "9223372036854775807",
        "18446744073709551615",
        "\"\"",
    ];
    let Some(real) = RealRedis::start_named("MIRAFT_RECENT_REDIS", &["--bind", "127.0.0.1"]).await else {
        return;
    };
    let mut redis = Connection::open(&real.address).await.unwrap();
    let mut conf = format!("port {}\n", free_port());
    for pair in redis.run("CONFIG GET *").await.unwrap().items().chunks(2) {
        let [name, before] = [&pair[0], &pair[1]].map(|it| it.text());
        // Ports would be opened, and Miraft refuses on purpose to promise more replicas than a majority.
        if before.parse::<i64>().is_err() || name.ends_with("port") || name.ends_with("-to-write") {
            continue;
        }
        for value in VALUES {
            // The wrong second value keeps Redis from applying the first, and the error names the first wrong one.
            let reply = redis.call(["CONFIG", "SET", &name, value, "appendonly", "maybe"]).await.unwrap();
            if reply.to_string().contains("'appendonly'") {
                conf += &format!("{name} {value:?}\n");
            }
        }
    }
    assert!(conf.lines().count() > 400, "{conf}");
    let hosts = Hosts::new(1);
    let output = server(&hosts, conf.as_bytes()).arg("--check-config").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn quoted_lists_passwords_with_blanks_and_large_limits_are_honoured() {
    let mut hosts = Hosts::new(1);
    let lines = r#"
        save '""'
        user app on ">two words" "" ~* +@all
        client-output-buffer-limit "replica 8gb 4gb 60"
        proto-max-bulk-len 4gb
        maxclients 4294967295
        maxmemory 18446744073709551615
        unixsocketperm ""
        proc-title-template "{title}\t{port}"
        rename-command TRIMSLOTS ""
    "#;
    let conf = format!("bind \"'{}'\"\ndir .\n{lines}", hosts.address(1));
    start(&mut hosts, conf.as_bytes()).await;
    assert!(text(&hosts.log(1)).contains("`proto-max-bulk-len`: 4294967296 counts as 4 GiB"));
    let mut client = hosts.client(1).await;
    assert_eq!(client.call(["AUTH", "app", "two words"]).await.unwrap().to_string(), "OK");
    expect(&mut client, &[("SET a 1", "OK"), ("CONFIG GET maxclients", "maxclients 4294967295")]).await;
}

/// Uses the unusual directives of GitLab and OpenVAS.
#[tokio::test]
async fn a_server_has_only_a_unix_socket() {
    let (mut hosts, mut client) = (Hosts::new(1), test_kit::tool("redis-cli"));
    let conf = format!(
        "bind {}\nport 0\ndir data\nunixsocket redis.sock\nrename-command KEYS \"\"\ndatabases 1025\n",
        hosts.address(1)
    );
    fs::create_dir(hosts.dir().join("data")).unwrap();
    start(&mut hosts, &[b"# Caf\xe9\n", conf.as_bytes()].concat()).await;
    let output = client
        .arg("-s")
        .arg(hosts.dir().join("data/redis.sock"))
        .args(["-n", "63", "INCR", "a"])
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"1\n", "{output:?}");
    assert!(text(&hosts.log(1)).contains("redis.conf:7: `databases`: there are 64"));
    for port in [6379, 6380] {
        assert!(Connection::open(&format!("{}:{port}", hosts.address(1))).await.is_err());
    }
}

/// Uses the unusual directives of Bitnami's chart, of Redis's image and of a server with users.
#[tokio::test]
async fn modules_users_and_further_addresses_are_honoured() {
    let mut hosts = Hosts::new(1);
    fs::create_dir(hosts.dir().join("data")).unwrap();
    fs::write(hosts.dir().join("data/users.acl"), "user app on >x ~* +@all\n").unwrap();
    let conf = format!(
        "bind {} {}\ndir data\naclfile users.acl\nacl-pubsub-default allchannels\nappendonly yes\nsave \"\"\n\
         rename-command FLUSHDB \"\"\nloadmodule /modules/rejson.so\nbf-initial-size 777\n",
        hosts.address(1),
        hosts.address(2)
    );
    start(&mut hosts, conf.as_bytes()).await;
    let script = [
        ("AUTH app x", "OK"),
        ("PUBLISH news 1", "0"),
        ("FLUSHDB", "ERR unknown command"),
        ("BF.ADD filter a", "1"),
        ("BF.INFO filter CAPACITY", "777"),
    ];
    expect(&mut Connection::open(&hosts.plain(2)).await.unwrap(), &script).await;
}

#[test]
fn contradictions_are_refused_with_file_and_line() {
    let hosts = Hosts::new(1);
    for (conf, expected) in [
        ("\ncluster-enabled yes", "redis.conf:2: `cluster-enabled`"),
        ("port 0", "redis.conf:1: `port`"),
        ("tls-port 7000\nport 7000", "redis.conf:2: `port`"),
        ("rename-command GET SET", "redis.conf:1: `rename-command`"),
    ] {
        let output =
            server(&hosts, conf.as_bytes()).args(["--standalone", "--check-config"]).output().unwrap();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(expected),
            "{output:?}"
        );
    }
}
