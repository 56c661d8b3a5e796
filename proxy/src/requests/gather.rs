//! Merges the replies of several groups, to a split or broadcast command, into one reply.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use bytes::Bytes;
use commands::Merge;
use resp::{
    Protocol, Reply,
    encode::{put_head, put_int, put_null},
};
use smallvec::SmallVec;

use crate::backend_api::{LongReply, ReplyTarget, RouteError, Sink};

/// The indexes in the merged array at which one part's elements belong (used only by `Merge::ByKeyOrder`).
pub type Positions = SmallVec<u32, 12>;

/// A reply target that collects the replies of all parts of a command and passes the merged reply on to `to`.
pub struct Gather {
    to: Rc<dyn ReplyTarget>,
    token: u64,
    merge: Merge,
    protocol: Protocol,
    missing: Cell<usize>,
    parts: RefCell<Vec<Part>>,
    /// A random number that picks which group's key RANDOMKEY returns.
    seed: u64,
    writes: bool,
}

#[derive(Default)]
struct Part {
    positions: Positions,
    reply: Bytes,
    error: Option<RouteError>,
}

impl Gather {
    /// Creates a collector for the given parts. Each part must reply to it with the part's index as the
    /// token.
    pub fn new(
        to: Rc<dyn ReplyTarget>,
        token: u64,
        merge: Merge,
        protocol: Protocol,
        parts: impl IntoIterator<Item = Positions>,
        seed: u64,
        writes: bool,
    ) -> Rc<Self> {
        let parts: Vec<Part> =
            parts.into_iter().map(|positions| Part { positions, ..Part::default() }).collect();
        let missing = Cell::new(parts.len());
        Rc::new(Self { to, token, merge, protocol, missing, parts: RefCell::new(parts), seed, writes })
    }

    /// Returns the sink of each part, in order, for commands of this client.
    pub fn sinks(self: Rc<Self>, client: u64) -> impl Iterator<Item = Sink> {
        let count = self.parts.borrow().len() as u64;
        (0..count).map(move |token| Sink::new(self.clone(), token, client))
    }

    fn merged(&self) -> Result<Bytes, RouteError> {
        let parts = self.parts.borrow();
        let is_error = |part: &&Part| part.reply.starts_with(b"-");
        let errors = || parts.iter().filter_map(|part| part.error.clone());
        let unknown = errors().find(|error| *error == RouteError::Unknown);
        let failure = unknown.or_else(|| errors().next()).map(Err);
        if let Some(failure) = failure.or_else(|| parts.iter().find(is_error).map(|p| Ok(p.reply.clone()))) {
            let has_written = self.writes && parts.iter().any(|p| p.error.is_none() && !is_error(&p));
            return match failure {
                Ok(reply) if has_written => Ok(encoded_error(&partly_executed(reply[1..].trim_ascii_end()))),
                Err(error) if has_written => {
                    Ok(encoded_error(&partly_executed(error.to_string().as_bytes())))
                }
                failure => failure,
            };
        }
        Ok(merge_parts(self.merge, &parts, self.protocol, self.seed))
    }
}

/// Merges the replies of several groups to a read of a whole database. The first error among them is the result.
pub fn merge_replies(merge: Merge, replies: Vec<Bytes>, protocol: Protocol, seed: u64) -> Bytes {
    let error = replies.iter().find(|reply| reply.starts_with(b"-")).cloned();
    let parts = Vec::from_iter(replies.into_iter().map(|reply| Part { reply, ..Part::default() }));
    error.unwrap_or_else(|| merge_parts(merge, &parts, protocol, seed))
}

fn merge_parts(merge: Merge, parts: &[Part], protocol: Protocol, seed: u64) -> Bytes {
    match merge {
        Merge::AllOk => parts.first().map_or(Bytes::from_static(b"+OK\r\n"), |p| p.reply.clone()),
        Merge::Sum => sum(parts.iter().map(|p| &p.reply)),
        Merge::Concat => concat(parts.iter().map(|p| &p.reply)),
        Merge::RandomKey => any_key(parts, seed).unwrap_or_else(|| null(protocol)),
        Merge::ByKeyOrder => by_key_order(parts),
        // SCAN is never merged: it visits one group after another. Searches have a merge of their own.
        Merge::Scan | Merge::Search => malformed_reply(),
    }
}

fn any_key(parts: &[Part], seed: u64) -> Option<Bytes> {
    let found: Vec<_> =
        parts.iter().filter(|p| p.reply.starts_with(b"$") && !p.reply.starts_with(b"$-")).collect();
    Some(found[seed.checked_rem(found.len() as u64)? as usize].reply.clone())
}

impl ReplyTarget for Gather {
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
        let at = usize::try_from(token).unwrap_or(usize::MAX);
        if let Some(part) = self.parts.borrow_mut().get_mut(at) {
            match result {
                Ok(bytes) => part.reply = bytes,
                Err(error) => part.error = Some(error),
            }
            self.missing.set(self.missing.get().saturating_sub(1));
        }
        self.missing.get() == 0 && self.to.reply(self.token, self.merged())
    }

    fn reply_in_part(&self, reply: Bytes) {
        self.parts.borrow_mut().push(Part { reply, ..Part::default() });
    }

    fn takes_busy(&self) -> bool {
        (!self.writes || self.parts.borrow().len() == 1) && self.to.takes_busy()
    }

    fn takes_pieces(&self) -> bool {
        self.merge == Merge::Concat && self.parts.borrow().len() == 1 && self.to.takes_pieces()
    }

    fn relay(&self, _: u64, reply: LongReply) {
        self.to.relay(self.token, reply);
    }

    fn is_gone(&self) -> bool {
        self.to.is_gone()
    }

    fn flush(self: Rc<Self>) {
        self.to.clone().flush();
    }
}

/// Returns the error text of a write that some groups have executed while another failed with `cause`. That
/// error alone would tell the client that nothing was executed.
pub fn partly_executed(cause: &[u8]) -> Bytes {
    [b"UNKNOWN Some groups executed their part of the command, but another replied: ", cause].concat().into()
}

fn encoded_error(text: &[u8]) -> Bytes {
    [b"-", text, b"\r\n"].concat().into()
}

/// Returns the empty result of a merge, for a command that has no group to go to.
pub fn empty_reply(merge: Merge, protocol: Protocol) -> Reply {
    match merge {
        Merge::Sum => Reply::Int(0),
        Merge::AllOk => Reply::OK,
        Merge::Concat | Merge::ByKeyOrder => Reply::Array(Vec::new()),
        Merge::RandomKey => Reply::Raw(null(protocol)),
        Merge::Search => RouteError::NO_CLUSTER.into(),
        Merge::Scan => Reply::Array(vec![Reply::bulk("0"), Reply::Array(Vec::new())]),
    }
}

fn null(protocol: Protocol) -> Bytes {
    let mut out = Vec::new();
    put_null(&mut out, protocol);
    out.into()
}

/// Returns the error for a storage node's reply whose type does not match the command's merge rule.
fn malformed_reply() -> Bytes {
    Bytes::from_static(b"-ERR a storage node sent a malformed reply\r\n")
}

fn sum<'a>(replies: impl Iterator<Item = &'a Bytes>) -> Bytes {
    let mut total = 0i64;
    for reply in replies {
        let number = reply.strip_circumfix(b":", b"\r\n");
        let Some(number) = number.and_then(resp::number::parse_i64) else { return malformed_reply() };
        total = total.saturating_add(number);
    }
    let mut out = Vec::new();
    put_int(&mut out, total);
    out.into()
}

fn concat<'a>(replies: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    let mut count = 0;
    let mut bodies = Vec::new();
    for reply in replies {
        let Some((items, body)) = split_array(reply) else { return malformed_reply() };
        count += items;
        bodies.push(body);
    }
    let mut out = Vec::with_capacity(bodies.iter().map(|b| b.len()).sum::<usize>() + 16);
    put_head(&mut out, b'*', count);
    bodies.into_iter().for_each(|body| out.extend_from_slice(body));
    out.into()
}

/// Splits an encoded RESP array into its element count and the bytes of its elements.
pub fn split_array(reply: &[u8]) -> Option<(usize, &[u8])> {
    let end = reply.iter().position(|&b| b == b'\r')?;
    let count = resp::number::parse_i64(reply.strip_prefix(b"*")?.get(..end - 1)?)?;
    Some((usize::try_from(count).ok()?, reply.get(end + 2..)?))
}

fn by_key_order(parts: &[Part]) -> Bytes {
    let total: usize = parts.iter().map(|p| p.positions.len()).sum();
    let mut whole = vec![Bytes::new(); total];
    for part in parts {
        let Some(items) = resp::items(&part.reply).filter(|items| items.len() == part.positions.len()) else {
            return malformed_reply();
        };
        for (&at, item) in part.positions.iter().zip(items) {
            whole[at as usize] = item;
        }
    }
    let mut out = Vec::with_capacity(whole.iter().map(Bytes::len).sum::<usize>() + 16);
    put_head(&mut out, b'*', total);
    whole.iter().for_each(|item| out.extend_from_slice(item));
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Client(RefCell<Vec<(u64, Result<Bytes, RouteError>)>>);

    impl ReplyTarget for Client {
        fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
            self.0.borrow_mut().push((token, result));
            true
        }

        fn flush(self: Rc<Self>) {}
    }

    fn merged(merge: Merge, parts: &[(&[u32], &str)]) -> Result<String, RouteError> {
        let client = Rc::new(Client::default());
        let positions = parts.iter().map(|(at, _)| at.iter().copied().collect());
        let gather = Gather::new(client.clone(), 7, merge, Protocol::Resp2, positions, 1, false);
        for (at, (_, reply)) in parts.iter().enumerate().rev() {
            let is_last = gather.reply(at as u64, Ok(Bytes::copy_from_slice(reply.as_bytes())));
            assert_eq!(is_last, at == 0);
        }
        let (token, result) = client.0.borrow_mut().remove(0);
        assert_eq!(token, 7);
        result.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap())
    }

    #[test]
    fn each_kind_of_merge() {
        for (merge, parts, expected) in [
            (Merge::Sum, [":2\r\n", ":40\r\n"], ":42\r\n"),
            (Merge::Sum, [":2\r\n", "-ERR no\r\n"], "-ERR no\r\n"),
            (Merge::AllOk, ["+OK\r\n", "+OK\r\n"], "+OK\r\n"),
            (Merge::AllOk, ["-OOM\r\n", "+OK\r\n"], "-OOM\r\n"),
            (Merge::Concat, ["*1\r\n$1\r\na\r\n", "*2\r\n:1\r\n:2\r\n"], "*3\r\n$1\r\na\r\n:1\r\n:2\r\n"),
            (Merge::RandomKey, ["$-1\r\n", "$1\r\nk\r\n"], "$1\r\nk\r\n"),
            (Merge::RandomKey, ["$-1\r\n", "$-1\r\n"], "$-1\r\n"),
        ] {
            assert_eq!(merged(merge, &[(&[], parts[0]), (&[], parts[1])]), Ok(expected.to_owned()));
        }
    }

    #[test]
    fn elements_return_to_the_places_of_their_keys() {
        let parts: [(&[u32], &str); 2] =
            [(&[0, 2], "*2\r\n$1\r\na\r\n$1\r\nc\r\n"), (&[1, 3], "*2\r\n$-1\r\n$1\r\nd\r\n")];
        let expected = "*4\r\n$1\r\na\r\n$-1\r\n$1\r\nc\r\n$1\r\nd\r\n";
        assert_eq!(merged(Merge::ByKeyOrder, &parts), Ok(expected.to_owned()));
        let short: [(&[u32], &str); 1] = [(&[0, 1], "*1\r\n$1\r\na\r\n")];
        assert!(merged(Merge::ByKeyOrder, &short).unwrap().starts_with('-'));
    }

    #[test]
    fn a_write_fails_as_not_executed_only_if_no_part_was() {
        let (done, full) = (Ok(Bytes::from("+OK\r\n")), Ok(Bytes::from("-MISCONF full\r\n")));
        let (late, unknown) = (Err(RouteError::Timeout), Err(RouteError::Unknown));
        for (parts, expected) in [
            ([&done, &full], Ok(encoded_error(&partly_executed(b"MISCONF full")))),
            ([&late, &done], Ok(encoded_error(&partly_executed(RouteError::Timeout.to_string().as_bytes())))),
            ([&late, &unknown], unknown.clone()),
            ([&full, &late], late.clone()),
            ([&full, &full], full.clone()),
        ] {
            let (client, positions) = (Rc::new(Client::default()), vec![Positions::new(); 2]);
            let gather = Gather::new(client.clone(), 1, Merge::AllOk, Protocol::Resp2, positions, 0, true);
            for (token, part) in (0..).zip(parts) {
                gather.reply(token, part.clone());
            }
            assert_eq!(client.0.borrow()[0].1, expected);
        }
    }

    #[test]
    fn the_replies_to_a_divided_part_are_all_merged() {
        let failed = Ok(encoded_error(&partly_executed(RouteError::Timeout.to_string().as_bytes())));
        for (last, expected) in
            [(Ok(":2\r\n".into()), Ok(":42\r\n".into())), (Err(RouteError::Timeout), failed)]
        {
            let client = Rc::new(Client::default());
            let gather =
                Gather::new(client.clone(), 1, Merge::Sum, Protocol::Resp2, [Positions::new()], 0, true);
            gather.reply_in_part(":40\r\n".into());
            assert!(gather.reply(0, last));
            assert_eq!(client.0.borrow()[0].1, expected);
        }
    }

    #[test]
    fn a_part_without_a_reply_fails_the_whole() {
        let client = Rc::new(Client::default());
        let gather =
            Gather::new(client.clone(), 1, Merge::Sum, Protocol::Resp2, vec![Positions::new(); 2], 0, false);
        assert!(!gather.reply(0, Ok(Bytes::from_static(b":1\r\n"))));
        assert!(gather.reply(1, Err(RouteError::Timeout)));
        assert_eq!(client.0.borrow()[0].1, Err(RouteError::Timeout));
    }
}
