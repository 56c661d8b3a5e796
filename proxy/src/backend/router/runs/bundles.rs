//! Joins the ordered pipelines of a worker's clients into bundles, and sends each group its leg (ADR 90).
//!
//! A home has one bundle in flight, and the runs that become ready meanwhile form the next. Invariant: a run that was cut or
//! cancelled sends at least its first command another way, so every client makes progress.

use std::collections::BTreeMap;

use commands::wire::bundle::place;
use foldhash::HashMap;
use proto::v1::Leg;
use smallvec::SmallVec;
use topology::{GroupId, Version};

use super::{
    Client, Router,
    command::Stage,
    plan::{Placed, Planner, QUEUED_RUN_MAX, Stalled, Window},
    way::{LONG_PIECE, WRITE_PIECES_MAX, whole_reads},
};
use crate::{
    backend::router::{Recipient, batch::Mark},
    backend_api::ClientId,
};

/// The number of commands from which on a bundle does not wait for the one in flight, and the longest such wait.
const FULL_COMMANDS: usize = 1024;
const WAIT_MS_MAX: u64 = 200;
/// The time for which a worker keeps bundling after it had enough piped commands. Clients whose replies come together would
/// otherwise begin each round with loans.
const KEEP_MS: u64 = 100;
/// The distance between two cuts below which a run is faster piece by piece.
const CUT_DISTANCE_MIN: usize = 6;

/// One client's part in bundles. The positions are numbers of its commands.
#[derive(Default)]
pub struct Bundling {
    /// True while the client's run is in a bundle that has not been sent.
    pub is_queued: bool,
    /// The length of the current run if that suits a bundle, whichever way it has gone.
    piped: usize,
    /// The end of the run that is in a bundle in flight, or 0.
    end: u64,
    /// The end of the commands that go without a bundle.
    unbundled_end: u64,
    last_cut: Option<u64>,
}

impl Bundling {
    pub fn is_in_flight(&self) -> bool {
        self.end > 0
    }

    /// Makes the rest of the run in flight go without a bundle.
    pub fn give_up(&mut self) {
        self.unbundled_end = self.end;
    }
}

/// A bundle that has not been sent.
struct Bundle {
    /// The version of the routes by which the first run was placed.
    version: Version,
    runs: Vec<(ClientId, Window)>,
    commands: usize,
    bytes: usize,
    is_full: bool,
}

/// The bundles that one worker is filling.
#[derive(Default)]
pub struct Bundler {
    by_home: BTreeMap<GroupId, Bundle>,
    /// The sum of the clients' `piped`, and the time until which runs are bundled however low it is.
    piped: usize,
    busy_until_ms: u64,
    /// True if a bundle may have waited for long enough.
    pub is_due: bool,
}

impl Bundler {
    pub fn wake(&mut self) {
        self.is_due = !self.by_home.is_empty();
    }

    /// Sends the full bundles, and unless `more_may_join` also those that are due. Returns the clients that must be
    /// planned again.
    pub(super) fn send<S: Recipient>(
        &mut self,
        clients: &mut HashMap<ClientId, Client<S>>,
        router: &mut Router<S>,
        more_may_join: bool,
        now_ms: u64,
    ) -> Vec<ClientId> {
        let mut unsent = Vec::new();
        self.by_home.retain(|&home, bundle| {
            let is_due =
                || router.open_bundles_ms(home).max().is_none_or(|sent_ms| now_ms >= sent_ms + WAIT_MS_MAX);
            if !bundle.is_full && (more_may_join || !is_due()) {
                return true;
            }
            let carriers = bundle.begin_legs(home, router, now_ms);
            for (id, run) in &bundle.runs {
                let client = clients.get_mut(id).expect("a client with commands is kept");
                let end = client.first + run[run.len() - 1].0 as u64 + 1;
                client.bundling.is_queued = false;
                if let Some(carriers) = &carriers {
                    client.bundling.end = end;
                    send_run(client, run, carriers, router, now_ms);
                } else {
                    client.bundling.unbundled_end = end;
                    unsent.push(*id);
                }
            }
            false
        });
        unsent
    }
}

impl Bundle {
    /// Returns the carrier for the leg of each queue, or `None` if the bundle cannot be sent any more.
    fn begin_legs<S: Recipient>(
        &self,
        home: GroupId,
        router: &mut Router<S>,
        now_ms: u64,
    ) -> Option<Vec<(usize, usize)>> {
        if self.version != router.routes.version || router.legs.is_paused(now_ms) {
            return None;
        }
        let mut places = BTreeMap::<usize, Vec<u32>>::new();
        for (number, (_, run)) in (0..).zip(&self.runs) {
            for (index, (_, queue)) in (0..).zip(run) {
                places.entry((*queue)?).or_default().push(place(number, index));
            }
        }
        if router.late_groups().any(|late| places.keys().any(|&queue| router.queues[queue].group == late)) {
            return None;
        }
        let carriers =
            Vec::from_iter(places.keys().map_while(|&queue| Some((queue, router.take_carrier(queue)?))));
        if carriers.len() < places.len() {
            carriers.iter().for_each(|(_, carrier)| router.release_carrier(*carrier));
            return None;
        }
        let bundle = router.rng.next_u64();
        for ((_, carrier), places) in carriers.iter().zip(places.into_values()) {
            router.begin_leg(
                now_ms,
                *carrier,
                Leg { bundle, home: home.0, legs: carriers.len() as u32, places },
            );
        }
        Some(carriers)
    }
}

/// Adds the commands of one run to the legs of their queues.
fn send_run<S: Recipient>(
    client: &mut Client<S>,
    run: &[Placed],
    carriers: &[(usize, usize)],
    router: &mut Router<S>,
    now_ms: u64,
) {
    assert_eq!(client.in_flight, 0, "a bundled run is the only one in flight");
    client.last_groups.clear();
    for &(queue, carrier) in carriers {
        // The run waits for every group of its bundle.
        client.last_groups.push(router.queues[queue].group);
        router.submit_run(now_ms, carrier, true, |push| {
            let mut mark = Mark::Begins;
            for &(at, _) in run.iter().filter(|placed| placed.1 == Some(queue)) {
                let command = &mut client.commands[at];
                assert!(command.is_waiting(), "no command is in flight twice");
                command.stage = Stage::Sent;
                push(command.take_entry(client.first + at as u64, mark), &command.encoded);
                mark = Mark::Follows;
            }
        });
    }
    client.in_flight = run.len();
    client.sent_at_ms = now_ms;
}

impl<S: Recipient> Planner<'_, S> {
    /// Returns true if the client has a short pipeline of bookable commands while other clients fill bundles. Its claims in a
    /// wait queue would cut their runs, which would then go to wait queues and cut further ones.
    pub(super) fn spares_bundles(&self) -> bool {
        let Client { commands, bundling, .. } = &*self.client;
        self.bundler.piped - bundling.piped >= self.router.limits.bundle_commands.max(1)
            && commands.len() <= QUEUED_RUN_MAX
            && commands.iter().all(|command| command.is_bookable)
    }

    /// Ends the client's last run, all of whose results have come. The command at which it was cut goes alone to the wait queue
    /// of its group. If cuts are frequent, the rest goes without a bundle.
    pub(super) fn end_bundled_run(&mut self) {
        let was_bundled = self.client.bundling.is_in_flight();
        if was_bundled && self.bundler.piped >= self.router.limits.bundle_commands {
            self.bundler.busy_until_ms = self.now_ms + KEEP_MS;
        }
        let distance_min =
            if was_bundled && self.spares_bundles() { CUT_DISTANCE_MIN } else { QUEUED_RUN_MAX };
        let Client { bundling, first, commands, lone_end, .. } = &mut *self.client;
        self.bundler.piped -= std::mem::take(&mut bundling.piped);
        if (bundling.unbundled_end..bundling.end).contains(first) {
            if bundling.last_cut.replace(*first).is_some_and(|last| *first < last + distance_min as u64) {
                bundling.give_up();
            } else {
                commands[0].stage = Stage::Deferred;
                *lone_end = (*lone_end).max(*first + 1);
                self.counts.deferred += 1;
            }
        }
        bundling.end = 0;
    }

    /// Returns the first commands of the window if they can be in a bundle, and no other way is as cheap.
    fn run_to_bundle<'w>(&self, window: &'w [Placed]) -> Option<&'w [Placed]> {
        let start = &window[..window.len().min(LONG_PIECE)];
        if !start.iter().any(|(at, _)| self.client.commands[*at].entry.write)
            || start.iter().all(|placed| placed.1 == start[0].1)
        {
            return None;
        }
        let router = &*self.router;
        let late: SmallVec<GroupId, 4> = router.late_groups().collect();
        // The route of a move is no group.
        let takes_leg = |queue: usize| {
            let queue = &router.queues[queue];
            queue.route == queue.group && !queue.is_recovering() && !late.contains(&queue.group)
        };
        let is_bookable = |&&(at, queue): &&Placed| {
            let command = &self.client.commands[at];
            command.is_bookable && matches!(command.stage, Stage::Ready) && queue.is_some_and(takes_leg)
        };
        let run = whole_reads(window, window.iter().take_while(is_bookable).count(), |at| self.shape(at));
        let is_worthwhile = run.len() >= start.len();
        let run = &run[..self.fitting(run, router.queues[run.first()?.1?].backlog.batch_bytes_max)];
        (is_worthwhile && run.chunk_by(|one, next| one.1 == next.1).nth(WRITE_PIECES_MAX).is_some())
            .then_some(run)
    }

    /// Adds the first commands of the window to the bundle of their home. Returns false if they must go another way.
    pub(super) fn join_bundle(&mut self, window: &[Placed]) -> Result<bool, Stalled> {
        let piped_min = self.router.limits.bundle_commands;
        let is_allowed = piped_min > 0
            && window.len() > WRITE_PIECES_MAX
            && self.client.first >= self.client.bundling.unbundled_end
            && !self.router.legs.is_paused(self.now_ms);
        let Some(run) = is_allowed.then(|| self.run_to_bundle(window)).flatten() else { return Ok(false) };
        self.client.bundling.piped = run.len();
        self.bundler.piped += run.len();
        if self.bundler.piped >= piped_min {
            self.bundler.busy_until_ms = self.now_ms + KEEP_MS;
        } else if self.now_ms >= self.bundler.busy_until_ms {
            return Ok(false);
        }
        let queues = run.iter().filter_map(|placed| placed.1).map(|queue| &self.router.queues[queue]);
        let home = queues.min_by_key(|queue| queue.group).expect("a run has commands");
        if !self.router.has_room_for_bundle(home) {
            return Err(Stalled);
        }
        let version = self.router.routes.version;
        let empty = || Bundle { version, runs: Vec::new(), commands: 0, bytes: 0, is_full: false };
        let bundle = self.bundler.by_home.entry(home.group).or_insert_with(empty);
        bundle.runs.push((self.id, run.into()));
        bundle.commands += run.len();
        bundle.bytes += run.iter().map(|(at, _)| self.client.commands[*at].encoded.len()).sum::<usize>();
        bundle.is_full = bundle.commands >= FULL_COMMANDS || bundle.bytes >= home.backlog.batch_bytes_max;
        self.client.bundling.is_queued = true;
        self.counts.piped_across_groups += run.len() as u64;
        Ok(true)
    }
}
