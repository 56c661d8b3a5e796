//! Decides for how long a reading of the slots counts if its client names no library (ADR 104).
//!
//! Every run of `redis-cli` on a host looks like the same client, so such a reading soon lapses. A library keeps it alive, because
//! it keeps a connection from the time of the reading.

use std::{sync::Arc, time::Duration};

use commands::Id;
use tokio::time::sleep;

use crate::{
    clients::{ClientInfo, KeptReading, ListenerKind},
    readings::ClientKey,
    routing::{Announced, Topologies},
    worker::Shared,
};

const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// The age at which a connection begins to renew a reading. One run of a tool has ended by then.
const RENEWS_FROM_MS: u64 = 1000;
/// The age up to which a connection counts as one from the time of a fresh reading.
const YOUNG_MS: u64 = 2500;

pub(super) fn is_nameless(connection: &ClientInfo) -> bool {
    connection.names.lock().lib_name.is_empty()
}

/// Returns true if a reading may be a tool's, and so counts only once a connection has kept it.
///
/// People and `redis-cli --cluster` read CLUSTER NODES on connections without any name, and so do a few libraries.
pub(super) fn may_be_tool(connection: &ClientInfo, command: Id) -> bool {
    command == Id::ClusterNodes && is_nameless(connection) && connection.names.lock().name.is_empty()
}

/// Renews the readings of nameless clients for as long as they keep a connection.
pub async fn renew_readings(shared: Arc<Shared>, topologies: Topologies) {
    loop {
        sleep(RENEW_INTERVAL).await;
        let routes = topologies.newest().routes;
        if routes.announced().has_one_master() {
            continue;
        }
        for connection in shared.clients.all() {
            if connection.listener == ListenerKind::Cluster && is_nameless(&connection) {
                renew(&shared, routes.announced(), &connection);
            }
        }
    }
}

fn renew(shared: &Shared, announced: &Announced, connection: &ClientInfo) {
    let now_ms = shared.now_ms();
    let age_ms = now_ms.saturating_sub(connection.created_ms);
    let mut kept = connection.kept_reading.lock();
    if matches!(*kept, KeptReading::None) && age_ms > YOUNG_MS {
        return;
    }
    let client = ClientKey::of(connection);
    if matches!(*kept, KeptReading::None)
        && let Some(look) = shared.readings.of(client.of_looks())
        && look.is_fresh(connection.created_ms)
        && look.precedes(connection.created_ms)
    {
        // node-redis reads the slots on one connection, opens one to each master, and closes the first.
        *kept = KeptReading::Own(look.masters);
    }
    let masters = match (&*kept, shared.readings.of(client)) {
        (KeptReading::Own(masters), _) if announced.suits(masters) => masters.clone(),
        (KeptReading::None, Some(reading)) if reading.is_fresh(now_ms) => {
            *kept = KeptReading::OfClient;
            reading.masters
        }
        (KeptReading::Own(_) | KeptReading::OfClient, Some(reading)) => reading.masters,
        _ => return,
    };
    if age_ms >= RENEWS_FROM_MS && announced.suits(&masters) {
        shared.readings.record(client, &masters, now_ms, false);
    }
}
