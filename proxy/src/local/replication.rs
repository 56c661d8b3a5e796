//! WAIT and WAITAOF. The proxy polls the leader of each group that the client wrote to, until enough replicas
//! have the client's writes or the timeout expires.
//!
//! The first request to a leader is ordered after the client's writes, and returns once everything evaluated
//! so far is committed. The second returns the leader's last applied index. Later requests ask how many
//! replicas have that index, which stays valid across leader changes because the entry is committed.

use std::{cell::Cell, rc::Rc};

use bytes::Bytes;
use commands::{
    Args, Id,
    replication::{Progress, WaitRequest},
};
use futures::future::{join_all, try_join_all};
use resp::{Protocol, Reply};
use tokio::time::sleep;
use topology::GroupId;

use crate::{
    backend_api::{RouteError, Submit},
    connection::ClientContext,
    forward::blocking::{AttemptGuard, BlockedGuard, StopReason, until_stopped},
    requests::internal::{Caller, send_to_group},
    transport::{Backoff, DelayRange},
    worker::Call,
};

/// The delay between two polls. It starts at about the time to replicate an entry, and grows because a
/// replica may be down for long.
const POLL_DELAY: DelayRange = DelayRange { first_ms: 1, max_ms: 50 };

fn parse(id: Id, args: &[&[u8]], now_ms: u64) -> Result<WaitRequest, Reply> {
    let args = Args::new(args);
    let target = match id {
        Id::Wait => WaitRequest::wait(&args, now_ms),
        _ => WaitRequest::wait_aof(&args, now_ms),
    };
    target.map_err(Reply::from)
}

pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let poller = ReplicationPoller::of(ctx);
    let target = match parse(call.spec.id, args, poller.now_ms) {
        Ok(target) => target,
        Err(refusal) => return ctx.reply(&refusal),
    };
    if poller.groups.is_empty() {
        return ctx.reply(&RouteError::NO_CLUSTER.into());
    }
    let conn = ctx.conn.clone();
    // Send the first requests now, so that they are ordered directly after the client's earlier commands.
    let barrier = poller.barrier();
    let attempt = AttemptGuard::new(&conn);
    ctx.reply_async(call, async move {
        let _attempt = attempt;
        let latest = Cell::new(Vec::new());
        let stop_reason = Rc::new(Cell::default());
        let end = until_stopped(conn.clone(), target.timeout_ms, stop_reason.clone(), std::future::pending());
        let met = async {
            barrier.await?;
            let mut blocked = None;
            poller
                .until_met(&target, &latest, || {
                    blocked.get_or_insert_with(|| BlockedGuard::without_keys(&conn));
                })
                .await
        };
        let outcome: Result<Option<Reply>, RouteError> = tokio::select! {
            outcome = met => outcome,
            () = end => Ok(None),
        };
        match (outcome, stop_reason.take()) {
            (Err(error), _) => error.into(),
            (Ok(Some(refusal)), _) => refusal,
            (Ok(None), StopReason::Refused(refusal)) => refusal,
            (Ok(None), _) => target.reply(&latest.take()),
        }
    });
}

/// The groups that a WAIT or WAITAOF polls, and the client context for polling them.
pub struct ReplicationPoller {
    backend: Rc<dyn Submit>,
    caller: Caller,
    groups: Vec<GroupId>,
    /// The Unix time in milliseconds at which the command was received.
    now_ms: u64,
}

impl ReplicationPoller {
    pub fn of(ctx: &ClientContext) -> Self {
        let backend = ctx.worker.backend.clone();
        let groups = ctx.session.written.groups(&*backend);
        let now_ms = ctx.worker.shared.env.clock.now_ms();
        Self { backend, caller: Caller { protocol: Protocol::Resp2, ..ctx.caller() }, groups, now_ms }
    }

    /// Executes WAIT or WAITAOF inside a transaction: reports the current replication progress without
    /// blocking.
    pub async fn poll_once(&self, id: Id, args: &[&[u8]]) -> Reply {
        let target = match parse(id, args, self.now_ms) {
            Ok(target) => target,
            Err(refusal) => return refusal,
        };
        let polled = async {
            self.barrier().await?;
            self.progress(&vec![0; self.groups.len()]).await
        };
        match polled.await {
            Ok(latest) => target.refusal(&latest).map_or_else(|| target.reply(&latest), Reply::from),
            Err(error) => error.into(),
        }
    }

    /// Sends a barrier request to each group at once. The future resolves when everything that the groups had
    /// evaluated is committed.
    fn barrier(&self) -> impl Future<Output = Result<(), RouteError>> + use<> {
        let sent: Vec<_> = self
            .groups
            .iter()
            .map(|&group| request_progress(&self.backend, self.caller, group, None))
            .collect();
        async move { try_join_all(sent).await.map(drop) }
    }

    /// Polls the groups and stores their latest progress in `latest`. Returns `None` once enough replicas
    /// have acknowledged, or an error reply if that is impossible.
    async fn until_met(
        &self,
        target: &WaitRequest,
        latest: &Cell<Vec<Progress>>,
        mut on_wait: impl FnMut(),
    ) -> Result<Option<Reply>, RouteError> {
        let mut indexes = vec![0; self.groups.len()];
        let mut backoff = Backoff::new(POLL_DELAY);
        loop {
            let progress = self.progress(&indexes).await?;
            indexes = progress.iter().map(|group| group.index).collect();
            let refusal = target.refusal(&progress);
            let is_met = target.is_met(&progress);
            latest.set(progress);
            if refusal.is_some() || is_met {
                return Ok(refusal.map(Reply::from));
            }
            on_wait();
            sleep(backoff.next_delay()).await;
        }
    }

    async fn progress(&self, indexes: &[u64]) -> Result<Vec<Progress>, RouteError> {
        let sent = self.groups.iter().zip(indexes);
        let sent =
            sent.map(|(&group, &index)| request_progress(&self.backend, self.caller, group, Some(index)));
        let answers = join_all(sent).await;
        answers.into_iter().map(|answer| answer.map(|bytes| parse_progress(&bytes))).collect()
    }
}

fn request_progress(
    backend: &Rc<dyn Submit>,
    caller: Caller,
    group: GroupId,
    index: Option<u64>,
) -> impl Future<Output = Result<Bytes, RouteError>> + use<> {
    let args = index.map(|index| Bytes::from(index.to_string())).into_iter().collect();
    send_to_group(&**backend, caller, group, Id::Replication, args)
}

/// Parses a leader's replication progress. A malformed reply counts as zero replicas.
fn parse_progress(bytes: &Bytes) -> Progress {
    let reply = resp::parse(bytes, Protocol::Resp2).ok().flatten();
    let progress = reply.and_then(|(reply, _)| Progress::from_reply(&reply));
    progress.unwrap_or(Progress { index: 0, replicas: 0, local: false, durable: false })
}
