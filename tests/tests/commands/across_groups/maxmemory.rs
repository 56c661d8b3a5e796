//! Tests `maxmemory` with writes to borrowed keys, of which their own groups hear only after the reply.

use miraft_tests::{
    cluster::info_field,
    resp::{Connection, Value, encode, play, run},
};

use super::start;

const BOUND: usize = 1_000_000;

async fn assert_near_bound(client: &mut Connection) {
    run(client, "DBSIZE").await;
    let used: usize = info_field(client, "INFO", "used_memory").await.unwrap().parse().unwrap();
    assert!((BOUND * 49 / 50..BOUND * 5 / 4).contains(&used), "{used} bytes are stored");
}

/// Sends the pipelines that `next` makes of a number and a value until a write is refused. Returns the number of that one.
async fn fill(client: &mut Connection, next: impl Fn(usize, &str) -> Vec<String>) -> usize {
    let value = "v".repeat(20_000);
    for round in 0.. {
        let commands = Vec::from_iter(next(round, &value).iter().map(|it| encode(it.split(' '))));
        if let Some(error) = client.pipeline(&commands).await.unwrap().iter().find_map(|it| it.error()) {
            assert!(error.starts_with("OOM"), "{error}");
            assert_near_bound(client).await;
            return round;
        }
    }
    unreachable!()
}

// covers: D9
#[tokio::test]
async fn writes_to_borrowed_keys_stop_at_the_bound_and_go_on_right_after_a_deletion() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    play(&mut client, &format!("CONFIG SET maxmemory {BOUND} => OK")).await;
    // The home is the group of `a`, which stores next to nothing.
    let spread = |round, value: &str| {
        vec![format!("MSET {{a}}1 1 {{a}}2 2 {{b}}{round} {value} {{c}}{round} {value}")]
    };
    let piped = |round, value: &str| Vec::from_iter((0..24).map(|at| format!("SET {round}:{at} {value}")));
    for _ in 0..3 {
        let rounds = fill(&mut client, spread).await;
        let keys = Vec::from_iter((0..4).map(|round| format!("{{a}}{round} {{b}}{round} {{c}}{round}")));
        play(
            &mut client,
            &format!("DEL {{a}}9 {} => 10\nSET {{a}}1 1 => OK\nMSET a 1 b 1 => OK", keys.join(" ")),
        )
        .await;
        assert!(rounds > 4);

        play(&mut client, "FLUSHALL => OK").await;
        fill(&mut client, piped).await;
        let replies =
            super::pipe(&mut client, &["FLUSHALL", "SET a 1", "SET b 1", "SET c 1", "MSET a 2 b 2"]).await;
        assert_eq!(replies, ["OK"; 5]);
    }
}

#[tokio::test]
async fn a_script_that_borrows_whole_groups_frees_only_what_it_deletes() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    play(&mut client, &format!("CONFIG SET maxmemory {BOUND} => OK")).await;
    let tags = ["a", "b", "c"];
    let rounds = 30;
    for (round, tag) in (0..rounds).flat_map(|round| tags.map(|tag| (round, tag))) {
        play(&mut client, &format!("SET {{{tag}}}small:{round} 1 => OK")).await;
    }
    fill(&mut client, |round, value| vec![format!("SET {round} {value}")]).await;

    // KEYS makes the script borrow every group.
    let script = "redis.call('KEYS', 'none') return redis.call('DEL', unpack(ARGV))";
    let value = "v".repeat(20_000);
    for round in 0..rounds {
        let [a, b, c] = tags.map(|tag| format!("{{{tag}}}small:{round}"));
        let deleted = client.pipeline(&[encode(["EVAL", script, "0", &a, &b, &c])]).await.unwrap();
        assert_eq!(deleted, [Value::Int(3)]);
        for tag in tags {
            client.pipeline(&[encode(["SET", &format!("{{{tag}}}{round}"), &value])]).await.unwrap();
        }
    }
    assert_near_bound(&mut client).await;
}
