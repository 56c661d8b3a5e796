//! The task of a connection: reads and decodes requests, executes them, writes replies, and decides when to
//! close.

use std::{
    future::{Future, poll_fn},
    io,
    pin::{Pin, pin},
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use daemon::env::BoxIo;
use resp::{Decoded, Decoder, Reply};
use smallvec::SmallVec;
use tokio::{
    io::{AsyncRead, ReadBuf},
    task::yield_now,
    time::{Sleep, sleep},
};

use super::{Connection, Session, input::Input, turn::Turn};
use crate::{
    backend_api::ReplyTarget,
    clients::{ClientInfo, Subscriber},
    command::{ARGS_INLINE, Front, Verdict},
    local,
    settings::Number,
    worker::{Worker, shared::Counters},
};

/// The approximate maximum number of bytes read ahead from a client that is blocked in a command.
const INPUT_BYTES_AHEAD: usize = 1024 * 1024;
/// The approximate number of reply bytes produced before they are written and the output limit is checked.
const REPLY_BYTES_AHEAD: usize = 256 * 1024;
/// The approximate number of bytes of push messages moved to the output buffer at a time.
const MESSAGES_BYTES_READY: usize = 64 * 1024;
/// The size in bytes above which an idle connection frees its decoder's memory.
const DECODER_BYTES_KEPT: usize = 2 * 1024;

/// Serves a client until it disconnects or is closed.
pub async fn serve(worker: Rc<Worker>, info: Arc<ClientInfo>, io: BoxIo) {
    let access = worker.let_in(&info);
    let authenticated = !access.needs_login();
    let session = Session::new(info.side, access);
    let mut driver = Driver {
        front: Front::new(Connection::new(worker, info, io), session),
        decoder: Decoder::new(0, authenticated),
        input: Input::default(),
        turn: Turn::default(),
        stalled: false,
        pause: None,
        eof: false,
    };
    poll_fn(|cx| driver.poll(cx)).await;
    driver.close();
}

struct Driver {
    front: Front,
    decoder: Decoder,
    /// The unprocessed input, which always starts at the beginning of a request.
    input: Input,
    /// The work done since the task was last woken.
    turn: Turn,
    /// True if processing stopped early, so that `input` may still contain complete requests.
    stalled: bool,
    /// The timer for the end of CLIENT PAUSE, while a command is held back.
    pause: Option<Pin<Box<Sleep>>>,
    /// True once the client has closed its side of the socket.
    eof: bool,
}

/// The signal that the connection must be closed.
struct Closed;

impl Driver {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.keep_waker(cx);
        self.turn = Turn::default();
        match self.run(cx) {
            Ok(()) => Poll::Pending,
            Err(Closed) => Poll::Ready(()),
        }
    }

    /// Reads, executes and writes until the task has to wait or its turn is over.
    fn run(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        loop {
            self.front.follow_users();
            self.take_monitor_lines();
            self.begin_to_listen();
            self.finish_command();
            let more = self.take_messages();
            self.write(cx)?;
            if self.turn.is_over() {
                // Yield: the task is woken again after all other tasks have run and the sockets have been
                // polled.
                let _ = pin!(yield_now()).poll(cx);
                self.publish_figures();
                return Ok(());
            }
            if self.has_messages() {
                continue;
            }
            self.listen(cx)?;
            if self.is_waiting(cx) {
                self.front.conn.output.borrow_mut().watch(true);
                self.publish_figures();
                return Ok(());
            }
            self.front.conn.output.borrow_mut().watch(more);
            if self.stalled {
                self.process_input();
            } else if !self.read(cx)? {
                self.rest();
                return Ok(());
            }
        }
    }

    /// Writes pending output. Returns `Closed` if the connection is finished, killed, broken or over its
    /// output limit.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        let conn = &self.front.conn;
        if conn.info.is_killed() {
            return Err(Closed);
        }
        self.front.session.closing |= conn.info.is_dismissed();
        let mut output = conn.output.borrow_mut();
        let mut io = conn.io.borrow_mut();
        let io = io.as_mut().ok_or(Closed)?;
        let written = output.poll_write(io, cx);
        conn.has_written(output.take_count());
        if let Poll::Ready(Err(_)) = written {
            return Err(Closed);
        }
        let ended = (self.front.session.closing || self.eof && !self.stalled) && output.is_done();
        let limit = conn.worker.shared.settings.limit(Number::OutputBytesMax);
        if output.bytes() > limit {
            tracing::warn!(client = %conn.info.peer, limit, "closed a client whose unread replies exceed the limit");
            return Err(Closed);
        }
        if ended { Err(Closed) } else { Ok(()) }
    }

    /// Runs the continuation of an async command whose background work has finished, and queues its reply.
    fn finish_command(&mut self) {
        let Some((token, rest)) = self.front.conn.take_rest() else { return };
        let reply = rest(&mut self.front);
        let mut bytes = Vec::new();
        resp::encode(&reply, self.front.session.protocol, &mut bytes);
        self.front.conn.reply(token, Ok(bytes.into()));
    }

    /// Reads ahead from a blocked client in order to notice a disconnect. Stops at [`INPUT_BYTES_AHEAD`];
    /// beyond that, a disconnect goes unnoticed.
    fn listen(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        if !self.front.conn.info.is_blocked() || self.eof {
            return Ok(());
        }
        let worker = self.front.conn.worker.clone();
        let mut scratch = worker.take_scratch();
        let mut result = Ok(());
        while result.is_ok() && self.input.len() < INPUT_BYTES_AHEAD {
            match self.poll_read(&mut scratch, cx) {
                Poll::Pending => break,
                Poll::Ready(Err(_) | Ok(0)) => result = Err(Closed),
                Poll::Ready(Ok(count)) => {
                    self.input.push(&scratch[..count]);
                    self.stalled = true;
                }
            }
        }
        worker.put_scratch(scratch);
        result
    }

    /// Returns true if no command may be executed now. The task is woken when that changes.
    fn is_waiting(&mut self, cx: &mut Context<'_>) -> bool {
        let conn = &self.front.conn;
        if self.front.session.closing || self.eof && !self.stalled || conn.barrier.get() || self.is_full() {
            return true;
        }
        if let Some(pause) = &mut self.pause {
            // Retry the command if the pause has expired, was ended, or the script's `no-writes` flag has
            // arrived.
            let is_over = pause.as_mut().poll(cx).is_ready();
            let shared = &conn.worker.shared;
            let holds = || shared.pause.holds(|| true, || shared.now_ms()).is_some();
            if !is_over && conn.promise.get().is_none() && holds() {
                return true;
            }
            self.pause = None;
            // Time spent paused does not count as idle time.
            conn.info.active_ms.store(shared.now_ms(), Relaxed);
            conn.info.set_paused(false);
        }
        conn.worker.wait_for_relief(conn.waits(), cx)
    }

    fn is_full(&self) -> bool {
        let conn = &self.front.conn;
        conn.output.borrow().waiting() >= conn.worker.shared.settings.pipeline_depth
            || conn.behind.borrow().is_full()
    }

    /// Reads from the socket once and executes the requests received. Returns false if there was nothing to
    /// read.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, Closed> {
        let worker = self.front.conn.worker.clone();
        let mut scratch = worker.take_scratch();
        let result = match self.poll_read(&mut scratch, cx) {
            Poll::Pending => Ok(false),
            Poll::Ready(Err(_)) => Err(Closed),
            Poll::Ready(Ok(0)) => {
                self.eof = true;
                Ok(true)
            }
            Poll::Ready(Ok(count)) => self.take(&scratch[..count]),
        };
        worker.put_scratch(scratch);
        result
    }

    fn poll_read(&self, scratch: &mut [u8], cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let conn = &self.front.conn;
        let mut io = conn.io.borrow_mut();
        let Some(io) = io.as_mut() else { return Poll::Ready(Ok(0)) };
        let mut buf = ReadBuf::new(scratch);
        let read = Pin::new(io).poll_read(cx, &mut buf);
        let count = buf.filled().len();
        Counters::add(&conn.worker.counters().input_bytes, count as u64);
        read.map_ok(|()| count)
    }

    fn take(&mut self, received: &[u8]) -> Result<bool, Closed> {
        if self.input.is_empty() {
            let consumed = self.process(received);
            self.input.push(&received[consumed..]);
        } else {
            self.input.push(received);
            self.process_input();
        }
        let limit = self.front.conn.worker.shared.settings.limit(Number::QueryBytesMax);
        if self.input.len() > limit {
            tracing::warn!(client = %self.front.conn.info.peer, limit, "closed a client over the query buffer limit");
            return Err(Closed);
        }
        Ok(true)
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
        self.front.conn.worker.backend.catch_up();
        // Refresh the users again: a change may have been acknowledged after the last refresh and before the
        // client sent these requests.
        self.front.follow_users();
        // The first topology brings the users, and may have killed this client for lacking a password.
        if self.front.conn.info.is_killed() {
            return 0;
        }
        let shared = &self.front.conn.worker.shared.clone();
        let started_us = shared.now_us();
        self.decoder.set_bulk_bytes_max(shared.settings.limit(Number::BulkBytesMax));
        self.front.conn.info.active_ms.store(started_us / 1000, Relaxed);
        let mut at = 0;
        let mut count = 0;
        let reply_bytes_max = self.front.conn.output.borrow().bytes() + REPLY_BYTES_AHEAD;
        self.stalled = true;
        while self.takes_more(reply_bytes_max) {
            self.decoder.set_authenticated(!self.front.session.access.needs_login());
            match self.decoder.decode(&buf[at..]) {
                Ok(Decoded::Incomplete { .. }) => {
                    self.stalled = false;
                    break;
                }
                Ok(Decoded::Request { consumed }) => {
                    if let Verdict::Paused { until_ms } = self.execute(&buf[at..], started_us) {
                        self.pause_until(until_ms);
                        break;
                    }
                    count += u64::from(!self.decoder.is_empty());
                    self.turn.took_one(|| shared.now_us());
                    at += consumed;
                }
                Err(error) => {
                    Counters::add(&self.front.conn.worker.counters().protocol_errors, 1);
                    tracing::debug!(client = %self.front.conn.info.peer, %error, "protocol error");
                    self.front.refuse(&Reply::error(error.to_string()));
                    at = buf.len();
                }
            }
        }
        Counters::add(&self.front.conn.worker.counters().commands, count);
        self.front.publish_last();
        at
    }

    /// Returns true if another command may be executed without writing or yielding first.
    fn takes_more(&self, reply_bytes_max: usize) -> bool {
        let conn = &self.front.conn;
        let may_go_on = !self.front.session.closing && !conn.barrier.get() && !self.turn.is_over();
        may_go_on && !self.is_full() && conn.output.borrow().bytes() < reply_bytes_max
    }

    /// Executes the request that the decoder found at the front of `buf`.
    fn execute(&mut self, buf: &[u8], started_us: u64) -> Verdict {
        let argv: SmallVec<[&[u8]; ARGS_INLINE]> = self.decoder.args(buf).collect();
        if argv.is_empty() { Verdict::Done } else { self.front.execute(&argv, started_us) }
    }

    fn pause_until(&mut self, until_ms: u64) {
        let left = until_ms.saturating_sub(self.front.conn.worker.shared.now_ms());
        self.pause = Some(Box::pin(sleep(Duration::from_millis(left))));
        self.front.conn.info.set_paused(true);
    }

    /// Moves queued MONITOR lines to the output.
    fn take_monitor_lines(&mut self) {
        if let Some(monitor) = &self.front.session.monitor {
            let lines = monitor.take();
            if !lines.is_empty() {
                let mut output = self.front.conn.output.borrow_mut();
                let place = output.place();
                output.push_message(place, &lines);
            }
        }
    }

    /// Creates the client's subscriber when the first message is queued for it by another client, as with
    /// tracking REDIRECT.
    fn begin_to_listen(&mut self) {
        let info = &self.front.conn.info;
        if self.front.session.subscriber.is_none() && info.has_feed() {
            self.front.session.subscriber = Some(Subscriber::new(info.clone()));
        }
    }

    /// Moves queued Pub/Sub and invalidation messages to the output while it has room; the rest stay in the
    /// subscriber's queue, which enforces the limits. Returns true if any remain.
    fn take_messages(&self) -> bool {
        let Some(subscriber) = &self.front.session.subscriber else { return false };
        let mut output = self.front.conn.output.borrow_mut();
        if self.front.conn.info.is_blocked() {
            output.overtake_last();
        }
        if output.bytes() < MESSAGES_BYTES_READY {
            let place = output.place();
            subscriber.take(MESSAGES_BYTES_READY, |message| output.push_message(place, message));
        }
        !subscriber.is_empty()
    }

    /// Returns true if push messages are queued and the output has room for them.
    fn has_messages(&self) -> bool {
        let Some(subscriber) = &self.front.session.subscriber else { return false };
        self.front.conn.output.borrow().bytes() < MESSAGES_BYTES_READY && !subscriber.is_empty()
    }

    /// Frees the buffers that an idle connection does not need.
    fn rest(&mut self) {
        if self.input.is_empty() {
            self.input = Input::default();
        }
        if self.decoder.memory() > DECODER_BYTES_KEPT {
            self.decoder.release();
        }
        self.publish_figures();
    }

    fn publish_figures(&self) {
        let info = &self.front.conn.info;
        info.query_bytes.store(self.input.len(), Relaxed);
        let messages = self.front.session.subscriber.as_ref().map_or(0, |subscriber| subscriber.bytes());
        info.message_bytes.store(messages, Relaxed);
        self.front.conn.publish_figures(&self.front.conn.output.borrow());
    }

    fn keep_waker(&self, cx: &Context<'_>) {
        let conn = &self.front.conn;
        let mut waker = conn.waker.borrow_mut();
        if !waker.will_wake(cx.waker()) {
            waker.clone_from(cx.waker());
            conn.info.set_waker(cx.waker());
        }
    }

    fn close(&mut self) {
        local::leave_tracking(&mut self.front);
        local::leave_pubsub(&mut self.front);
        let conn = &self.front.conn;
        conn.leave();
        if let Some(monitor) = self.front.session.monitor.take() {
            conn.worker.shared.monitors.leave(&monitor);
        }
        conn.output.borrow_mut().close();
        *conn.io.borrow_mut() = None;
    }
}
