//! Decodes replies with the `redis-protocol` crate, for tests and for the proxy where it inspects them.
//!
//! Texts may contain any bytes. A RESP3 map or set loses its order, and is refused if a key or member is an aggregate.

use bytes::Bytes;
use memchr::memmem;
use redis_protocol::{
    resp2::{decode as resp2, types::RangeFrame as Frame2},
    resp3::{
        decode::complete as resp3,
        types::{RangeFrame as Frame3, VerbatimStringFormat},
    },
};

use crate::{Protocol, Reply, number::parse_i64};

/// The maximum nesting depth of a reply. It is above that of a script's reply.
const DEPTH_MAX: usize = 300;

/// The error for bytes that are not a valid reply in the given protocol version.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("malformed reply: {0}")]
    Malformed(#[from] redis_protocol::error::RedisProtocolError),
    #[error("a reply of a kind that servers do not send")]
    Unexpected,
}

/// Decodes the first reply in `bytes` and returns it with its encoded length, or `None` if the reply is
/// incomplete.
pub fn parse(bytes: &Bytes, protocol: Protocol) -> Result<Option<(Reply, usize)>, ParseError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    check_depth(bytes)?;
    // The library's frames of ranges are used because its other frames refuse an error text that is not UTF-8.
    match protocol {
        Protocol::Resp2 => {
            let Some((frame, size)) = resp2::decode_range(bytes)? else { return Ok(None) };
            let is_null_array = bytes.starts_with(b"*-1");
            let reply = if is_null_array { Reply::NullArray } else { from_resp2(frame, bytes) };
            Ok(Some((reply, size)))
        }
        Protocol::Resp3 => {
            let Some((frame, size)) = resp3::decode_range(bytes)? else { return Ok(None) };
            Ok(Some((from_resp3(frame, bytes)?, size)))
        }
    }
}

/// Fails if the first reply in `rest` nests deeper than [`DEPTH_MAX`], because the library recurses without a limit.
/// Also fails for attributes and streams, which nest in other ways.
fn check_depth(mut rest: &[u8]) -> Result<(), ParseError> {
    // The number of items that each open aggregate still lacks.
    let mut open = vec![1u64];
    while let Some(left) = open.last_mut() {
        if *left == 0 {
            open.pop();
            continue;
        }
        *left -= 1;
        let Some(end) = memmem::find(rest, b"\r\n") else { break };
        let kind = rest[0];
        let number = rest.get(1..end).and_then(parse_i64);
        rest = &rest[end + 2..];
        match (kind, number) {
            (b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(', _) | (b'$' | b'*', Some(-1)) => {}
            (b'$' | b'=' | b'!', Some(len @ 0..)) => rest = rest.get(len as usize + 2..).unwrap_or_default(),
            (b'*' | b'~' | b'>' | b'%', Some(count @ 0..)) if open.len() <= DEPTH_MAX => {
                open.push(count.cast_unsigned() << u8::from(kind == b'%'));
            }
            _ => return Err(ParseError::Unexpected),
        }
    }
    Ok(())
}

fn from_resp2(frame: Frame2, bytes: &Bytes) -> Reply {
    let text = |(start, end): (usize, usize)| bytes.slice(start..end);
    match frame {
        Frame2::SimpleString(range) => Reply::Status(text(range)),
        Frame2::Error(range) => Reply::Error(text(range)),
        Frame2::Integer(value) => Reply::Int(value),
        Frame2::BulkString(range) => Reply::Bulk(text(range)),
        Frame2::Array(items) => Reply::Array(items.into_iter().map(|item| from_resp2(item, bytes)).collect()),
        Frame2::Null => Reply::Null,
    }
}

fn from_resp3(frame: Frame3, bytes: &Bytes) -> Result<Reply, ParseError> {
    let text = |(start, end): (usize, usize)| bytes.slice(start..end);
    Ok(match frame {
        Frame3::BlobString { data, .. } => Reply::Bulk(text(data)),
        Frame3::BlobError { data, .. } | Frame3::SimpleError { data, .. } => Reply::Error(text(data)),
        Frame3::SimpleString { data, .. } => Reply::Status(text(data)),
        Frame3::Boolean { data, .. } => Reply::Bool(data),
        Frame3::Null => Reply::Null,
        Frame3::Number { data, .. } => Reply::Int(data),
        Frame3::Double { data, .. } => Reply::Double(data),
        Frame3::BigNumber { data, .. } => Reply::BigNumber(text(data)),
        Frame3::VerbatimString { data, format, .. } => Reply::Verbatim(
            match format {
                VerbatimStringFormat::Text => *b"txt",
                VerbatimStringFormat::Markdown => *b"mkd",
            },
            text(data),
        ),
        Frame3::Array { data, .. } => Reply::Array(all_resp3(data, bytes)?),
        Frame3::Push { data, .. } => Reply::Push(all_resp3(data, bytes)?),
        Frame3::Set { data, .. } => Reply::Set(all_resp3(data, bytes)?),
        Frame3::Map { data, .. } => Reply::Map(
            data.into_iter()
                .map(|(k, v)| Ok((from_resp3(k, bytes)?, from_resp3(v, bytes)?)))
                .collect::<Result<_, ParseError>>()?,
        ),
        Frame3::Hello { .. } | Frame3::ChunkedString(_) => return Err(ParseError::Unexpected),
    })
}

fn all_resp3(frames: impl IntoIterator<Item = Frame3>, bytes: &Bytes) -> Result<Vec<Reply>, ParseError> {
    frames.into_iter().map(|frame| from_resp3(frame, bytes)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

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
            prop_assert!(parse(&bytes.slice(..bytes.len() - 1), protocol).unwrap().is_none());
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        let nested = |depth| parse(&("*1\r\n".repeat(depth) + ":1\r\n").into(), Protocol::Resp2).is_ok();
        assert_eq!((nested(DEPTH_MAX), nested(1_000_000)), (true, false));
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
        ] {
            let bytes = Bytes::copy_from_slice(bytes);
            assert_eq!(parse(&bytes, Protocol::Resp3).unwrap().unwrap().0, expected);
        }
        assert_eq!(parse(&"*-1\r\n".into(), Protocol::Resp2).unwrap().unwrap().0, Reply::NullArray);
    }
}
