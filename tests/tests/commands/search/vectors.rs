//! Tests approximate searches and vector sets through a split and a crash.

use test_kit::by_tier;

use super::*;

const CREATE: &str = "FT.CREATE near PREFIX 1 v: SCHEMA v VECTOR HNSW 6 TYPE UINT8 DIM 8 DISTANCE_METRIC L2";

/// Returns eight digits that are spread evenly.
fn digits(at: u64) -> String {
    format!("{:08}", at * 61_803_399 % 100_000_000)
}

fn values(at: u64) -> String {
    format!(
        "VALUES 8{}",
        String::from_iter(digits(at).bytes().map(|digit| format!(" {}", f64::from(digit) - 52.5)))
    )
}

/// Checks that the vectors from `first` on are their own nearest, and that those before are gone.
async fn check(client: &mut Connection, first: u64, count: u64) {
    for at in (0..count).step_by(count as usize / 50) {
        let query = [
            "FT.SEARCH",
            "near",
            "*=>[KNN 1 @v $q]",
            "NOCONTENT",
            "DIALECT",
            "2",
            "PARAMS",
            "2",
            "q",
            &digits(at),
        ];
        let found = client.call(query).await.unwrap().to_string();
        assert!(
            found.starts_with("[1 ") && (found == format!("[1 v:{at}]")) == (at >= first),
            "{at}: {found}"
        );
        let similar = run(client, &format!("VSIM set {} COUNT 5", values(at))).await;
        assert_eq!(similar.contains(&format!("<{at}>")), at >= first, "{at}: {similar}");
    }
}

#[tokio::test]
async fn vectors_are_found_after_removals_a_split_and_a_crash() {
    let count = by_tier(6000, 100_000);
    let mut cluster = TestCluster::start_with(one_server).await;
    let mut client = cluster.connect().await;
    send_all(&mut client, [CREATE.to_owned()]).await;
    let add = |at| [format!("HSET v:{at} v {}", digits(at)), format!("VADD old {} <{at}>", values(at))];
    for first in (0..count).step_by(1000) {
        send_all(&mut client, (first..first + 1000).flat_map(add)).await;
    }
    send_all(&mut client, ["RENAME old set".to_owned()]).await;
    check(&mut client, 0, count).await;
    send_all(&mut client, (0..count / 6).flat_map(|at| [format!("DEL v:{at}"), format!("VREM set <{at}>")]))
        .await;
    cluster.miraft("cluster split 1 --yes --force").unwrap();
    check(&mut client, count / 6, count).await;
    cluster.crash_and_restart();
    cluster.wait_ready(|_| ()).await.unwrap();
    check(&mut cluster.connect().await, count / 6, count).await;
    cluster.miraft("cluster verify").unwrap();
    assert!(!cluster.miraft("doctor").unwrap_or_else(|findings| findings).contains("search index"));
}

#[tokio::test]
async fn no_index_covers_a_namespace() {
    let cluster = TestCluster::start_with(one_server).await;
    let client = &mut cluster.connect().await;
    play(client, "FT.CREATE idx PREFIX 1 doc: SCHEMA n NUMERIC => OK").await;
    for rule in ["doc:all", "d*"] {
        assert!(
            cluster.miraft(&format!("cluster namespaces add {rule}")).unwrap_err().contains("search index")
        );
    }
    cluster.miraft("cluster namespaces add users:*").unwrap();
    for prefix in ["", "PREFIX 2 a users:1 "] {
        let refusal = run(client, &format!("FT.CREATE other {prefix}SCHEMA n NUMERIC")).await;
        assert!(refusal.contains("namespaces `users:*`"), "{refusal}");
    }
    let script = ["EVAL", "return redis.call('FT.CREATE', 'other', 'SCHEMA', 'n', 'NUMERIC')", "0"];
    let refusal = client.call(script).await.unwrap().to_string();
    assert!(refusal.contains("namespaces `users:*`"), "{refusal}");
    play(client, "FT._LIST => [idx]").await;
}
