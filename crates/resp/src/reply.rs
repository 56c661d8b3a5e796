//! [`Reply`], the representation of a reply before it is encoded for a protocol version.

use bytes::Bytes;

use crate::{Aggregate, Bulks};

/// The RESP version that a client speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// An upper estimate of the encoded bytes of a reply's header and CRLF, or of a number.
const FRAME_BYTES_MAX: usize = 32;

/// A reply to a command. RESP3 types are downgraded for RESP2 as in Redis; for example, a map becomes a flat
/// array.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// A status reply with constant text, such as `+OK`; the text must not contain CR or LF.
    Simple(&'static str),
    /// A status reply whose text is not known at compile time.
    Status(Bytes),
    /// An error reply; the text starts with the error code and has no leading `-`, as in `ERR syntax error`.
    Error(Bytes),
    Int(i64),
    Bulk(Bytes),
    /// A long bulk string in the pieces in which it is stored, so that only its encoding copies it.
    Pieces(Vec<Bytes>),
    /// A null, encoded as `$-1` in RESP2 and `_` in RESP3.
    Null,
    /// A null array, encoded as `*-1` in RESP2 and `_` in RESP3.
    NullArray,
    Array(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    /// An array, set or map that contains only bulk strings, which are already encoded.
    Bulks(Aggregate, Bulks),
    Double(f64),
    Bool(bool),
    BigNumber(Bytes),
    /// A RESP3 verbatim string with its format, such as `txt`; RESP2 gets a plain bulk string.
    Verbatim([u8; 3], Bytes),
    /// A reply that is already encoded for the client's protocol version.
    Raw(Bytes),
    /// An encoded reply of which the most lies outside of memory. Only the owner of its spool can send it.
    Spooled(Box<Spooled>),
}

/// The encoding of a long reply: `head`, then the bytes that a spool has in `body`, and then `tail`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Spooled {
    pub head: Vec<u8>,
    pub body: std::ops::Range<u64>,
    pub tail: Vec<u8>,
}

impl Reply {
    pub const OK: Reply = Reply::Simple("OK");

    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Reply::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    pub fn error(text: impl Into<String>) -> Self {
        Reply::Error(Bytes::from(text.into()))
    }

    /// Returns a slight overestimate of the reply's encoded size in bytes.
    pub fn weight(&self) -> usize {
        let all = |replies: &[Reply]| replies.iter().map(Reply::weight).sum::<usize>();
        let inside = match self {
            Reply::Null | Reply::NullArray | Reply::Int(_) | Reply::Double(_) | Reply::Bool(_) => 0,
            Reply::Simple(text) => text.len(),
            Reply::Status(bytes) | Reply::Error(bytes) | Reply::Bulk(bytes) => bytes.len(),
            Reply::BigNumber(bytes) | Reply::Verbatim(_, bytes) | Reply::Raw(bytes) => bytes.len(),
            Reply::Pieces(pieces) => pieces.iter().map(Bytes::len).sum(),
            Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => all(replies),
            Reply::Map(pairs) => pairs.iter().map(|(key, value)| key.weight() + value.weight()).sum(),
            Reply::Bulks(_, bulks) => bulks.encoded().len(),
            Reply::Spooled(spooled) => spooled.head.len() + spooled.tail.len(),
        };
        FRAME_BYTES_MAX + inside
    }
}
