//! Runs SCAN over all slots that a client sees, one range of consecutive slots of one group at a time.
//!
//! A cursor is `slot << 39 | position inside the slot`. It has 53 bits, because many clients store it as a
//! double. The storage node gets the end of the range as an additional argument. When a range is exhausted
//! and fewer than COUNT elements were found, the proxy scans the next range; otherwise it returns a cursor to
//! the start of that range.

use std::rc::Rc;

use bytes::Bytes;
use commands::{Id, Merge, Spec};
use resp::{Protocol, Reply};

use super::{
    args::copy_args,
    gather::empty_reply,
    internal::{Caller, Request, send_request},
    scope::{Scope, SlotRange},
};
use crate::backend_api::{RouteError, Submit, Target};

/// The maximum number of slot ranges that one SCAN call visits.
const RANGES_MAX: usize = 16;
const COUNT_DEFAULT: usize = 10;
const SLOT_SHIFT: u32 = 39;

/// Returns the cursor to send and the slot range that contains it, skipping slots outside `scope`; `None` if
/// the scan is complete.
fn locate(cursor: u64, backend: &dyn Submit, scope: &Scope) -> Option<(u64, SlotRange)> {
    let slot = u16::try_from(cursor >> SLOT_SHIFT).ok()?;
    let range = scope.slot_ranges(backend, slot).next()?;
    let first = range.first.number();
    let cursor = if first == slot { cursor } else { u64::from(first) << SLOT_SHIFT };
    Some((cursor, range))
}

/// Returns the COUNT option of a scan, or the default of 10. Invalid options are left for the storage node to
/// reject.
fn count_option(options: &[&[u8]]) -> usize {
    let mut counts = options.windows(2).rev().filter(|pair| pair[0].eq_ignore_ascii_case(b"COUNT"));
    let number = |pair: &[&[u8]]| std::str::from_utf8(pair[1]).ok()?.parse().ok();
    counts.find_map(number).unwrap_or(COUNT_DEFAULT)
}

/// Starts SCAN at `cursor` and returns a future for its reply. The first request is sent immediately.
pub fn keys(
    backend: Rc<dyn Submit>,
    caller: Caller,
    scope: Scope,
    cursor: u64,
    options: &[&[u8]],
) -> impl Future<Output = Reply> + use<> {
    Scan::new(backend, caller, scope, Id::Scan.spec(), options, args_of_keys).begin(cursor)
}

/// Starts SCAN like [`keys`] if one range has all remaining slots. It then sends no further request, so the client's later
/// commands need not wait for it.
pub fn keys_of_last_range(
    (backend, caller, scope): (&Rc<dyn Submit>, Caller, &Scope),
    cursor: u64,
    options: &[&[u8]],
) -> Option<impl Future<Output = Reply> + use<>> {
    let (cursor, range) = locate(cursor, &**backend, scope)?;
    if scope.slots().range_from(range.end).is_some() {
        return None;
    }
    let answer = Scan::new(backend.clone(), caller, scope.clone(), Id::Scan.spec(), options, args_of_keys)
        .send(cursor, range);
    Some(async move {
        match answer.await {
            Ok(reply) => Reply::Raw(reply),
            // A move has divided the range. The cursor 0 would end the iteration, and an unknown position begins its slot too.
            Err(RouteError::Scattered) => page(cursor.max(1).to_string().into(), Vec::new()),
            Err(error) => error.into(),
        }
    })
}

fn args_of_keys(cursor: Bytes, range: SlotRange) -> Vec<Bytes> {
    vec![cursor, range.end.to_string().into()]
}

/// One SCAN or HSCAN call, which visits slot ranges in turn until it has found COUNT elements.
pub struct Scan<P> {
    backend: Rc<dyn Submit>,
    caller: Caller,
    scope: Scope,
    spec: &'static Spec,
    make_args: P,
    options: Vec<Bytes>,
    count: usize,
}

impl<P: Fn(Bytes, SlotRange) -> Vec<Bytes>> Scan<P> {
    /// Creates a scan that sends the command `spec` to each range. Its arguments are what `make_args` returns
    /// for the cursor and range, followed by `options`.
    pub fn new(
        backend: Rc<dyn Submit>,
        caller: Caller,
        scope: Scope,
        spec: &'static Spec,
        options: &[&[u8]],
        make_args: P,
    ) -> Self {
        let count = count_option(options);
        let options = copy_args(options);
        Self { backend, caller, scope, spec, make_args, options, count }
    }

    /// Sends the first request immediately and returns a future for the client's reply.
    pub fn begin(self, cursor: u64) -> impl Future<Output = Reply> {
        let send_first = move |scan: &Self| {
            locate(cursor, &*scan.backend, &scan.scope)
                .map(|(cursor, range)| (range, scan.send(cursor, range)))
        };
        let mut first = send_first(&self);
        async move {
            while let Some((range, answer)) = first {
                match answer.await {
                    // A move has divided the range while the request waited.
                    Err(RouteError::Scattered) => first = send_first(&self),
                    answer => return self.resume(range, answer).await,
                }
            }
            empty_reply(Merge::Scan, self.caller.protocol)
        }
    }

    fn send(
        &self,
        cursor: u64,
        range: SlotRange,
    ) -> impl Future<Output = Result<Bytes, RouteError>> + use<P> {
        let Self { caller, spec, .. } = *self;
        let mut args = (self.make_args)(cursor.to_string().into(), range);
        args.extend(self.options.iter().cloned());
        let request = Request {
            slots: Some(range.slots()),
            ..Request::new(caller, Target::Slot(range.first), spec, args)
        };
        // Pass the client's flags explicitly, because an internal command may stand in for the client's
        // command.
        send_request(&*self.backend, &request, caller.flags)
    }

    async fn resume(self, mut range: SlotRange, mut answer: Result<Bytes, RouteError>) -> Reply {
        let mut found = Vec::new();
        for ranges_left in (0..RANGES_MAX).rev() {
            let is_first = ranges_left + 1 == RANGES_MAX;
            match answer.map(|reply| (parse_page(&reply, self.caller.protocol), reply)) {
                Ok((Some((cursor, elements)), _)) => {
                    found.extend(elements);
                    if &cursor[..] != b"0" {
                        return page(cursor, found);
                    }
                }
                Ok((None, refusal)) if is_first => return Reply::Raw(refusal),
                Err(error) if is_first => return error.into(),
                // Return the elements found so far; the client's next call will get the error.
                Ok(_) | Err(_) => return page(start(range), found),
            }
            let Some(next) = self.scope.slot_ranges(&*self.backend, range.end).next() else {
                return page(Bytes::from_static(b"0"), found);
            };
            range = next;
            if ranges_left == 0 || found.len() >= self.count {
                break;
            }
            answer = self.send(cursor_of(range), range).await;
        }
        page(start(range), found)
    }
}

fn cursor_of(range: SlotRange) -> u64 {
    u64::from(range.first.number()) << SLOT_SHIFT
}

fn start(range: SlotRange) -> Bytes {
    cursor_of(range).to_string().into()
}

fn page(cursor: Bytes, found: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::Bulk(cursor), Reply::Array(found)])
}

/// Parses a SCAN reply into its cursor and elements; returns `None` for an error reply.
fn parse_page(reply: &Bytes, protocol: Protocol) -> Option<(Bytes, Vec<Reply>)> {
    let (Reply::Array(parts), _) = resp::parse(reply, protocol).ok()?? else { return None };
    match <[Reply; 2]>::try_from(parts) {
        Ok([Reply::Bulk(cursor), Reply::Array(found)]) => Some((cursor, found)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, sync::Arc};

    use topology::{GroupId, Slot, SlotSet};

    use super::*;
    use crate::{
        backend_api::{Outgoing, Sink},
        clients::Keyspace,
    };

    /// A fake backend in which groups 1 and 2 alternate every 1000 slots, and slots from 16000 on are
    /// unserved.
    struct Alternating;

    impl Submit for Alternating {
        fn submit(&self, _: Outgoing<'_>, _: Sink) {}

        fn group_of(&self, slot: Slot) -> Option<GroupId> {
            let n = slot.number();
            (n < 16000).then_some(GroupId(u64::from(n / 1000 % 2) + 1))
        }

        fn groups(&self) -> Vec<GroupId> {
            vec![GroupId(1), GroupId(2)]
        }
    }

    #[test]
    fn a_cursor_selects_a_slot_range() {
        let all = Scope::everything();
        let range = |first: u16, end| {
            let group = GroupId(u64::from(first / 1000 % 2) + 1);
            SlotRange { group, first: Slot::new(first).unwrap(), end }
        };
        assert_eq!(locate(0, &Alternating, &all), Some((0, range(0, 1000))));
        let cursor = 1500u64 << 39 | 77;
        assert_eq!(locate(cursor, &Alternating, &all), Some((cursor, range(1500, 2000))));
        assert_eq!(locate(16000 << 39, &Alternating, &all), None);
        assert_eq!(locate(u64::MAX, &Alternating, &all), None);
        assert!(cursor_of(range(16383, 16384)) < 1 << f64::MANTISSA_DIGITS, "a double holds it");
        let some = Scope::of(Arc::new(SlotSet::from_slots((1900..2100).filter_map(Slot::new))));
        assert_eq!(locate(5, &Alternating, &some), Some((1900 << 39, range(1900, 2000))));
    }

    /// A fake backend with the slot map of [`Alternating`] that returns scripted replies in order and records the
    /// first slot of each request.
    struct ScriptedBackend {
        answers: RefCell<Vec<&'static str>>,
        requested: RefCell<Vec<u16>>,
    }

    impl Submit for ScriptedBackend {
        fn submit(&self, command: Outgoing<'_>, sink: Sink) {
            let Target::Slot(first) = command.target else { panic!("runs begin at a slot") };
            self.requested.borrow_mut().push(first.number());
            let answer = match self.answers.borrow_mut().remove(0) {
                "" => Err(RouteError::ClusterDown("nobody")),
                SCATTERED => Err(RouteError::Scattered),
                answer => Ok(answer.into()),
            };
            sink.to.reply(sink.token, answer);
        }

        fn group_of(&self, slot: Slot) -> Option<GroupId> {
            Alternating.group_of(slot)
        }

        fn groups(&self) -> Vec<GroupId> {
            Alternating.groups()
        }
    }

    /// Runs `SCAN 0 COUNT 3` against scripted replies; returns the reply and the first slot of each range
    /// requested.
    async fn scanned(answers: &[&'static str]) -> (Reply, Vec<u16>) {
        let script =
            Rc::new(ScriptedBackend { answers: answers.to_vec().into(), requested: RefCell::default() });
        let options: [&[u8]; 2] = [b"COUNT", b"3"];
        let reply = keys(script.clone(), CALLER, Scope::everything(), 0, &options).await;
        (reply, script.requested.take())
    }

    const CALLER: Caller = Caller {
        promise: None,
        outwaits_scripts: false,
        client: 1,
        protocol: Protocol::Resp2,
        db: 0,
        flags: 0,
        writer: 0,
        keyspace: Keyspace::Whole,
    };
    const ONE: &str = "*2\r\n$1\r\n0\r\n*1\r\n$1\r\nk\r\n";
    const SCATTERED: &str = "scattered";
    const NONE: &str = "*2\r\n$1\r\n0\r\n*0\r\n";

    fn found(cursor: u64, count: usize) -> Reply {
        page(cursor.to_string().into(), vec![Reply::bulk("k"); count])
    }

    #[tokio::test]
    async fn a_scan_continues_until_it_has_count_elements() {
        assert_eq!(scanned(&[ONE, NONE, ONE, ONE]).await, (found(4000 << 39, 3), vec![0, 1000, 2000, 3000]));
        // The scan also stops in an unfinished range, and after the last range.
        let more = "*2\r\n$2\r\n77\r\n*1\r\n$1\r\nk\r\n";
        assert_eq!(scanned(&[ONE, more]).await, (found(77, 2), vec![0, 1000]));
        let (reply, requested) = scanned(&[NONE; 16]).await;
        assert_eq!((reply, requested.len()), (found(0, 0), 16));
    }

    #[tokio::test]
    async fn elements_found_before_an_error_are_returned() {
        let refusal = "-ERR syntax error\r\n";
        assert_eq!(scanned(&[refusal]).await, (Reply::Raw(refusal.into()), vec![0]));
        assert_eq!(scanned(&[""]).await.0, Reply::error("CLUSTERDOWN nobody"));
        for failed in [refusal, ""] {
            assert_eq!(scanned(&[ONE, failed]).await, (found(1000 << 39, 1), vec![0, 1000]));
        }
    }

    #[tokio::test]
    async fn a_range_that_a_move_has_divided_is_requested_again() {
        assert_eq!(scanned(&[SCATTERED, ONE, SCATTERED]).await, (found(1000 << 39, 1), vec![0, 0, 1000]));
    }

    #[tokio::test]
    async fn only_the_last_range_is_read_by_one_request() {
        let script = ScriptedBackend { answers: vec![ONE, SCATTERED].into(), requested: RefCell::default() };
        let script: Rc<dyn Submit> = Rc::new(script);
        let scope = |end| Scope::of(Arc::new(SlotSet::from_ranges([(0, end)])));
        let scan = |end| keys_of_last_range((&script, CALLER, &scope(end)), 0, &[]);
        assert!(scan(1000).is_none());
        assert_eq!(scan(999).unwrap().await, Reply::Raw(ONE.into()));
        assert_eq!(scan(999).unwrap().await, found(1, 0));
    }

    #[test]
    fn the_count_option_is_parsed() {
        assert_eq!(count_option(&[]), 10);
        assert_eq!(count_option(&[b"MATCH", b"COUNT", b"count", b"7"]), 7);
        assert_eq!(count_option(&[b"NOVALUES", b"COUNT", b"7"]), 7);
        assert_eq!(count_option(&[b"COUNT", b"-1"]), 10);
    }
}
