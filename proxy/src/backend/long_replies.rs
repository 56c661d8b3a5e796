//! Fetches the long reply of a job in pieces, and tells its group how long that is needed (docs/internals/jobs.md).
//!
//! The reply of a read is only on the replica that has executed it, and that of a write on all. So any replica may be asked.

use std::{cell::Cell, rc::Rc, time::Duration};

use bytes::Bytes;
use commands::wire;
use futures::{StreamExt as _, future::join_all, stream};
use proto::v1::{Batch, JobRequest, Refusal, job_request::Action};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use topology::{GroupId, StoreId};

use super::{driver::Driver, one_shot::next_replica};
use crate::backend_api::LongReply;

/// The interval at which a group is told that a reply is still needed.
const KEPT_EVERY: Duration = Duration::from_secs(10);
/// The time after which a request is given up, and the pause before the next replica is asked.
const ATTEMPT_MAX: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

struct Source {
    driver: Rc<Driver>,
    group: GroupId,
    job: u64,
    /// The replica that is asked next.
    store: Cell<Option<StoreId>>,
}

impl Source {
    async fn request(&self, store: StoreId, action: Action, offset: u64) -> Option<Bytes> {
        let job_request = Some(Box::new(JobRequest { action: action.into(), id: self.job, offset }));
        let batch = Batch { group: self.group.0, job_request, ..Batch::default() };
        let reply = timeout(ATTEMPT_MAX, self.driver.send_once(store, batch)).await.ok()?.ok()?;
        (reply.refusal() == Refusal::None).then_some(reply.replies)
    }

    /// Returns the piece at an offset, or `None` if no replica has given it within the deadline of a command.
    async fn read(&self, offset: u64) -> Option<Bytes> {
        let read = async {
            loop {
                let store = self.store.get()?;
                if let Some(piece) = self.request(store, Action::Read, offset).await {
                    return Some(piece).filter(|piece| !piece.is_empty());
                }
                self.store.set(next_replica(self.driver.router.borrow().routes(), self.group, store));
                sleep(RETRY_PAUSE).await;
            }
        };
        let deadline = self.driver.router.borrow().deadline();
        timeout(deadline, read).await.ok()?
    }

    /// Tells the replica that is being read, and the leader, which alone can delete the reply of a write.
    async fn tell(&self, action: Action) {
        let leader =
            self.driver.router.borrow().target_of(self.group).filter(|it| Some(*it) != self.store.get());
        join_all(self.store.get().into_iter().chain(leader).map(|store| self.request(store, action, 0)))
            .await;
    }
}

/// Returns the pieces of a reply. The group keeps it until they are dropped.
pub(super) fn fetch(
    driver: &Rc<Driver>,
    wire::LongReply { group, id, length }: wire::LongReply,
) -> LongReply {
    let group = GroupId(group);
    let store = Cell::new(driver.router.borrow().target_of(group));
    let source = Rc::new(Source { driver: driver.clone(), group, job: id, store });
    let (is_needed, mut dropped) = oneshot::channel::<()>();
    let keeper = source.clone();
    tokio::task::spawn_local(async move {
        while timeout(KEPT_EVERY, &mut dropped).await.is_err() {
            keeper.tell(Action::Keep).await;
        }
        keeper.tell(Action::Release).await;
    });
    let pieces = stream::unfold((source, is_needed, 0), move |(source, is_needed, offset)| async move {
        let piece = if offset < length { source.read(offset).await? } else { return None };
        let next = offset + piece.len() as u64;
        Some((piece, (source, is_needed, next)))
    });
    LongReply { length: length as usize, pieces: pieces.boxed_local() }
}
