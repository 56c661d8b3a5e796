//! Measures the round trips to the storage nodes with which this one shares a group.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use daemon::grpc;
use proto::{
    health::{HealthCheckRequest, health_client::HealthClient},
    v1::RoundTrip,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use topology::{ClusterState, StoreId};

use crate::group::ReplicaConfig;

const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The fewest and the most measurements of which the shortest counts. The others may have waited for a busy thread.
const SAMPLES_MIN: usize = 3;
const SAMPLES_MAX: usize = 6;
/// The delay on this thread up to which even a short measurement counts.
const OWN_DELAY_MAX: Duration = Duration::from_millis(5);
/// The number of times that a call waits for this thread's other tasks, generously counted.
const TASK_HOPS: usize = 16;

/// The measurements, by the id and the address of each peer.
#[derive(Default)]
pub struct RoundTrips(BTreeMap<(StoreId, String), Measurement>);

struct Measurement {
    shortest: watch::Receiver<Option<Duration>>,
    _task: AbortOnDropHandle<()>,
}

impl RoundTrips {
    /// Measures the peers that the store `own` has in `state`, and no others.
    pub fn follow(&mut self, config: &ReplicaConfig, state: &ClusterState, own: StoreId) {
        let replicas =
            state.groups.values().filter(|group| group.is_on(own)).flat_map(|group| &group.replicas);
        let stores = replicas.map(|replica| replica.store).filter(|store| *store != own);
        let peers: BTreeSet<_> = stores
            .filter_map(|store| {
                Some((store, state.stores.get(&store).filter(|node| !node.gone)?.rpc_addr.clone()))
            })
            .collect();
        self.0.retain(|peer, _| peers.contains(peer));
        for peer in peers {
            if !self.0.contains_key(&peer)
                && let Ok(channel) = grpc::channel(&config.env, &peer.1)
            {
                let (sender, shortest) = watch::channel(None);
                self.0.insert(
                    peer,
                    Measurement {
                        shortest,
                        _task: AbortOnDropHandle::new(tokio::spawn(measure(channel, sender))),
                    },
                );
            }
        }
    }

    /// Returns the round trips to the peers that answer.
    pub fn report(&self, config: &ReplicaConfig) -> Vec<RoundTrip> {
        // A leader sends one heartbeat at a time, and takes writes only while the last answered one is younger than `election_max`.
        let longest = config.options.timings().election_max.mul_f32(0.48);
        let known =
            self.0.iter().filter_map(|((store, _), peer)| Some((store.0, (*peer.shortest.borrow())?)));
        known
            .map(|(store_id, trip)| RoundTrip {
                store_id,
                duration_us: trip.as_micros() as u64,
                is_too_long: trip > longest,
            })
            .collect()
    }
}

async fn measure(channel: Channel, shortest: watch::Sender<Option<Duration>>) {
    let mut client = HealthClient::new(channel);
    let mut recent = VecDeque::new();
    loop {
        let sent = Instant::now();
        match timeout(TIMEOUT, client.check(HealthCheckRequest::default())).await {
            Ok(Ok(_)) => {
                let trip = sent.elapsed();
                if own_delay().await < OWN_DELAY_MAX.max(trip / 4) {
                    recent.push_front(trip);
                }
            }
            _ => recent.clear(),
        }
        recent.truncate(SAMPLES_MAX);
        shortest.send_replace(recent.iter().copied().min().filter(|_| recent.len() >= SAMPLES_MIN));
        sleep(INTERVAL).await;
    }
}

/// Returns the time that this thread's other work adds to a call. A busy leader must not be taken for a distant one.
async fn own_delay() -> Duration {
    let begun = Instant::now();
    for _ in 0..TASK_HOPS {
        tokio::task::yield_now().await;
    }
    begun.elapsed()
}
