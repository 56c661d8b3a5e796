//! Sends the commands on search indexes to the groups (ADR 93). They cover all slots, on every listener.
//!
//! An inquiry goes to each group for its slots, under `strict` at one instant.
//! An inquiry is repeated while an index is stale, or if the groups have answered for different ones.
//! One that scores text takes two rounds on several groups, of which the first collects the statistics.

use std::{cell::Cell, rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{
    Args, Id, Spec,
    handler::keyspace::check_flush_mode,
    indexes::{time_limit, wrap_inquiry},
    wire,
};
use futures::future::try_join_all;
use resp::{Protocol, Reply};
use search::{Answer, Basis, Error, Inquiry, PartialResult, Round};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use topology::{SlotSet, slot_of};

use super::{
    args::{borrow_args, copy_args},
    instant::InstantReader,
    internal::{Caller, Request, malformed_reply, send_request, submit_request},
    scope::{BroadcastPart, Scope},
};
use crate::{
    backend_api::{BlockingOutcome, ReplyTarget, RouteError, Sink, Submit, Target},
    clients::Keyspace,
};

/// The first and the longest pause before a command is repeated.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(50));
/// The time beyond its limit that a reader gets to report that itself.
const READER_GRACE: Duration = Duration::from_secs(1);

/// The inquiries that describe indexes, and need no instant.
const DESCRIBING: [Id; 3] = [Id::FtInfo, Id::FtList, Id::FtAliaslist];

/// The receiver of all replies to the parts of an inquiry, of which a move may make more. Each comes with true if it ends its part.
struct Replies(mpsc::UnboundedSender<(Result<Bytes, RouteError>, bool)>);

impl ReplyTarget for Replies {
    fn reply(&self, _token: u64, result: Result<Bytes, RouteError>) -> bool {
        _ = self.0.send((result, true));
        false
    }

    fn reply_in_part(&self, reply: Bytes) {
        _ = self.0.send((Ok(reply), false));
    }

    fn takes_busy(&self) -> bool {
        true
    }

    fn flush(self: Rc<Self>) {}
}

/// Decodes a group's reply. An error reply becomes the error.
fn parse(reply: Result<Bytes, RouteError>) -> Result<Reply, Reply> {
    match resp::parse(&reply?, Protocol::Resp2).ok().flatten() {
        Some((error @ Reply::Error(_), _)) => Err(error),
        Some((reply, _)) => Ok(reply),
        None => Err(malformed_reply()),
    }
}

/// Decodes a group's answer, and adds its size to `bytes`.
fn answer_of(reply: Result<Bytes, RouteError>, bytes: &Cell<usize>) -> Result<Answer, Reply> {
    let Reply::Bulk(encoded) = parse(reply)? else { return Err(malformed_reply()) };
    bytes.set(bytes.get() + encoded.len());
    Answer::decode(&encoded).map_err(|_| malformed_reply())
}

/// Returns the request for a command that changes the indexes of all groups. `home` is any slot.
fn change(
    backend: &dyn Submit,
    caller: Caller,
    home: topology::Slot,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Request {
    let request = Request::new(
        Caller { keyspace: Keyspace::Whole, ..caller },
        Target::Slot(home),
        spec,
        copy_args(args),
    );
    match (backend.across_groups(), backend.group_of(home)) {
        (None, Some(group)) => {
            Request { target: Target::Group(group), slots: Some(SlotSet::all()), ..request }
        }
        _ => request,
    }
}

/// Returns the request that drops all indexes beside a flush in these parts, unless it has one part with all slots.
pub fn beside_flush(
    backend: &dyn Submit,
    caller: Caller,
    (id, args): (Id, &[&[u8]]),
    parts: &[BroadcastPart],
) -> Option<Request> {
    let is_flush = (id == Id::Flushall || id == Id::Flushdb && caller.db == 0)
        && check_flush_mode(&Args::new(args)).is_ok();
    let slots = &parts.first().filter(|_| is_flush)?.slots;
    let home = slots.iter().next().filter(|_| *slots != SlotSet::all())?;
    Some(change(backend, caller, home, Id::DropIndexes.spec(), &[]))
}

/// The sender of one client's command.
pub struct Searcher {
    backend: Rc<dyn Submit>,
    caller: Caller,
    /// Present if the client's queries see one instant.
    instants: Option<InstantReader>,
    pub begun: Instant,
    /// The time from which the limit of an inquiry counts, which leaves out its waits for a stale index and for its turn at the leaders.
    attempted_at: Cell<Instant>,
    /// The time that a command may take unless it has a TIMEOUT.
    pub default_limit: Duration,
}

impl Searcher {
    pub fn new(
        backend: Rc<dyn Submit>,
        caller: Caller,
        connection: Rc<dyn ReplyTarget>,
        deadline_ms: u64,
    ) -> Result<Self, Reply> {
        if backend.groups().is_empty() {
            return Err(RouteError::NO_CLUSTER.into());
        }
        let caller = Caller { keyspace: Keyspace::Whole, protocol: Protocol::Resp2, ..caller };
        Ok(Self {
            instants: InstantReader::of(&backend, caller, connection),
            backend,
            caller,
            begun: Instant::now(),
            attempted_at: Instant::now().into(),
            default_limit: Duration::from_millis(deadline_ms),
        })
    }

    /// Returns the time that an inquiry may take.
    pub fn limit(&self, inquiry: &Inquiry) -> Duration {
        time_limit(inquiry, self.default_limit)
    }

    /// Returns the time at which an inquiry with this limit is late.
    pub fn deadline(&self, limit: Duration) -> Instant {
        self.attempted_at.get() + limit
    }

    /// Returns the answers for all slots for the command `id`, and their bytes.
    pub async fn inquire(
        &self,
        id: Id,
        args: &[&[u8]],
        limit: Duration,
    ) -> Result<(Vec<PartialResult>, usize), Reply> {
        let mut basis = if self.backend.groups().len() > 1 { Basis::Unknown } else { Basis::Own };
        let instants = self.instants.as_ref().filter(|_| !DESCRIBING.contains(&id));
        let mut pause = PAUSES.0;
        // A search that waits for an index raises no barriers meanwhile.
        let mut is_waiting = false;
        loop {
            let bytes = Cell::new(0);
            let wrapped = wrap_inquiry(id, &basis, args);
            let answers = match instants.filter(|_| !is_waiting) {
                Some(instants) => self.ask_at_instant(instants, &wrapped, limit, &bytes).await?,
                None => self.ask_groups(&wrapped, limit, &bytes).await?,
            };
            let stale = match Round::from_iter(answers) {
                Round::Done(_) | Round::Again(_) if is_waiting => {
                    is_waiting = false;
                    continue;
                }
                Round::Done(partials)
                    if partials.iter().all(|partial| partial.index == partials[0].index) =>
                {
                    return Ok((partials, bytes.take()));
                }
                Round::Done(_) => 0,
                Round::Stale(slots) => slots,
                Round::Again(all) if matches!(basis, Basis::Unknown) => {
                    basis = all;
                    continue;
                }
                Round::Again(_) | Round::Long => return Err(malformed_reply()),
            };
            if self.begun.elapsed() >= limit.max(self.default_limit) {
                return Err(if stale == 0 { Error::Unreadable } else { Error::building(stale) }.into());
            }
            is_waiting = instants.is_some() && stale > 0;
            sleep(pause).await;
            self.attempted_at.set(Instant::now());
            pause = (pause * 3 / 2).min(PAUSES.1);
        }
    }

    async fn ask_at_instant(
        &self,
        instants: &InstantReader,
        args: &[Bytes],
        limit: Duration,
        bytes: &Cell<usize>,
    ) -> Result<Vec<Answer>, Reply> {
        self.parts()?;
        let request = |part: &SlotSet| Request {
            slots: Some(part.clone()),
            ..Request::new(self.caller, Target::Slot(slot_of(b"")), Id::SearchPart.spec(), args.to_vec())
        };
        let wait = async || self.ask_groups(args, limit, &Cell::new(0)).await.map(drop);
        let (attempted_at, sent_at) = (self.attempted_at.get(), Instant::now());
        let replies = instants.read((self.caller.client, &SlotSet::all()), (request, 0), wait).await?;
        self.attempted_at.set(attempted_at + sent_at.elapsed());
        replies.into_iter().map(|reply| answer_of(Ok(reply), bytes)).collect()
    }

    /// Returns the part of each group, provided that every slot has one.
    fn parts(&self) -> Result<Vec<BroadcastPart>, RouteError> {
        let parts = Scope::everything().parts(Id::SearchPart, &*self.backend);
        let is_whole = parts.iter().map(|part| part.slots.len()).sum::<usize>() >= SlotSet::all().len();
        is_whole.then_some(parts).ok_or(RouteError::SLOT_NOT_SERVED)
    }

    async fn ask_groups(
        &self,
        args: &[Bytes],
        limit: Duration,
        bytes: &Cell<usize>,
    ) -> Result<Vec<Answer>, Reply> {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let replies = Rc::new(Replies(sender));
        let parts = self.parts()?;
        let mut open = parts.len();
        for part in parts {
            let request =
                Request::new(self.caller, Target::Group(part.group), Id::SearchPart.spec(), args.to_vec());
            let sink = Sink::new(replies.clone(), 0, self.caller.client);
            let flags = self.caller.flags & wire::FLAG_IMPORT;
            submit_request(&*self.backend, &Request { slots: Some(part.slots), ..request }, flags, sink);
        }
        drop(replies);
        let sent_at = Instant::now();
        let mut answers = Vec::new();
        while open > 0 {
            let (reply, is_last) =
                receiver.recv().await.ok_or(RouteError::ClusterDown("The proxy is stopping"))?;
            answers.push(answer_of(reply, bytes));
            open -= usize::from(is_last);
        }
        self.attempted_at.update(|at| at + sent_at.elapsed());
        let finish = async |answer| match answer {
            Answer::Long(long) => answer_of(self.ask_reader(long, args, limit).await, bytes),
            answer => Ok(answer),
        };
        try_join_all(answers.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().map(finish)).await
    }

    /// Sends an inquiry again that a leader of format 13 has found long. Such a leader has no jobs.
    async fn ask_reader(
        &self,
        (now_ms, slots): (u64, Bytes),
        args: &[Bytes],
        limit: Duration,
    ) -> Result<Bytes, RouteError> {
        let first = SlotSet::from_bytes(&slots).iter().next().ok_or(RouteError::Scattered)?;
        let numbers =
            [now_ms, self.deadline(limit).saturating_duration_since(Instant::now()).as_millis() as u64]
                .map(u64::to_le_bytes);
        let args = [&[&numbers[0][..], &numbers[1]], &borrow_args(args)[..], &[&slots]].concat();
        let mut command = Vec::new();
        wire::put_command(&mut command, Id::SearchLong as u16, wire::FLAG_SLOTS, 0, &args);
        let sent = self.backend.send_blocking(first, command.into(), false, Box::pin(std::future::pending()));
        match timeout(limit.max(self.default_limit) + READER_GRACE, sent).await {
            Ok(Ok(BlockingOutcome::Served(reply))) => Ok(reply),
            Ok(Err(error)) => Err(error),
            Ok(Ok(BlockingOutcome::Cancelled)) | Err(_) => Err(RouteError::Timeout),
        }
    }

    /// Executes a command that changes definitions. It gets no BUSY if it `follows_deletion` of the index's keys.
    pub async fn change(
        &self,
        spec: &'static Spec,
        args: &[&[u8]],
        follows_deletion: bool,
    ) -> Result<Reply, Reply> {
        let request = change(&*self.backend, self.caller, slot_of(b""), spec, args);
        parse(send_request(&*self.backend, &Request { is_only_write: !follows_deletion, ..request }, 0).await)
    }

    /// Deletes the keys of an index in steps, in the order of their slots.
    pub async fn delete_keys(&self, index: &[u8]) -> Result<(), Reply> {
        let mut slot = 0;
        let mut from = Bytes::new();
        let mut progressed_at = Instant::now();
        while let Some(range) = Scope::everything().slot_ranges(&*self.backend, slot).next() {
            let [first, end] = [range.first.number(), range.end].map(|slot| Bytes::from(slot.to_string()));
            let args = vec![Bytes::copy_from_slice(index), first, end, from.clone()];
            let request = Request::new(self.caller, Target::Slot(range.first), Id::SearchPurge.spec(), args);
            let reply = send_request(
                &*self.backend,
                &Request { slots: Some(range.slots()), ..request },
                self.caller.flags,
            )
            .await;
            let may_repeat = progressed_at.elapsed() < self.default_limit;
            (slot, from) = match (reply == Err(RouteError::Scattered), parse(reply)) {
                (_, Ok(Reply::Bulk(next))) => (slot_of(&next).number(), next),
                (_, Ok(_)) => (range.end, Bytes::new()),
                (is_scattered, Err(Reply::Error(text)))
                    if may_repeat && (is_scattered || text.starts_with(b"TRYAGAIN")) =>
                {
                    sleep(PAUSES.1).await;
                    continue;
                }
                (_, Err(error)) => return Err(error),
            };
            progressed_at = Instant::now();
        }
        Ok(())
    }
}
