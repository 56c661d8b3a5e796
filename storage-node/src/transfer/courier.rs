//! The task that takes the letters of this node's leaders to the leader of one group (ADR 76).

use std::{sync::Arc, time::Duration};

use futures::{SinkExt as _, channel::mpsc};
use proto::v1::{Mail, Receipt, loans_client::LoansClient};
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};
use topology::GroupId;

use super::link::{Answer, Link};
use crate::{group::Destination, replicas::Replicas};

/// The time to wait for the receipt of short letters.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after no replica has taken the letters.
const PAUSE: Duration = Duration::from_millis(20);
/// The time after a receipt, and the bytes of letters, up to which no further receipt is asked for.
const TRUSTED_FOR: Duration = Duration::from_millis(50);
const TRUSTED_BYTES_MAX: usize = 64 << 10;
/// The number of mails that may wait for the connection.
const QUEUED_MAX: usize = 8;

/// The stream to the replica that has last taken letters.
struct Stream {
    mails: mpsc::Sender<Mail>,
    receipts: Streaming<Receipt>,
    trusted_until: Instant,
}

/// Delivers the letters that have queued up, until the group is removed. It drops those that no replica takes, because their
/// senders repeat them.
pub async fn run(group: GroupId, destination: Arc<Destination>, replicas: Replicas, mut link: Link) {
    let mut stream = None;
    loop {
        destination.changed.notified().await;
        if destination.nodes.lock().is_none() {
            return;
        }
        let (letters, bytes) = destination.letters.take();
        if letters.is_empty() {
            continue;
        }
        let mail = Mail { group: group.0, letters, wants_receipt: false };
        if let Some(replica) = replicas.get(group).filter(|replica| replica.is_serving()) {
            replica.shared().receive(mail.letters);
        } else if let Err(mail) = send_trusting(&mut stream, mail, bytes) {
            destination.trying_since.lock().get_or_insert_with(Instant::now);
            let nodes = destination.nodes.lock().clone().unwrap_or_default();
            stream = deliver(&mut link, stream, &nodes, mail, bytes).await;
            if stream.is_none() {
                sleep(PAUSE).await;
                continue;
            }
        }
        *destination.trying_since.lock() = None;
    }
}

/// Sends a mail without waiting for a receipt, or gives it back.
fn send_trusting(stream: &mut Option<Stream>, mail: Mail, bytes: usize) -> Result<(), Mail> {
    match stream.as_mut().filter(|open| bytes <= TRUSTED_BYTES_MAX && Instant::now() < open.trusted_until) {
        Some(open) => open.mails.try_send(mail).map_err(mpsc::TrySendError::into_inner),
        None => Err(mail),
    }
}

/// Returns the stream to the replica that has taken the letters, if one has. The `open` one is tried first.
async fn deliver(
    link: &mut Link,
    mut open: Option<Stream>,
    nodes: &[(u64, String)],
    mail: Mail,
    bytes: usize,
) -> Option<Stream> {
    for _ in 0..nodes.len() + usize::from(open.is_some()) {
        let (open, mail) = (open.take(), Mail { wants_receipt: true, ..mail.clone() });
        let (new, queued) = mpsc::channel(QUEUED_MAX);
        let call = |channel, request| async move {
            let (mut mails, mut receipts) = match open {
                Some(Stream { mails, receipts, .. }) => (mails, receipts),
                None => (new, LoansClient::new(channel).deliver(request).await?.into_inner()),
            };
            let has_ended = || Status::unavailable("the stream of letters has ended");
            mails.send(mail).await.map_err(|_| has_ended())?;
            let Receipt { is_taken, leader_hint } = receipts.message().await?.ok_or_else(has_ended)?;
            let stream = Stream { mails, receipts, trusted_until: Instant::now() + TRUSTED_FOR };
            Ok(if is_taken { Answer::OfLeader(stream) } else { Answer::NotLeader(leader_hint) })
        };
        if let Ok(Some(stream)) = link.call(nodes, (queued, bytes), call).await {
            return Some(stream);
        }
    }
    None
}
