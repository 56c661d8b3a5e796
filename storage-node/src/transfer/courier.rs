//! The task that takes the loan messages of this node's leaders to the leader of one group (ADR 76).

use std::{future::poll_fn, sync::Arc, time::Duration};

use futures::{SinkExt as _, channel::mpsc};
use proto::v1::{Mail, Receipt, loans_client::LoansClient};
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};
use topology::GroupId;

use super::link::{Answer, Link};
use crate::{
    group::{Destination, Post},
    replicas::Replicas,
};

/// The time to wait for the receipt of short messages between near machines.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after no replica has taken the messages.
const PAUSE: Duration = Duration::from_millis(20);
/// The time after a receipt, and the bytes of messages, up to which no further receipt is asked for.
const TRUSTED_FOR: Duration = Duration::from_millis(50);
const TRUSTED_BYTES_MAX: usize = 64 << 10;
/// The interval at which further messages follow a mail whose receipt has not come.
const FOLLOW_EVERY: Duration = Duration::from_millis(10);
/// The number of mails that may wait for the connection.
const QUEUED_MAX: usize = 8;

/// The stream to the replica that has last taken messages.
struct Stream {
    mails: mpsc::Sender<Mail>,
    receipts: Streaming<Receipt>,
    trusted_until: Instant,
}

/// Delivers the messages that have queued up, until the group is removed. It drops those that no replica takes, because their
/// senders repeat them.
pub async fn run(
    group: GroupId,
    destination: Arc<Destination>,
    post: Arc<Post>,
    replicas: Replicas,
    mut link: Link,
) {
    let mut stream = None;
    loop {
        destination.changed.notified().await;
        if destination.nodes.lock().is_none() {
            return;
        }
        let (messages, bytes) = destination.mailbox.take();
        if messages.is_empty() {
            continue;
        }
        let mail = Mail { group: group.0, messages, wants_receipt: false };
        if let Some(replica) = replicas.get(group).filter(|replica| replica.is_serving()) {
            replica.shared().receive(mail.messages);
            destination.round_trip.record(Duration::ZERO);
        } else if let Err(mail) = send_trusting(&mut stream, mail, bytes) {
            destination.trying_since.lock().get_or_insert_with(Instant::now);
            link.set_time_limit(DELIVERY_TIMEOUT + post.connection_time(&destination));
            stream = deliver(&mut link, stream, &destination, mail, bytes).await;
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

/// Sends short messages as they queue up, so that none waits a round trip for an earlier receipt. Returns when the stream ends.
async fn send_further(group: u64, destination: &Destination, mails: &mut mpsc::Sender<Mail>) {
    while poll_fn(|context| mails.poll_ready(context)).await.is_ok() {
        sleep(FOLLOW_EVERY).await;
        if (1..=TRUSTED_BYTES_MAX).contains(&destination.mailbox.bytes()) {
            _ = mails.try_send(Mail { group, messages: destination.mailbox.take().0, wants_receipt: false });
        }
    }
}

/// Returns the stream to the replica that has taken the messages, if one has. The `open` one is tried first.
async fn deliver(
    link: &mut Link,
    mut open: Option<Stream>,
    destination: &Destination,
    mail: Mail,
    bytes: usize,
) -> Option<Stream> {
    let nodes = destination.nodes.lock().clone().unwrap_or_default();
    let group = mail.group;
    for _ in 0..nodes.len() + usize::from(open.is_some()) {
        let open = open.take();
        let mail = Mail { wants_receipt: true, ..mail.clone() };
        let (new, queued) = mpsc::channel(QUEUED_MAX);
        let call = |channel, request| async move {
            let has_led = open.is_some();
            let (mut mails, mut receipts) = match open {
                Some(Stream { mails, receipts, .. }) => (mails, receipts),
                None => (new, LoansClient::new(channel).deliver(request).await?.into_inner()),
            };
            let has_ended = || Status::unavailable("the stream of messages has ended");
            mails.send(mail).await.map_err(|_| has_ended())?;
            let sent_at = Instant::now();
            let receipt = tokio::select! {
                biased;
                receipt = receipts.message() => receipt,
                () = send_further(group, destination, &mut mails), if has_led => Ok(None),
            };
            let Receipt { is_taken, leader_hint } = receipt?.ok_or_else(has_ended)?;
            if is_taken && bytes <= TRUSTED_BYTES_MAX {
                destination.round_trip.record(sent_at.elapsed());
            }
            let stream = Stream { mails, receipts, trusted_until: Instant::now() + TRUSTED_FOR };
            Ok(if is_taken { Answer::OfLeader(stream) } else { Answer::NotLeader(leader_hint) })
        };
        if let Ok(Some(stream)) = link.call(&nodes, (queued, bytes), call).await {
            return Some(stream);
        }
    }
    None
}
