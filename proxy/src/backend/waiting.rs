//! Runs a blocking command (BLPOP and the like), which waits on the storage node until it is served.
//!
//! The command is sent alone, in a session of its own, with sequence number 1. The group's leader keeps it in
//! memory and replies with the log entry of the write that serves it. If the leader changes, the stream
//! breaks or the slot moves, the same batch is sent to the new leader, which replies from its session table
//! if the command was already served.
//!
//! To cancel the command, the proxy sends a no-op batch with the same session and sequence number. Whichever
//! of the two batches is executed first wins, and the other gets the same reply. So an element is popped at
//! most once, and a client that times out has popped nothing. For the same reason the command follows a moved
//! slot only after the old group has refused it: only that group knows whether it was already served. If the
//! command's keys are then in different groups, it fails.
//!
//! A read-only blocking command has no sequence number: it may be served twice, and leaves no state in the
//! group.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{Id, wire};
use proto::v1::{Batch, BatchReply, Refusal};
use tokio::{task::spawn_local, time::sleep};
use topology::{GroupId, Slot, StoreId};

use super::{Core, replica_after};
use crate::backend_api::{End, RouteError, Waited};

/// The first delay between failed attempts; it doubles up to `RETRY_MAX`.
const RETRY: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// The time a client waits for its blocking command to be cancelled before it is told that the outcome is
/// unknown. Extended while the group runs a script.
const END_PATIENCE: Duration = Duration::from_millis(if cfg!(test) { 1000 } else { 10_000 });
/// The maximum number of finished session ids that are kept for reporting to one group.
const FINISHED_MAX: usize = 10_000;

/// The state of one blocking command.
pub(super) struct Waiting {
    core: Rc<Core>,
    slot: Slot,
    session: u64,
    /// The sequence number of the batch: 1, or 0 if the command only reads.
    seq: u64,
    /// The group and the store to which the last attempt was sent, or to which a refusal redirected it.
    target: Option<(GroupId, StoreId)>,
    /// True if an attempt was lost with its stream, so that it may still be executed later.
    has_straggler: bool,
    /// True if the command was sent, so that a group may know of it and it must be cancelled there.
    was_sent: bool,
    pause: Duration,
}

impl Waiting {
    pub fn new(core: Rc<Core>, slot: Slot, writes: bool) -> Self {
        let (session, seq) = (core.env.entropy.next_u64(), u64::from(writes));
        Self { core, slot, session, seq, target: None, has_straggler: false, was_sent: false, pause: RETRY }
    }

    /// Sends `command` (in `commands::wire` encoding) and retries until it is served, or cancels it when
    /// `end` resolves.
    pub async fn run(mut self, command: Bytes, end: End) -> Result<Waited, RouteError> {
        let served = tokio::select! {
            biased;
            served = self.insist(&command) => Some(served?),
            () = end => None,
        };
        let Some(replies) = served else { return self.end().await };
        let served = first(&replies)?;
        self.finish();
        Ok(Waited::Served(served))
    }

    /// Queues the session id for reporting as finished, so that the group can forget the session. Skipped if
    /// a lost attempt may still arrive and need the recorded outcome. (The command itself cannot arrive after
    /// its cancellation, which uses the same stream.) Unreported sessions expire eventually.
    fn finish(&self) {
        if let Some((group, _)) = self.target.filter(|_| self.seq > 0 && !self.has_straggler) {
            let mut finished = self.core.finished.borrow_mut();
            let finished = finished.entry(group).or_default();
            if finished.len() < FINISHED_MAX {
                finished.push(self.session);
            }
        }
    }

    /// Cancels the command. If that takes too long the client gets an error, but the cancellation continues
    /// in the background: otherwise the command could pop an element that no client receives.
    async fn end(self) -> Result<Waited, RouteError> {
        let in_vain = if self.seq > 0 { RouteError::Unknown } else { RouteError::Timeout };
        let patience = patience(self.core.clone(), self.slot);
        let mut ending = Box::pin(self.stop());
        tokio::select! {
            outcome = &mut ending => outcome,
            () = patience => {
                spawn_local(ending);
                Err(in_vain)
            }
        }
    }

    async fn stop(mut self) -> Result<Waited, RouteError> {
        if !self.was_sent {
            return Ok(Waited::Ended);
        }
        let mut command = Vec::new();
        wire::put_command(&mut command, Id::StopWaiting as u16, 0, 0, &[]);
        let replies = self.insist(&command.into()).await?;
        let outcome = match first(&replies)? {
            ok if ok == b"+OK\r\n".as_slice() => Waited::Ended,
            served => Waited::Served(served),
        };
        self.finish();
        Ok(outcome)
    }

    async fn insist(&mut self, commands: &Bytes) -> Result<Bytes, RouteError> {
        loop {
            if let Some((group, store)) = self.aim() {
                let is_first = !std::mem::replace(&mut self.was_sent, true);
                let answer = self.core.attempt(store, self.batch(group, commands.clone())).await;
                self.has_straggler |= answer.is_err();
                match answer.map_or(Next::Elsewhere, |reply| judge(reply, store)) {
                    Next::Done(outcome) => return outcome,
                    Next::Ask(hinted) => {
                        self.target = Some((group, hinted));
                        continue;
                    }
                    Next::Elsewhere => self.next_replica(group, store),
                    Next::OtherGroup if self.is_scattered(commands) => return Err(RouteError::Scattered),
                    Next::OtherGroup => {
                        self.target = None;
                        self.was_sent = self.has_straggler;
                    }
                    Next::Later if is_first => return Err(RouteError::Overloaded),
                    // An earlier attempt may have been served or may still be blocked there, so retry until a
                    // reply says which.
                    Next::Later => {}
                }
            }
            sleep(self.pause).await;
            self.pause = (self.pause * 2).min(RETRY_MAX);
        }
    }

    /// Returns the destination of the next attempt: the store that the last attempt or refusal chose, else
    /// the presumed leader of the slot's group.
    fn aim(&mut self) -> Option<(GroupId, StoreId)> {
        let found = self.core.session.borrow().leader_of(self.slot);
        let stays = |(group, _): &(GroupId, _)| self.seq > 0 || found.is_some_and(|found| found.0 == *group);
        self.target = self.target.filter(stays).or(found);
        self.target
    }

    fn batch(&self, group: GroupId, commands: Bytes) -> Batch {
        let session = self.core.session.borrow();
        // If a key has left the group, version 0 is sent, so that the group checks the slots itself.
        let is_owner = session.has_keys(group, &commands);
        Batch {
            group: group.0,
            topology_version: if is_owner { session.routes().version.0 } else { 0 },
            session: self.session,
            seq: self.seq,
            commands,
            ..Batch::default()
        }
    }

    /// Returns true if the command's keys are no longer all in the group of its first key.
    fn is_scattered(&self, commands: &[u8]) -> bool {
        let session = self.core.session.borrow();
        let group = session.routes().group_of(self.slot);
        group.is_some_and(|group| !session.has_keys(group, commands))
    }

    /// Directs the next attempt to the replica after `asked`, because the leader is unknown.
    fn next_replica(&mut self, group: GroupId, asked: StoreId) {
        self.target = next_replica(&self.core, group, asked).map(|next| (group, next));
    }
}

async fn patience(core: Rc<Core>, slot: Slot) {
    loop {
        sleep(END_PATIENCE).await;
        if !core.session.borrow().runs_script(core.now_ms(), slot) {
            return;
        }
    }
}

/// Returns the replica of `group` to try after `asked`, in round-robin order.
pub(super) fn next_replica(core: &Core, group: GroupId, asked: StoreId) -> Option<StoreId> {
    let session = core.session.borrow();
    let routed = session.routes().groups().iter().find(|routed| routed.id == group)?;
    replica_after(&routed.replicas, Some(asked))
}

/// The step to take after one attempt to send a one-shot batch.
pub(super) enum Next {
    Done(Result<Bytes, RouteError>),
    /// Retry immediately at this store, which the refusal named as the leader.
    Ask(StoreId),
    /// Retry at another replica, after a delay.
    Elsewhere,
    /// Retry at the slot's new group, after a delay.
    OtherGroup,
    /// The leader is overloaded: retry there after a delay.
    Later,
}

pub(super) fn judge(reply: BatchReply, asked: StoreId) -> Next {
    match Refusal::try_from(reply.refusal) {
        Ok(Refusal::None) => Next::Done(Ok(reply.replies)),
        Ok(Refusal::SessionExpired) => Next::Done(Err(RouteError::Unknown)),
        Ok(Refusal::Overloaded) => Next::Later,
        // A replica that names itself as leader is about to take over, so its hint is not followed
        // immediately.
        Ok(Refusal::NotLeader) if ![0, asked.0].contains(&reply.leader_hint) => {
            Next::Ask(StoreId(reply.leader_hint))
        }
        Ok(Refusal::WrongGroup) => Next::OtherGroup,
        _ => Next::Elsewhere,
    }
}

pub(super) fn first(replies: &Bytes) -> Result<Bytes, RouteError> {
    let mut rest: &[u8] = replies;
    wire::take_bytes(&mut rest).map(|bytes| replies.slice_ref(bytes)).map_err(|_| RouteError::Unknown)
}
