//! Measures the lag of a distant standby, and prints it as a table.

use std::{
    cell::RefCell,
    time::{Duration, Instant},
};

use miraft_tests::{
    hosts::Hosts,
    relay::Relay,
    resp::{Connection, run, send_all},
};

use super::{Region, json};

const SECONDS: u64 = 20;
/// The number of pipelines in a second.
const BEATS: u64 = 100;

fn quantiles(mut seconds: Vec<f64>) -> String {
    seconds.sort_by(f64::total_cmp);
    format!("{:.2} | {:.2}", seconds[seconds.len() / 2], seconds[seconds.len() - 1])
}

/// Writes at this rate. Returns the rate that was reached, and the lags that a reader found and that the status showed.
async fn measure(east: &Region, west: &Region, rate: u64) -> (f64, Vec<f64>, Vec<f64>) {
    let (mut at_east, mut at_west) = (east.hosts.client(1).await, west.hosts.client(1).await);
    let (began, value, name) = (Instant::now(), "v".repeat(100), format!("beat{rate}"));
    let (acknowledged_at, found, shown) =
        (RefCell::new(Vec::new()), RefCell::new(Vec::new()), RefCell::new(Vec::new()));
    let write = async |client: &mut Connection| {
        let mut beats = tokio::time::interval(Duration::from_millis(1000 / BEATS));
        for beat in 0..SECONDS * BEATS {
            beats.tick().await;
            let keys = (0..rate / BEATS)
                .map(|at| format!("SET key{} {value}", (beat * rate / BEATS + at) % 100_000));
            send_all(client, keys.chain([format!("SET {name} {beat}")])).await;
            acknowledged_at.borrow_mut().push(Instant::now());
        }
    };
    let read = async {
        loop {
            let first_lacking =
                run(&mut at_west, &format!("GET {name}")).await.parse().map_or(0, |beat: usize| beat + 1);
            let lag =
                acknowledged_at.borrow().get(first_lacking).map_or(0.0, |at| at.elapsed().as_secs_f64());
            found.borrow_mut().push(lag);
            tokio::time::sleep(Duration::from_millis(17)).await;
        }
    };
    let ask = async {
        loop {
            let lag = json(west.standby("status --json").await)["lag_seconds"].as_f64().unwrap();
            shown.borrow_mut().push(lag);
            tokio::time::sleep(Duration::from_millis(370)).await;
        }
    };
    tokio::select! {
        () = write(&mut at_east) => {}
        () = read => {}
        () = ask => {}
    }
    ((rate * SECONDS) as f64 / began.elapsed().as_secs_f64(), found.take(), shown.take())
}

#[tokio::test]
#[ignore = "it measures for a minute and a half"]
async fn the_lag_of_a_standby_at_a_round_trip_of_100_ms() {
    let (there, back) = (Relay::start(50..=50).await.unwrap(), Relay::start(50..=50).await.unwrap());
    // Neither cluster may take a shorter way than the relays.
    let start =
        || Region::start_with(Hosts::new(3), 3, vec![("MIRAFT_PROXY_IMPORT_FROM", "127.0.0.1".to_owned())]);
    let (east, west) = tokio::join!(start(), start());
    there.lead_to(east.at(1));
    back.lead_to(west.at(1));
    west.standby(&format!("follow redis://{}", there.address())).await.unwrap();
    println!("| SETs a second | found by a reader: median, s | largest | shown: median, s | largest |");
    println!("|---|---|---|---|---|");
    for rate in [0, 5000, 20_000] {
        let (reached, found, shown) = measure(&east, &west, rate).await;
        println!("| {reached:.0} | {} | {} |", quantiles(found), quantiles(shown));
    }
    println!("{}", west.standby(&format!("switch --back-to {}", back.address())).await.unwrap());
    assert_eq!(
        run(&mut west.hosts.client(1).await, "GET beat20000").await,
        (SECONDS * BEATS - 1).to_string()
    );
}
