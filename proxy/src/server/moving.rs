//! Tells clients that asked for it with CLIENT MAINT_NOTIFICATIONS that this proxy stops.

use std::{collections::BTreeSet, time::Duration};

use resp::{Protocol, Reply};
use tokio::time::{Instant, sleep};

use crate::{
    clients::{MovingNotice, Subscriber},
    cluster::Cluster,
    worker::Shared,
};

/// The longest time for which the proxy goes on serving while told clients leave.
const GRACE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The seconds for which a client should stay away from this proxy's address.
const AWAY_S: i64 = 60;
/// The seconds in a message without an address. Clients connect again after half of them.
const LEFT_S: i64 = 2;

/// Sends the push message MOVING, and waits until those clients have left. Returns at once if none can be told.
pub async fn send_clients_away(shared: &Shared, cluster: &Cluster, names_address: bool) {
    let deadline = Instant::now() + GRACE;
    let mut told = BTreeSet::new();
    // Clients ignore a message whose number they have seen.
    let number = (shared.env.clock.now_ms() / 1000).cast_signed();
    loop {
        for client in shared.clients.all() {
            let Some(notice) = client.moving_notice.lock().take() else { continue };
            let Some(address) = cluster.successor(&client) else { continue };
            let subscriber = Subscriber::new(client);
            if subscriber.is_resp3() {
                let (seconds, address) = if names_address && notice == MovingNotice::WithAddress {
                    (AWAY_S, Reply::bulk(address))
                } else {
                    (LEFT_S, Reply::Null)
                };
                let push = vec![Reply::bulk("MOVING"), Reply::Int(number), Reply::Int(seconds), address];
                let mut bytes = Vec::new();
                resp::encode(&Reply::Push(push), Protocol::Resp3, &mut bytes);
                subscriber.push(
                    &shared.clients.held().frame(bytes),
                    shared.settings.pubsub_limits(),
                    shared.now_ms(),
                );
                told.insert(subscriber.info.id);
            }
        }
        told.retain(|id| shared.clients.get(*id).is_some());
        if told.is_empty() || Instant::now() >= deadline {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
