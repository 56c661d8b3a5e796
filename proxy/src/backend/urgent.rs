//! Sends commands that bypass a group's queue, such as SCRIPT KILL while a long script blocks that queue.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use proto::v1::Batch;
use tokio::time::{sleep, timeout};
use topology::{GroupId, StoreId};

use super::{
    Driver,
    one_shot::{Outcome, first_reply, next_replica},
};
use crate::{
    routing::RouteError,
    transport::{Backoff, DelayRange},
};

/// The delay between failed attempts. It does not grow, because `TIMEOUT` bounds the number of attempts.
const RETRY_DELAYS: DelayRange = DelayRange { first_ms: 20, max_ms: 20 };
/// The timeout of an urgent command. It can be short, because a group without a leader runs no script.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a read-only command, in `commands::wire` encoding, to the leader of `group` and returns the reply.
pub(super) async fn send(driver: Rc<Driver>, group: GroupId, command: Bytes) -> Result<Bytes, RouteError> {
    timeout(TIMEOUT, send_until_answered(&driver, group, command)).await.unwrap_or(Err(RouteError::Timeout))
}

async fn send_until_answered(
    driver: &Rc<Driver>,
    group: GroupId,
    command: Bytes,
) -> Result<Bytes, RouteError> {
    let mut target: Option<StoreId> = None;
    let mut backoff = Backoff::new(RETRY_DELAYS);
    loop {
        if driver.router.borrow().is_cut_off(group) {
            return Err(RouteError::CUT_OFF);
        }
        let presumed = driver.router.borrow().target_of(group);
        if let Some(store) = target.or(presumed) {
            let topology_version = driver.router.borrow().routes().version.0;
            let batch =
                Batch { group: group.0, topology_version, commands: command.clone(), ..Batch::default() };
            let outcome = tokio::select! {
                biased;
                attempt = driver.send_once(store, batch) => Outcome::of(attempt, store),
                leader = driver.other_leader(group, Some(store)) => Outcome::Redirected(leader),
            };
            match outcome {
                Outcome::Done(replies) => return first_reply(&replies?),
                Outcome::Redirected(leader) => {
                    target = Some(leader);
                    continue;
                }
                Outcome::LeaderUnknown | Outcome::WrongGroup => {
                    target = next_replica(driver.router.borrow().routes(), group, store);
                }
                Outcome::Overloaded => return Err(RouteError::Overloaded),
            }
        }
        sleep(backoff.next_delay()).await;
    }
}
