//! Decodes replies, for tests and for the proxy where it inspects them.
//!
//! Texts may contain any bytes, and maps and sets keep their order. Attributes and streamed replies, which no command
//! of Miraft sends, are deliberately not decoded.

use bytes::Bytes;
use memchr::memmem;

use crate::{Protocol, Reply, number::parse_i64};

/// The maximum nesting depth of a reply, which bounds the recursion. It is above that of a script's reply.
const DEPTH_MAX: usize = 300;

/// The error for bytes that are not a valid reply in the given protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed reply")]
pub struct ParseError;

/// Decodes the first reply in `bytes` and returns it with its encoded length, or `None` if the reply is
/// incomplete.
pub fn parse(bytes: &Bytes, protocol: Protocol) -> Result<Option<(Reply, usize)>, ParseError> {
    let mut parser = Parser { rest: bytes.clone(), protocol };
    match parser.reply(0) {
        Ok(reply) => Ok(Some((reply, bytes.len() - parser.rest.len()))),
        Err(Stop::Incomplete) => Ok(None),
        Err(Stop::Malformed) => Err(ParseError),
    }
}

/// The reason why there is no reply.
enum Stop {
    Incomplete,
    Malformed,
}

struct Parser {
    rest: Bytes,
    protocol: Protocol,
}

impl Parser {
    fn reply(&mut self, depth: usize) -> Result<Reply, Stop> {
        let kind = *self.rest.first().ok_or(Stop::Incomplete)?;
        if depth > DEPTH_MAX || (self.protocol == Protocol::Resp2 && !b"+-:$*".contains(&kind)) {
            return Err(Stop::Malformed);
        }
        let end = memmem::find(&self.rest[1..], b"\r\n").ok_or(Stop::Incomplete)?;
        let line = self.text(1 + end)?.slice(1..);
        Ok(match (kind, &line[..]) {
            (b'*', b"-1") if depth == 0 => Reply::NullArray,
            (b'*' | b'$', b"-1") | (b'_', b"") => Reply::Null,
            (b'*', _) => Reply::Array(self.items(count(&line)?, depth)?),
            (b'~', _) => Reply::Set(self.items(count(&line)?, depth)?),
            (b'>', _) => Reply::Push(self.items(count(&line)?, depth)?),
            (b'%', _) => {
                let mut items = self.items(count(&line)?.saturating_mul(2), depth)?.into_iter();
                Reply::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect())
            }
            _ => self.scalar(kind, line)?,
        })
    }

    fn items(&mut self, count: usize, depth: usize) -> Result<Vec<Reply>, Stop> {
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(self.reply(depth + 1)?);
        }
        Ok(items)
    }

    /// Decodes a reply that contains no other, after the rest of its first `line`.
    fn scalar(&mut self, kind: u8, line: Bytes) -> Result<Reply, Stop> {
        let reply = match kind {
            b'+' => Some(Reply::Status(line)),
            b'-' => Some(Reply::Error(line)),
            b'(' => Some(Reply::BigNumber(line)),
            b':' => parse_i64(&line).map(Reply::Int),
            b',' => str::from_utf8(&line).ok().and_then(|text| text.parse().ok()).map(Reply::Double),
            b'#' if line == "t" || line == "f" => Some(Reply::Bool(line == "t")),
            b'$' => Some(Reply::Bulk(self.text(count(&line)?)?)),
            b'!' => Some(Reply::Error(self.text(count(&line)?)?)),
            b'=' => {
                let text = self.text(count(&line)?)?;
                let format = text.first_chunk().filter(|_| text.get(3) == Some(&b':'));
                format.map(|format| Reply::Verbatim(*format, text.slice(4..)))
            }
            _ => None,
        };
        reply.ok_or(Stop::Malformed)
    }

    /// Takes `len` bytes and the line end after them.
    fn text(&mut self, len: usize) -> Result<Bytes, Stop> {
        match self.rest.get(len..).and_then(<[u8]>::first_chunk) {
            Some(b"\r\n") => Ok(self.rest.split_to(len + 2).slice(..len)),
            Some(_) => Err(Stop::Malformed),
            None => Err(Stop::Incomplete),
        }
    }
}

fn count(line: &[u8]) -> Result<usize, Stop> {
    parse_i64(line).and_then(|count| count.try_into().ok()).ok_or(Stop::Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redis_protocol::{resp2, resp3};

    use super::*;
    use crate::encode;

    fn reply() -> impl Strategy<Value = Reply> {
        let leaf = prop_oneof![
            "[a-zA-Z ]{0,12}".prop_map(|text| Reply::Status(text.into())),
            "[A-Z]{3} [a-z ]{0,12}".prop_map(|text| Reply::Error(text.into())),
            any::<i64>().prop_map(Reply::Int),
            prop::collection::vec(any::<u8>(), 0..20).prop_map(|bytes| Reply::Bulk(bytes.into())),
            Just(Reply::Null),
        ];
        leaf.prop_recursive(3, 20, 5, |inner| prop::collection::vec(inner, 0..5).prop_map(Reply::Array))
    }

    proptest! {
        #[test]
        fn replies_survive_the_round_trip(reply in reply(), resp3 in any::<bool>()) {
            let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
            let mut out = Vec::new();
            encode(&reply, protocol, &mut out);
            let bytes = Bytes::from(out);
            let (parsed, size) = parse(&bytes, protocol).unwrap().unwrap();
            prop_assert_eq!(size, bytes.len());
            prop_assert_eq!(parsed, reply);
            // An independent decoder must find the same end of the reply.
            let other = match protocol {
                Protocol::Resp2 => resp2::decode::decode_bytes(&bytes).unwrap().map(|(_, size)| size),
                Protocol::Resp3 => resp3::decode::complete::decode_bytes(&bytes).unwrap().map(|(_, size)| size),
            };
            prop_assert_eq!(other, Some(size));
            prop_assert!(parse(&bytes.slice(..bytes.len() - 1), protocol).unwrap().is_none());
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        let nested = |depth| parse(&("*1\r\n".repeat(depth) + ":1\r\n").into(), Protocol::Resp2).map(drop);
        assert_eq!((nested(DEPTH_MAX), nested(1_000_000)), (Ok(()), Err(ParseError)));
    }

    #[test]
    fn resp3_types_are_understood() {
        for (bytes, expected) in [
            (&b",1.5\r\n"[..], Reply::Double(1.5)),
            (b"#t\r\n", Reply::Bool(true)),
            (b"(123\r\n", Reply::BigNumber("123".into())),
            (b"=6\r\ntxt:hi\r\n", Reply::Verbatim(*b"txt", "hi".into())),
            (b"%1\r\n+a\r\n:1\r\n", Reply::Map(vec![(Reply::Status("a".into()), Reply::Int(1))])),
            (b">1\r\n:1\r\n", Reply::Push(vec![Reply::Int(1)])),
            (b"-ERR no key \xff\r\n", Reply::Error(b"ERR no key \xff"[..].into())),
            (b"~1\r\n*0\r\n", Reply::Set(vec![Reply::Array(vec![])])),
        ] {
            let bytes = Bytes::copy_from_slice(bytes);
            assert_eq!(parse(&bytes, Protocol::Resp3).unwrap().unwrap().0, expected);
        }
        assert_eq!(parse(&"*-1\r\n".into(), Protocol::Resp2).unwrap().unwrap().0, Reply::NullArray);
    }
}
