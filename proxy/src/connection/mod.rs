//! Serves one client connection: one task, one socket, and an ordered queue of replies.
//!
//! ```text
//! read ─► decode ─► execute ─┬─► local reply ────────────┐
//!   ▲                        └─► backend … reply ─► Output ─► write
//!   └── the task ([`Driver`])         the backend's flush, or the task
//! ```
//!
//! All commands of one read are submitted before anything is written. The backend's `flush` writes an
//! arriving reply directly; the task is woken only if the socket is full, push messages are queued, or it
//! waits for room in the pipeline. An idle connection owns no buffers: the read buffer belongs to the worker,
//! and only the bytes of an incomplete request are kept.
//!
//! Invariant: `output` and `io` are never borrowed while the backend or another target is called.

mod deferred;
mod driver;
mod input;
mod output;
mod session;
mod turn;

use std::{
    cell::{Cell, RefCell},
    future::{Future, poll_fn},
    pin::pin,
    rc::{Rc, Weak},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use commands::wire;
use daemon::env::BoxIo;
use resp::{Protocol, Reply, encode};
use tokio::sync::Notify;

use self::deferred::Behind;
pub use self::{
    driver::serve,
    output::{Call, Completed, Output},
    session::{Replies, Session},
};
use crate::{
    backend_api::{ReplyTarget, RouteError, Sink},
    clients::{CLIENT, ClientInfo, Subscriber},
    command::Front,
    local::own_args,
    settings::Number,
    stats::{error_in, slowlog::Words},
    worker::{Worker, shared::Counters},
};

/// The part of a connection that is shared with the backend and background tasks: the socket and the reply
/// queue.
pub struct Connection {
    pub worker: Rc<Worker>,
    pub info: Arc<ClientInfo>,
    output: RefCell<Output>,
    behind: RefCell<Behind>,
    /// The socket; `None` once the connection is closed.
    io: RefCell<Option<BoxIo>>,
    waker: RefCell<Waker>,
    /// True while later commands must wait for the current one, because it changes what they would see.
    barrier: Cell<bool>,
    /// The token and the continuation of an async command whose last step needs the client's session.
    rest: RefCell<Option<(u64, Rest)>>,
    /// The fetched `no-writes` flag of the script or function whose call CLIENT PAUSE WRITE holds back.
    promise: Cell<Option<bool>>,
    /// Notified when the client disconnects.
    left: Notify,
    has_left: Cell<bool>,
    me: Weak<Self>,
}

/// The last step of an async command: runs on the connection's task with access to the session, and returns
/// the reply.
pub type Rest = Box<dyn FnOnce(&mut Front) -> Reply>;

impl Connection {
    pub fn new(worker: Rc<Worker>, info: Arc<ClientInfo>, io: BoxIo) -> Rc<Self> {
        Rc::new_cyclic(|me| Self {
            worker,
            info,
            output: RefCell::default(),
            behind: RefCell::default(),
            io: RefCell::new(Some(io)),
            waker: RefCell::new(Waker::noop().clone()),
            barrier: Cell::new(false),
            rest: RefCell::default(),
            promise: Cell::default(),
            left: Notify::new(),
            has_left: Cell::new(false),
            me: me.clone(),
        })
    }

    /// Returns the sink for the reply of `token`, or `None` if the connection is being dropped.
    pub fn sink(&self, token: u64) -> Option<Sink> {
        Some(Sink { to: self.me.upgrade()?, token, origin: self.info.id })
    }

    /// Reserves a place in the reply queue and returns its token.
    pub fn open(&self, call: Call, silent: bool) -> u64 {
        self.output.borrow_mut().open(call, silent)
    }

    /// Returns true if any command still waits for its reply.
    pub fn waits(&self) -> bool {
        self.output.borrow().waiting() > 0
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
        let mut messages = Vec::new();
        subscriber.take(usize::MAX, |message| messages.extend_from_slice(message));
        if !messages.is_empty() {
            self.output.borrow_mut().push(&Reply::Raw(messages.into()), Protocol::Resp2);
        }
    }

    /// Runs `work` for the command of `token` once all earlier commands have their replies, without blocking
    /// later commands. Until then it counts as `bytes` of memory.
    pub fn run_behind(&self, token: u64, bytes: usize, work: impl FnOnce() + 'static) {
        self.behind.borrow_mut().push(token, bytes, work);
        let first = self.output.borrow().first();
        self.run_due(first);
    }

    /// Runs the deferred actions that are due, given that all commands before the token `first` have their
    /// replies.
    fn run_due(&self, first: u64) {
        loop {
            let next = self.behind.borrow_mut().next(first);
            let Some(work) = next else { return };
            work();
        }
    }

    /// Spawns a task that runs on behalf of this client.
    fn spawn(&self, work: impl Future<Output = ()> + 'static) {
        tokio::task::spawn_local(CLIENT.scope(self.info.id, work));
    }

    /// Computes the reply of `token` in a background task. The client's later commands wait until it has
    /// finished.
    pub fn run_later(&self, token: u64, protocol: Protocol, work: impl Future<Output = Reply> + 'static) {
        let Some(me) = self.me.upgrade() else { return };
        self.barrier.set(true);
        self.spawn(async move {
            let mut bytes = Vec::new();
            encode(&work.await, protocol, &mut bytes);
            me.barrier.set(false);
            me.reply(token, Ok(bytes.into()));
            me.flush();
        });
    }

    /// Runs `work` in a background task, then its continuation on the connection's task, where it can use the
    /// session. The client's later commands wait until then.
    pub fn run_then(&self, token: u64, work: impl Future<Output = Rest> + 'static) {
        let Some(me) = self.me.upgrade() else { return };
        self.barrier.set(true);
        self.spawn(async move {
            let rest = work.await;
            me.rest.replace(Some((token, rest)));
            me.barrier.set(false);
            me.wake();
        });
    }

    /// Fetches a script's `no-writes` flag in the background, then wakes the task to retry the paused
    /// command.
    pub fn await_promise(&self, asked: impl Future<Output = bool> + 'static) {
        let Some(me) = self.me.upgrade() else { return };
        self.barrier.set(true);
        self.spawn(async move {
            me.promise.set(Some(asked.await));
            me.barrier.set(false);
            me.wake();
        });
    }

    /// Takes the `no-writes` flag that was fetched for the paused command, if there is one.
    pub fn take_promise(&self) -> Option<bool> {
        self.promise.take()
    }

    /// Takes the token and continuation of an async command whose background work has finished.
    fn take_rest(&self) -> Option<(u64, Rest)> {
        self.rest.take()
    }

    /// Marks the client as disconnected and notifies the tasks that wait for that.
    fn leave(&self) {
        // Commands that the client has already sent still take effect.
        self.run_due(u64::MAX);
        self.has_left.set(true);
        self.left.notify_waiters();
    }

    pub fn has_left(&self) -> bool {
        self.has_left.get()
    }

    /// Resolves when the client has disconnected.
    pub async fn gone(&self) {
        let left = self.left.notified();
        if !self.has_left.get() {
            left.await;
        }
    }

    fn wake(&self) {
        self.waker.borrow().wake_by_ref();
    }

    /// Keeps a copy of a pending command's arguments for the slow log, if the slow log is on.
    pub fn note(&self, token: u64, args: &[&[u8]]) {
        if self.worker.shared.settings.number(Number::SlowlogSlowerUs) >= 0 {
            self.output.borrow_mut().note(token, |call| Words::of(call.spec, args));
        }
    }

    /// Records a completed command in the statistics and, if it was slow, in the slow log.
    fn account(&self, Completed { call, words }: Completed, error: Option<&[u8]>) {
        let duration_us = self.worker.now_us().saturating_sub(call.started_us);
        self.worker.executed(call.spec, duration_us, error);
        if self.worker.is_slow(duration_us) {
            self.worker.note_slow(&self.info, call, duration_us, || words);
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
        self.has_written(output.take_count());
        self.publish_figures(&output);
        written
    }

    /// Counts `count` bytes written to the socket and marks the client as active.
    fn has_written(&self, count: u64) {
        if count > 0 {
            Counters::add(&self.worker.counters().output_bytes, count);
            self.info.active_ms.store(self.worker.now_us() / 1000, Relaxed);
        }
    }

    /// Publishes the size of the reply queue for CLIENT LIST.
    fn publish_figures(&self, output: &Output) {
        self.info.output_bytes.store(output.bytes(), Relaxed);
        self.info.pending.store(output.waiting(), Relaxed);
    }
}

impl ReplyTarget for Connection {
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
        let bytes = result.unwrap_or_else(error_reply);
        let error = error_in(&bytes).map(Bytes::copy_from_slice);
        let mut output = self.output.borrow_mut();
        let completed = output.complete(token, bytes);
        let wants_flush = output.wants_flush();
        if output.bytes() > self.worker.shared.settings.limit(Number::OutputBytesMax) {
            // Over the limit: the task closes the connection unless it can write enough first.
            self.wake();
        }
        self.publish_figures(&output);
        let first = output.first();
        drop(output);
        self.run_due(first);
        if let Some(completed) = completed {
            self.account(completed, error.as_deref());
        }
        wants_flush
    }

    fn late(&self, token: u64, command: &[u8]) {
        if let Some(Ok(command)) = wire::commands(command).next() {
            self.note(token, &own_args(&command));
        }
    }

    fn flush(self: Rc<Self>) {
        if self.info.has_messages() {
            // Let the task append the push messages and write everything at once.
            return self.wake();
        }
        match self.try_write() {
            Poll::Ready(Ok(())) => {
                let is_watched = self.output.borrow().is_watched();
                if is_watched {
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
