//! A client that gives numbers to its hashes, several at a time, and then searches for them through another host.
//!
//! A write in doubt may still take effect, so the client then goes on with new keys.

use std::{collections::BTreeMap, time::Duration};

use miraft_tests::{
    resp::{Value, encode},
    rng::Rng,
};
use tokio::time::sleep;

use crate::{machines::connect, workload::Workload};

const PAUSE: Duration = Duration::from_millis(50);
const KEYS: usize = 30;
const CREATE: &str = "FT._CREATEIFNX found PREFIX 1 found: SCHEMA owner TAG n NUMERIC";
const WRITE: &str =
    "for _, key in ipairs(KEYS) do redis.call('HSET', key, 'owner', ARGV[1], 'n', ARGV[2]) end";

/// Works until the workload is over, and returns the number of searches that it has checked. Panics at the first wrong one.
pub async fn client(workload: &Workload, mut rng: Rng) -> usize {
    let mut checked = 0;
    for owner in (0..).take_while(|_| !workload.is_over.get()) {
        work(workload, &format!("owner{owner}"), &mut rng, &mut checked).await;
        sleep(10 * PAUSE).await;
    }
    checked
}

/// Uses the keys of one owner, until a command fails.
async fn work(workload: &Workload, owner: &str, rng: &mut Rng, checked: &mut usize) -> Option<()> {
    let host = rng.below(3) as u8;
    let mut connections = [connect(host + 1).await.ok()?, connect((host + 1) % 3 + 1).await.ok()?];
    let mut call = async |at: usize, words: &[&str]| -> Option<Value> {
        let reply = workload.progress.call(&mut connections[at], encode(words)).await.ok()?;
        assert!(
            !reply.error().is_some_and(|it| it.starts_with("ERR") || it.starts_with("Unknown")),
            "{reply}"
        );
        reply.error().is_none().then_some(reply)
    };
    call(0, &Vec::from_iter(CREATE.split(' '))).await?;
    let (query, mut numbers) = (format!("@owner:{{{owner}}}"), BTreeMap::new());
    while !workload.is_over.get() {
        sleep(PAUSE).await;
        let [a, b] = [0; 2].map(|_| format!("found:{owner}:{}", rng.below(KEYS)));
        let number = rng.below(1000).to_string();
        call(0, &["EVAL", WRITE, "2", &a, &b, owner, &number]).await?;
        numbers.extend([a, b].map(|key| (key, format!("#{number}"))));
        let search =
            ["FT.SEARCH", "found", &query, "NOCONTENT", "WITHSORTKEYS", "SORTBY", "n", "LIMIT", "0", "99"];
        let reply = call(1, &search).await?;
        let mut found =
            Vec::from_iter(reply.items()[1..].chunks(2).map(|row| (row[0].text(), row[1].text())));
        found.sort();
        if found != Vec::from_iter(numbers.clone()) {
            let again = call(1, &search).await.map(|reply| reply.to_string());
            let wrong = Vec::from_iter(
                numbers.iter().filter(|(key, n)| !found.contains(&((*key).clone(), (*n).clone()))),
            );
            panic!("the search lacks {wrong:?}: {reply}\nthe next one gives {again:?}");
        }
        *checked += 1;
    }
    Some(())
}
