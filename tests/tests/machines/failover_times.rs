//! Measures how long clients on a healthy machine wait after the leader's machine fails. Run it on an idle
//! machine:
//!
//! ```text
//! ./run test full failover_times -- --run-ignored=all --profile=slow --no-capture
//! ```

use std::time::{Duration, Instant};

use miraft_tests::{resp::run, rng::Rng};

use crate::machines::{Machines, Setup, block, connect, others};

const ROUNDS: usize = 10;
/// The time that the cluster runs undisturbed before each fault, in milliseconds. It varies, so that the fault
/// does not keep step with heartbeats.
const CALM_MS: (u64, u64) = (3000, 4000);

#[tokio::test]
#[ignore = "a measurement, for an idle machine"]
async fn failover_times() {
    let Some(mut machines) = Machines::start(Setup::default()).await else { return };
    let mut rng = Rng::new(0, "calm");
    println!(
        "| fault at the leader | write, median | worst | BLPOP, median | worst |\n|---|---|---|---|---|"
    );
    for (fault, kills) in [("`kill -9`", true), ("silent partition", false)] {
        let (mut writes, mut pops) = (Vec::new(), Vec::new());
        for round in 0..ROUNDS {
            tokio::time::sleep(Duration::from_millis(rng.range(CALM_MS.0, CALM_MS.1))).await;
            let leader = machines.leader().await;
            let host = others(leader)[round % 2];
            let mut popper = block(host, "BLPOP jobs 0").await;
            let mut writer = connect(host).await.unwrap();
            assert_eq!(run(&mut writer, "SET key before").await, "OK");
            // The partition begins only when `nft` ends, but the server dies before it has been reaped.
            if !kills {
                machines.network.isolate(leader);
            }
            let failed = Instant::now();
            if kills {
                machines.hosts.kill(leader);
            }
            assert_eq!(run(&mut writer, "RPUSH jobs job").await, "1");
            writes.push(failed.elapsed());
            assert_eq!(popper.read().await.unwrap().to_string(), "[jobs job]");
            pops.push(failed.elapsed());
            if kills {
                machines.boot(leader)
            } else {
                machines.network.repair(leader)
            }
            machines.wait_until_whole().await;
        }
        println!("| {fault} | {} | {} |", median_and_worst(writes), median_and_worst(pops));
    }
}

fn median_and_worst(mut times: Vec<Duration>) -> String {
    times.sort();
    let median = (times[(ROUNDS - 1) / 2] + times[ROUNDS / 2]) / 2;
    format!("{:.2} s | {:.2} s", median.as_secs_f64(), times[ROUNDS - 1].as_secs_f64())
}
