//! The task that takes the letters of this node's leaders to the leader of one group (ADR 76).

use std::{sync::Arc, time::Duration};

use proto::v1::{Mail, loans_client::LoansClient};
use tokio::time::{Instant, sleep};
use topology::GroupId;

use super::link::{Answer, Link};
use crate::{group::Destination, replicas::Replicas};

/// The time to wait for the receipt of short letters.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after no replica has taken the letters.
const PAUSE: Duration = Duration::from_millis(20);

/// Delivers the letters that have queued up, one call at a time, until the group is removed. It drops those that no replica
/// takes, because their senders repeat them.
pub async fn run(group: GroupId, destination: Arc<Destination>, replicas: Replicas, mut link: Link) {
    loop {
        destination.changed.notified().await;
        let Some(nodes) = destination.nodes.lock().clone() else { return };
        let (letters, bytes) = destination.letters.take();
        if letters.is_empty() {
            continue;
        }
        destination.trying_since.lock().get_or_insert_with(Instant::now);
        let mail = Mail { group: group.0, letters };
        let is_taken = match replicas.get(group).filter(|replica| replica.is_serving()) {
            Some(replica) => {
                replica.shared().receive(mail.letters);
                true
            }
            None => deliver(&mut link, &nodes, mail, bytes).await,
        };
        if is_taken {
            *destination.trying_since.lock() = None;
        } else {
            sleep(PAUSE).await;
        }
    }
}

/// Returns true if a replica has taken the letters.
async fn deliver(link: &mut Link, nodes: &[(u64, String)], mail: Mail, bytes: usize) -> bool {
    let call = |channel, request| async move {
        let receipt = LoansClient::new(channel).deliver(request).await?.into_inner();
        Ok(if receipt.is_taken { Answer::OfLeader(()) } else { Answer::NotLeader(receipt.leader_hint) })
    };
    for _ in nodes {
        if let Ok(Some(())) = link.call(nodes, (mail.clone(), bytes), call).await {
            return true;
        }
    }
    false
}
