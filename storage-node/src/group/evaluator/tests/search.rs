//! Tests that search indexes follow rollbacks, swaps and writes that are too large to index at once.

use planted::Bug;

use super::*;

impl Leader {
    async fn with_index(planted: Planted) -> Self {
        let leader = Self::start_planted(topology::FORMAT, Options::default(), planted).await;
        assert_eq!(leader.write(1, Id::FtCreate, &["idx", "SCHEMA", "t", "TAG"]).await, "+OK\r\n");
        leader.write(2, Id::Hset, &["first", "t", "a"]).await;
        leader
    }

    pub(super) async fn matches(&self, query: &str) -> String {
        self.read(Id::FtSearch, &["idx", query, "LIMIT", "0", "0"])
            .await
            .replace("*1\r\n:", "")
            .trim_end()
            .to_owned()
    }
}

#[tokio::test]
async fn a_swap_changes_the_indexed_keys_and_a_planted_bug_is_found() {
    for (planted, expected) in [(Planted::default(), "0"), (Planted::new(Bug::UnindexedSwap), "1")] {
        let leader = Leader::with_index(planted).await;
        leader.write(3, Id::Swapdb, &["0", "1"]).await;
        assert_eq!(leader.matches("@t:{a}").await, expected);
    }
}

#[tokio::test]
async fn a_refused_script_leaves_neither_postings_nor_definitions() {
    let leader = Leader::with_index(Planted::default()).await;
    // The new index is too large for its command to build, so the last query is refused.
    let script = "redis.call('DEL', 'first') for at = 1, 50 do redis.call('HSET', at, 't', 'b') end
                  assert(redis.call('FT.SEARCH', 'idx', '@t:{b}')[1] == 50) redis.call('FT.DROPINDEX', 'idx')
                  redis.call('FT.CREATE', 'new', 'PREFIX', 2, '1', '2', 'SCHEMA', 't', 'TAG') redis.call('FT.SEARCH', 'new', '*')";
    let reply = leader.write(3, Id::Eval, &[script, "0"]).await;
    assert!(reply.starts_with("-TRYAGAIN The index is still being built"), "{reply}");
    leader.write(4, Id::Hset, &["second", "t", "a"]).await;
    assert_eq!([leader.matches("@t:{a}").await, leader.matches("@t:{b}").await], ["2", "0"]);
}

#[tokio::test]
async fn marked_keys_are_indexed_before_the_next_batch_and_after_a_restart() {
    let mut leader = Leader::with_index(Planted::default()).await;
    let script = "for at = 1, 500 do redis.call('HSET', at, 't', ARGV[1]) end";
    for (session, tag) in [(3, "b"), (4, "c")] {
        leader.write(session, Id::Eval, &[script, "0", tag]).await;
        if tag == "c" {
            leader = leader.restart().await;
            leader.replica.set_desired(all_slots(topology::FORMAT));
            until(|| leader.replica.is_serving()).await;
        }
        assert_eq!(leader.matches(&format!("@t:{{{tag}}}")).await, "500");
    }
}

#[tokio::test]
async fn a_key_that_a_script_writes_again_after_a_query_is_indexed_again() {
    let leader = Leader::with_index(Planted::default()).await;
    let script = "redis.call('HSET', 'k', 't', 'b') redis.call('FT.SEARCH', 'idx', '*') redis.call('HSET', 'k', 't', 'c')";
    leader.write(3, Id::Eval, &[script, "0"]).await;
    assert_eq!([leader.matches("@t:{b}").await, leader.matches("@t:{c}").await], ["0", "1"]);
}
