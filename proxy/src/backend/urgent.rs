//! Sends commands that bypass a group's queue, such as SCRIPT KILL while a long script blocks that queue.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use proto::v1::Batch;
use tokio::time::{sleep, timeout};
use topology::{GroupId, StoreId};

use super::{
    Core,
    waiting::{Next, first, judge, next_replica},
};
use crate::backend_api::RouteError;

/// The delay between failed attempts.
const RETRY: Duration = Duration::from_millis(20);
/// The timeout of an urgent command. It can be short, because a group without a leader runs no script.
const PATIENCE: Duration = Duration::from_secs(2);

/// Sends a read-only command, in `commands::wire` encoding, to the leader of `group` and returns the reply.
pub(super) async fn ask(core: Rc<Core>, group: GroupId, command: Bytes) -> Result<Bytes, RouteError> {
    timeout(PATIENCE, insist(&core, group, command)).await.unwrap_or(Err(RouteError::Timeout))
}

async fn insist(core: &Rc<Core>, group: GroupId, command: Bytes) -> Result<Bytes, RouteError> {
    let mut target: Option<StoreId> = None;
    loop {
        let believed = core.session.borrow().target_of(group);
        if let Some(store) = target.or(believed) {
            let topology_version = core.session.borrow().routes().version.0;
            let batch =
                Batch { group: group.0, topology_version, commands: command.clone(), ..Batch::default() };
            let answer = core.attempt(store, batch).await;
            match answer.map_or(Next::Elsewhere, |reply| judge(reply, store)) {
                Next::Done(outcome) => return first(&outcome?),
                Next::Ask(hinted) => {
                    target = Some(hinted);
                    continue;
                }
                Next::Elsewhere | Next::OtherGroup => target = next_replica(core, group, store),
                Next::Later => return Err(RouteError::Overloaded),
            }
        }
        sleep(RETRY).await;
    }
}
