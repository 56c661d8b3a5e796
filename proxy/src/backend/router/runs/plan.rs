//! Chooses the next runs of one client, and their ways: the ordinary batch of a group, a double read, a bundle, or a wait queue.
//!
//! A command is *exclusive* if it must keep its order with all others of its client. Its run is then the only one in flight.
//! Other commands only keep their order within a route, which has one run in flight.

use std::borrow::Cow;

use commands::wire;
use smallvec::SmallVec;
use topology::Slot;

use super::{
    Client, Numbered, Router,
    bundles::Bundler,
    command::{Class, Command, Stage},
    homes::Heat,
    way::{self, Shape, Situation, Way},
};
use crate::{
    backend::router::{
        Recipient,
        batch::{Mark, Pace},
    },
    backend_api::{ClientId, RouteError, RunCounts},
};

/// The most commands that one plan looks at, and the most that go to a wait queue together unless a group is held up.
const WINDOW_MAX: usize = 1024;
pub const QUEUED_RUN_MAX: usize = 128;
/// The number of failed double reads after which the reads go piece by piece. Only a divided one then goes to a wait queue, whose
/// loans would make other double reads fail.
const FAILED_READS_MAX: u8 = 2;
/// The number of piped commands in wait queues from which on further pipelines go piece by piece. A wait queue saves a few
/// clients their round trips, but many would wait for each other's keys there.
const PIPED_IN_WAIT_QUEUES_MAX: usize = 128;

/// The bytes of the first run after a long command. The next command may be long too, and all that follow it are then sent again.
const AFTER_LONG_BYTES: usize = 8 << 10;

/// The error for a client that must wait until the router releases it or a carrier.
pub struct Stalled;

/// A command's index among its client's, and the index of the queue of all its slots if they have the same.
pub type Placed = (usize, Option<usize>);
pub type Window = SmallVec<Placed, 16>;

/// The form in which the commands of a run are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Whole,
    FirstHalf,
    SecondHalf,
}

pub struct Planner<'a, S> {
    pub id: ClientId,
    pub client: &'a mut Client<S>,
    pub router: &'a mut Router<S>,
    pub heat: &'a mut Heat,
    pub bundler: &'a mut Bundler,
    pub counts: &'a mut RunCounts,
    pub piped_in_wait_queues: &'a mut usize,
    pub now_ms: u64,
}

impl<S: Recipient> Planner<'_, S> {
    pub fn plan(mut self) -> Result<(), Stalled> {
        if self.client.bundling.is_queued {
            return Ok(());
        }
        if self.client.in_flight == 0 {
            self.drop_answered();
            self.end_bundled_run();
            *self.piped_in_wait_queues -= std::mem::take(&mut self.client.piped_in_wait_queue);
        }
        loop {
            self.drop_answered();
            let client = &*self.client;
            if client.commands.is_empty() || client.is_exclusive && client.in_flight > 0 {
                return Ok(());
            }
            if client.first < client.read_end {
                self.continue_double_read();
                continue;
            }
            let first = match client.commands[0].is_waiting().then(|| self.place(0)) {
                Some(Err(error)) => {
                    self.answer(0, Err(error));
                    continue;
                }
                Some(Ok(queue)) => Some(queue),
                None => None,
            };
            if self.router.held.contains_key(&self.id) {
                return Err(Stalled);
            }
            return match first.filter(|&queue| self.is_exclusive(0, queue)) {
                Some(_) if self.client.in_flight > 0 => Ok(()),
                Some(None) if self.client.commands[0].class == Class::Pinned => self.send_part(),
                Some(queue) if self.client.commands[0].entry.pace != Pace::Usual => self.send_long(queue),
                Some(_) => self.send_exclusive(),
                // After a long command, a deferred one would only be sent and deferred again and again.
                None if self.client.has_long && self.client.in_flight > 0 => Ok(()),
                None => {
                    self.send_by_route();
                    Ok(())
                }
            };
        }
    }

    fn drop_answered(&mut self) {
        let client = &mut *self.client;
        while let Some(command) = client.commands.pop_front_if(|command| matches!(command.stage, Stage::Done))
        {
            self.router.queued_bytes -= command.weight;
            (client.first, client.adopted) = (client.first + 1, client.adopted.saturating_sub(1));
        }
    }

    fn answer(&mut self, at: usize, result: Result<bytes::Bytes, RouteError>) {
        let command = &mut self.client.commands[at];
        command.stage = Stage::Done;
        if let Some(sink) = command.entry.sink.take() {
            if self.router.is_slow(self.now_ms, command.entry.deadline_ms) {
                sink.report_slow(&command.encoded);
            }
            self.router.effects.replies.push((Numbered::without_run(sink), result));
        }
    }

    /// Returns the queue of all slots of a command, `None` if they have several, or the error with which the command fails.
    fn place(&mut self, at: usize) -> Result<Option<usize>, RouteError> {
        let command = &mut self.client.commands[at];
        let router = &*self.router;
        let entry = &mut command.entry;
        let limit_ms = router.limits.deadline_ms;
        // A long pipeline is not late while its earlier commands are being answered.
        if entry.deadline_ms < self.now_ms + limit_ms / 2
            && entry.deadline_ms < self.client.answered_at_ms + limit_ms
        {
            entry.sink.iter().for_each(|sink| sink.report_slow(&command.encoded));
            entry.deadline_ms = self.client.answered_at_ms + limit_ms;
        }
        // Deadlines are suspended behind a script, and a command that has waited there may need a further step.
        if entry.deadline_ms < self.now_ms + limit_ms / 2 {
            let queues = command.slots.iter().filter_map(|&slot| router.queue_of_slot(slot).ok());
            let mut groups =
                queues.map(|at| router.queues[at].group).chain(self.client.last_groups.iter().copied());
            if groups.any(|group| router.runs_script(self.now_ms, group)) {
                entry.deadline_ms = self.now_ms + limit_ms / 2;
            }
        }
        if entry.deadline_ms <= self.now_ms {
            return Err(RouteError::Timeout);
        }
        let reachable =
            |at: usize| if router.queues[at].is_cut_off { Err(RouteError::CUT_OFF) } else { Ok(at) };
        match router.queue_for(entry.target, &command.slots) {
            Err(RouteError::Scattered) => {
                if command.class == Class::Pinned && !command.is_divisible() && !command.unpin() {
                    return Err(RouteError::Scattered);
                }
                command
                    .slots
                    .iter()
                    .try_for_each(|&slot| router.queue_of_slot(slot).and_then(reachable).map(drop))?;
                Ok(None)
            }
            queue => queue.and_then(reachable).map(Some),
        }
    }

    fn is_held_up(&self) -> bool {
        self.now_ms < self.router.held_up_until_ms
    }

    fn is_strict(&self, at: usize) -> bool {
        let own = self.client.commands[at].entry.promise;
        self.router.across_groups.is_none_or(|of_cluster| own.unwrap_or(of_cluster).is_strict())
    }

    fn is_divided(&self, at: usize) -> bool {
        self.client.commands.range(at..).take(2).any(|command| command.is_joined)
    }

    fn is_exclusive(&self, at: usize, queue: Option<usize>) -> bool {
        let Command { class, stage, entry, .. } = &self.client.commands[at];
        match class {
            _ if matches!(stage, Stage::Deferred) || entry.pace != Pace::Usual => true,
            Class::Pinned => queue.is_none(),
            Class::Read | Class::Keyed => self.is_strict(at) || queue.is_none() || self.is_divided(at),
            Class::Wide => true,
        }
    }

    /// Sends a run to each route that has none in flight, with the commands before the first exclusive one.
    fn send_by_route(&mut self) {
        let mut window = Window::new();
        for at in 0..self.client.commands.len().min(WINDOW_MAX) {
            if self.client.commands[at].is_waiting() {
                match self.place(at) {
                    Ok(queue) if !self.is_exclusive(at, queue) => window.push((at, queue)),
                    Ok(_) => break,
                    Err(error) => self.answer(at, Err(error)),
                }
            }
        }
        self.client.is_exclusive = false;
        let is_counted = window.iter().any(|&(at, queue)| {
            let Command { class, entry, .. } = &self.client.commands[at];
            queue != window[0].1 && *class != Class::Pinned && entry.promise.is_none()
        });
        self.each_route(window, |this, queue, run| {
            if !this.router.queues[queue].has_commands_of(this.id) {
                let length = this.ordinary_length(queue, run);
                this.counts.piped_across_groups += if is_counted { length as u64 } else { 0 };
                this.send(queue, &run[..length], Form::Whole);
            }
        });
    }

    fn each_route(&mut self, mut window: Window, mut visit: impl FnMut(&mut Self, usize, &[Placed])) {
        window.sort_unstable_by_key(|&(at, queue)| (queue, at));
        for run in window.chunk_by(|one, next| one.1 == next.1) {
            run[0].1.into_iter().for_each(|queue| visit(self, queue, run));
        }
    }

    /// Returns how many of the first commands can share an ordinary batch. Reads before any write need no log entry.
    fn ordinary_length(&self, queue: usize, run: &[Placed]) -> usize {
        let writes = |&(at, _): &Placed| self.client.commands[at].entry.write;
        let length =
            if writes(&run[0]) { run.len() } else { run.iter().position(writes).unwrap_or(run.len()) };
        let since_long =
            self.client.last_long.map_or(usize::MAX, |long| (self.client.first - long).max(1) as usize);
        let bytes_max = since_long.saturating_pow(2).saturating_mul(AFTER_LONG_BYTES);
        self.fitting(&run[..length], bytes_max.min(self.router.queues[queue].backlog.batch_bytes_max))
    }

    /// Returns how many of the first commands begin within `bytes_max`.
    pub(super) fn fitting(&self, run: &[Placed], bytes_max: usize) -> usize {
        let mut bytes = 0;
        let has_room = |&&(at, _): &&Placed| {
            let command = &self.client.commands[at];
            let before = bytes;
            bytes += command.encoded.len();
            before < bytes_max || command.is_joined
        };
        run.iter().take_while(has_room).count()
    }

    pub(super) fn shape(&self, at: usize) -> Shape {
        let commands = &self.client.commands;
        Shape {
            is_read: commands[at].class == Class::Read,
            is_deferred: matches!(commands[at].stage, Stage::Deferred),
            is_divided: self.is_divided(at),
            is_followed: commands.get(at + 1).is_some_and(|next| next.is_joined && next.is_waiting()),
        }
    }

    /// Sends the first command for the slots of one route. It works on a whole database, and a move has divided its slots
    /// since it was submitted.
    fn send_part(&mut self) -> Result<(), Stalled> {
        assert_eq!(self.client.in_flight, 0, "the parts of a command go one by one");
        if self.is_strict(0) && self.client.commands[0].widen() {
            return self.send_exclusive();
        }
        let command = &mut self.client.commands[0];
        let router = &*self.router;
        let queue = router.queue_of_slot(command.slots[0]).map_err(|_| Stalled)?;
        command.begin_part(|&slot| router.queue_of_slot(slot) == Ok(queue));
        let run = [(0, Some(queue))];
        let is_deferred = matches!(command.stage, Stage::Deferred);
        self.client.is_exclusive = true;
        if is_deferred {
            return self.send_to_wait_queue(&run).inspect_err(|_| self.client.commands[0].end_part(false));
        }
        self.send(queue, &run, Form::Whole);
        Ok(())
    }

    /// Sends the first command, which is long, in a batch of its own.
    fn send_long(&mut self, queue: Option<usize>) -> Result<(), Stalled> {
        (self.client.is_exclusive, self.client.last_long) = (true, Some(self.client.first));
        self.send_to_wait_queue(&[(0, queue)])
    }

    /// Sends the run of the first command, which is exclusive.
    fn send_exclusive(&mut self) -> Result<(), Stalled> {
        assert_eq!(self.client.in_flight, 0, "an exclusive run is the only one in flight");
        let mut window = Window::new();
        let is_pinned = self.client.commands[0].class == Class::Pinned;
        for at in 0..self.client.commands.len() {
            let command = &self.client.commands[at];
            if !command.is_waiting() {
                continue;
            }
            if (command.class == Class::Pinned) != is_pinned
                || at > 0 && command.entry.pace != Pace::Usual
                || at >= WINDOW_MAX && !command.is_joined
            {
                break;
            }
            match self.place(at) {
                Ok(queue) if is_pinned && window.first().is_some_and(|first| first.1 != queue) => break,
                Ok(queue) if self.is_exclusive(at, queue) => window.push((at, queue)),
                // All parts of a divided read are sent, and the one that cannot be executed fails there.
                Err(_) if self.client.commands[at].is_joined => window.push((at, None)),
                _ => break,
            }
        }
        self.client.is_exclusive = true;
        if self.join_bundle(&window)? {
            return Ok(());
        }
        let situation = Situation {
            has_failed_read: self.client.first < self.client.failed_read_end,
            spares_bundles: self.spares_bundles(),
            is_crowded: *self.piped_in_wait_queues >= PIPED_IN_WAIT_QUEUES_MAX,
            is_held_up: self.is_held_up(),
        };
        match way::choose(&window, |at| self.shape(at), situation) {
            Way::Piece { queue, length, has_more_pieces } => {
                let length = self.ordinary_length(queue, &window[..length]);
                self.counts.piped_across_groups += if has_more_pieces { length as u64 } else { 0 };
                self.send(queue, &window[..length], Form::Whole);
            }
            Way::DoubleRead { length } => {
                let reads = &window[..self.fitting(&window[..length], self.router.limits.batch_bytes_max)];
                self.counts.piped_across_groups +=
                    reads.iter().filter(|(at, _)| !self.client.commands[*at].is_joined).count() as u64;
                self.client.read_end = self.client.first + reads[reads.len() - 1].0 as u64 + 1;
                self.each_route(reads.into(), |this, queue, run| this.send(queue, run, Form::FirstHalf));
            }
            Way::WaitQueue { length } => return self.send_to_wait_queue(&window[..length]),
        }
        Ok(())
    }

    /// Takes the next step of the double read, all of whose requests have been answered.
    fn continue_double_read(&mut self) {
        assert_eq!(self.client.in_flight, 0, "the halves of a double read do not overlap");
        let length = (self.client.read_end - self.client.first) as usize;
        let stages = || self.client.commands.range(..length).map(|command| &command.stage);
        if stages().all(|stage| matches!(stage, Stage::Confirmed(_))) {
            for at in 0..length {
                if let Stage::Confirmed(reply) = std::mem::take(&mut self.client.commands[at].stage) {
                    self.answer(at, Ok(reply));
                }
            }
            (self.client.failed_reads, self.client.answered_at_ms) = (0, self.now_ms);
            return;
        }
        let is_stamped = stages().all(|stage| matches!(stage, Stage::Stamped(..)));
        let failures =
            if stages().any(|stage| matches!(stage, Stage::Deferred)) { FAILED_READS_MAX } else { 1 };
        let placed = |at| Some((at, Some(self.place(at).ok().flatten()?)));
        if is_stamped && let Some(window) = (0..length).map(placed).collect::<Option<Window>>() {
            return self.each_route(window, |this, queue, run| this.send(queue, run, Form::SecondHalf));
        }
        let unanswered =
            self.client.commands.range_mut(..length).filter(|command| command.entry.sink.is_some());
        unanswered.for_each(|command| command.stage = Stage::Ready);
        let read_end = std::mem::take(&mut self.client.read_end);
        self.client.failed_reads += failures;
        if self.client.failed_reads >= FAILED_READS_MAX {
            (self.client.failed_read_end, self.client.failed_reads) = (read_end, 0);
        }
    }

    /// Sends the first commands to the wait queue of their home.
    fn send_to_wait_queue(&mut self, window: &[Placed]) -> Result<(), Stalled> {
        let commands = &self.client.commands;
        let router = &*self.router;
        let own_queue = |&(at, queue): &Placed| match &commands[at] {
            Command { class: Class::Pinned, .. } => queue,
            Command { needs_target: true, entry, .. } => router.queue_for(entry.target, &[]).ok(),
            _ => None,
        };
        let first = self.client.first;
        let length_max = match self.is_held_up() {
            _ if first < self.client.lone_end => 1,
            true => WINDOW_MAX,
            false => QUEUED_RUN_MAX,
        };
        let is_in_run = |&&(at, _): &&Placed| at < length_max || commands[at].is_joined;
        let run = &window[..window.iter().take_while(is_in_run).count()];
        let required = run.iter().find_map(own_queue);
        let length = run
            .iter()
            .take_while(|placed| own_queue(placed).is_none_or(|queue| Some(queue) == required))
            .count();
        let run = &run[..self.fitting(&run[..length], router.limits.batch_bytes_max_for(&router.routes))];
        let slots: SmallVec<Slot, 16> =
            run.iter().flat_map(|(at, _)| commands[*at].slots.iter().copied()).collect();
        // Only the result in a job's own group may be larger than its memory.
        let is_job = matches!(commands[0].entry.pace, Pace::Job { .. });
        let destination = is_job.then(|| commands[0].destination()).flatten();
        let chosen = || {
            router.queue_of_slot(destination.or_else(|| self.heat.home_slot(&slots, &router.routes))?).ok()
        };
        let home = required.or_else(chosen).or_else(|| router.queue_for(commands[0].entry.target, &[]).ok());
        let carrier = self.router.take_carrier(home.ok_or(Stalled)?).ok_or(Stalled)?;
        let is_counted = self.router.across_groups.is_some() && !is_job;
        for (at, queue) in run.iter().filter(|(at, _)| is_counted && !commands[*at].is_joined) {
            let is_across = queue.is_none() || matches!(commands[*at].stage, Stage::Deferred);
            *if is_across { &mut self.counts.across_groups } else { &mut self.counts.piped_across_groups } +=
                1;
        }
        if commands[0].class != Class::Pinned {
            self.heat.record(&slots);
        }
        assert_eq!(self.client.piped_in_wait_queue, 0, "a client has at most one run in a wait queue");
        self.client.piped_in_wait_queue =
            run.iter().skip(1).filter(|(at, _)| !commands[*at].is_joined).count();
        *self.piped_in_wait_queues += self.client.piped_in_wait_queue;
        self.client.queued_run = first..run.last().map_or(first, |(at, _)| first + *at as u64 + 1);
        self.send(carrier, run, Form::Whole);
        Ok(())
    }

    fn send(&mut self, queue: usize, run: &[Placed], form: Form) {
        assert!(run.is_sorted_by(|one, next| one.0 < next.0), "a run keeps the order of its client");
        let client = &mut *self.client;
        let writes = run.iter().any(|(at, _)| client.commands[*at].entry.write);
        // A job cannot be one part of a read.
        let is_inline = form == Form::Whole && run.iter().any(|&(at, _)| client.commands[at].is_joined);
        client.has_long &= client.in_flight > 0;
        self.router.submit_run(self.now_ms, queue, writes, |push| {
            for (position, &(at, _)) in run.iter().enumerate() {
                let is_followed = client.commands.get(at + 1).is_some_and(|next| next.is_joined);
                let command = &mut client.commands[at];
                match form {
                    Form::SecondHalf => {
                        assert!(matches!(command.stage, Stage::Stamped(..)), "only a stamp is confirmed")
                    }
                    Form::Whole | Form::FirstHalf => {
                        assert!(command.is_waiting(), "no command is in flight twice")
                    }
                }
                let mark = if position == 0 { Mark::Begins } else { Mark::Follows };
                let mut entry = command.take_entry(client.first + at as u64, mark);
                if is_inline {
                    entry.pace = Pace::Inline;
                }
                let encoded = match std::mem::replace(&mut command.stage, Stage::Sent) {
                    Stage::Stamped(stamp, reply) if form == Form::SecondHalf => {
                        command.stage = Stage::Confirming(reply);
                        Cow::Owned(command.encode_with(wire::FLAG_CONFIRM, Some(stamp)))
                    }
                    _ if form == Form::FirstHalf => {
                        // By this flag a leader knows that even the first part must not come back as a job.
                        let joined = if is_followed { wire::FLAG_JOINED } else { 0 };
                        Cow::Owned(command.encode_with(wire::FLAG_STAMP | joined, None))
                    }
                    _ => Cow::Borrowed(&command.encoded[..]),
                };
                push(entry, &encoded);
            }
        });
        let group = self.router.queues[queue].group;
        client.last_groups.retain(|other| client.in_flight > 0 && *other != group);
        client.last_groups.push(group);
        if client.in_flight == 0 {
            client.sent_at_ms = self.now_ms;
        }
        client.in_flight += run.len();
    }
}
