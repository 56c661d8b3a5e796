//! Clients that increment counters while a test changes the topology.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use miraft_tests::resp::{Connection, Value};
use tokio::{task::JoinHandle, time::sleep};

/// The number of counters per client, spread over different slots.
const COUNTERS: u64 = 200;

/// Background clients, one per address. Each verifies after every increment that none of its writes was lost
/// or applied twice.
pub struct Writers {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<u64>>,
}

impl Writers {
    pub fn start(addresses: impl IntoIterator<Item = String>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |(number, address)| tokio::spawn(count(address, number, stop.clone()));
        let clients = addresses.into_iter().enumerate().map(start).collect();
        Self { stop, clients }
    }

    /// Stops the clients and returns their total number of increments. Panics if any of them received an
    /// error.
    pub async fn finish(self) -> u64 {
        self.stop.store(true, Relaxed);
        let mut counted = 0;
        for client in self.clients {
            let of_client = client.await.unwrap();
            assert!(of_client > 0, "it never wrote");
            counted += of_client;
        }
        counted
    }
}

/// Increments counters until stopped, following redirections like a cluster client.
async fn count(address: String, number: usize, stop: Arc<AtomicBool>) -> u64 {
    let mut connection = Connection::open(&address).await.unwrap();
    // A pause between two commands keeps the load light on small machines.
    let pause = Duration::from_millis(test_kit::by_tier(5, 2));
    let mut counted = 0;
    while !stop.load(Relaxed) {
        let key = format!("writer:{number}:{}", counted % COUNTERS);
        match connection.call(["INCR", &key]).await.unwrap() {
            Value::Int(value) => {
                assert_eq!(value as u64, counted / COUNTERS + 1, "{key}");
                counted += 1;
            }
            Value::Error(text) if text.starts_with("MOVED ") => {
                let elsewhere = text.rsplit(' ').next().unwrap();
                connection = Connection::open(elsewhere).await.unwrap();
            }
            other => panic!("{key} at {address}: {other}"),
        }
        sleep(pause).await;
    }
    counted
}
