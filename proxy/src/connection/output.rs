//! The reply queue and output buffer of a connection. Replies arrive in any order and leave in command order;
//! push messages are interleaved with them.
//!
//! Invariants:
//!
//! - `queue` is empty or starts with a reply that has not arrived, so everything that may be written is in
//!   `pieces` and `buffer`. `queue[i]` belongs to token `first + i`.
//! - A message is written after every reply that arrived before it, so a client never reads an invalidation
//!   and then the old value. It overtakes commands without a reply (one may block forever), except those that
//!   hold messages because part of their reply may have arrived.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use daemon::env::BoxIo;
use resp::{Protocol, Reply, encode};
use tokio::io::AsyncWrite;

use super::{
    pieces::{Piece, Pieces},
    window::Window,
};
use crate::{
    clients::Frame,
    gates::Pass,
    stats::{hot_keys::Sample, slowlog::SavedArgs},
    worker::Call,
};

/// The capacity in bytes up to which an empty output buffer stays allocated.
const BUFFER_BYTES_KEPT: usize = 4 * 1024;
/// The size in bytes from which on a reply is written from the buffer in which it has arrived.
const SHARED_BYTES_MIN: usize = 64 * 1024;
/// The capacity in entries up to which an empty reply queue stays allocated.
const ENTRIES_KEPT: usize = 64;

/// One command's place in the reply queue.
#[derive(Debug)]
enum Entry {
    /// The reply has not arrived yet.
    Pending(PendingReply),
    /// The reply has arrived, and waits for those of earlier commands.
    Ready(Bytes),
}

#[derive(Debug)]
struct PendingReply {
    call: Call,
    /// The command's arguments, kept in case it enters the slow log.
    args: Option<SavedArgs>,
    sample: Option<Box<Sample>>,
    pass: Option<Pass>,
    /// True if CLIENT REPLY suppresses this reply.
    silent: bool,
    /// True if push messages must not overtake this reply.
    holds_messages: bool,
}

/// The state of the socket that the output is written to.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Socket {
    #[default]
    Writable,
    /// The socket accepts no more bytes; the connection's task waits until it does. A TLS stream may hold the
    /// last bytes itself, so the output buffer can be empty.
    Full,
    /// The connection is closed, and all further output is dropped.
    Closed,
}

/// A command whose reply has arrived, with its arguments if they were kept for the slow log.
pub struct Completed {
    pub call: Call,
    pub args: Option<SavedArgs>,
    /// The keys of the command, while HOTKEYS tracks them.
    pub sample: Option<Box<Sample>>,
    pub pass: Option<Pass>,
}

/// The ordered reply queue of a connection and the bytes that are ready to be written.
#[derive(Debug, Default)]
pub struct Output {
    queue: VecDeque<Entry>,
    /// The token of `queue[0]`.
    first: u64,
    /// The pieces that are written before `buffer`.
    pieces: Pieces,
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that have been written to the socket.
    written: usize,
    /// The number of written bytes not yet added to the statistics.
    uncounted: u64,
    /// The push messages that wait, each with the token of the reply that it follows, in ascending order.
    messages: VecDeque<(u64, Frame)>,
    /// The number of bytes in `queue`.
    held: usize,
    /// The number of bytes in `messages`.
    held_messages: usize,
    socket: Socket,
    window: Window,
    /// True if a flush has been requested and has not happened yet.
    flush_requested: bool,
    /// True if the connection's task must be woken for every reply, even one that leaves nothing to write.
    wakes_on_reply: bool,
}

impl Output {
    /// Returns the length of the reply queue: the oldest unanswered command and all commands after it.
    pub fn queue_len(&self) -> usize {
        self.queue.len()
    }

    /// Returns true if the replies that are under way may take enough memory already.
    pub fn is_window_full(&self, is_tight: bool, is_crowded: impl FnOnce() -> bool) -> bool {
        self.window.is_full(self.queue.len(), is_tight, is_crowded)
    }

    /// Returns true if the socket took no more bytes at the last write.
    pub fn is_socket_full(&self) -> bool {
        self.socket == Socket::Full
    }

    /// Returns the token of the oldest unanswered command, or the next token if there is none.
    pub fn first_token(&self) -> u64 {
        self.first
    }

    /// Returns the time at which the oldest unanswered command was read, in microseconds since the process started.
    pub fn oldest_started_us(&self) -> Option<u64> {
        let Entry::Pending(oldest) = self.queue.front()? else { return None };
        Some(oldest.call.started_us)
    }

    /// Returns the number of reply and message bytes not yet written to the socket.
    pub fn bytes(&self) -> usize {
        self.pieces.unwritten_bytes() + self.buffer.len() - self.written + self.held + self.held_messages
    }

    /// Returns the number of bytes in frames, which other clients may hold too.
    pub fn frame_bytes(&self) -> usize {
        self.pieces.shared_bytes() + self.held_messages
    }

    /// Returns the longest frame at either end of the output. A long message fills the output, and so lies at an end.
    pub fn typical_frame(&self) -> Option<&Frame> {
        let waiting = self.messages.back().map(|(_, frame)| frame);
        self.pieces.outer_frames().chain(waiting).max_by_key(|frame| frame.head().len())
    }

    /// Returns the bytes of memory that the unwritten output takes, without its frames.
    pub fn memory(&self) -> usize {
        let held = self.held + self.messages.len() * size_of::<(u64, Frame)>();
        if self.is_written() { held } else { self.pieces.memory() + self.buffer.capacity() + held }
    }

    /// Returns true if no reply is pending and everything has been written.
    pub fn is_done(&self) -> bool {
        self.queue.is_empty() && self.is_written() && self.socket != Socket::Full
    }

    fn is_written(&self) -> bool {
        self.written == self.buffer.len() && self.pieces.is_empty()
    }

    /// Reserves the next place in the queue for a reply that arrives later, and returns its token.
    pub fn reserve(&mut self, call: Call, silent: bool, pass: Option<Pass>) -> u64 {
        self.queue.push_back(Entry::Pending(PendingReply {
            call,
            args: None,
            sample: None,
            pass,
            silent,
            holds_messages: false,
        }));
        self.first + self.queue.len() as u64 - 1
    }

    /// Appends an immediate reply after all pending ones.
    pub fn push(&mut self, reply: &Reply, protocol: Protocol) {
        if self.socket == Socket::Closed {
            return;
        }
        if self.queue.is_empty() {
            encode(reply, protocol, &mut self.buffer);
            return;
        }
        let mut bytes = Vec::new();
        encode(reply, protocol, &mut bytes);
        self.held += bytes.len();
        self.queue.push_back(Entry::Ready(bytes.into()));
    }

    /// Makes push messages that arrive from now on wait for the reply of `token`.
    pub fn hold_messages(&mut self, token: u64) {
        if let Some(pending) = self.pending(token) {
            pending.holds_messages = true;
        }
    }

    /// Lets push messages overtake the last command again, because it is blocked and has no partial reply.
    pub fn overtake_last(&mut self) {
        let Some(Entry::Pending(pending)) = self.queue.back_mut() else { return };
        if !std::mem::take(&mut pending.holds_messages) {
            return;
        }
        let last = self.first + self.queue.len() as u64 - 1;
        let anchor = self.message_anchor();
        let earlier = self.messages.partition_point(|(token, _)| *token < last);
        for (_, message) in self.messages.split_off(earlier) {
            self.held_messages -= message.bytes();
            self.push_message(anchor, message);
        }
    }

    /// Makes all further push messages follow the replies that are pending now, and returns their anchor.
    pub fn anchor_after_pending(&mut self) -> Option<u64> {
        if !self.queue.is_empty() {
            self.queue.push_back(Entry::Ready(Bytes::new()));
        }
        self.message_anchor()
    }

    /// Returns the token of the reply that a new push message must follow, or `None` if it can be written
    /// immediately.
    pub fn message_anchor(&self) -> Option<u64> {
        let can_be_overtaken =
            |entry: &Entry| matches!(entry, Entry::Pending(pending) if !pending.holds_messages);
        let at = self.queue.iter().rposition(|entry| !can_be_overtaken(entry))?;
        Some(self.first + at as u64)
    }

    /// Queues a push message or MONITOR line after the reply of the token `message_anchor`, or for immediate
    /// writing if that is `None`.
    pub fn push_message(&mut self, anchor: Option<u64>, message: Frame) {
        if self.socket == Socket::Closed {
            return;
        }
        let Some(token) = anchor else { return self.append_frame(message) };
        let earliest = self.messages.back().map_or(self.first, |(last, _)| *last);
        assert!(
            earliest <= token,
            "a message would follow reply {token}, but must not precede reply {earliest}"
        );
        self.held_messages += message.bytes();
        self.messages.push_back((token, message));
    }

    /// Prepares for a reply of this length that comes in parts. Returns its command, unless it is not to be written.
    pub fn expect_parts(&mut self, token: u64, length: usize) -> Option<Call> {
        self.window.record(length);
        self.hold_messages(token);
        self.pending(token).filter(|pending| !pending.silent).map(|pending| pending.call)
    }

    /// Queues a part of the first pending reply for immediate writing.
    pub fn push_part(&mut self, part: &[u8]) {
        if self.socket != Socket::Closed {
            self.buffer.extend_from_slice(part);
        }
    }

    fn append_frame(&mut self, frame: Frame) {
        let tail = frame.tail().cloned();
        self.append_piece(Piece::Shared(frame));
        if let Some(tail) = tail {
            self.append_frame(tail);
        }
    }

    /// Makes `piece` ready to be written after the present content of the buffer.
    fn append_piece(&mut self, piece: Piece) {
        if !self.buffer.is_empty() {
            let mut earlier = std::mem::take(&mut self.buffer);
            earlier.drain(..std::mem::take(&mut self.written));
            earlier.shrink_to_fit();
            self.pieces.push(Piece::Own(earlier));
        }
        self.pieces.push(piece);
    }

    fn pending(&mut self, token: u64) -> Option<&mut PendingReply> {
        let at = usize::try_from(token.checked_sub(self.first)?).ok()?;
        match self.queue.get_mut(at)? {
            Entry::Pending(pending) => Some(pending),
            Entry::Ready(_) => None,
        }
    }

    /// Stores the arguments of a pending command for the slow log.
    pub fn save_args(&mut self, token: u64, args: impl FnOnce(Call) -> SavedArgs) {
        if let Some(pending) = self.pending(token)
            // Keep the client's original arguments; the command sent to the storage node may have been
            // rewritten.
            && pending.args.is_none()
        {
            pending.args = Some(args(pending.call));
        }
    }

    /// Stores the keys of a pending command for HOTKEYS.
    pub fn save_sample(&mut self, token: u64, sample: Box<Sample>) {
        if let Some(pending) = self.pending(token) {
            pending.sample = Some(sample);
        }
    }

    /// Stores the reply of `token` and returns its command; `None` if the token is unknown or the connection
    /// closed.
    pub fn complete(&mut self, token: u64, bytes: Bytes) -> Option<Completed> {
        let pending = self.pending(token)?;
        let completed = Completed {
            call: pending.call,
            args: pending.args.take(),
            sample: pending.sample.take(),
            pass: pending.pass.take(),
        };
        let bytes = if pending.silent { Bytes::new() } else { bytes };
        self.window.record(bytes.len());
        if token > self.first {
            let is_behind_pending = matches!(self.queue.front(), Some(Entry::Pending(_)));
            assert!(is_behind_pending, "reply {token} waits for a reply that has already arrived");
            self.held += bytes.len();
            self.queue[(token - self.first) as usize] = Entry::Ready(bytes);
            return Some(completed);
        }
        self.pop(bytes);
        while let Some(Entry::Ready(reply)) = self.queue.front_mut() {
            let reply = std::mem::take(reply);
            self.held -= reply.len();
            self.pop(reply);
        }
        Some(completed)
    }

    /// Removes the first place, and makes its reply and the messages that follow it ready to be written.
    fn pop(&mut self, reply: Bytes) {
        if reply.len() >= SHARED_BYTES_MIN && self.socket == Socket::Writable {
            self.append_piece(Piece::Reply(reply));
        } else {
            self.buffer.extend_from_slice(&reply);
        }
        self.queue.pop_front();
        let first = self.first;
        self.first += 1;
        while let Some((_, message)) = self.messages.pop_front_if(|(token, _)| *token == first) {
            self.held_messages -= message.bytes();
            self.append_frame(message);
        }
        if self.queue.is_empty() {
            assert_eq!(
                self.held + self.held_messages,
                0,
                "replies or messages are held back behind no command"
            );
            if self.queue.capacity() > ENTRIES_KEPT {
                self.queue = VecDeque::new();
            }
            if self.messages.capacity() > ENTRIES_KEPT {
                self.messages = VecDeque::new();
            }
        }
    }

    /// Sets whether the connection's task must be woken for every reply.
    pub fn set_wakes_on_reply(&mut self, wakes_on_reply: bool) {
        self.wakes_on_reply = wakes_on_reply;
    }

    pub fn wakes_on_reply(&self) -> bool {
        self.wakes_on_reply
    }

    /// Returns true if the caller should schedule a flush. Returns true only once until the next write.
    pub fn wants_flush(&mut self) -> bool {
        let has_work = self.wakes_on_reply || (!self.is_written() && self.socket == Socket::Writable);
        let wants = has_work && !self.flush_requested;
        self.flush_requested |= wants;
        wants
    }

    /// Discards all queued output and ignores any that arrives later.
    pub fn close(&mut self) {
        *self = Self { socket: Socket::Closed, ..Self::default() };
    }

    /// Writes and flushes the whole buffer, or returns `Pending` when the socket is full.
    pub fn poll_write(&mut self, io: &mut BoxIo, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.flush_requested = false;
        if self.is_written() && self.socket != Socket::Full {
            return Poll::Ready(Ok(()));
        }
        while !self.is_written() {
            let unwritten = match self.pieces.first() {
                // Nothing is copied for a socket that may still be full.
                Some(first) if self.socket == Socket::Full => first.into(),
                _ => self.pieces.joined(&self.buffer[self.written..]),
            };
            match Pin::new(&mut *io).poll_write(cx, &unwritten) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(count)) => {
                    self.socket = Socket::Writable;
                    self.written += self.pieces.advance(count);
                    self.uncounted += count as u64;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {
                    self.socket = Socket::Full;
                    self.compact();
                    return Poll::Pending;
                }
            }
        }
        self.buffer.clear();
        self.written = 0;
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
        let flushed = Pin::new(io).poll_flush(cx);
        self.socket = if flushed.is_pending() { Socket::Full } else { Socket::Writable };
        flushed
    }

    /// Returns the number of bytes written to the socket since the previous call.
    pub fn take_written_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.uncounted)
    }

    /// Frees what a full socket need not keep: batches, and written bytes that make up more than half of the buffer.
    fn compact(&mut self) {
        self.pieces.release_batches();
        if self.written > BUFFER_BYTES_KEPT && self.written * 2 > self.buffer.len() {
            self.buffer.drain(..self.written);
            self.written = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call() -> Call {
        Call { spec: commands::lookup(b"get").unwrap(), started_us: 0, in_capitals: false }
    }

    fn ready(output: &Output) -> Vec<u8> {
        output.pieces.joined(&output.buffer).into_owned()
    }

    fn open(output: &mut Output) -> u64 {
        output.reserve(call(), false, None)
    }

    #[test]
    fn replies_leave_in_the_order_of_commands() {
        let mut output = Output::default();
        output.push(&Reply::Int(0), Protocol::Resp2);
        let (a, b) = (open(&mut output), open(&mut output));
        output.push(&Reply::Int(3), Protocol::Resp2);
        let d = output.reserve(call(), true, None);
        let e = open(&mut output);
        for (token, text) in [(e, ":5\r\n"), (b, ":2\r\n"), (d, ":4\r\n"), (a, ":1\r\n")] {
            assert!(output.complete(token, Bytes::from_static(text.as_bytes())).is_some());
        }
        assert_eq!(ready(&output), b":0\r\n:1\r\n:2\r\n:3\r\n:5\r\n");
        assert_eq!((output.queue_len(), output.held), (0, 0));
    }

    #[test]
    #[should_panic(expected = "must not precede")]
    fn a_message_that_would_overtake_another_fails_an_assertion() {
        let mut output = Output::default();
        let [first, second] = [(); 2].map(|()| open(&mut output));
        output.push_message(Some(second), Frame::of("earlier"));
        output.push_message(Some(first), Frame::of("later"));
    }

    fn message(output: &mut Output, text: &str) {
        let anchor = output.message_anchor();
        output.push_message(anchor, Frame::of(text));
    }

    fn complete(output: &mut Output, token: u64, text: &'static str) {
        assert!(output.complete(token, Bytes::from_static(text.as_bytes())).is_some());
    }

    #[test]
    fn messages_follow_the_replies_that_arrived_earlier() {
        let mut output = Output::default();
        message(&mut output, "A");
        let [a, b, c, d] = [0; 4].map(|_| open(&mut output));
        message(&mut output, "B");
        complete(&mut output, b, "2");
        message(&mut output, "C");
        message(&mut output, "D");
        complete(&mut output, d, "4");
        message(&mut output, "E");
        assert_eq!((&ready(&output)[..], output.held + output.held_messages), (&b"AB"[..], 5));
        complete(&mut output, a, "1");
        assert_eq!(ready(&output), b"AB12CD");
        complete(&mut output, c, "3");
        assert_eq!(ready(&output), b"AB12CD34E");
        assert_eq!((output.queue_len(), output.held), (0, 0));
    }

    #[test]
    fn messages_wait_for_each_reply_that_holds_them() {
        let mut output = Output::default();
        let [a, b, _c] = [0; 3].map(|_| open(&mut output));
        output.hold_messages(a);
        output.hold_messages(b);
        message(&mut output, "A");
        complete(&mut output, a, "1");
        message(&mut output, "B");
        assert_eq!(ready(&output), b"1");
        complete(&mut output, b, "2");
        assert_eq!(ready(&output), b"12AB");
        message(&mut output, "C");
        assert_eq!(ready(&output), b"12ABC");
    }

    #[test]
    fn a_command_that_waits_lets_messages_pass() {
        let mut output = Output::default();
        let [a, b] = [0; 2].map(|_| open(&mut output));
        output.hold_messages(a);
        output.hold_messages(b);
        message(&mut output, "A");
        output.overtake_last();
        assert_eq!(ready(&output), b"");
        complete(&mut output, a, "1");
        assert_eq!(ready(&output), b"1A");
        let c = open(&mut output);
        output.hold_messages(c);
        message(&mut output, "B");
        output.overtake_last();
        assert_eq!((&ready(&output)[..], output.held + output.held_messages), (&b"1AB"[..], 0));
    }

    #[test]
    fn a_token_is_good_for_one_reply() {
        let mut output = Output::default();
        let token = open(&mut output);
        assert!(output.complete(token, Bytes::new()).is_some());
        assert!(output.complete(token, Bytes::new()).is_none());
        assert!(output.complete(token + 1, Bytes::new()).is_none());
    }

    #[test]
    fn a_flush_is_asked_for_once() {
        let mut output = Output::default();
        assert!(!output.wants_flush());
        output.push(&Reply::OK, Protocol::Resp2);
        assert!(output.wants_flush());
        assert!(!output.wants_flush());
    }

    #[test]
    fn output_that_the_stream_holds_back_is_not_done() {
        use tokio::io::{AsyncRead as _, BufWriter, ReadBuf};
        let (mut client, socket) = tokio::io::duplex(3);
        let mut io: BoxIo = Box::new(BufWriter::new(socket));
        let cx = &mut Context::from_waker(std::task::Waker::noop());
        let mut output = Output::default();
        output.push(&Reply::OK, Protocol::Resp2);
        let mut received = [0; 5];
        let mut received = ReadBuf::new(&mut received);
        for is_done in [false, true] {
            assert_eq!((output.poll_write(&mut io, cx).is_ready(), output.is_done()), (is_done, is_done));
            assert!(Pin::new(&mut client).poll_read(cx, &mut received).is_ready());
        }
        assert_eq!(received.filled(), b"+OK\r\n");
    }

    #[test]
    fn a_long_reply_is_written_from_its_own_buffer_until_the_socket_is_full() {
        use tokio::io::{AsyncRead as _, ReadBuf};
        let (mut client, socket) = tokio::io::duplex(1000);
        let (mut io, mut output): (BoxIo, _) = (Box::new(socket), Output::default());
        let long = Bytes::from_iter((0..SHARED_BYTES_MIN).map(|at| at as u8));
        let replies = [Bytes::from("before"), long.clone(), Bytes::from("after")];
        let expected = replies.concat();
        for reply in replies {
            let token = open(&mut output);
            output.complete(token, reply);
        }
        assert_eq!((output.bytes(), long.is_unique()), (expected.len(), false));

        let cx = &mut Context::from_waker(std::task::Waker::noop());
        let mut received = vec![0; expected.len()];
        let mut received = ReadBuf::new(&mut received);
        while received.remaining() > 0 {
            _ = output.poll_write(&mut io, cx);
            assert!(long.is_unique(), "a slow client keeps a whole batch in memory");
            assert!(Pin::new(&mut client).poll_read(cx, &mut received).is_ready());
        }
        assert!(received.filled() == expected && output.is_done());
    }

    #[test]
    fn frames_and_replies_keep_their_order_through_partial_writes() {
        use tokio::io::{AsyncRead as _, ReadBuf};
        let (mut client, socket) = tokio::io::duplex(997);
        let mut io: BoxIo = Box::new(socket);
        let cx = &mut Context::from_waker(std::task::Waker::noop());
        let mut output = Output::default();
        let mut expected = Vec::new();
        let mut received = vec![0; 1 << 20];
        let mut received = ReadBuf::new(&mut received);
        let mut lengths = [1, 600, 0, 3, 400, 70_000, 5, 2000].into_iter();
        while lengths.len() > 0 || !output.is_done() {
            if let Some(length) = lengths.next() {
                let tail = Frame::of(&"m".repeat(length));
                let frame = crate::clients::HeldBytes::default().frame_before(b"head".to_vec(), Some(tail));
                expected.extend([frame.to_vec(), vec![b'r'; length]].concat());
                output.push_message(None, frame);
                let token = open(&mut output);
                output.complete(token, vec![b'r'; length].into());
            }
            _ = output.poll_write(&mut io, cx);
            _ = Pin::new(&mut client).poll_read(cx, &mut received);
            assert_eq!(output.bytes(), expected.len() - received.filled().len());
        }
        assert!(received.filled() == expected);
        assert_eq!((output.memory(), output.frame_bytes()), (0, 0));
    }

    #[test]
    fn nothing_is_kept_for_a_closed_connection() {
        let mut output = Output::default();
        let token = open(&mut output);
        output.close();
        assert!(output.complete(token, Bytes::from_static(b"+OK\r\n")).is_none());
        output.push(&Reply::OK, Protocol::Resp2);
        assert_eq!(output.bytes(), 0);
    }
}
