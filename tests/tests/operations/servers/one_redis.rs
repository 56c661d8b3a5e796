//! Several servers look like one standalone Redis: at its port, in its parameters and in its scripts.

use miraft_tests::{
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
    until_logged(hosts, host, "ready: ").await;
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
            assert!(info(&hosts, host, cluster).await.contains("redis_mode:cluster"), "{host}");
        }
        // The directive does not move the ports of a directory that has data.
        for host in [2, 3] {
            hosts.kill(host);
            std::fs::remove_file(hosts.log(host)).unwrap();
            start(&mut hosts, host, &["--cluster-enabled", "no"]);
        }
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
