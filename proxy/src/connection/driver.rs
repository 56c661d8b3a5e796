//! The task of a connection: reads and decodes requests, executes them, writes replies, and decides when to
//! close.

use std::{
    future::{Future, poll_fn},
    io,
    pin::{Pin, pin},
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, Waker},
    time::Duration,
};

use daemon::{env::BoxIo, memory::Budget, tls};
use resp::{Decoded, Decoder, Reply};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf, copy, sink},
    task::yield_now,
    time::{Sleep, sleep, timeout},
};

use super::{
    ClientContext, ClientSession, Connection, input::Input, long_request::LongRequest, time_slice::TimeSlice,
};
use crate::{
    backend_api::ReplyTarget,
    clients::{ClientInfo, ListenerKind, Subscriber},
    requests::args::ArgVec,
    settings::Number,
    stats::Counters,
    worker::Worker,
};

/// The approximate maximum number of bytes read ahead from a client that is blocked in a command.
const INPUT_BYTES_AHEAD: usize = 1024 * 1024;
/// The bytes of a new pipeline that are read at first while very many connections wait at a gate.
const FIRST_BYTES_IN_OVERLOAD: usize = 1024;
/// The approximate number of reply bytes produced before they are written and the output limit is checked.
const REPLY_BYTES_AHEAD: usize = 256 * 1024;
/// The bytes by which a client's unread replies may exceed their requests before its commands are held back.
const UNREAD_BYTES_MAX: usize = 4 << 20;
/// The bytes of replies that a client which has not logged in may leave unread.
const STRANGER_BYTES_MAX: usize = 16 << 10;
/// The time for which the rest of a refused request is read, so that its sender gets to read the error.
const LINGER: Duration = Duration::from_secs(10);
/// The approximate number of bytes of push messages moved to the output buffer at a time.
const MESSAGES_BYTES_READY: usize = 64 * 1024;
/// The size in bytes above which an idle connection frees its decoder's memory.
const DECODER_BYTES_KEPT: usize = 2 * 1024;
/// The first bytes of a TLS handshake: the record type and the major version.
const TLS_HANDSHAKE: [u8; 2] = [tls::FIRST_BYTE, 3];

/// The outcome of trying to execute one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Execution {
    /// The request was consumed: it has been answered, or has a place in the reply queue.
    Done,
    /// CLIENT PAUSE holds the request back; retry it at `until_ms`, in milliseconds since the process
    /// started.
    Paused { until_ms: u64 },
    /// The request waits at its gate; retry it once the connection's flow is no longer held.
    Held,
}

/// The way in which a client's bytes travel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transport {
    PlainText,
    /// TLS, with the name of the ACL user that the client's certificate logs it in as.
    Tls {
        user: Option<String>,
    },
    /// Memory, from a task of this proxy that acts for this ACL user, or else for the standby.
    Own {
        user: Option<String>,
    },
}

/// A client that no worker serves yet.
pub struct Client {
    pub info: Arc<ClientInfo>,
    io: BoxIo,
    transport: Transport,
    /// The session of a client that comes from another worker.
    session: Option<ClientSession>,
}

impl Client {
    pub fn new(info: Arc<ClientInfo>, io: BoxIo, transport: Transport) -> Self {
        Self { info, io, transport, session: None }
    }
}

/// Serves a client until it disconnects or is closed, or else returns it with the worker that it goes to. `execute` is
/// called for each request with its words and the time at which it was read, in microseconds since the process started.
pub async fn serve(
    worker: Rc<Worker>,
    Client { info, io, transport, session }: Client,
    execute: impl Fn(&mut ClientContext, &[&[u8]], u64) -> Execution,
) -> Option<(usize, Client)> {
    let is_new = session.is_none();
    let session = session.unwrap_or_else(|| ClientSession::new(info.listener, worker.initial_access(&info)));
    let mut driver = Driver {
        execute,
        decoder: Decoder::new(0, !session.access.needs_login()),
        ctx: ClientContext::new(Connection::new(worker, info, io), session),
        input: Input::default(),
        long_request: LongRequest::None,
        slice: TimeSlice::default(),
        has_backlog: false,
        presumed_bytes: 0,
        pause: None,
        eof: false,
        requested: 0,
        lingers: false,
        asked_in: 0,
    };
    match &transport {
        Transport::Tls { user: Some(name) } | Transport::Own { user: Some(name) } if is_new => {
            driver.ctx.log_in_by_certificate(name)
        }
        Transport::Own { user: None } if is_new => driver.ctx.log_in_as_standby(),
        _ => {}
    }
    if let Some(next) = poll_fn(|cx| driver.poll(cx)).await {
        let ClientContext { conn, session, .. } = driver.ctx;
        return Some((
            next,
            Client { info: conn.info.clone(), io: conn.io.take()?, transport, session: Some(session) },
        ));
    }
    if transport != Transport::PlainText {
        driver.send_close_notify();
    }
    if let Some(mut io) = driver.close().filter(|_| driver.lingers) {
        let discard = async {
            io.shutdown().await?;
            copy(&mut io, &mut sink()).await
        };
        let _ = timeout(LINGER, discard).await;
    }
    None
}

struct Driver<E> {
    execute: E,
    ctx: ClientContext,
    decoder: Decoder,
    /// The unprocessed input, which always starts at the beginning of a request.
    input: Input,
    long_request: LongRequest,
    /// The work done since the task was last woken.
    slice: TimeSlice,
    /// True if processing stopped early, so that `input` may still contain complete requests.
    has_backlog: bool,
    /// The bytes that the last read has presumably left in the socket on purpose. A grant must cover them too.
    presumed_bytes: usize,
    /// The timer for the end of CLIENT PAUSE, while a command is held back.
    pause: Option<Pin<Box<Sleep>>>,
    /// True once the client has closed its side of the socket.
    eof: bool,
    /// The bytes of the requests that were executed since the client last had no unread reply.
    requested: usize,
    /// True if a request was refused before its end had arrived.
    lingers: bool,
    /// The last interval in which the client has asked whether to leave its worker.
    asked_in: u64,
}

/// The signal that the connection must be closed.
struct Closed;

impl<E: Fn(&mut ClientContext, &[&[u8]], u64) -> Execution> Driver<E> {
    /// Is ready once the connection must be closed, or with the worker that the client goes to.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<usize>> {
        let mut asked_in = self.asked_in;
        if let Some(next) = self.ctx.worker.departures.ask(&mut asked_in, || self.can_leave()) {
            return Poll::Ready(Some(next));
        }
        self.asked_in = asked_in;
        self.update_waker(cx);
        self.slice = TimeSlice::default();
        let ran = self.run(cx);
        self.ctx.conn.flow.end_grant();
        match ran {
            Ok(()) => Poll::Pending,
            Err(Closed) => Poll::Ready(None),
        }
    }

    /// Returns true if the client is between two commands, and nothing on this worker refers to it.
    fn can_leave(&self) -> bool {
        let ClientContext { conn, session, .. } = &self.ctx;
        let is_bound =
            session.subscriber.is_some() || session.tracking.is_some() || session.monitor.is_some();
        let is_at_rest = self.input.is_empty() && self.pause.is_none() && conn.output.borrow().is_done();
        is_at_rest
            && !is_bound
            && !self.eof
            && !session.closing
            && !conn.info.is_closing()
            && Rc::strong_count(conn) == 1
    }

    /// Reads, executes and writes until the task has to wait or its time slice is over.
    fn run(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        loop {
            self.ctx.refresh_user();
            self.take_monitor_lines();
            self.attach_subscriber();
            self.run_continuation();
            let more = self.take_messages();
            self.write(cx)?;
            if self.slice.is_over() {
                // Yield: the task is woken again after all other tasks have run and the sockets have been
                // polled.
                let _ = pin!(yield_now()).poll(cx);
                self.publish_sizes();
                return Ok(());
            }
            if self.has_messages() {
                continue;
            }
            let conn = &self.ctx.conn;
            let is_held_up = || conn.has_pending_replies() || conn.worker.backend.is_congested(true);
            let awaits_permit = self.long_request.must_wait(self.input.len(), is_held_up, cx);
            self.read_ahead(cx)?;
            if awaits_permit || self.must_wait(cx) {
                self.ctx.conn.output.borrow_mut().set_wakes_on_reply(true);
                self.publish_sizes();
                return Ok(());
            }
            self.ctx.conn.output.borrow_mut().set_wakes_on_reply(more);
            if self.has_backlog {
                self.process_input();
            } else if !self.read(cx)? {
                self.release_buffers();
                return Ok(());
            }
        }
    }

    /// Writes pending output. Returns `Closed` if the connection is finished, killed, broken or over its
    /// output limit.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        let conn = &self.ctx.conn;
        if conn.info.is_killed() {
            return Err(Closed);
        }
        self.ctx.session.closing |= conn.info.is_closing();
        let mut output = conn.output.borrow_mut();
        let mut io = conn.io.borrow_mut();
        let io = io.as_mut().ok_or(Closed)?;
        let written = if conn.info.awaits_audit() { Poll::Pending } else { output.poll_write(io, cx) };
        conn.count_written(output.take_written_bytes());
        if let Poll::Ready(Err(_)) = written {
            return Err(Closed);
        }
        if self.eof {
            conn.input_ended_ms.get_or_init(|| conn.worker.shared.now_ms());
        }
        if (conn.is_busy() || self.ctx.session.sync.is_replica || conn.long_replies.get() > 0)
            && written.is_ready()
        {
            conn.drained.notify_waiters();
        }
        if output.is_done() {
            self.requested = 0;
        }
        let ended = (self.ctx.session.closing || self.eof && !self.has_backlog) && output.is_done();
        let limit = match self.ctx.session.access.needs_login() && output.is_socket_full() {
            true => STRANGER_BYTES_MAX,
            false => conn.worker.shared.settings.limit(Number::OutputBytesMax),
        };
        if output.bytes() > limit {
            conn.close_for_output(limit);
            return Err(Closed);
        }
        if ended { Err(Closed) } else { Ok(()) }
    }

    /// Runs the continuation of an async command whose background work has finished, and queues its reply.
    fn run_continuation(&mut self) {
        let Some((token, continuation)) = self.ctx.conn.take_continuation() else { return };
        let reply = continuation(&mut self.ctx);
        let mut bytes = Vec::new();
        resp::encode(&reply, self.ctx.session.protocol, &mut bytes);
        self.ctx.conn.reply(token, Ok(bytes.into()));
    }

    /// Reads ahead from a blocked client in order to notice a disconnect. Stops at [`INPUT_BYTES_AHEAD`];
    /// beyond that, a disconnect goes unnoticed.
    ///
    /// Also reads from a stalled client, which may only begin to read once it has sent its whole pipeline, and the
    /// rest of a long request, which faster senders would otherwise keep passing.
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        let is_blocked = self.ctx.conn.info.activity.is_blocked();
        let bytes_max = match is_blocked {
            true => INPUT_BYTES_AHEAD,
            false if self.is_stalled() => usize::MAX,
            false => self.long_request.room(),
        };
        if self.input.len() >= bytes_max || self.eof {
            return Ok(());
        }
        let worker = self.ctx.worker.clone();
        let mut buffer = worker.read_buffer.take();
        let mut result = Ok(());
        while result.is_ok() && !self.eof && self.input.len() < bytes_max {
            match self.poll_read(&mut buffer, cx) {
                Poll::Pending => break,
                Poll::Ready(Ok(0)) if !is_blocked => self.eof = true,
                Poll::Ready(Err(_) | Ok(0)) => result = Err(Closed),
                Poll::Ready(Ok(count)) => {
                    self.input.push(&buffer[..count]);
                    self.has_backlog = true;
                    self.ctx.conn.info.active_ms.store(worker.shared.now_ms(), Relaxed);
                    result = self.check_input_limit();
                }
            }
        }
        worker.read_buffer.put_back(buffer);
        result
    }

    /// Returns true if no command may be executed now. The task is woken when that changes.
    fn must_wait(&mut self, cx: &mut Context<'_>) -> bool {
        let conn = &self.ctx.conn;
        let has_ended = self.ctx.session.closing || self.eof && !self.has_backlog;
        if has_ended || conn.is_busy() || conn.flow.is_held() || self.is_full() {
            return true;
        }
        if let Some(pause) = &mut self.pause {
            // Retry the command if the pause has expired, was ended, or the script's `no-writes` flag has
            // arrived.
            let is_over = pause.as_mut().poll(cx).is_ready();
            let shared = &conn.worker.shared;
            let holds = || shared.clients.pause.holds(|| true, || shared.now_ms()).is_some();
            if !is_over && !conn.has_script_flag() && holds() {
                return true;
            }
            self.pause = None;
            // Time spent paused does not count as idle time.
            conn.info.active_ms.store(shared.now_ms(), Relaxed);
            conn.info.activity.set_paused(false);
        }
        conn.worker.backpressure.must_wait(&*conn.worker.backend, self.yields_early(), cx)
    }

    /// Returns true if the client pauses as soon as the backend is congested: it waits for replies anyway, or its
    /// request is long.
    fn yields_early(&self) -> bool {
        self.ctx.conn.has_pending_replies() || self.long_request.room() > 0
    }

    fn is_full(&self) -> bool {
        let ClientContext { conn, worker, .. } = &self.ctx;
        let output = conn.output.borrow();
        output.queue_len() >= worker.shared.settings.pipeline_depth
            || output
                .is_window_full(worker.shared.clients.are_short_of_memory(), || worker.backend.is_crowded())
            || conn.deferred.borrow().is_full()
            || conn.info.awaits_audit()
            || self.is_stalled()
    }

    /// Returns true if the client has so many unread replies that its commands are held back.
    fn is_stalled(&self) -> bool {
        let output = self.ctx.conn.output.borrow();
        let unread_max =
            || if self.ctx.worker.shared.clients.are_short_of_memory() { 0 } else { UNREAD_BYTES_MAX };
        output.is_socket_full() && output.bytes() > unread_max() + self.requested
    }

    /// Reads from the socket once and executes the requests received. Returns false if there was nothing to
    /// read.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, Closed> {
        let worker = self.ctx.worker.clone();
        let mut buffer = worker.read_buffer.take();
        // Copying thousands of pipelines that can only wait would keep the worker from its light clients.
        let is_in_overload =
            worker.gates.has_long_queue() && self.input.is_empty() && !self.ctx.conn.has_pending_replies();
        let room = buffer.len().min(if is_in_overload { FIRST_BYTES_IN_OVERLOAD } else { usize::MAX });
        let result = match self.poll_read(&mut buffer[..room], cx) {
            Poll::Pending => Ok(false),
            Poll::Ready(Err(_)) => Err(Closed),
            Poll::Ready(Ok(0)) => {
                self.eof = true;
                Ok(true)
            }
            Poll::Ready(Ok(count)) => {
                self.presumed_bytes = if count == room { buffer.len() - room } else { 0 };
                self.on_received(&buffer[..count])
            }
        };
        worker.read_buffer.put_back(buffer);
        result
    }

    fn poll_read(&self, buffer: &mut [u8], cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let conn = &self.ctx.conn;
        let mut io = conn.io.borrow_mut();
        let Some(io) = io.as_mut() else { return Poll::Ready(Ok(0)) };
        let mut buf = ReadBuf::new(buffer);
        let read = Pin::new(io).poll_read(cx, &mut buf);
        let count = buf.filled().len();
        Counters::add(&conn.worker.recorder.counters().input_bytes, count as u64);
        Counters::add(&conn.info.traffic.input_bytes, count as u64);
        Counters::add(&conn.info.traffic.reads, u64::from(count > 0));
        match read {
            // Many TLS clients close without `close_notify`. Their complete requests count, as in plain text.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
            read => read.map_ok(|()| count),
        }
    }

    fn on_received(&mut self, received: &[u8]) -> Result<bool, Closed> {
        if self.input.is_empty() {
            if received.starts_with(&TLS_HANDSHAKE) {
                self.refuse_handshake();
                return Ok(true);
            }
            let consumed = self.process(received);
            self.input.push(&received[consumed..]);
        } else {
            self.input.push(received);
            self.process_input();
        }
        self.check_input_limit().map(|()| true)
    }

    fn check_input_limit(&self) -> Result<(), Closed> {
        let limit = self.ctx.worker.shared.settings.limit(Number::QueryBytesMax);
        if self.input.len() > limit {
            self.close_for_input(limit);
            return Err(Closed);
        }
        Ok(())
    }

    fn close_for_input(&self, limit: usize) {
        self.ctx.worker.recorder.increment(|counters| &counters.closed_for_input);
        tracing::warn!(client = %self.ctx.conn.info.peer, limit, "closed a client over the query buffer limit");
        self.ctx.conn.info.kill();
    }

    /// Refuses a request that the memory budget has no room for, and closes the client.
    fn refuse_too_long(&mut self) {
        let Budget { request, total, .. } = Budget::of_process();
        self.ctx.reply_and_close(&Reply::error(format!(
            "ERR the request exceeds the {request} bytes that this server's memory budget of {total} bytes allows: \
             send less at once, or give the server more memory"
        )));
        self.lingers = true;
    }

    /// Closes a client that began a TLS handshake. The decoder would wait for the end of an inline command.
    fn refuse_handshake(&mut self) {
        const CAUSE: &str = "it speaks TLS on a port without TLS: connect without TLS, or turn it on with \
            `cluster_listener_tls` or `plain_listener_tls`";
        let shared = &self.ctx.worker.shared;
        shared.clients.refusals.log(&self.ctx.conn.info, CAUSE, shared.now_ms());
        self.ctx.reply_and_close(&Reply::error("ERR This port does not accept TLS"));
    }

    /// Executes the requests in the input buffer.
    fn process_input(&mut self) {
        let mut input = std::mem::take(&mut self.input);
        let consumed = self.process(input.unread());
        input.consume(consumed);
        self.input = input;
    }

    /// Executes as many requests from `buf` as currently allowed, and returns the number of bytes consumed.
    fn process(&mut self, buf: &[u8]) -> usize {
        self.ctx.worker.backend.catch_up();
        // Refresh the users again: a change may have been acknowledged after the last refresh and before the
        // client sent these requests.
        self.ctx.refresh_user();
        // The first topology brings the users, and may have killed this client for lacking a password.
        if self.ctx.conn.info.is_killed() {
            return 0;
        }
        let shared = &self.ctx.worker.shared.clone();
        let started_us = shared.now_us();
        self.decoder.set_bulk_bytes_max(shared.settings.limit(Number::BulkBytesMax));
        self.ctx.conn.info.active_ms.store(started_us / 1000, Relaxed);
        let mut at = 0;
        let mut count = 0;
        let reply_bytes_max = self.ctx.conn.output.borrow().bytes() + REPLY_BYTES_AHEAD;
        let request_bytes_max = shared.settings.limit(Number::QueryBytesMax);
        self.has_backlog = true;
        while self.may_execute(reply_bytes_max) {
            self.decoder.set_authenticated(!self.ctx.session.access.needs_login());
            match self.decoder.decode(&buf[at..]) {
                Ok(Decoded::Incomplete { need_hint })
                    if buf.len() - at + need_hint > Budget::of_process().request =>
                {
                    self.refuse_too_long();
                    at = buf.len();
                }
                Ok(Decoded::Incomplete { need_hint }) => {
                    let arrived = buf.len() - at;
                    self.long_request.expect(arrived + need_hint, arrived, &shared.clients);
                    self.has_backlog = false;
                    break;
                }
                Ok(Decoded::Request { consumed }) if consumed > request_bytes_max => {
                    self.close_for_input(request_bytes_max);
                    at = buf.len();
                    break;
                }
                Ok(Decoded::Request { consumed }) => {
                    self.long_request.end();
                    self.ctx.request_bytes = consumed;
                    self.ctx.is_lone_request = consumed == buf.len();
                    self.ctx.unread_bytes = buf.len() - at + self.presumed_bytes;
                    match self.execute_request(&buf[at..], started_us) {
                        Execution::Done => {}
                        Execution::Held => break,
                        Execution::Paused { until_ms } => {
                            self.pause_until(until_ms);
                            break;
                        }
                    }
                    count += u64::from(!self.decoder.is_empty());
                    Counters::add(&self.ctx.conn.info.traffic.commands, u64::from(!self.decoder.is_empty()));
                    self.slice.count_command(|| shared.now_us());
                    at += consumed;
                    self.requested += consumed;
                    // One long command can fill the backend's queue, which would refuse the next.
                    if self.ctx.worker.backend.is_congested(false) {
                        break;
                    }
                }
                Err(error) => {
                    Counters::add(&self.ctx.worker.recorder.counters().protocol_errors, 1);
                    tracing::debug!(client = %self.ctx.conn.info.peer, %error, "protocol error");
                    self.ctx.reply_and_close(&Reply::error(error.to_string()));
                    at = buf.len();
                }
            }
        }
        Counters::add(&self.ctx.worker.recorder.counters().commands, count);
        Counters::add(&self.ctx.worker.recorder.counters().pipelines, u64::from(count > 0));
        if self.ctx.conn.info.listener == ListenerKind::Cluster {
            Counters::add(&self.ctx.worker.recorder.counters().cluster_listener_commands, count);
        }
        self.ctx.publish_last_command();
        at
    }

    /// Returns true if another command may be executed without writing or yielding first.
    fn may_execute(&self, reply_bytes_max: usize) -> bool {
        let conn = &self.ctx.conn;
        let is_open = !self.ctx.session.closing && !conn.is_busy() && !self.slice.is_over();
        is_open && !self.is_full() && conn.output.borrow().bytes() < reply_bytes_max
    }

    /// Executes the request that the decoder found at the front of `buf`.
    fn execute_request(&mut self, buf: &[u8], started_us: u64) -> Execution {
        let argv: ArgVec<'_> = self.decoder.args(buf).collect();
        let execution =
            if argv.is_empty() { Execution::Done } else { (self.execute)(&mut self.ctx, &argv, started_us) };
        // A command that was answered at once is no work for a leader.
        self.ctx.pass.take();
        execution
    }

    fn pause_until(&mut self, until_ms: u64) {
        let left = until_ms.saturating_sub(self.ctx.worker.shared.now_ms());
        self.pause = Some(Box::pin(sleep(Duration::from_millis(left))));
        self.ctx.conn.info.activity.set_paused(true);
    }

    /// Moves queued MONITOR lines to the output.
    fn take_monitor_lines(&mut self) {
        if let Some(monitor) = &self.ctx.session.monitor {
            let lines = monitor.take();
            if !lines.is_empty() {
                let mut output = self.ctx.conn.output.borrow_mut();
                let anchor = output.message_anchor();
                lines.into_iter().for_each(|line| output.push_message(anchor, line));
            }
        }
    }

    /// Creates the client's subscriber when the first message is queued for it by another client, as with
    /// tracking REDIRECT.
    fn attach_subscriber(&mut self) {
        let info = &self.ctx.conn.info;
        if self.ctx.session.subscriber.is_none() && info.has_message_queue() {
            self.ctx.session.subscriber = Some(Subscriber::new(info.clone()));
        }
    }

    /// Moves queued Pub/Sub and invalidation messages to the output while it has room; the rest stay in the
    /// subscriber's queue, which enforces the limits. Returns true if any remain.
    fn take_messages(&self) -> bool {
        let Some(subscriber) = &self.ctx.session.subscriber else { return false };
        let mut output = self.ctx.conn.output.borrow_mut();
        if self.ctx.conn.info.activity.is_blocked() {
            output.overtake_last();
        }
        if output.bytes() < MESSAGES_BYTES_READY {
            let anchor = output.message_anchor();
            subscriber.take(MESSAGES_BYTES_READY, |message| output.push_message(anchor, message));
        }
        !subscriber.is_empty()
    }

    /// Returns true if push messages are queued and the output has room for them.
    fn has_messages(&self) -> bool {
        let Some(subscriber) = &self.ctx.session.subscriber else { return false };
        self.ctx.conn.output.borrow().bytes() < MESSAGES_BYTES_READY && !subscriber.is_empty()
    }

    /// Frees the buffers that an idle connection does not need.
    fn release_buffers(&mut self) {
        if self.input.is_empty() {
            self.input = Input::default();
        }
        if self.decoder.memory() > DECODER_BYTES_KEPT {
            self.decoder.release();
        }
        self.publish_sizes();
    }

    fn publish_sizes(&self) {
        let info = &self.ctx.conn.info;
        info.buffers.query_bytes.store(self.input.len(), Relaxed);
        let messages = self.ctx.session.subscriber.as_ref().map_or(0, |subscriber| subscriber.bytes());
        info.buffers.message_bytes.store(messages, Relaxed);
        let queue = self.ctx.session.subscriber.as_ref().map_or(0, |subscriber| subscriber.queue_memory());
        info.buffers.message_queue_bytes.store(queue, Relaxed);
        let queued = self.ctx.session.transaction.as_ref().map_or(0, |transaction| transaction.bytes);
        info.buffers.transaction_bytes.store(queued, Relaxed);
        info.buffers.watched.store(self.ctx.session.watched.len(), Relaxed);
        info.buffers.is_stalled.store(self.has_backlog && self.is_stalled(), Relaxed);
        self.ctx.conn.publish_sizes(&self.ctx.conn.output.borrow());
    }

    fn update_waker(&self, cx: &Context<'_>) {
        let conn = &self.ctx.conn;
        let mut waker = conn.waker.borrow_mut();
        if !waker.will_wake(cx.waker()) {
            waker.clone_from(cx.waker());
            conn.info.set_waker(cx.waker());
        }
    }

    /// Tells a TLS client that the stream ends here. It does not wait for a socket that is full.
    fn send_close_notify(&self) {
        let Some(io) = &mut *self.ctx.conn.io.borrow_mut() else { return };
        // The task may have used up its Tokio budget, and is not polled again.
        let shutdown = tokio::task::unconstrained(poll_fn(|cx| Pin::new(&mut *io).poll_shutdown(cx)));
        let _ = pin!(shutdown).poll(&mut Context::from_waker(Waker::noop()));
    }

    /// Ends the client's session, and returns its socket.
    fn close(&mut self) -> Option<BoxIo> {
        self.ctx.leave_outdated_masters();
        self.ctx.stop_tracking();
        self.ctx.unsubscribe_all();
        self.ctx.conn.mark_disconnected();
        self.ctx.stop_monitoring();
        let conn = &self.ctx.conn;
        conn.output.borrow_mut().close();
        conn.publish_sizes(&conn.output.borrow());
        self.input = Input::default();
        self.long_request.end();
        conn.io.take()
    }
}
