//! Tests approximate searches and vector sets through a split and a crash.

use miraft_tests::rng::Rng;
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
async fn vectors_of_double_precision_have_exact_neighbours_in_the_pages() {
    let cluster = TestCluster::start_with(one_server).await;
    let mut client = cluster.connect().await;
    play(&mut client, "FT.CREATE times SCHEMA t VECTOR HNSW 6 TYPE FLOAT64 DIM 1 DISTANCE_METRIC L2 => OK")
        .await;
    let time = |seconds: f64| (1.7e9 + seconds).to_le_bytes().to_vec();
    let write =
        |at: u16| encode([b"HSET".to_vec(), at.to_string().into_bytes(), b"t".to_vec(), time(at.into())]);
    client.pipeline(&Vec::from_iter((0..2100).map(write))).await.unwrap();
    let query = "FT.SEARCH|times|*=>[KNN 2 @t $q AS d]|RETURN|1|d|DIALECT|2|PARAMS|2|q".split('|');
    let found = client.call(query.map(Vec::from).chain([time(1040.25)])).await.unwrap();
    assert_eq!(found.to_string(), "[2 1040 [d 0.0625] 1041 [d 0.5625]]");
}

#[tokio::test]
async fn zero_vectors_do_not_hide_the_neighbours_in_a_set() {
    let cluster = TestCluster::start_with(one_server).await;
    let (mut client, mut rng) = (cluster.connect().await, Rng::new(0, "directions"));
    let mut direction = || String::from_iter((0..32).map(|_| *rng.pick(&[" -2", " -1", " 1", " 2"])));
    for first in (0..800).step_by(200) {
        let lines = (first..first + 200).flat_map(|at| {
            let vectors = [direction(), " 0".repeat(32), " 0".repeat(32), " 0".repeat(32)];
            vectors
                .into_iter()
                .zip(0..)
                .map(move |(vector, copy)| format!("VADD set VALUES 32{vector} {at}.{copy}"))
        });
        send_all(&mut client, Vec::from_iter(lines)).await;
    }
    let mut right = 0;
    for _ in 0..10 {
        let query = format!("VSIM set VALUES 32{}", direction());
        let found = client.run(&query).await.unwrap();
        let exact = client.run(&format!("{query} TRUTH")).await.unwrap();
        right += found.items().iter().filter(|name| exact.items().contains(name)).count();
    }
    assert!(right >= 90, "{right} of 100");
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
