//! Runs a blocking command (BLPOP and the like), which waits on the storage node until it is served.
//!
//! The command is sent alone, in a session of its own, with sequence number 1. The group's leader keeps it in
//! memory and replies with the log entry of the write that serves it. If the leader refuses it, another
//! one answers a probe, the stream breaks or the slot moves, the same batch is sent to the new leader, which
//! replies from its session table if the command was already served.
//!
//! To cancel the command, the proxy sends a no-op batch with the same session and sequence number. Whichever
//! of the two batches is executed first wins, and the other gets the same reply. So an element is popped at
//! most once, and a client that times out has popped nothing. For the same reason the command follows a moved
//! slot only after the old group has refused it: only that group knows whether it was already served. If that
//! group is gone, or may have forgotten the session,
//! the outcome is unknown.
//!
//! A read-only blocking command has no sequence number: it may be served twice, and leaves no state in the
//! group. Urgent commands, such as SCRIPT KILL while a script blocks the group's queue, travel in the same way.

use std::{convert::Infallible, rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{Id, wire};
use proto::v1::{Batch, Refusal};
use tokio::{
    task::spawn_local,
    time::{Instant, sleep, timeout},
};
use topology::{GroupId, Slot, StoreId};

use super::{
    Driver,
    one_shot::{Outcome, first_reply, next_replica},
    router::{Seq, SessionId},
};
use crate::{
    backend_api::{BlockingOutcome, CancelFuture},
    routing::RouteError,
    transport::{Backoff, DelayRange},
};

const RETRY_DELAYS: DelayRange = DelayRange { first_ms: 20, max_ms: 500 };
/// The time a client waits for its blocking command to be cancelled before it is told that the outcome is
/// unknown. Extended while the group is working.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 1000 } else { 10_000 });
/// The time after which an attempt without an answer is known to have been blocked at its beginning. A leader that had
/// served it would have answered by then, or its stream would have failed a keepalive.
const PROOF_OF_BLOCKING: Duration = Duration::from_secs(15);

/// The timeout of an urgent command. It can be short, because a group without a leader runs no script.
const URGENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a read-only command, in `commands::wire` encoding, past the queue of `group` and returns the reply.
pub(super) async fn send_urgent(
    driver: Rc<Driver>,
    group: GroupId,
    command: Bytes,
) -> Result<Bytes, RouteError> {
    if driver.router.borrow().is_cut_off(group) {
        return Err(RouteError::CUT_OFF);
    }
    let mut urgent = LoneCommand::new(driver, Owner::Group(group), false);
    timeout(URGENT_TIMEOUT, urgent.follow_slot(&command)).await.unwrap_or(Err(RouteError::Timeout))
}

/// The group that executes a command.
#[derive(Clone, Copy)]
pub(super) enum Owner {
    /// The group that has this slot at the time.
    Slot(Slot),
    Group(GroupId),
}

impl Owner {
    fn group(self, driver: &Driver) -> Option<GroupId> {
        match self {
            Self::Slot(slot) => driver.router.borrow().routes().group_of(slot),
            Self::Group(group) => Some(group),
        }
    }

    /// Returns the group to which the slot is moving.
    fn move_target(self, driver: &Driver) -> Option<GroupId> {
        let (Self::Slot(slot), router) = (self, driver.router.borrow()) else { return None };
        Some(router.routes().move_of(router.routes().route_of(slot)?)?.target)
    }
}

/// The extent to which storage nodes may know of a blocking command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// No group knows of the command, so it needs no cancellation.
    Unsent,
    /// The command was sent, so it must be cancelled at its group.
    Sent,
    /// An attempt has ended without an outcome. It may have been executed, or still be at any later time.
    InDoubt,
}

/// The state of a blocking or urgent command, which travels in a batch of its own.
pub(super) struct LoneCommand {
    driver: Rc<Driver>,
    owner: Owner,
    session: SessionId,
    /// The sequence number of the batch: 1, or 0 if the command only reads.
    seq: Seq,
    /// The group and the store to which the last attempt was sent, or to which a refusal redirected it.
    target: Option<(GroupId, StoreId)>,
    /// True if the next attempt goes to the target of the slot's move, because the source has refused the last.
    tries_target: bool,
    delivery: Delivery,
    /// The last time at which the command is known not to have been served.
    unserved_at: Instant,
    backoff: Backoff,
}

impl LoneCommand {
    pub fn new(driver: Rc<Driver>, owner: Owner, writes: bool) -> Self {
        let session = driver.env.entropy.next_u64();
        let seq = Seq::from(writes);
        let backoff = Backoff::new(RETRY_DELAYS);
        Self {
            driver,
            owner,
            session,
            seq,
            target: None,
            tries_target: false,
            delivery: Delivery::Unsent,
            unserved_at: Instant::now(),
            backoff,
        }
    }

    /// Sends `command` (in `commands::wire` encoding) and retries until it is served, or cancels it when
    /// `cancel` resolves.
    pub async fn run(mut self, command: Bytes, cancel: CancelFuture) -> Result<BlockingOutcome, RouteError> {
        tokio::select! {
            biased;
            served = self.follow_slot(&command) => return served.map(BlockingOutcome::Served),
            () = cancel => {}
        }
        self.cancel_with_timeout().await
    }

    /// Sends the command until a group serves it, and returns its reply.
    async fn follow_slot(&mut self, command: &Bytes) -> Result<Bytes, RouteError> {
        loop {
            if let Some(reply) = self.send_until_answered(command).await? {
                self.finish_session();
                return Ok(reply);
            }
            // A lost attempt could still be executed at this group, if the slot comes to it later.
            if self.seq > 0 && self.delivery == Delivery::InDoubt {
                if let BlockingOutcome::Served(reply) = self.cancel().await? {
                    return Ok(reply);
                }
                self.session = self.driver.env.entropy.next_u64();
            }
            (self.target, self.tries_target, self.delivery) = (None, !self.tries_target, Delivery::Unsent);
            self.pause().await?;
        }
    }

    /// Queues the session id for reporting as finished, so that the group can forget the session. Skipped if
    /// a lost attempt may still arrive and need the recorded outcome. (The command itself cannot arrive after
    /// its cancellation, which uses the same stream.) Unreported sessions expire eventually.
    fn finish_session(&self) {
        if let Some((group, _)) = self.target.filter(|_| self.seq > 0 && self.delivery != Delivery::InDoubt) {
            self.driver.one_shots.borrow_mut().finish_session(group, self.session);
        }
    }

    /// Cancels the command. If that takes too long the client gets an error, but the cancellation continues
    /// in the background: otherwise the command could pop an element that no client receives.
    async fn cancel_with_timeout(mut self) -> Result<BlockingOutcome, RouteError> {
        let error = if self.seq > 0 { RouteError::Unknown } else { RouteError::Timeout };
        let time_is_up = cancel_timeout(self.driver.clone(), self.owner);
        let mut cancelling = Box::pin(async move { self.cancel().await });
        tokio::select! {
            outcome = &mut cancelling => outcome,
            () = time_is_up => {
                spawn_local(cancelling);
                Err(error)
            }
        }
    }

    /// Sends the cancellation until it is answered. Returns the command's reply if it was served first.
    async fn cancel(&mut self) -> Result<BlockingOutcome, RouteError> {
        if self.delivery == Delivery::Unsent {
            return Ok(BlockingOutcome::Cancelled);
        }
        let mut command = Vec::new();
        wire::put_command(&mut command, Id::StopWaiting as u16, wire::FLAG_TAGGED, 0, &[]);
        // A cancellation has no keys, so no group refuses it for its slots.
        let answer = self.send_until_answered(&command.into()).await?.ok_or(RouteError::Unknown)?;
        let outcome = match wire::Outcome::decode(answer) {
            wire::Outcome::Reply(served) => BlockingOutcome::Served(served),
            _ => BlockingOutcome::Cancelled,
        };
        self.finish_session();
        Ok(outcome)
    }

    /// Sends one encoded command under this session and sequence number, following the leader. Returns its reply, or `None`
    /// if the group does not serve its slots.
    async fn send_until_answered(&mut self, command: &Bytes) -> Result<Option<Bytes>, RouteError> {
        loop {
            if let Some((group, store)) = self.choose_target() {
                if self.driver.router.borrow().routes().group(group).is_none() {
                    return Err(if self.seq > 0 { RouteError::Unknown } else { RouteError::Timeout });
                }
                let is_first = self.delivery == Delivery::Unsent;
                if is_first {
                    (self.delivery, self.unserved_at) = (Delivery::Sent, Instant::now());
                }
                let batch = self.batch(group, command.clone());
                let attempt = tokio::select! {
                    biased;
                    attempt = self.driver.send_once(store, batch) => attempt,
                    never = keep_current(&mut self.unserved_at) => match never {},
                    // A leader that hangs or is cut off cannot report that it was replaced.
                    leader = self.driver.other_leader(group, Some(store)) => {
                        (self.delivery, self.target) = (Delivery::InDoubt, Some((group, leader)));
                        continue;
                    }
                };
                if !attempt.as_ref().is_ok_and(|reply| reply.refusal() != Refusal::UnknownOutcome) {
                    self.delivery = Delivery::InDoubt;
                }
                match Outcome::of(attempt, store) {
                    Outcome::Done(replies) => return first_reply(&replies?).map(Some),
                    Outcome::Redirected(leader) => {
                        self.target = Some((group, leader));
                        continue;
                    }
                    Outcome::LeaderUnknown => {
                        let next = next_replica(self.driver.router.borrow().routes(), group, store);
                        self.target = Some((group, next.unwrap_or(store)));
                    }
                    Outcome::WrongGroup => return Ok(None),
                    Outcome::Overloaded if is_first => return Err(RouteError::Overloaded),
                    // An earlier attempt may have been served or may still be blocked there, so retry until a
                    // reply says which.
                    Outcome::Overloaded => {}
                }
            }
            self.pause().await?;
        }
    }

    /// Waits before the next attempt, until the backoff delay ends or a leader answers a probe. Fails a command
    /// that only reads if the proxy is cut off; one that writes may have been served, and waits for the outcome.
    async fn pause(&mut self) -> Result<(), RouteError> {
        let delay = self.backoff.next_delay();
        let Some((group, _)) = self.target else {
            sleep(delay).await;
            return Ok(());
        };
        if self.seq == 0 && self.driver.router.borrow().is_cut_off(group) {
            return Err(RouteError::CUT_OFF);
        }
        if let Ok(leader) = timeout(delay, self.driver.other_leader(group, None)).await {
            self.target = Some((group, leader));
        }
        Ok(())
    }

    /// Returns the destination of the next attempt: the store that the last attempt or refusal chose, else
    /// the presumed leader of the command's group.
    fn choose_target(&mut self) -> Option<(GroupId, StoreId)> {
        let target = self.owner.move_target(&self.driver).filter(|_| self.tries_target);
        let group = target.or_else(|| self.owner.group(&self.driver));
        let found = group.and_then(|group| Some((group, self.driver.router.borrow().target_of(group)?)));
        let stays = |(group, _): &(GroupId, _)| self.seq > 0 || found.is_some_and(|found| found.0 == *group);
        self.target = self.target.filter(stays).or(found);
        self.target
    }

    fn batch(&self, group: GroupId, commands: Bytes) -> Batch {
        let router = self.driver.router.borrow();
        // If a key has left the group, version 0 is sent, so that the group checks the slots itself.
        let is_owner = router.has_keys(group, &commands);
        Batch {
            group: group.0,
            topology_version: if is_owner { router.routes().version.0 } else { 0 },
            session: self.session,
            seq: self.seq,
            commands,
            follows: Bytes::from_static(if router.across_groups().is_some() { &[0] } else { &[] }),
            is_only_attempt: self.delivery != Delivery::InDoubt,
            in_doubt_ms: if self.delivery == Delivery::InDoubt {
                self.unserved_at.elapsed().as_millis() as u64
            } else {
                0
            },
            ..Batch::default()
        }
    }
}

/// Advances `unserved_at` for as long as an attempt stays without an answer.
async fn keep_current(unserved_at: &mut Instant) -> Infallible {
    loop {
        let begun = Instant::now();
        sleep(PROOF_OF_BLOCKING).await;
        *unserved_at = begun;
    }
}

/// Sleeps for `CANCEL_TIMEOUT`, and again for as long as the command's group is working.
async fn cancel_timeout(driver: Rc<Driver>, owner: Owner) {
    loop {
        sleep(CANCEL_TIMEOUT).await;
        let span_ms = CANCEL_TIMEOUT.as_millis() as u64 / 2;
        let is_working = |group| driver.router.borrow().is_working(driver.clock.now_ms(), group, span_ms);
        if !owner.group(&driver).is_some_and(is_working) {
            return;
        }
    }
}
