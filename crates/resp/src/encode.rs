//! Encodes replies as RESP2 or RESP3.

use bytes::Bytes;

use crate::{Aggregate, Bulks, Protocol, Reply, number::put_double};

/// Appends the encoding of `reply` in the given protocol version to `out`.
pub fn encode(reply: &Reply, protocol: Protocol, out: &mut Vec<u8>) {
    let resp3 = protocol == Protocol::Resp3;
    match reply {
        Reply::Simple(text) => put_line(out, b'+', text.as_bytes()),
        Reply::Status(text) => put_line(out, b'+', text),
        Reply::Error(text) => put_line(out, b'-', trimmed(text)),
        Reply::Int(value) => put_int(out, *value),
        Reply::Bulk(bytes) => put_bulk(out, bytes),
        Reply::Pieces(pieces) => put_pieces(out, pieces),
        Reply::Null => put_null(out, protocol),
        Reply::NullArray => out.extend_from_slice(if resp3 { b"_\r\n" } else { b"*-1\r\n" }),
        Reply::Array(items) => put_items(out, b'*', items, protocol),
        Reply::Set(items) => put_items(out, if resp3 { b'~' } else { b'*' }, items, protocol),
        Reply::Push(items) => put_items(out, if resp3 { b'>' } else { b'*' }, items, protocol),
        Reply::Map(pairs) => put_map(out, pairs, protocol),
        Reply::Bulks(aggregate, bulks) => put_bulks(out, *aggregate, bulks, protocol),
        Reply::Double(value) if resp3 => put_line(out, b',', &double(*value)),
        Reply::Double(value) => put_double_bulk(out, *value),
        Reply::Bool(value) if resp3 => out.extend_from_slice(if *value { b"#t\r\n" } else { b"#f\r\n" }),
        Reply::Bool(value) => put_int(out, i64::from(*value)),
        Reply::BigNumber(digits) if resp3 => put_line(out, b'(', digits),
        Reply::BigNumber(digits) => put_bulk(out, digits),
        Reply::Verbatim(format, text) if resp3 => put_verbatim(out, *format, text),
        Reply::Verbatim(_, text) => put_bulk(out, text),
        Reply::Raw(bytes) => out.extend_from_slice(bytes),
        Reply::Spooled(_) => put_line(out, b'-', b"ERR the reply was separated from its spool"),
    }
}

/// Appends a RESP header: the type byte `kind`, a count or length, and CRLF.
pub fn put_head(out: &mut Vec<u8>, kind: u8, number: usize) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends `bytes` encoded as a RESP bulk string.
pub fn put_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    put_head(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn put_pieces(out: &mut Vec<u8>, pieces: &[Bytes]) {
    let len = pieces.iter().map(Bytes::len).sum();
    put_head(out, b'$', len);
    out.reserve(len + 2);
    pieces.iter().for_each(|piece| out.extend_from_slice(piece));
    out.extend_from_slice(b"\r\n");
}

/// Appends a double as a bulk string, which is its RESP2 encoding.
pub fn put_double_bulk(out: &mut Vec<u8>, value: f64) {
    put_bulk(out, &double(value));
}

/// Appends `value` encoded as a RESP integer.
pub fn put_int(out: &mut Vec<u8>, value: i64) {
    out.push(b':');
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends a null: `$-1` in RESP2 and `_` in RESP3.
pub fn put_null(out: &mut Vec<u8>, protocol: Protocol) {
    out.extend_from_slice(match protocol {
        Protocol::Resp2 => b"$-1\r\n",
        Protocol::Resp3 => b"_\r\n",
    });
}

/// Appends a single-line reply of type `kind`. CR and LF in the text are replaced with spaces, as in Redis.
fn put_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    let start = out.len();
    out.extend_from_slice(text);
    for byte in &mut out[start..] {
        if matches!(*byte, b'\r' | b'\n') {
            *byte = b' ';
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Strips leading and trailing CR and LF from an error text.
fn trimmed(text: &[u8]) -> &[u8] {
    let is_text = |byte: &u8| !matches!(byte, b'\r' | b'\n');
    let start = text.iter().position(is_text).unwrap_or(text.len());
    let end = text.iter().rposition(is_text).map_or(start, |last| last + 1);
    &text[start..end]
}

fn put_items(out: &mut Vec<u8>, kind: u8, items: &[Reply], protocol: Protocol) {
    put_head(out, kind, items.len());
    for item in items {
        encode(item, protocol, out);
    }
}

fn put_map(out: &mut Vec<u8>, pairs: &[(Reply, Reply)], protocol: Protocol) {
    put_aggregate_head(out, Aggregate::Map, 2 * pairs.len(), protocol);
    for (key, value) in pairs {
        encode(key, protocol, out);
        encode(value, protocol, out);
    }
}

/// Appends the header of an aggregate with `count` elements, of which a map has two for each pair.
pub fn put_aggregate_head(out: &mut Vec<u8>, aggregate: Aggregate, count: usize, protocol: Protocol) {
    match (aggregate, protocol) {
        (Aggregate::Array, _) | (_, Protocol::Resp2) => put_head(out, b'*', count),
        (Aggregate::Set, Protocol::Resp3) => put_head(out, b'~', count),
        (Aggregate::Map, Protocol::Resp3) => put_head(out, b'%', count / 2),
    }
}

fn put_bulks(out: &mut Vec<u8>, aggregate: Aggregate, bulks: &Bulks, protocol: Protocol) {
    put_aggregate_head(out, aggregate, bulks.len(), protocol);
    out.extend_from_slice(bulks.encoded());
}

fn double(value: f64) -> Vec<u8> {
    let mut text = Vec::with_capacity(32);
    put_double(&mut text, value);
    text
}

fn put_verbatim(out: &mut Vec<u8>, format: [u8; 3], text: &[u8]) {
    put_head(out, b'=', text.len() + 4);
    out.extend_from_slice(&format);
    out.push(b':');
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn both(reply: Reply) -> (String, String) {
        let [two, three] = [Protocol::Resp2, Protocol::Resp3].map(|protocol| {
            let mut out = Vec::new();
            encode(&reply, protocol, &mut out);
            String::from_utf8(out).unwrap()
        });
        (two, three)
    }

    #[test]
    fn each_type_in_both_protocols() {
        let pair = || vec![(Reply::bulk("a"), Reply::Int(1))];
        let bulks = |aggregate| {
            let mut bulks = Bulks::default();
            ["a", "bc"].iter().for_each(|text| bulks.push(text.as_bytes()));
            Reply::Bulks(aggregate, bulks)
        };
        let two_bulks = "*2\r\n$1\r\na\r\n$2\r\nbc\r\n";
        for (reply, two, three) in [
            (Reply::OK, "+OK\r\n", "+OK\r\n"),
            (Reply::error("ERR two\r\nlines\n"), "-ERR two  lines\r\n", "-ERR two  lines\r\n"),
            (Reply::Int(-7), ":-7\r\n", ":-7\r\n"),
            (Reply::bulk(""), "$0\r\n\r\n", "$0\r\n\r\n"),
            (Reply::Null, "$-1\r\n", "_\r\n"),
            (Reply::NullArray, "*-1\r\n", "_\r\n"),
            (Reply::Map(pair()), "*2\r\n$1\r\na\r\n:1\r\n", "%1\r\n$1\r\na\r\n:1\r\n"),
            (Reply::Set(vec![Reply::Int(1)]), "*1\r\n:1\r\n", "~1\r\n:1\r\n"),
            (Reply::Push(vec![Reply::Int(1)]), "*1\r\n:1\r\n", ">1\r\n:1\r\n"),
            (bulks(Aggregate::Array), two_bulks, two_bulks),
            (bulks(Aggregate::Set), two_bulks, "~2\r\n$1\r\na\r\n$2\r\nbc\r\n"),
            (bulks(Aggregate::Map), two_bulks, "%1\r\n$1\r\na\r\n$2\r\nbc\r\n"),
            (Reply::Double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n"),
            (Reply::Bool(true), ":1\r\n", "#t\r\n"),
            (Reply::BigNumber(Bytes::from_static(b"99")), "$2\r\n99\r\n", "(99\r\n"),
            (Reply::Verbatim(*b"txt", Bytes::from_static(b"hi")), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
        ] {
            assert_eq!(both(reply), (two.to_owned(), three.to_owned()));
        }
    }
}
