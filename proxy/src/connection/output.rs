//! The reply queue and output buffer of a connection. Replies arrive in any order and leave in command order;
//! push messages are interleaved with them.
//!
//! Invariants:
//!
//! - `slots` is empty or starts with a reply that has not arrived, so everything that may be written is in
//!   `buffer`. `slots[i]` belongs to token `first + i`.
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
use commands::Spec;
use daemon::env::BoxIo;
use resp::{Protocol, Reply, encode};
use tokio::io::AsyncWrite;

use crate::stats::slowlog::Words;

/// The capacity in bytes up to which an empty output buffer stays allocated.
const BUFFER_BYTES_KEPT: usize = 4 * 1024;
/// The capacity in entries up to which an empty reply queue stays allocated.
const SLOTS_KEPT: usize = 64;

/// One command's place in the reply queue.
#[derive(Debug)]
struct Slot {
    reply: Option<Bytes>,
    /// True if CLIENT REPLY suppresses this reply.
    silent: bool,
    /// True if push messages must not overtake this reply.
    holds: bool,
    /// The command that waits for this reply; `None` once it has its reply.
    call: Option<Call>,
    /// The command's arguments, kept in case it enters the slow log.
    words: Option<Words>,
}

/// A command being executed, with the data that statistics and the slow log need.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub spec: &'static Spec,
    /// The time at which the command was read, in microseconds since the process started.
    pub started_us: u64,
    /// True if the client wrote the command name in upper case.
    pub in_capitals: bool,
}

/// A command whose reply has arrived, with its arguments if they were kept for the slow log.
pub struct Completed {
    pub call: Call,
    pub words: Option<Words>,
}

/// The ordered reply queue of a connection and the bytes that are ready to be written.
#[derive(Debug, Default)]
pub struct Output {
    slots: VecDeque<Slot>,
    /// The token of `slots[0]`.
    first: u64,
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that have been written to the socket.
    written: usize,
    /// The number of written bytes not yet added to the statistics.
    uncounted: u64,
    /// The push messages that wait, each with the token of the reply that it follows, in ascending order.
    messages: VecDeque<(u64, Vec<u8>)>,
    /// The number of bytes in `slots` and `messages`.
    held: usize,
    /// True while the socket is full and the connection's task waits for it to become writable.
    blocked: bool,
    /// True if a flush has been requested and has not happened yet.
    flush_asked: bool,
    /// True if the connection's task must be woken for every reply, even one that leaves nothing to write.
    watched: bool,
    /// True once the connection is closed; further replies are dropped.
    closed: bool,
}

impl Output {
    /// Returns the length of the reply queue: the oldest unanswered command and all commands after it.
    pub fn waiting(&self) -> usize {
        self.slots.len()
    }

    /// Returns the token of the oldest unanswered command, or the next token if there is none.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// Returns the number of reply and message bytes not yet written to the socket.
    pub fn bytes(&self) -> usize {
        self.buffer.len() - self.written + self.held
    }

    /// Returns true if no reply is pending and everything has been written.
    pub fn is_done(&self) -> bool {
        self.slots.is_empty() && self.is_written()
    }

    fn is_written(&self) -> bool {
        self.written == self.buffer.len()
    }

    /// Reserves the next place in the queue for a reply that arrives later, and returns its token.
    pub fn open(&mut self, call: Call, silent: bool) -> u64 {
        self.slots.push_back(Slot { reply: None, silent, holds: false, call: Some(call), words: None });
        self.first + self.slots.len() as u64 - 1
    }

    /// Appends an immediate reply after all pending ones.
    pub fn push(&mut self, reply: &Reply, protocol: Protocol) {
        if self.closed {
            return;
        }
        if self.slots.is_empty() {
            encode(reply, protocol, &mut self.buffer);
            return;
        }
        let mut bytes = Vec::new();
        encode(reply, protocol, &mut bytes);
        self.held += bytes.len();
        let reply = Some(bytes.into());
        self.slots.push_back(Slot { reply, silent: false, holds: false, call: None, words: None });
    }

    /// Makes push messages that arrive from now on wait for the reply of `token`.
    pub fn hold_messages(&mut self, token: u64) {
        if let Some(slot) = self.slot(token) {
            slot.holds = true;
        }
    }

    /// Lets push messages overtake the last command again, because it is blocked and has no partial reply.
    pub fn overtake_last(&mut self) {
        let Some(slot) = self.slots.back_mut().filter(|slot| slot.holds && slot.reply.is_none()) else {
            return;
        };
        slot.holds = false;
        let last = self.first + self.slots.len() as u64 - 1;
        if let Some((_, messages)) = self.messages.pop_back_if(|(token, _)| *token == last) {
            self.held -= messages.len();
            let place = self.place();
            self.push_message(place, &messages);
        }
    }

    /// Returns the token of the reply that a new push message must follow, or `None` if it can be written
    /// immediately.
    pub fn place(&self) -> Option<u64> {
        let at = self.slots.iter().rposition(|slot| slot.reply.is_some() || slot.holds)?;
        Some(self.first + at as u64)
    }

    /// Queues a push message or MONITOR line after the reply of the token `place`, or for immediate writing
    /// if that is `None`.
    pub fn push_message(&mut self, place: Option<u64>, message: &[u8]) {
        if self.closed {
            return;
        }
        let Some(token) = place else { return self.buffer.extend_from_slice(message) };
        self.held += message.len();
        match self.messages.back_mut().filter(|(last, _)| *last == token) {
            Some((_, messages)) => messages.extend_from_slice(message),
            None => self.messages.push_back((token, message.to_vec())),
        }
    }

    fn slot(&mut self, token: u64) -> Option<&mut Slot> {
        let at = usize::try_from(token.checked_sub(self.first)?).ok()?;
        self.slots.get_mut(at)
    }

    /// Stores the arguments of a pending command for the slow log.
    pub fn note(&mut self, token: u64, words: impl FnOnce(Call) -> Words) {
        if let Some(slot) = self.slot(token)
            && let Some(call) = slot.call
            // Keep the client's original arguments; the command sent to the storage node may have been
            // rewritten.
            && slot.words.is_none()
        {
            slot.words = Some(words(call));
        }
    }

    /// Stores the reply of `token` and returns its command; `None` if the token is unknown or the connection
    /// closed.
    pub fn complete(&mut self, token: u64, bytes: Bytes) -> Option<Completed> {
        let at = usize::try_from(token.checked_sub(self.first)?).ok()?;
        let slot = self.slots.get_mut(at)?;
        let completed = Completed { call: slot.call.take()?, words: slot.words.take() };
        let bytes = if slot.silent { Bytes::new() } else { bytes };
        if at > 0 {
            self.held += bytes.len();
            slot.reply = Some(bytes);
            return Some(completed);
        }
        self.buffer.extend_from_slice(&bytes);
        self.pop();
        while let Some(reply) = self.slots.front_mut().and_then(|s| s.reply.take()) {
            self.held -= reply.len();
            self.buffer.extend_from_slice(&reply);
            self.pop();
        }
        Some(completed)
    }

    /// Removes the first place after its reply was copied to the buffer, and appends the messages that follow
    /// that reply.
    fn pop(&mut self) {
        self.slots.pop_front();
        let first = self.first;
        self.first += 1;
        if let Some((_, messages)) = self.messages.pop_front_if(|(token, _)| *token == first) {
            self.held -= messages.len();
            self.buffer.extend_from_slice(&messages);
        }
        if self.slots.is_empty() && self.slots.capacity() > SLOTS_KEPT {
            self.slots = VecDeque::new();
        }
    }

    /// Sets whether the connection's task must be woken for every reply.
    pub fn watch(&mut self, watched: bool) {
        self.watched = watched;
    }

    pub fn is_watched(&self) -> bool {
        self.watched
    }

    /// Returns true if the caller should schedule a flush. Returns true only once until the next write.
    pub fn wants_flush(&mut self) -> bool {
        let something = self.watched || (!self.is_written() && !self.blocked);
        let wants = something && !self.flush_asked;
        self.flush_asked |= wants;
        wants
    }

    /// Discards all queued output and ignores any that arrives later.
    pub fn close(&mut self) {
        *self = Self { closed: true, ..Self::default() };
    }

    /// Writes until the buffer is empty, or returns `Pending` when the socket is full.
    pub fn poll_write(&mut self, io: &mut BoxIo, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.flush_asked = false;
        while !self.is_written() {
            match Pin::new(&mut *io).poll_write(cx, &self.buffer[self.written..]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(count)) => {
                    self.written += count;
                    self.uncounted += count as u64;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {
                    self.blocked = true;
                    self.compact();
                    return Poll::Pending;
                }
            }
        }
        self.blocked = false;
        self.buffer.clear();
        self.written = 0;
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the number of bytes written to the socket since the previous call.
    pub fn take_count(&mut self) -> u64 {
        std::mem::take(&mut self.uncounted)
    }

    /// Removes the written bytes from the buffer once they make up more than half of it.
    fn compact(&mut self) {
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

    fn open(output: &mut Output) -> u64 {
        output.open(call(), false)
    }

    #[test]
    fn replies_leave_in_the_order_of_commands() {
        let mut output = Output::default();
        output.push(&Reply::Int(0), Protocol::Resp2);
        let (a, b) = (open(&mut output), open(&mut output));
        output.push(&Reply::Int(3), Protocol::Resp2);
        let d = output.open(call(), true);
        let e = open(&mut output);
        for (token, text) in [(e, ":5\r\n"), (b, ":2\r\n"), (d, ":4\r\n"), (a, ":1\r\n")] {
            assert!(output.complete(token, Bytes::from_static(text.as_bytes())).is_some());
        }
        assert_eq!(output.buffer, b":0\r\n:1\r\n:2\r\n:3\r\n:5\r\n");
        assert_eq!((output.waiting(), output.held), (0, 0));
    }

    fn message(output: &mut Output, text: &str) {
        let place = output.place();
        output.push_message(place, text.as_bytes());
    }

    fn complete(output: &mut Output, token: u64, text: &'static str) {
        assert!(output.complete(token, Bytes::from_static(text.as_bytes())).is_some());
    }

    #[test]
    fn messages_come_behind_the_replies_that_were_there() {
        let mut output = Output::default();
        message(&mut output, "A");
        let [a, b, c, d] = [0; 4].map(|_| open(&mut output));
        message(&mut output, "B");
        complete(&mut output, b, "2");
        message(&mut output, "C");
        message(&mut output, "D");
        complete(&mut output, d, "4");
        message(&mut output, "E");
        assert_eq!((&output.buffer[..], output.held), (&b"AB"[..], 5));
        complete(&mut output, a, "1");
        assert_eq!(output.buffer, b"AB12CD");
        complete(&mut output, c, "3");
        assert_eq!(output.buffer, b"AB12CD34E");
        assert_eq!((output.waiting(), output.held), (0, 0));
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
        assert_eq!(output.buffer, b"1");
        complete(&mut output, b, "2");
        assert_eq!(output.buffer, b"12AB");
        message(&mut output, "C");
        assert_eq!(output.buffer, b"12ABC");
    }

    #[test]
    fn a_command_that_waits_lets_messages_pass() {
        let mut output = Output::default();
        let [a, b] = [0; 2].map(|_| open(&mut output));
        output.hold_messages(a);
        output.hold_messages(b);
        message(&mut output, "A");
        output.overtake_last();
        assert_eq!(output.buffer, b"");
        complete(&mut output, a, "1");
        assert_eq!(output.buffer, b"1A");
        let c = open(&mut output);
        output.hold_messages(c);
        message(&mut output, "B");
        output.overtake_last();
        assert_eq!((&output.buffer[..], output.held), (&b"1AB"[..], 0));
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
    fn nothing_is_kept_for_a_closed_connection() {
        let mut output = Output::default();
        let token = open(&mut output);
        output.close();
        assert!(output.complete(token, Bytes::from_static(b"+OK\r\n")).is_none());
        output.push(&Reply::OK, Protocol::Resp2);
        assert_eq!(output.bytes(), 0);
    }
}
