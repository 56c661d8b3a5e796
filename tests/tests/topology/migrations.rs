//! Tests moving many slots at once with the migration commands of Valkey 9 and Redis 8.4.

use std::collections::BTreeMap;

use super::*;

/// Runs a command that returns a list of maps, and returns the fields of each map.
async fn listed(address: &str, command: &str) -> Vec<BTreeMap<String, String>> {
    let list = Connection::open(address).await.unwrap().run(command).await.unwrap();
    let fields =
        |map: &Value| map.items().chunks(2).map(|pair| (pair[0].text(), pair[1].to_string())).collect();
    list.items().iter().map(fields).collect()
}

fn shown<'a>(fields: &'a BTreeMap<String, String>, names: &[&str]) -> Vec<&'a str> {
    names.iter().map(|name| &*fields[*name]).collect()
}

// covers: T15
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_slots_move_at_once_with_their_keys() {
    let cluster = manual(4).await;
    let addresses = cluster.cluster_addresses();
    by_hand(&addresses[..3]).await;
    let [one, two, three, stranger] = &addresses[..] else { panic!("four proxies") };
    let ids = [my_id(one).await, my_id(two).await, my_id(three).await];
    // The key `foo` is in slot 12182.
    must(one, "SET foo kept").await;
    let writers = writers::Writers::start(addresses[..3].iter().cloned());

    let command =
        format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 9 20 29 NODE {} SLOTSRANGE 30 30 NODE {}", ids[1], ids[2]);
    must(one, &command).await;
    let seen = nodes(two).await;
    assert!(seen[&ids[1]].ends_with(" 0-9 20-29 5461-10922"), "{seen:#?}");
    assert!(seen[&ids[2]].ends_with(" 30 10923-16383"), "{seen:#?}");
    let jobs = listed(one, "CLUSTER GETSLOTMIGRATIONS").await;
    let names = ["operation", "slot_ranges", "source_node", "target_node", "state"];
    assert_eq!(shown(&jobs[0], &names), ["EXPORT", "0-9 20-29", &ids[0], &ids[1], "success"]);
    assert_eq!(shown(&jobs[1], &names), ["EXPORT", "30-30", &ids[0], &ids[2], "success"]);
    assert_eq!(listed(two, "CLUSTER GETSLOTMIGRATIONS").await, [], "it was not asked for any");

    let task = text(one, "CLUSTER MIGRATION IMPORT 12000 12999").await;
    assert_eq!(task.len(), 40);
    assert_eq!(ask(one, "CLUSTER COUNTKEYSINSLOT 12182").await, "1");
    assert_eq!(text(three, "GET foo").await, "kept");
    let tasks = listed(one, &format!("CLUSTER MIGRATION STATUS ID {task}")).await;
    let names = ["id", "operation", "slots", "source", "dest", "state", "last_error"];
    assert_eq!(shown(&tasks[0], &names), [&task, "import", "12000-12999", &ids[2], &ids[0], "completed", ""]);
    assert_eq!(listed(one, "CLUSTER MIGRATION STATUS ALL").await.len(), 3);

    for (address, command, answer) in [
        (one, "CANCELSLOTMIGRATIONS".to_owned(), "-ERR No migrations ongoing"),
        (one, "MIGRATION CANCEL ALL".into(), "0"),
        (one, "MIGRATION STATUS ID nobody".into(), "[]"),
        (
            one,
            format!("MIGRATESLOTS SLOTSRANGE 0 9 NODE {}", ids[1]),
            "-ERR Slots are not served by this node.",
        ),
        (
            one,
            format!("MIGRATESLOTS SLOTSRANGE 10 20 NODE {}", ids[1]),
            "-ERR Requested slots span multiple shards",
        ),
        (
            one,
            format!("MIGRATESLOTS SLOTSRANGE 10 11 NODE {}", ids[0]),
            "-ERR Target node can not be this node.",
        ),
        (one, "MIGRATION IMPORT 10 11".into(), "-ERR this node is already the owner of the slot range"),
        (one, "MIGRATION IMPORT 10 20".into(), "-ERR slots belong to different source nodes"),
        (stranger, "MIGRATION IMPORT 10 20".into(), "-ERR slot has no owner: 10"),
    ] {
        assert_eq!(ask(address, &format!("CLUSTER {command}")).await, answer, "{command}");
    }
    must(one, &format!("CLUSTER SETSLOT 10 MIGRATING {}", ids[1])).await;
    let refused = ask(one, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 11 11 NODE {}", ids[1])).await;
    assert_eq!(refused, "-ERR Slots are being manually migrated");
    let refused = ask(one, "CLUSTER MIGRATION IMPORT 0 1").await;
    assert_eq!(refused, "-ERR all slot states must be STABLE to start a slot migration task.");
    assert!(writers.finish().await > 0);
}
