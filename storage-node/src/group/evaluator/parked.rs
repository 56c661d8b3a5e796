//! Batches that wait for the disk, and the choice of the next batch to execute (ADR 57).
//!
//! While the disk is in use, each batch first has a dry run. One that misses records is *parked* until other threads
//! have read them, and later batches go on meanwhile. Invariant: a batch is executed before an earlier one only if
//! their [footprints](Footprint) do not conflict, so the replies are those of the order of arrival. In a batch of
//! independent reads, only those that miss records wait.

use std::{
    collections::VecDeque,
    hash::BuildHasher,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use commands::wire::{self, Outcome};
use foldhash::fast::FixedState;
use proto::v1::EarlyReplies;
use tokio::{sync::Notify, time::Instant};

use super::{Evaluator, proposals::HeldReply};
use crate::{
    engine::{self, Fetch},
    group::{
        execution::{Executed, Footprint},
        queues::{Incoming, Lap},
        schedule::Wait,
        store::state::GroupState,
    },
};

/// The time for which batches have dry runs after the last read from the disk. Reads from the page cache cost less than
/// handing them to another thread.
const IN_USE_FOR: Duration = Duration::from_secs(1);
/// The most parked batches. Further ones stay in the backlog.
const PARKED_MAX: usize = 128;
/// The most fetches for one batch. What it misses after these, it reads itself.
const FETCHES_MAX: u8 = 10;
/// The number of arguments from which on a command always has a dry run, and the least bytes of a batch that has one.
const MANY_ARGS: usize = 512;
const MANY_ARGS_BYTES: usize = 2 * MANY_ARGS;

struct ParkedBatch {
    /// The number of the batch in the table.
    number: u64,
    footprint: Footprint,
    /// The batch's last fetch, until the next dry run.
    fetch: Option<Arc<Fetch>>,
    fetches: u8,
}

/// The parked batches, in the order of their arrival.
#[derive(Default)]
pub(super) struct Parked {
    batches: VecDeque<ParkedBatch>,
    last_number: u64,
    /// Notified when a fetch is done.
    pub fetched: Arc<Notify>,
    /// The time until which batches have dry runs.
    disk_used_until: Option<Instant>,
}

impl Parked {
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub fn clear(&mut self) {
        self.batches.clear();
    }

    /// Returns the position of the first batch that waits neither for the disk nor for an earlier batch.
    fn first_ready(&self) -> Option<usize> {
        self.batches.iter().enumerate().position(|(at, batch)| {
            batch.fetch.as_ref().is_none_or(|fetch| fetch.is_done()) && !self.holds_back(at, &batch.footprint)
        })
    }

    /// Returns true if one of the first `count` batches must be executed before a batch with this footprint.
    fn holds_back(&self, count: usize, footprint: &Footprint) -> bool {
        self.batches.range(..count).any(|earlier| earlier.footprint.conflicts_with(footprint))
    }

    /// Returns true if a read has recently waited for the disk.
    pub fn is_disk_used(&mut self) -> bool {
        self.disk_used_until.take_if(|until| *until <= Instant::now());
        self.disk_used_until.is_some()
    }

    fn note_disk_read(&mut self) {
        self.disk_used_until = Some(Instant::now() + IN_USE_FOR);
    }
}

impl Evaluator {
    /// Returns the position of the first parked batch that can go on. None does behind a barrier.
    pub(super) fn first_ready_parked(&self) -> Option<usize> {
        self.parked.first_ready().filter(|_| !self.bars_writes())
    }

    /// Takes the next batch to execute, and sets those aside that have to wait for the disk or their streams.
    pub(super) fn next_batch(&mut self, state: &GroupState) -> Option<Incoming> {
        loop {
            let is_partial = self.has_partial_read();
            if !is_partial && let Some(at) = self.first_ready_parked() {
                let mut batch = self.parked.batches.remove(at)?;
                let number = batch.number;
                let mut incoming =
                    self.table.take(Wait::Disk, number).expect("a parked batch is in the table");
                if incoming.awaits_stream() {
                    self.table.throttled.push_back(incoming);
                    continue;
                }
                if let Some(fetch) = batch.fetch.take() {
                    if fetch.has_read_disk() {
                        self.parked.note_disk_read();
                    }
                    if batch.fetches < FETCHES_MAX {
                        batch.fetch = self.fetch(state, &mut incoming).map(|(fetch, _)| fetch);
                        batch.fetches += 1;
                    }
                }
                if batch.fetch.is_none() {
                    let (waited, _) = incoming.stopwatch.lap(Lap::Disk);
                    self.shared
                        .stats
                        .disk_wait_us
                        .fetch_add(waited.as_micros() as u64, std::sync::atomic::Ordering::Relaxed);
                    return Some(incoming);
                }
                self.table.put(Wait::Disk, number, incoming);
                self.parked.batches.insert(at, batch);
                continue;
            }
            if self.bars_writes()
                && let Some(write) = self.table.backlog.pop_front_if(|it| it.batch.seq > 0)
            {
                self.table.barred.push_back(write);
                continue;
            }
            // The steps of an instant wait neither for the disk nor for their stream, because writes wait for them.
            if let Some(step) =
                self.table.backlog.pop_front_if(|it| it.batch.seq == 0 && it.batch.instant.is_some())
            {
                return Some(step);
            }
            if !is_partial && self.parked.batches.len() >= PARKED_MAX
                || self.awaits_long_entry()
                || self.awaits_entry_memory()
            {
                return None;
            }
            let mut incoming = self.table.backlog.pop_front()?;
            if incoming.awaits_stream() {
                self.table.throttled.push_back(incoming);
                continue;
            }
            let (fetch, are_warm) =
                self.needs_dry_run(&incoming).then(|| self.fetch(state, &mut incoming)).flatten().unzip();
            // The rest of a partly executed batch has no earlier batch to wait for.
            if fetch.is_none() && (self.parked.is_empty() || is_partial || incoming.is_urgent()) {
                return Some(incoming);
            }
            let mut footprint = Footprint::of(&incoming.batch, &incoming.ahead, &self.observers);
            let at = if is_partial { 0 } else { self.parked.batches.len() };
            if fetch.is_none() && !self.parked.holds_back(at, &footprint) {
                return Some(incoming);
            }
            incoming.stopwatch.lap(Lap::Queue);
            if let Some(are_warm) = are_warm.filter(|are_warm| are_warm.contains(&true))
                && incoming.batch.are_independent
                && !is_partial
                && !self.parked.holds_back(at, &footprint)
            {
                self.answer_ahead(state, &mut incoming, &are_warm);
                footprint = Footprint::of(&incoming.batch, &incoming.ahead, &self.observers);
            }
            self.parked.last_number += 1;
            let number = self.parked.last_number;
            self.table.put(Wait::Disk, number, incoming);
            self.parked.batches.insert(at, ParkedBatch { number, footprint, fetch, fetches: 1 });
        }
    }

    /// Executes the reads of a batch that miss nothing, and sends those replies that depend on no entry in flight.
    fn answer_ahead(&mut self, state: &GroupState, incoming: &mut Incoming, are_warm: &[bool]) {
        let batch = &incoming.batch;
        // A read that has waited for its stream may be parked a second time.
        let is_answered = !incoming.ahead.is_empty();
        if batch.seq > 0 || !batch.follows.is_empty() || is_answered || incoming.sink.is_backlogged() {
            return;
        }
        // An empty reply makes the execution pass over a command.
        incoming.ahead = are_warm.iter().map(|is_warm| (!is_warm).then(Bytes::new)).collect();
        let executed = self.execution(state, incoming).run();
        incoming.ahead.fill(None);
        let (Executed::Done { replies, waits, .. }, false) = (executed, self.shared.must_stop()) else {
            return;
        };
        let all = Bytes::from(replies);
        let mut replies = Vec::new();
        let mut commands = Vec::new();
        let mut rest = &all[..];
        for (at, reply) in std::iter::from_fn(|| wire::take_bytes(&mut rest).ok()).enumerate() {
            let wait = waits.binary_search_by_key(&(at as u64), |&(at, _)| at);
            if are_warm[at]
                && !Outcome::is_cut(reply)
                && wait.ok().is_none_or(|found| self.proposals.is_settled(waits[found].1))
            {
                incoming.ahead[at] = Some(all.slice_ref(reply));
                wire::put_bytes(&mut replies, reply);
                commands.push(at as u32);
            }
        }
        let sink = Some(incoming.sink.clone());
        let early = Some(EarlyReplies { commands });
        let id = incoming.batch.id;
        let replies = replies.into();
        let stopwatch = Some(incoming.stopwatch);
        HeldReply { sink, id, replies, early, stopwatch, more: true, ..HeldReply::default() }.send();
    }

    fn needs_dry_run(&mut self, incoming: &Incoming) -> bool {
        let commands = &incoming.batch.commands;
        let has_many_args = || wire::has_arguments(commands, MANY_ARGS);
        !incoming.is_urgent()
            && !incoming.batch.is_job
            && (self.uses_disk()
                || commands.len() >= MANY_ARGS_BYTES && incoming.batch.seq == 0 && has_many_args())
    }

    /// Returns true if commands have recently waited for the disk.
    pub(super) fn uses_disk(&mut self) -> bool {
        if self.shared.node.fetcher.is_some() && engine::has_read_disk() {
            self.parked.note_disk_read();
        }
        self.parked.is_disk_used()
    }

    /// Begins to read what a batch misses in memory, and says which of its commands are reads that miss nothing. Returns
    /// `None` if the batch misses nothing that it has not fetched before.
    fn fetch(&mut self, state: &GroupState, incoming: &mut Incoming) -> Option<(Arc<Fetch>, Vec<bool>)> {
        let fetcher = self.shared.node.fetcher.clone()?;
        let (mut misses, are_warm) = self.execution(state, incoming).misses();
        // What memory has not kept once, it would not keep the next time either.
        misses.retain(|miss| incoming.fetched.insert(FixedState::default().hash_one(miss)));
        if misses.is_empty() {
            return None;
        }
        self.shared.stats.fetches.fetch_add(misses.len() as u64, Relaxed);
        Some((state.fetch(&fetcher, misses, self.parked.fetched.clone())?, are_warm))
    }
}
