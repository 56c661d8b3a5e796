//! The figures of commands over several groups, and the gathering of their hot slots.

use miraft_tests::{
    cluster::metrics,
    hosts::Hosts,
    resp::{run, send_all},
    wait,
};

use super::{TIMEOUT, address, column, get, view_until};
use crate::servers::support::{ask, until_doctor_says};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn borrowed_keys_are_shown_and_hot_ones_gather_in_one_group() {
    let mut hosts = Hosts::new(1);
    let mut server = hosts.server(1);
    server.args(["--http-listen", &address(&hosts, 1)]).env("MIRAFT_META_GROUPS", "3");
    hosts.spawn(1, server);
    let mut client = hosts.client(1).await;
    assert_eq!(run(&mut client, "CONFIG SET slowlog-log-slower-than 0").await, "OK");
    let metric = async |name: &str| metrics::sum(&address(&hosts, 1), name).await.unwrap();
    let mut transactions = 0;
    let load = async {
        loop {
            send_all(&mut client, ["MULTI", "INCR a", "INCR b", "INCR c", "EXEC"].map(str::to_owned)).await;
            send_all(&mut client, ["MSET a 0 b 0 c 0", "RENAME a b", "SET a 0"].map(str::to_owned)).await;
            transactions += 1;
        }
    };
    let watch = async {
        view_until(&hosts, 1, ("keys", &[]), |keys| {
            column(&keys["borrowed"], "key").contains(&"c".to_owned())
        })
        .await;
        assert!(get(&hosts, 1, "/keys", &[]).await.body.contains("Most borrowed keys"));
        view_until(&hosts, 1, ("slow", &[]), |slow| slow.to_string().contains("keys from another group"))
            .await;
        for name in [
            "miraft_proxy_commands_across_groups_total",
            "miraft_storage_group_lent_keys_total",
            "miraft_storage_group_line_microseconds_total",
        ] {
            assert!(metric(name).await > 0, "{name}");
        }
        let has_share = |charts: &serde_json::Value| {
            column(&charts["histories"][0]["samples"], "across_groups_percent")
                .iter()
                .any(|it| it.parse::<f64>().is_ok_and(|it| it > 10.0))
        };
        view_until(&hosts, 1, ("charts", &[]), has_share).await;
        wait::until_true("the slots have gathered", TIMEOUT, async || {
            let before = metric("miraft_storage_group_lent_keys_total").await;
            let moves = ask(&hosts, 1, "cluster moves").map(|it| column(&it["moves"], "phase"));
            moves == Ok(vec!["done".to_owned(); 2])
                && metric("miraft_storage_group_lent_keys_total").await == before
        })
        .await;
    };
    tokio::select! {
        () = load => {}
        () = watch => {}
    }
    assert!(transactions > 50);

    let mut client = hosts.client(1).await;
    let pipelines = async {
        loop {
            send_all(&mut client, (0..500).map(|number| format!("SET key:{number} 1"))).await;
        }
    };
    tokio::select! {
        () = pipelines => {}
        () = until_doctor_says(&hosts, 1, &["in pipelines over several groups", "across-groups fast"]) => {}
    }
}
