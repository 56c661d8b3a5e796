//! Builds the replies whose length follows that of a value. They go to the command's spool as they grow, if it has one.

use std::ops::{ControlFlow, Range};

use datatypes::{Kv, StoreError, Text};
use resp::{Aggregate, Bulks, Protocol, Reply, Spooled, encode};

use crate::{Cx, Spool};

/// The bytes that are collected before they go to the spool.
const BUFFER_BYTES: usize = 256 << 10;

/// The encoded part of a reply after its header.
pub struct Body {
    /// The spool; `None` once it has had no room, so that the rest stays in `tail`.
    spool: Option<Spool>,
    spooled: Range<u64>,
    tail: Vec<u8>,
}

impl Body {
    pub fn of(cx: &Cx) -> Option<Self> {
        let spool = cx.spool.filter(|_| !cx.in_script)?;
        Some(Self { spool: Some(spool), spooled: 0..0, tail: Vec::new() })
    }

    #[inline]
    fn append(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        put(&mut self.tail);
        if self.tail.len() >= BUFFER_BYTES {
            self.move_to_spool();
        }
    }

    pub fn extend(&mut self, bytes: &[u8]) {
        self.append(|out| out.extend_from_slice(bytes));
    }

    /// Returns the bytes as one string.
    pub fn into_string(mut self) -> Reply {
        let mut head = Vec::new();
        encode::put_head(&mut head, b'$', (self.spooled.end - self.spooled.start) as usize + self.tail.len());
        self.extend(b"\r\n");
        self.into_reply(head)
    }

    fn move_to_spool(&mut self) {
        let Some(offset) = self.spool.and_then(|spool| spool(&self.tail)) else { return self.spool = None };
        if self.spooled.is_empty() {
            self.spooled = offset..offset;
        }
        assert_eq!(offset, self.spooled.end, "a command builds one reply at a time");
        self.spooled.end += self.tail.len() as u64;
        self.tail.clear();
    }

    fn into_reply(self, head: Vec<u8>) -> Reply {
        Reply::Spooled(Box::new(Spooled { head, body: self.spooled, tail: self.tail }))
    }
}

/// The elements of an array, set or map. They are either all strings or all other replies.
pub enum Items {
    Strings(Bulks),
    Replies(Vec<Reply>),
    Spooled { body: Body, count: usize, protocol: Protocol },
}

impl Items {
    pub fn new(cx: &Cx) -> Self {
        match Body::of(cx) {
            Some(body) => Self::Spooled { body, count: 0, protocol: cx.protocol },
            None => Self::Strings(Bulks::default()),
        }
    }

    /// Returns an array whose elements are no strings.
    pub fn of_replies(cx: &Cx) -> Self {
        match Self::new(cx) {
            Self::Strings(_) => Self::Replies(Vec::new()),
            spooled => spooled,
        }
    }

    #[inline]
    pub fn push_string(&mut self, bytes: &[u8]) {
        match self {
            Self::Strings(bulks) => bulks.push(bytes),
            Self::Replies(replies) => replies.push(Reply::bulk(bytes)),
            Self::Spooled { body, count, .. } => {
                body.append(|out| encode::put_bulk(out, bytes));
                *count += 1;
            }
        }
    }

    /// Appends a number that the client gets as a string, because it speaks RESP2.
    #[inline]
    pub fn push_double(&mut self, number: f64) {
        match self {
            Self::Strings(bulks) => bulks.push_double(number),
            Self::Replies(replies) => replies.push(Reply::Double(number)),
            Self::Spooled { body, count, .. } => {
                body.append(|out| encode::put_double_bulk(out, number));
                *count += 1;
            }
        }
    }

    pub fn push(&mut self, reply: Reply) {
        match self {
            Self::Strings(bulks) => {
                *self = Self::Replies(bulks.iter().map(Reply::bulk).chain([reply]).collect())
            }
            Self::Replies(replies) => replies.push(reply),
            Self::Spooled { body, count, protocol } => {
                body.append(|out| resp::encode(&reply, *protocol, out));
                *count += 1;
            }
        }
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Strings(bulks) => bulks.len(),
            Self::Replies(replies) => replies.len(),
            Self::Spooled { count, .. } => *count,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the reply. Only strings may form a set or a map.
    pub fn into_reply(self, aggregate: Aggregate) -> Reply {
        match self {
            Self::Strings(bulks) => Reply::Bulks(aggregate, bulks),
            Self::Replies(replies) => Reply::Array(replies),
            Self::Spooled { body, count, protocol } => {
                let mut head = Vec::new();
                encode::put_aggregate_head(&mut head, aggregate, count, protocol);
                body.into_reply(head)
            }
        }
    }
}

/// Returns a whole string as a reply.
pub fn string_reply(kv: &mut dyn Kv, text: Text, cx: &Cx) -> Result<Reply, StoreError> {
    if let Text::Whole(bytes) = text {
        return Ok(Reply::Bulk(bytes));
    }
    let Some(mut body) = Body::of(cx) else { return Ok(Reply::Pieces(text.pieces(kv, 0..text.len())?)) };
    text.each(kv, 0..text.len(), &mut |_, piece| {
        body.extend(piece);
        ControlFlow::Continue(())
    })?;
    Ok(body.into_string())
}
