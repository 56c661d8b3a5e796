//! Keeps the order of each client's commands while there are several groups or long commands, by sending them in *runs* (ADR 76).
//!
//! A group *defers* a command whose keys are not at hand, together with the rest of its run. So the client's next run must
//! wait for the results, and the commands are kept here until they have been executed. [`plan`] chooses each run.

mod bundles;
mod command;
mod homes;
mod plan;
mod way;

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use commands::wire::Outcome;
use foldhash::HashMap;
use smallvec::SmallVec;
use topology::{GroupId, Slot};

use self::{
    bundles::{Bundler, Bundling},
    command::{BUNDLED_BYTES_MAX, Command, Stage},
    homes::Heat,
    plan::Planner,
};
use super::{
    BatchRouter, Recipient, Replies,
    batch::{Entry, Pace, Payload},
};
use crate::backend_api::{ClientId, Outgoing, RouteError, RunCounts};

/// The divisor of the deadline that gives the wait of a run after which its next step gets a new deadline. Shorter waits do not,
/// so that a command which groups keep sending back fails in the end.
const LONG_WAIT_DIVISOR: u64 = 8;

/// The recipient of a reply from the router.
#[derive(Debug)]
pub struct Numbered<S> {
    pub sink: S,
    /// The command's number among those of its client, if it is part of a run.
    number: Option<u64>,
}

impl<S> Numbered<S> {
    fn without_run(sink: S) -> Self {
        Self { sink, number: None }
    }
}

impl<S: Recipient> Recipient for Numbered<S> {
    fn client(&self) -> ClientId {
        self.sink.client()
    }

    fn is_large(&self, reply_bytes: usize) -> bool {
        self.sink.is_large(reply_bytes)
    }

    fn report_slow(&self, command: &[u8]) {
        self.sink.report_slow(command);
    }

    fn add_execution(&mut self, ns: u64) {
        self.sink.add_execution(ns);
    }

    fn takes_busy(&self) -> bool {
        self.sink.takes_busy()
    }

    fn is_gone(&self) -> bool {
        self.sink.is_gone()
    }
}

type Router<S> = BatchRouter<Numbered<S>>;

/// The unanswered commands of one client.
struct Client<S> {
    commands: VecDeque<Command<S>>,
    /// The number of the first of the commands.
    first: u64,
    /// The number of commands that the router has, and true if no further one may be sent before their results.
    in_flight: usize,
    is_exclusive: bool,
    /// The number of commands at the front that were submitted before there were runs.
    adopted: usize,
    /// The number of the first command after the current double read, and how often that read has failed.
    read_end: u64,
    failed_reads: u8,
    /// The number of the first command after the last double read that was given up.
    failed_read_end: u64,
    /// The number of commands that follow the first one of the client's run in a wait queue.
    piped_in_wait_queue: usize,
    /// The numbers of the commands of the last run that went to a wait queue.
    queued_run: Range<u64>,
    /// The number of the first command after the last run that a wait queue has deferred as a whole. Those before it go
    /// one by one.
    lone_end: u64,
    /// The number of the last command that has proved to be long.
    last_long: Option<u64>,
    /// True if a command of the last run was long, so that those behind it were deferred only to keep their order.
    has_long: bool,
    bundling: Bundling,
    /// The time of the last reply, from which the deadlines of the waiting commands count.
    answered_at_ms: u64,
    /// The time since which the router has had commands of the client.
    sent_at_ms: u64,
    /// The groups of the runs that are in flight, or were last. Their long scripts hold up the client's other commands.
    last_groups: SmallVec<GroupId, 4>,
    is_due: bool,
}

impl<S> Default for Client<S> {
    fn default() -> Self {
        Self {
            commands: VecDeque::new(),
            first: 0,
            in_flight: 0,
            is_exclusive: false,
            adopted: 0,
            read_end: 0,
            failed_reads: 0,
            failed_read_end: 0,
            piped_in_wait_queue: 0,
            queued_run: 0..0,
            lone_end: 0,
            last_long: None,
            has_long: false,
            bundling: Bundling::default(),
            answered_at_ms: 0,
            sent_at_ms: 0,
            last_groups: SmallVec::new(),
            is_due: false,
        }
    }
}

/// The state machine between the clients and the router. While the router needs no runs, it passes everything through.
pub struct Sequencer<S> {
    clients: HashMap<ClientId, Client<S>>,
    /// The clients for which a run may be ready, and those that wait until the router releases them or a carrier.
    due: Vec<ClientId>,
    stalled: Vec<ClientId>,
    heat: Heat,
    bundler: Bundler,
    /// The sum of the clients' `piped_in_wait_queue`.
    piped_in_wait_queues: usize,
    pub counts: RunCounts,
    spare_replies: Replies<Numbered<S>>,
}

impl<S> Default for Sequencer<S> {
    fn default() -> Self {
        Self {
            clients: HashMap::default(),
            due: Vec::new(),
            stalled: Vec::new(),
            heat: Heat::default(),
            bundler: Bundler::default(),
            piped_in_wait_queues: 0,
            counts: RunCounts::default(),
            spare_replies: Vec::new(),
        }
    }
}

impl<S: Recipient> Sequencer<S> {
    /// Returns true if `plan` has work to do.
    pub fn is_due(&self) -> bool {
        !self.due.is_empty() || self.bundler.is_due
    }

    /// Accepts a command. It is sent by the next `plan`, so that the commands of a pipeline form a run.
    #[inline]
    pub fn submit(&mut self, router: &mut Router<S>, now_ms: u64, command: &Outgoing<'_>, sink: S) {
        let has_earlier = || !self.clients.is_empty() && self.clients.contains_key(&sink.client());
        if !router.has_runs() && !has_earlier() || router.is_full() {
            return router.submit(now_ms, command, Numbered::without_run(sink));
        }
        let mut encoded =
            Vec::with_capacity(command.args.iter().map(|arg| arg.len() + 2).sum::<usize>() + 16);
        Payload::Command(command).put(&mut encoded);
        let id = sink.client();
        let command = Command::new(Entry::new(command, sink, now_ms + router.limits.deadline_ms), encoded);
        router.queued_bytes += command.weight;
        self.wake(id).commands.push_back(command);
    }

    fn wake(&mut self, id: ClientId) -> &mut Client<S> {
        let client = self.clients.entry(id).or_default();
        if !std::mem::replace(&mut client.is_due, true) {
            self.due.push(id);
        }
        client
    }

    /// Makes the stalled clients due, so that their deadlines are checked.
    pub fn wake_stalled(&mut self) {
        self.bundler.wake();
        for id in std::mem::take(&mut self.stalled) {
            self.wake(id);
        }
    }

    /// Takes from the router's effects all results that are not for the clients. Call this before those are taken.
    #[inline]
    pub fn settle(&mut self, router: &mut Router<S>, now_ms: u64) {
        if !self.clients.is_empty() || !router.unmarked.is_empty() {
            self.settle_all(router, now_ms);
        }
    }

    fn settle_all(&mut self, router: &mut Router<S>, now_ms: u64) {
        for (entry, encoded) in router.unmarked.drain(..) {
            let Some(id) = entry.sink.as_ref().map(Recipient::client) else { continue };
            let client = self.wake(id);
            let command = Command::new(entry.map(|to| to.sink), encoded);
            router.queued_bytes += command.weight;
            client.commands.insert(client.adopted, command);
            client.adopted += 1;
        }
        if std::mem::take(&mut router.has_released) {
            self.wake_stalled();
        }
        let mut results =
            std::mem::replace(&mut router.effects.replies, std::mem::take(&mut self.spare_replies));
        for (Numbered { sink, number }, result) in results.drain(..) {
            let reply = match number {
                Some(number) => self.accept(router, now_ms, (number, sink), result),
                None => Some((sink, result)),
            };
            router.effects.replies.extend(reply.map(|(sink, result)| (Numbered::without_run(sink), result)));
        }
        self.spare_replies = results;
    }

    /// Records the result of a command of a run. Returns it if it is the client's reply.
    fn accept(
        &mut self,
        router: &mut Router<S>,
        now_ms: u64,
        (number, sink): (u64, S),
        result: Result<Bytes, RouteError>,
    ) -> Option<(S, Result<Bytes, RouteError>)> {
        let client = self.wake(sink.client());
        client.in_flight -= 1;
        let is_bundled = client.bundling.is_in_flight();
        match &result {
            Err(_) if is_bundled => client.bundling.give_up(),
            // The replies of all clients in a leg must fit into one entry.
            Ok(reply) if is_bundled && reply.len() > BUNDLED_BYTES_MAX => router.legs.pause(now_ms),
            _ => {}
        }
        let command = &mut client.commands[(number - client.first) as usize];
        let mut is_part_done = false;
        let pace = std::mem::replace(&mut command.entry.pace, Pace::Usual);
        command.stage = match (std::mem::take(&mut command.stage), &result) {
            (_, Err(RouteError::Scattered)) => Stage::Ready,
            (Stage::Confirming(reply), Ok(answer)) if answer.starts_with(b"+") => Stage::Confirmed(reply),
            (Stage::Confirming(_), Ok(_)) => Stage::Ready,
            (_, Ok(answer)) if let Some(outcome) = Outcome::of_run(answer) => match outcome {
                Outcome::Stamped { stamp, reply } => Stage::Stamped(stamp, reply),
                _ if is_bundled => Stage::Ready,
                Outcome::Long => {
                    (command.entry.pace, client.has_long) = (Pace::Job { takes_pieces: false }, true);
                    Stage::Deferred
                }
                _ if client.has_long => Stage::Ready,
                _ => {
                    if matches!(pace, Pace::Job { .. } | Pace::Inline) {
                        command.entry.pace = Pace::Inline;
                    }
                    Stage::Deferred
                }
            },
            (_, Ok(reply)) if command.has_rest() && !reply.starts_with(b"-") => {
                sink.reply_in_part(reply.clone());
                (is_part_done, client.answered_at_ms) = (true, now_ms);
                Stage::Ready
            }
            _ => {
                let is_late =
                    |reply: &Bytes| reply.starts_with(b"-CLUSTERDOWN") || reply.starts_with(b"-TRYAGAIN");
                if result.as_ref().is_ok_and(|reply| !is_late(reply)) {
                    client.answered_at_ms = now_ms;
                }
                command.stage = Stage::Done;
                return Some((sink, result));
            }
        };
        // The run has waited in a queue that advanced, and now needs a further step.
        let has_waited = now_ms >= client.sent_at_ms + router.limits.deadline_ms / LONG_WAIT_DIVISOR;
        if has_waited && (result.is_ok() || !is_bundled) {
            client.answered_at_ms = now_ms;
        }
        command.end_part(is_part_done);
        command.entry.sink = Some(sink);
        let lacks_keys = matches!(command.stage, Stage::Deferred) && command.entry.pace == Pace::Usual;
        // A wait queue defers the first command of a run only if the run borrows too much.
        if number == client.queued_run.start && lacks_keys {
            client.lone_end = client.lone_end.max(client.queued_run.end);
        }
        self.counts.deferred += u64::from(lacks_keys);
        None
    }

    /// Gives the router the next runs of the clients that are due.
    pub fn plan(&mut self, router: &mut Router<S>, now_ms: u64) {
        let mut unsent = Vec::new();
        for id in self.due.drain(..) {
            let Some(client) = self.clients.get_mut(&id) else { continue };
            client.is_due = false;
            let heat = &mut self.heat;
            let counts = &mut self.counts;
            let piped_in_wait_queues = &mut self.piped_in_wait_queues;
            let bundler = &mut self.bundler;
            if (Planner { id, client, router, heat, bundler, counts, piped_in_wait_queues, now_ms })
                .plan()
                .is_err()
            {
                self.stalled.push(id);
            }
            if client.commands.is_empty() {
                self.clients.remove(&id);
            } else if client.bundling.is_queued {
                unsent.extend(self.bundler.send(&mut self.clients, router, true, now_ms));
            }
        }
        self.bundler.is_due = false;
        unsent.extend(self.bundler.send(&mut self.clients, router, false, now_ms));
        for id in unsent {
            self.wake(id);
        }
    }

    /// Returns the slot whose group should execute a command with keys in these slots.
    pub fn home_slot(&self, router: &Router<S>, slots: &[Slot]) -> Option<Slot> {
        self.heat.home_slot(slots, &router.routes)
    }
}
