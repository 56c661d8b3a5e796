//! Checks that ten minutes of full load cause no election. Run it on an idle machine:
//!
//! ```text
//! ./run test full full_load -- --run-ignored=all --profile=slow --no-capture
//! ```

use std::{process::Stdio, time::Duration};

use miraft_tests::network::PREFIX;
use test_kit::tool;
use tokio::{process::Command, time::timeout};

use crate::machines::{ALL, Machines, Setup, address};

const DURATION: Duration = Duration::from_secs(600);
/// The arguments of `redis-benchmark` at each machine.
const LOADS: [&str; 3] =
    ["-t set -c 50 -P 16 -d 100", "-t set,get,incr -c 50", "-t hset,lpush,lpop,zadd -c 20 -d 1000"];

fn meta_term() -> u64 {
    let status = miraft_tests::miraft(["status", "--json", "--meta", &address(1, 7300)]).unwrap();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    status["summary"]["meta"]["term"].as_u64().unwrap()
}

#[tokio::test]
#[ignore = "takes ten minutes, on an idle machine"]
async fn full_load_causes_no_election() {
    let Some(machines) = Machines::start(Setup::default()).await else { return };
    let elections = || {
        let count = |host| {
            std::fs::read_to_string(machines.hosts.log(host)).unwrap().matches("now leads its group").count()
        };
        ALL.into_iter().map(count).sum::<usize>()
    };
    let before = (elections(), meta_term());
    assert!(before.0 > 0, "the logs name no leader");
    let loads = ALL.into_iter().zip(LOADS).map(|(host, load)| {
        let mut benchmark = Command::from(tool("redis-benchmark"));
        benchmark.args(["-h", &format!("{PREFIX}{host}"), "-p", "6380", "-l", "-q", "-r", "1000000"]);
        benchmark.args(load.split(' ')).stdout(Stdio::null()).kill_on_drop(true).status()
    });
    // The benchmarks repeat until they get an error.
    let ended = timeout(DURATION, futures::future::select_all(loads.map(Box::pin))).await;
    assert!(ended.is_err(), "a benchmark failed\n{}", machines.hosts.logs());
    assert_eq!((elections(), meta_term()), before, "{}", machines.hosts.logs());
}
