//! Decodes client requests in place in the connection's read buffer.
//!
//! The decoder stores arguments as ranges of that buffer instead of copying them; only the unescaped
//! arguments of inline commands go into its scratch buffer. It remembers its position, so a request that
//! arrives in many pieces is scanned once.
//!
//! Call [`Decoder::decode`] with a `buf` that starts at the first byte of the current request. On
//! [`Decoded::Incomplete`], call it again after appending more bytes. On [`Decoded::Request`], read
//! [`Decoder::args`] and continue with `buf[consumed..]`. After an error, close the connection.
//!
//! Limits and error texts follow Redis 7.2, including two quirks: a NUL byte stops the
//! search for a line end, and the two bytes after an argument are not checked to be CRLF.

use crate::{
    inline::{self, Unbalanced},
    number::parse_i64,
};

/// The maximum length of a line: an inline command, or the header of a multibulk request or of an argument.
pub const LINE_BYTES_MAX: usize = 64 * 1024;
/// The default maximum length of an argument (`proto-max-bulk-len`).
pub const BULK_BYTES_MAX: usize = 512 << 20;
/// The maximum size of a read buffer, because the decoder stores 32-bit offsets.
pub const BUFFER_BYTES_MAX: usize = u32::MAX as usize;
/// The maximum number of arguments before authentication; the next constant limits their length.
const UNAUTHENTICATED_ARGS_MAX: i64 = 10;
const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16384;
/// The number of argument ranges for which the decoder keeps memory between requests.
const ARGS_KEPT: usize = 1024;
const SCRATCH_BYTES_KEPT: usize = 4096;

/// A violation of RESP in a client's request. Its `Display` output is the error text for the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error("ERR Protocol error: too big inline request")]
    InlineTooBig,
    #[error("ERR Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    #[error("ERR Protocol error: too big mbulk count string")]
    CountTooLong,
    #[error("ERR Protocol error: invalid multibulk length")]
    InvalidCount,
    #[error("ERR Protocol error: unauthenticated multibulk length")]
    UnauthenticatedCount,
    #[error("ERR Protocol error: too big bulk count string")]
    LengthTooLong,
    #[error("ERR Protocol error: expected '$', got '{}'", printable(*.0))]
    ExpectedDollar(u8),
    #[error("ERR Protocol error: invalid bulk length")]
    InvalidLength,
    #[error("ERR Protocol error: unauthenticated bulk length")]
    UnauthenticatedLength,
    #[error("ERR Protocol error: request too big")]
    RequestTooBig,
}

/// Converts a byte for an error text, replacing CR and LF with a space because an error reply is one line.
fn printable(byte: u8) -> char {
    if byte == b'\r' || byte == b'\n' { ' ' } else { char::from(byte) }
}

/// The result of one call of [`Decoder::decode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decoded {
    /// The request needs at least `need_hint` more bytes. The client declares that number, so never allocate
    /// it at once.
    Incomplete { need_hint: usize },
    /// The first `consumed` bytes form a complete request. A request without arguments (`*0` or a blank line)
    /// gets no reply.
    Request { consumed: usize },
}

#[derive(Debug, Clone, Copy, Default)]
struct Range {
    start: u32,
    len: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// No part of the request has been decoded yet.
    Start,
    /// The `$len` header of an argument comes next, and `left` arguments remain.
    Head { left: u32 },
    /// The `len` bytes of an argument come next, at offset `pos`, and `left` arguments remain.
    Body { left: u32, len: u32 },
    /// A complete multibulk request was returned; its arguments are ranges of the read buffer.
    Complete,
    /// A complete inline command was returned; its arguments are ranges of the scratch buffer.
    CompleteInline,
}

/// Decodes the requests of one connection.
#[derive(Debug)]
pub struct Decoder {
    state: State,
    /// The offset from the start of the request at which decoding resumes.
    pos: usize,
    /// The offset up to which the current line has been searched for its end.
    scanned: usize,
    args: Vec<Range>,
    /// The unescaped arguments of an inline command.
    scratch: Vec<u8>,
    authenticated: bool,
    bulk_bytes_max: usize,
}

impl Default for Decoder {
    fn default() -> Self {
        Self::new(BULK_BYTES_MAX, true)
    }
}

impl Decoder {
    /// Creates a decoder. Unless `authenticated` is true, it accepts only a few short arguments per request.
    pub fn new(bulk_bytes_max: usize, authenticated: bool) -> Self {
        Self {
            state: State::Start,
            pos: 0,
            scanned: 0,
            args: Vec::new(),
            scratch: Vec::new(),
            authenticated,
            bulk_bytes_max: bulk_bytes_max.min(BUFFER_BYTES_MAX),
        }
    }

    pub fn set_authenticated(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
    }

    pub fn set_bulk_bytes_max(&mut self, bytes: usize) {
        self.bulk_bytes_max = bytes.min(BUFFER_BYTES_MAX);
    }

    /// Returns the bytes of heap memory that the decoder holds.
    pub fn memory(&self) -> usize {
        self.args.capacity() * size_of::<Range>() + self.scratch.capacity()
    }

    /// Frees the decoder's reusable buffers; does nothing while a request is partly decoded.
    pub fn release(&mut self) {
        if self.is_complete() || (self.state == State::Start && self.pos == 0) {
            self.restart();
            self.args = Vec::new();
            self.scratch = Vec::new();
        }
    }

    /// Decodes the request at the front of `buf`, resuming where the previous call stopped if the request was
    /// incomplete.
    pub fn decode(&mut self, buf: &[u8]) -> Result<Decoded, ProtocolError> {
        if self.is_complete() {
            self.restart();
        }
        match self.state {
            State::Start => match buf.first() {
                None => Ok(Decoded::Incomplete { need_hint: 1 }),
                Some(b'*') => self.decode_count(buf),
                Some(_) => self.decode_inline(buf),
            },
            _ => self.decode_arguments(buf),
        }
    }

    /// Returns the number of arguments of the decoded request, including the command's name.
    pub fn len(&self) -> usize {
        self.args.len()
    }

    pub fn is_empty(&self) -> bool {
        self.args.is_empty()
    }

    /// Returns the arguments of the decoded request; `buf` must be the buffer given to [`Decoder::decode`].
    pub fn args<'a>(&'a self, buf: &'a [u8]) -> Args<'a> {
        let buf = if self.state == State::CompleteInline { self.scratch.as_slice() } else { buf };
        Args { buf, ranges: self.args.iter() }
    }

    fn restart(&mut self) {
        self.state = State::Start;
        self.pos = 0;
        self.scanned = 0;
        self.args.clear();
        self.scratch.clear();
        if self.args.capacity() > ARGS_KEPT {
            self.args.shrink_to(ARGS_KEPT);
        }
        if self.scratch.capacity() > SCRATCH_BYTES_KEPT {
            self.scratch.shrink_to(SCRATCH_BYTES_KEPT);
        }
    }

    fn is_complete(&self) -> bool {
        matches!(self.state, State::Complete | State::CompleteInline)
    }

    fn decode_inline(&mut self, buf: &[u8]) -> Result<Decoded, ProtocolError> {
        let newline = match self.find(buf, b'\n') {
            Some(newline) if newline <= LINE_BYTES_MAX => newline,
            None if buf.len() <= LINE_BYTES_MAX => return Ok(Decoded::Incomplete { need_hint: 1 }),
            _ => return Err(ProtocolError::InlineTooBig),
        };
        let line = &buf[..newline];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let mut ends = Vec::new();
        inline::split(line, &mut self.scratch, &mut ends)
            .map_err(|Unbalanced| ProtocolError::UnbalancedQuotes)?;
        let mut start = 0;
        for end in ends {
            self.args.push(Range { start, len: end - start });
            start = end;
        }
        self.state = State::CompleteInline;
        Ok(Decoded::Request { consumed: newline + 1 })
    }

    fn decode_count(&mut self, buf: &[u8]) -> Result<Decoded, ProtocolError> {
        let Some(end) = self.find_line(buf, ProtocolError::CountTooLong)? else {
            return Ok(Decoded::Incomplete { need_hint: 1 });
        };
        let count = parse_i64(&buf[1..end])
            .filter(|&n| n <= i64::from(i32::MAX))
            .ok_or(ProtocolError::InvalidCount)?;
        if count > UNAUTHENTICATED_ARGS_MAX && !self.authenticated {
            return Err(ProtocolError::UnauthenticatedCount);
        }
        self.advance(end + 2);
        self.state = if count <= 0 { State::Complete } else { State::Head { left: count as u32 } };
        self.decode_arguments(buf)
    }

    fn decode_arguments(&mut self, buf: &[u8]) -> Result<Decoded, ProtocolError> {
        loop {
            match self.state {
                State::Complete => return Ok(Decoded::Request { consumed: self.pos }),
                State::Start | State::CompleteInline => {
                    unreachable!("only a multibulk request has arguments to decode")
                }
                State::Head { left } => {
                    let Some(len) = self.decode_head(buf)? else {
                        return Ok(Decoded::Incomplete { need_hint: 1 });
                    };
                    self.state = State::Body { left, len };
                }
                State::Body { left, len } => {
                    let end = self.pos + len as usize + 2;
                    if buf.len() < end {
                        return Ok(Decoded::Incomplete { need_hint: end - buf.len() });
                    }
                    if end > BUFFER_BYTES_MAX {
                        return Err(ProtocolError::RequestTooBig);
                    }
                    self.args.push(Range { start: self.pos as u32, len });
                    self.advance(end);
                    self.state = if left == 1 { State::Complete } else { State::Head { left: left - 1 } };
                }
            }
        }
    }

    /// Decodes the `$len` header of an argument at `pos` and returns the length, or `None` if the header is
    /// incomplete.
    fn decode_head(&mut self, buf: &[u8]) -> Result<Option<u32>, ProtocolError> {
        if let Some(len) = self.decode_short_head(buf) {
            return Ok(Some(len));
        }
        let Some(end) = self.find_line(buf, ProtocolError::LengthTooLong)? else { return Ok(None) };
        if buf[self.pos] != b'$' {
            return Err(ProtocolError::ExpectedDollar(buf[self.pos]));
        }
        let len = parse_i64(&buf[self.pos + 1..end])
            .and_then(|len| usize::try_from(len).ok())
            .filter(|&len| len <= self.bulk_bytes_max)
            .ok_or(ProtocolError::InvalidLength)?;
        if len > UNAUTHENTICATED_BULK_BYTES_MAX && !self.authenticated {
            return Err(ProtocolError::UnauthenticatedLength);
        }
        self.advance(end + 2);
        Ok(Some(len as u32))
    }

    /// Decodes an argument header on the fast path: a complete header whose length has one or two digits.
    #[inline]
    fn decode_short_head(&mut self, buf: &[u8]) -> Option<u32> {
        let head = buf.get(self.pos..self.pos + 5)?;
        let (len, size) = match *head {
            [b'$', ones @ b'0'..=b'9', b'\r', _, _] => (u32::from(ones - b'0'), 4),
            [b'$', tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', _] => {
                (u32::from(tens - b'0') * 10 + u32::from(ones - b'0'), 5)
            }
            _ => return None,
        };
        self.advance(self.pos + size);
        Some(len)
    }

    /// Returns the offset of the CR that ends the line starting at `pos`, or `None` if the line is
    /// incomplete.
    fn find_line(&mut self, buf: &[u8], too_long: ProtocolError) -> Result<Option<usize>, ProtocolError> {
        match self.find(buf, b'\r') {
            Some(end) if end - self.pos > LINE_BYTES_MAX => Err(too_long),
            Some(end) => Ok((end + 2 <= buf.len()).then_some(end)),
            None if buf.len() - self.pos > LINE_BYTES_MAX => Err(too_long),
            None => Ok(None),
        }
    }

    /// Returns the offset of the first `needle` at or after `scanned`, or `None` if there is none or a NUL
    /// byte comes first.
    fn find(&mut self, buf: &[u8], needle: u8) -> Option<usize> {
        let found = memchr::memchr2(needle, 0, &buf[self.scanned..]).map(|at| self.scanned + at);
        self.scanned = found.unwrap_or(buf.len());
        found.filter(|&at| buf[at] == needle)
    }

    fn advance(&mut self, pos: usize) {
        self.pos = pos;
        self.scanned = pos;
    }
}

/// An iterator over the arguments of one decoded request.
#[derive(Debug, Clone)]
pub struct Args<'a> {
    buf: &'a [u8],
    ranges: std::slice::Iter<'a, Range>,
}

impl<'a> Iterator for Args<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let range = self.ranges.next()?;
        Some(&self.buf[range.start as usize..][..range.len as usize])
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranges.size_hint()
    }
}

impl ExactSizeIterator for Args<'_> {}
