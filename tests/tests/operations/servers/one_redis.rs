//! Several servers look like one standalone Redis: at its port, in its parameters and in its scripts.

use miraft_tests::{
    cluster::info_field,
    hosts::Hosts,
    resp::{Connection, run},
    wait,
};

use super::support::{TIMEOUT, expect, flat, until_logged};

/// Starts the server of `host` at the default ports of its address.
fn start(hosts: &mut Hosts, host: u8, flags: &[&str]) {
    let mut server = hosts.server(host);
    server.env_remove("MIRAFT_PROXY_LISTEN").env_remove("MIRAFT_PROXY_PLAIN_LISTEN");
    server.args(["--bind", &hosts.address(host)]).args(flags);
    hosts.spawn(host, server);
}

async fn info(hosts: &Hosts, host: u8, port: u16) -> String {
    until_logged(hosts, host, "ready: redis-cli").await;
    let address = format!("{}:{port}", hosts.address(host));
    let mut client = wait::until("it listens", TIMEOUT, async || Connection::open(&address).await).await;
    run(&mut client, "INFO").await
}

#[tokio::test]
async fn the_first_port_is_standalone_only_on_request() {
    let mut hosts = Hosts::new(3);
    start(&mut hosts, 1, &["--standalone"]);
    start(&mut hosts, 2, &["--cluster-enabled", "no"]);
    start(&mut hosts, 3, &[]);
    for _ in 0..2 {
        for (host, plain, cluster) in [(1, 6379, 6380), (2, 6379, 6380), (3, 6380, 6379)] {
            let told = info(&hosts, host, plain).await;
            assert!(told.contains("redis_mode:standalone") && told.contains("role:master"), "{host}: {told}");
            let told = info(&hosts, host, cluster).await;
            assert!(told.contains("redis_mode:cluster"), "{host}");
            assert!(
                told.contains(&format!("miraft_plain_listener:{}:{plain}", hosts.address(host))),
                "{told}"
            );
        }
        // The directive does not move the ports of a directory that has data.
        for host in [2, 3] {
            hosts.kill(host);
            std::fs::remove_file(hosts.log(host)).unwrap();
            start(&mut hosts, host, &["--cluster-enabled", "no"]);
        }
    }
}

/// The replies come from the source code of StackExchange.Redis, Jedis, Redisson, rueidis and JuiceFS.
#[tokio::test]
async fn clients_that_ask_what_the_server_is_get_the_replies_that_they_need() {
    let mut hosts = Hosts::new(3);
    (1..=4).for_each(|host| start(&mut hosts, host, &["--standalone"]));
    for host in 1..=4 {
        assert!(info(&hosts, host, 6379).await.contains("aof_enabled:1"));
        let mut client = Connection::open(&format!("{}:6379", hosts.address(host))).await.unwrap();
        let script = [
            ("CLIENT SETINFO lib-name SE.Redis", "OK"),
            ("CONFIG GET databases", "databases 16"),
            ("CONFIG GET appendonly", "appendonly yes"),
            ("INFO replication", "# Replication\r\nrole:master"),
            ("CLUSTER NODES", "ERR This instance has cluster support disabled"),
            ("CLUSTER SLOTS", "ERR This instance has cluster support disabled"),
            ("CLUSTER INFO", "ERR"),
            ("ECHO tracer", "tracer"),
            ("SELECT 1", "OK"),
            ("MSET a 1 b 2", "OK"),
            ("MGET a b", "1 2"),
        ];
        expect(&mut client, &script).await;
        assert!(flat(&client.run("HELLO 2").await.unwrap()).contains("mode standalone role master"));
        assert!(flat(&client.run("MODULE LIST").await.unwrap()).contains("ReJSON"));
        let master = client.run("SENTINEL get-master-addr-by-name mymaster").await.unwrap();
        assert_eq!(master.items()[1].text(), "6379");

        // Redisson waits for as many replicas as INFO counts.
        let mut client = Connection::open(&format!("{}:6380", hosts.address(host))).await.unwrap();
        let replicas = info_field(&mut client, "INFO replication", "connected_slaves").await.unwrap();
        expect(&mut client, &[("SET lock 1", "OK")]).await;
        assert!(
            client.run(&format!("WAIT {replicas} 30000")).await.unwrap().int() >= replicas.parse().ok(),
            "{replicas}"
        );
    }
}

#[tokio::test]
async fn a_parameter_holds_on_every_server_and_after_a_restart() {
    let mut hosts = Hosts::new(3);
    hosts.form().await;
    expect(&mut hosts.client(1).await, &[("CONFIG SET slowlog-max-len 77", "OK")]).await;
    expect(&mut hosts.client(2).await, &[("CONFIG GET slowlog-max-len", "slowlog-max-len 77")]).await;
    hosts.kill(1);
    hosts.start(1);
    expect(&mut hosts.client(1).await, &[("CONFIG GET slowlog-max-len", "slowlog-max-len 77")]).await;
}

#[tokio::test]
async fn a_loaded_script_outlasts_those_of_eval() {
    let mut hosts = Hosts::new(1);
    hosts.form().await;
    let mut client = hosts.client(1).await;
    let sha = flat(&client.run("SCRIPT LOAD return(-7)").await.unwrap());
    for number in 0..4200 {
        assert_eq!(client.run(&format!("EVAL return({number}) 0")).await.unwrap().int(), Some(number));
    }
    assert_eq!(client.run(&format!("EVALSHA {sha} 0")).await.unwrap().int(), Some(-7));
}

#[tokio::test]
async fn a_renamed_command_has_only_its_new_name() {
    let mut hosts = Hosts::new(1);
    start(&mut hosts, 1, &["--rename-command", "FLUSHALL", "", "--rename-command", "APPEND", "EXTEND"]);
    let script = [
        ("EXTEND a b", "1"),
        ("APPEND a c", "ERR unknown command"),
        ("flushall", "ERR unknown command"),
        ("EVAL return(redis.call([[flushall]])) 0", "ERR"),
        ("GET a", "b"),
    ];
    expect(&mut hosts.client(1).await, &script).await;
}
