//! Tests that settings saved by CONFIG REWRITE survive a crash of the proxy.

use local_cluster::MemberId;
use miraft_tests::{
    cluster::{TestCluster, one_server},
    resp::Connection,
    wait,
};
use test_kit::TIMEOUT;

#[tokio::test]
async fn rewritten_settings_survive_a_kill() {
    let mut cluster = TestCluster::start_for_faults(one_server).await;
    let mut client = cluster.connect().await;
    let settings = [
        ("slowlog-max-len", "77"),
        ("cluster-node-timeout", "4000"),
        ("lazyfree-lazy-expire", "yes"),
        ("availability-zone", "saved"),
    ];
    for (name, value) in settings {
        assert_eq!(client.run(&format!("CONFIG SET {name} {value}")).await.unwrap().to_string(), "OK");
    }
    assert_eq!(client.run("CONFIG REWRITE").await.unwrap().to_string(), "OK");
    // The cluster stores the timeout, whereas the zone belongs to this proxy.
    client.run("CONFIG SET timeout 1000 availability-zone unsaved").await.unwrap();

    let proxy = MemberId::proxy(1);
    cluster.kill(proxy).unwrap();
    cluster.restart(proxy).unwrap();
    let address = cluster.plain();
    let mut client = wait::until("the proxy is back, and has heard from meta", TIMEOUT, || async {
        let mut client = Connection::open(&address).await.map_err(|error| error.to_string())?;
        let shown = client.run("CONFIG GET timeout").await.map_err(|error| error.to_string())?;
        if shown.error().is_none() { Ok(client) } else { Err(shown.to_string()) }
    })
    .await;
    for (name, value) in [&settings[..], &[("timeout", "1000")]].concat() {
        let shown = client.run(&format!("CONFIG GET {name}")).await.unwrap();
        assert_eq!(shown.items()[1].text(), value, "{name}");
    }
}
