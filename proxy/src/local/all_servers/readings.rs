//! Exchanges with the other proxies which clients have read the slots (ADR 104).

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use proto::v1::RelayRequest;
use tokio::time::sleep;

use crate::worker::{Shared, Worker};

/// The command between proxies. With an argument it hands over readings, and without one it asks for all.
pub(super) const COMMAND: &[u8] = b"READINGS";
/// The time before a proxy that has just started asks again.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Fetches the readings from before this proxy's start, and tells the others those that follow. Never returns.
pub async fn share(worker: Rc<Worker>) {
    let shared = &worker.shared;
    let fetching = async {
        loop {
            // Until then the proxy does not know its cluster, and a meta node could be of another.
            if shared.users.are_known()
                && let Some(messages) = ask(&worker, None).await
            {
                return messages.iter().for_each(|message| shared.readings.learn(message, shared.now_ms()));
            }
            sleep(RETRY_AFTER).await;
        }
    };
    let telling = async {
        loop {
            shared
                .readings
                .tell_next(|| shared.now_ms(), async |message| drop(ask(&worker, Some(message)).await))
                .await;
        }
    };
    tokio::join!(fetching, telling);
}

/// Returns the replies of the other proxies, or `None` if no meta node passes the command on.
async fn ask(worker: &Worker, message: Option<Vec<u8>>) -> Option<Vec<Bytes>> {
    let words = [Bytes::from_static(COMMAND)].into_iter().chain(message.map(Bytes::from)).collect();
    let skipped = vec![worker.cluster.proxy_id().to_string()];
    let meta = worker.cluster.meta_client();
    let request = RelayRequest { words, skipped, ..RelayRequest::default() };
    let answers = meta.ask_proxies(&meta.addresses_leader_first(), request).await.ok()?;
    Some(answers.replies.into_values().collect())
}

/// Executes the command of another proxy.
pub(super) fn answer(shared: &Shared, args: &[&[u8]]) -> Vec<u8> {
    let Some(message) = args.first() else { return shared.readings.all(shared.now_ms()) };
    shared.readings.learn(message, shared.now_ms());
    Vec::new()
}
