//! Serves one client connection: one task, one socket, and an ordered queue of replies.
//!
//! ```text
//! read ─► decode ─► execute ─┬─► local reply ────────────┐
//!   ▲                        └─► backend … reply ─► Output ─► write
//!   └── the task (see `driver`)       the backend's flush, or the task
//! ```
//!
//! All commands of one read are submitted before anything is written. The backend's `flush` writes an
//! arriving reply directly; the task is woken only if the socket is full, push messages are queued, or it
//! waits for room in the pipeline. An idle connection owns no buffers: the read buffer belongs to the worker,
//! and only the bytes of an incomplete request are kept.
//!
//! Invariant: `output` and `io` are never borrowed while the backend or another target is called.

mod context;
mod deferred;
mod driver;
mod gating;
mod input;
mod long_reply;
mod long_request;
mod noted;
mod output;
mod permissions;
mod pieces;
mod promise;
mod session;
mod time_slice;
mod transaction;
mod watched_keys;
mod window;

use std::{
    cell::{Cell, OnceCell, RefCell},
    future::{Future, poll_fn},
    pin::pin,
    rc::{Rc, Weak},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use commands::{Spec, wire};
use daemon::env::BoxIo;
use resp::{Protocol, Reply, encode};
use tokio::sync::Notify;

pub use self::{
    context::ClientContext,
    driver::{Client, Execution, Transport, serve},
    session::{ClientSession, ClusterSigns, KnownMasters, Repetition, ReplyMode, SyncOptions, TopologyWait},
    transaction::{Queued, Transaction, copied_bytes},
    watched_keys::WatchedKeys,
};
use self::{
    deferred::DeferredActions,
    output::{Completed, Output},
};
use crate::{
    authorization,
    backend_api::{LongReply, ReplyTarget, RouteError, Sink},
    clients::{CLIENT, ClientInfo, Subscriber},
    gates::{Flow, Pass},
    requests::args::client_args,
    settings::Number,
    stats::{Counters, error_in, slowlog::Log},
    worker::{Call, Worker},
};

/// The memory, in bytes, that the kernel holds for a socket that takes no more.
const FULL_SOCKET_BYTES: usize = 2 * daemon::UNSENT_BYTES_MAX;
/// The part of [`FULL_SOCKET_BYTES`] that counts while a receiver of messages keeps reading. One long message fills the
/// sockets of all its receivers for a moment.
const DRAINING_SOCKET_BYTES: usize = FULL_SOCKET_BYTES / 4;
/// The length in bytes up to which a single reply is sent, however low the limit on unread replies is, as in Redis.
const SHORT_REPLY_BYTES: usize = 16 << 10;

/// The time for which a long read goes on after its client has closed its side of the socket, which may still be open for the reply.
const HALF_CLOSED_MS: u64 = 1000;

/// The part of a connection that is shared with the backend and background tasks: the socket and the reply
/// queue.
pub struct Connection {
    pub worker: Rc<Worker>,
    pub info: Arc<ClientInfo>,
    flow: Rc<Flow>,
    output: RefCell<Output>,
    deferred: RefCell<DeferredActions>,
    noted: noted::NotedCommands,
    /// The socket; `None` once the connection is closed.
    io: RefCell<Option<BoxIo>>,
    waker: RefCell<Waker>,
    background: RefCell<Background>,
    /// Notified when the client disconnects.
    disconnect: Notify,
    is_disconnected: Cell<bool>,
    /// The time at which the client has closed its side of the socket.
    input_ended_ms: OnceCell<u64>,
    /// The number of long replies that are being written, or wait for their turn.
    long_replies: Cell<usize>,
    /// Notified when all output has been written while a command works in the background, and on disconnect.
    drained: Notify,
    me: Weak<Self>,
}

/// The last step of an async command: runs on the connection's task with access to the session, and returns
/// the reply.
type Continuation = Box<dyn FnOnce(&mut ClientContext) -> Reply>;

/// The progress of the work that a command does outside the connection's task. There is at most one such
/// command at a time.
#[derive(Default)]
enum Background {
    #[default]
    Idle,
    /// The work is running. Later commands wait, because it changes what they would see.
    Running,
    /// The work is done; the continuation produces the reply for this token.
    Finished(u64, Continuation),
    /// The `no-writes` flag has arrived for the script or function whose call CLIENT PAUSE WRITE holds back.
    ScriptFlag { no_writes: bool },
}

impl Connection {
    pub fn new(worker: Rc<Worker>, info: Arc<ClientInfo>, io: BoxIo) -> Rc<Self> {
        Rc::new_cyclic(|me| Self {
            flow: worker.gates.open(info.id),
            worker,
            info,
            output: RefCell::default(),
            deferred: RefCell::default(),
            noted: Default::default(),
            io: RefCell::new(Some(io)),
            waker: RefCell::new(Waker::noop().clone()),
            background: RefCell::default(),
            disconnect: Notify::new(),
            is_disconnected: Cell::new(false),
            input_ended_ms: OnceCell::new(),
            long_replies: Cell::new(0),
            drained: Notify::new(),
            me: me.clone(),
        })
    }

    /// Returns the sink for the reply of `token`, or `None` if the connection is being dropped.
    pub fn sink(&self, token: u64) -> Option<Sink> {
        Some(Sink::new(self.me.upgrade()?, token, self.info.id))
    }

    /// Reserves a place in the reply queue and returns its token.
    fn reserve(&self, call: Call, silent: bool, pass: Option<Pass>) -> u64 {
        let token = self.output.borrow_mut().reserve(call, silent, pass);
        self.keep_noted(token);
        token
    }

    /// Returns true if any command still waits for its reply.
    pub fn has_pending_replies(&self) -> bool {
        self.output.borrow().queue_len() > 0
    }

    /// Appends an immediate reply to the reply queue.
    pub fn push(&self, reply: &Reply, protocol: Protocol) {
        self.output.borrow_mut().push(reply, protocol);
    }

    /// Makes push messages wait until the reply of `token` has been queued for writing.
    pub fn hold_messages(&self, token: u64) {
        self.output.borrow_mut().hold_messages(token);
    }

    /// Appends all of the subscriber's queued messages to the reply queue, after the pending replies.
    pub fn push_messages(&self, subscriber: &Subscriber) {
        if !subscriber.is_empty() {
            let mut output = self.output.borrow_mut();
            let anchor = output.anchor_after_pending();
            subscriber.take(usize::MAX, |message| output.push_message(anchor, message));
        }
    }

    /// Writes a part of a long reply, and waits until the socket has taken it or the client has disconnected.
    /// For the background work of the first command that waits for its reply.
    pub async fn write_part(&self, bytes: &[u8]) {
        let drained = self.drained.notified();
        if !self.is_disconnected() {
            self.output.borrow_mut().push_part(bytes);
            self.wake();
            drained.await;
        }
    }

    /// Runs `work` for the command of `token` once all earlier commands have their replies, without blocking
    /// later commands. Until then it counts as `bytes` of memory.
    pub fn defer(&self, token: u64, bytes: usize, work: impl FnOnce() + 'static) {
        self.deferred.borrow_mut().push(token, bytes, work);
        let first = self.output.borrow().first_token();
        self.run_due(first);
    }

    /// Runs the deferred actions that are due, given that all commands before the token `first` have their
    /// replies.
    fn run_due(&self, first: u64) {
        loop {
            let next = self.deferred.borrow_mut().next(first);
            let Some(work) = next else { return };
            work();
        }
    }

    /// Re-checks the client's permission against up-to-date users before a cluster-wide change. When the
    /// command arrived, this proxy may have been cut off from meta and unaware that the permission was
    /// revoked.
    pub async fn confirm_permission(&self, spec: &Spec) -> Result<(), Reply> {
        self.worker.cluster.await_lease_before_change().await?;
        authorization::check_current(&self.worker.shared, &self.info, spec)
    }

    /// Spawns a task that runs on behalf of this client.
    fn spawn(&self, work: impl Future<Output = ()> + 'static) {
        tokio::task::spawn_local(CLIENT.scope(self.info.id, work));
    }

    /// Computes the reply of `token` in a background task. The client's later commands wait until it has
    /// finished.
    pub fn spawn_reply(&self, token: u64, protocol: Protocol, work: impl Future<Output = Reply> + 'static) {
        let Some(me) = self.me.upgrade() else { return };
        self.background.replace(Background::Running);
        self.spawn_beside(token, protocol, async move {
            let reply = work.await;
            me.background.replace(Background::Idle);
            reply
        });
    }

    /// Computes the reply of `token` in a background task, while the client's later commands are executed.
    pub fn spawn_beside(&self, token: u64, protocol: Protocol, work: impl Future<Output = Reply> + 'static) {
        let Some(me) = self.me.upgrade() else { return };
        self.spawn(async move {
            let mut bytes = Vec::new();
            encode(&work.await, protocol, &mut bytes);
            me.reply(token, Ok(bytes.into()));
            me.flush();
        });
    }

    /// Runs `work` in a background task, then its continuation on the connection's task, where it can use the
    /// session. The client's later commands wait until then.
    fn spawn_with_continuation(&self, token: u64, work: impl Future<Output = Continuation> + 'static) {
        let Some(me) = self.me.upgrade() else { return };
        self.background.replace(Background::Running);
        self.spawn(async move {
            let continuation = work.await;
            me.background.replace(Background::Finished(token, continuation));
            me.wake();
        });
    }

    /// Fetches a script's `no-writes` flag in the background, then wakes the task to retry the paused
    /// command.
    pub fn fetch_script_flag(&self, fetch: impl Future<Output = bool> + 'static) {
        let Some(me) = self.me.upgrade() else { return };
        self.background.replace(Background::Running);
        self.spawn(async move {
            let no_writes = fetch.await;
            me.background.replace(Background::ScriptFlag { no_writes });
            me.wake();
        });
    }

    /// Executes no command of the client, not even the paused one, until `event` has happened.
    pub fn pause_for(&self, event: impl Future<Output = ()> + 'static) {
        let Some(me) = self.me.upgrade() else { return };
        self.background.replace(Background::Running);
        self.spawn(async move {
            event.await;
            me.background.replace(Background::Idle);
            me.wake();
        });
    }

    /// Takes the `no-writes` flag that was fetched for the paused command, if there is one.
    pub fn take_script_flag(&self) -> Option<bool> {
        let mut background = self.background.borrow_mut();
        let Background::ScriptFlag { no_writes } = *background else { return None };
        *background = Background::Idle;
        Some(no_writes)
    }

    fn has_script_flag(&self) -> bool {
        matches!(*self.background.borrow(), Background::ScriptFlag { .. })
    }

    /// Returns true while later commands must wait for a command's background work.
    fn is_busy(&self) -> bool {
        matches!(*self.background.borrow(), Background::Running)
    }

    /// Takes the token and continuation of an async command whose background work has finished.
    fn take_continuation(&self) -> Option<(u64, Continuation)> {
        match self.background.take() {
            Background::Finished(token, continuation) => Some((token, continuation)),
            other => {
                self.background.replace(other);
                None
            }
        }
    }

    /// Marks the client as disconnected and notifies the tasks that wait for that.
    fn mark_disconnected(&self) {
        // Commands that the client has already sent still take effect.
        self.run_due(u64::MAX);
        self.is_disconnected.set(true);
        self.disconnect.notify_waiters();
        self.drained.notify_waiters();
    }

    pub fn is_disconnected(&self) -> bool {
        self.is_disconnected.get()
    }

    /// Resolves when the client has disconnected.
    pub async fn disconnected(&self) {
        let left = self.disconnect.notified();
        if !self.is_disconnected.get() {
            left.await;
        }
    }

    fn wake(&self) {
        self.waker.borrow().wake_by_ref();
    }

    fn close_for_output(&self, limit: usize) {
        self.worker.recorder.increment(|counters| &counters.closed_for_output);
        tracing::warn!(client = %self.info.peer, limit, "closed a client whose unread replies exceed the limit");
        self.info.kill();
    }

    /// Keeps a copy of a pending command's arguments for the logs of slow commands and large replies, if one is on.
    fn save_args(&self, token: u64, args: &[&[u8]]) {
        if [Number::SlowlogSlowerUs, Number::LargeReplyBytes]
            .into_iter()
            .any(|limit| self.worker.shared.settings.number(limit) >= 0)
        {
            self.output.borrow_mut().save_args(token, |call| self.worker.recorder.save(call.spec, args));
        }
    }

    /// Queues the rest of a reply that has `reply_bytes` in all. Returns true if a flush is due.
    #[inline]
    fn complete(&self, token: u64, bytes: Bytes, reply_bytes: usize) -> bool {
        self.end_waiting_noted(token, &bytes);
        let error = error_in(&bytes).map(Bytes::copy_from_slice);
        let mut output = self.output.borrow_mut();
        let completed = output.complete(token, bytes);
        let wants_flush = output.wants_flush();
        let limit = self.worker.shared.settings.limit(Number::OutputBytesMax);
        if completed.is_some() && reply_bytes > limit.max(SHORT_REPLY_BYTES) {
            self.close_for_output(limit);
        } else if output.bytes() > limit || self.long_replies.get() > 0 {
            // The task closes a connection that stays over the limit, and tells a long reply of its turn.
            self.wake();
        }
        self.publish_sizes(&output);
        let first = output.first_token();
        if self.info.is_killed() {
            // The connection's task may not run before many more replies have arrived.
            output.close();
        }
        drop(output);
        self.run_due(first);
        if let Some(completed) = completed {
            self.record_completed(completed, reply_bytes, error.as_deref());
        }
        wants_flush
    }

    /// Records a completed command in the statistics and, if it was slow, in the slow log.
    fn record_completed(
        &self,
        Completed { call, args, sample, pass }: Completed,
        reply_bytes: usize,
        error: Option<&[u8]>,
    ) {
        let duration_us = self.worker.now_us().saturating_sub(call.started_us);
        let execution_ns = self.flow.answered();
        Counters::add(&self.info.traffic.leader_ns, execution_ns);
        if let Some(pass) = pass {
            pass.end(&self.flow, execution_ns, reply_bytes, duration_us);
        }
        self.worker.recorder.executed(call.spec, duration_us, error);
        if let Some(sample) = sample {
            self.worker.recorder.record_keys(&sample, duration_us, reply_bytes);
        }
        if self.worker.recorder.is_large(Log::LargeReplies, reply_bytes) {
            self.worker
                .recorder
                .log(Log::LargeReplies, &self.info, call, reply_bytes as u64, || args.clone());
        }
        if self.worker.recorder.is_slow(duration_us) {
            self.worker.recorder.log_slow(&self.info, call, duration_us, || args);
        }
    }

    /// Writes as much output as the socket accepts; for use outside the connection's task.
    fn try_write(&self) -> Poll<std::io::Result<()>> {
        let mut io = self.io.borrow_mut();
        let Some(io) = io.as_mut() else { return Poll::Ready(Ok(())) };
        let mut output = self.output.borrow_mut();
        // This write belongs to another connection, so it must not use up the Tokio budget of the task that
        // delivers replies.
        let write = tokio::task::unconstrained(poll_fn(|cx| output.poll_write(io, cx)));
        let written = pin!(write).poll(&mut Context::from_waker(Waker::noop()));
        self.count_written(output.take_written_bytes());
        self.publish_sizes(&output);
        written
    }

    /// Counts `count` bytes written to the socket and marks the client as active.
    fn count_written(&self, count: u64) {
        if count > 0 {
            Counters::add(&self.worker.recorder.counters().output_bytes, count);
            Counters::add(&self.info.traffic.output_bytes, count);
            self.info.active_ms.store(self.worker.now_us() / 1000, Relaxed);
        }
    }

    /// Returns the bytes with which the client's full socket counts.
    fn full_socket_bytes(&self, output: &Output) -> usize {
        let gets_messages = output.frame_bytes() > 0 || self.info.is_subscribed();
        let is_draining = gets_messages && !self.info.has_stopped_reading(self.worker.shared.now_ms());
        if is_draining { DRAINING_SOCKET_BYTES } else { FULL_SOCKET_BYTES }
    }

    /// Publishes the size of the reply queue for CLIENT LIST, and charges the client with all that it holds.
    fn publish_sizes(&self, output: &Output) {
        let buffers = &self.info.buffers;
        buffers.output_bytes.store(output.bytes(), Relaxed);
        if output.frame_bytes() > 0
            && let Some(frame) = output.typical_frame()
        {
            *buffers.frame_holders.lock() = frame.holders();
        }
        buffers.frame_bytes.store(output.frame_bytes(), Relaxed);
        buffers.pending.store(output.queue_len(), Relaxed);
        let others = [&buffers.query_bytes, &buffers.transaction_bytes, &buffers.message_queue_bytes];
        let kernel = if output.is_socket_full() { self.full_socket_bytes(output) } else { 0 };
        let held = output.memory() + kernel + others.iter().map(|bytes| bytes.load(Relaxed)).sum::<usize>();
        let shared = &self.worker.shared;
        shared.clients.charge(&self.info, if self.is_disconnected() { 0 } else { held }, || shared.now_ms());
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.worker.gates.close(self.info.id);
    }
}

impl ReplyTarget for Connection {
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
        let bytes = result.unwrap_or_else(error_reply);
        let reply_bytes = bytes.len();
        self.complete(token, bytes, reply_bytes)
    }

    fn is_large(&self, reply_bytes: usize) -> bool {
        self.worker.recorder.is_large(Log::LargeReplies, reply_bytes)
    }

    fn report_slow(&self, token: u64, command: &[u8]) {
        if let Some(Ok(command)) = wire::commands(command).next() {
            self.save_args(token, &client_args(&command));
        }
    }

    fn takes_busy(&self) -> bool {
        true
    }

    fn takes_pieces(&self) -> bool {
        true
    }

    fn relay(&self, token: u64, reply: LongReply) {
        self.begin_long_reply(token, reply);
    }

    fn is_gone(&self) -> bool {
        let has_ended = |ms: &u64| self.worker.shared.now_ms() >= ms + HALF_CLOSED_MS;
        self.is_disconnected() || self.input_ended_ms.get().is_some_and(has_ended)
    }

    fn flush(self: Rc<Self>) {
        if self.info.has_messages() || self.info.awaits_audit() {
            // Let the task write everything at once, with the push messages.
            return self.wake();
        }
        match self.try_write() {
            Poll::Ready(Ok(())) => {
                let wakes_on_reply = self.output.borrow().wakes_on_reply();
                if wakes_on_reply {
                    self.wake();
                }
            }
            // Let the task handle the error or wait for the socket.
            Poll::Ready(Err(_)) | Poll::Pending => self.wake(),
        }
    }
}

/// Encodes a routing error as RESP.
fn error_reply(error: RouteError) -> Bytes {
    let mut bytes = Vec::new();
    encode(&error.into(), Protocol::Resp2, &mut bytes);
    bytes.into()
}
