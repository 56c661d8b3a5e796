//! Reads several groups at one instant (docs/internals/instants.md).
//!
//! The leaders raise barriers, and only when all have done so are they asked for the read. Each answers only if its barrier still
//! stands. So all groups had the state that the read sees when the last barrier was reported. Any other attempt is void.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, time::Duration};

use bytes::Bytes;
use commands::wire::{self, Outcome};
use futures::future::try_join_all;
use proto::v1::{Batch, BatchReply, InstantStep, RaisedBarrier, Refusal, instant_step::Kind};
use resp::Reply;
use tokio::time::{Instant, sleep, timeout};
use topology::{GroupId, SlotSet, StoreId};

use super::{driver::Driver, one_shot::first_reply};
use crate::{
    backend_api::{InstantRead, RouteError},
    transport::{Backoff, DelayRange, hinted_leader},
};

/// The least and the most time for which a barrier lets writes wait, and its multiple of the time that raising has taken.
const LIMITS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(2));
const LIMIT_FACTOR: u32 = 3;
/// The time beyond twice that limit after which a leader that raises no barrier counts as out of reach.
const SILENCE: Duration = Duration::from_millis(250);
const DOUBLINGS_MAX: u32 = 4;
const RETRY_DELAYS: DelayRange = DelayRange { first_ms: 1, max_ms: 20 };
/// The interval at which a long read checks whether its client or its leader has gone.
const CHECKED_EVERY: Duration = Duration::from_millis(100);

const NO_INSTANT: &str = "TRYAGAIN The groups were too slow to be read at one instant: try again, \
                          or send CLIENT ACROSS-GROUPS FAST to read each by itself";

/// The reason why an attempt is void.
enum Void {
    /// The next attempt may succeed as it is.
    Early,
    /// A barrier has lapsed before its read.
    Lapsed,
    /// A leader is out of reach, or the read needs keys or slots that are not at hand.
    Blocked,
}

/// The knowledge that the attempts of one read have gained.
#[derive(Default)]
struct Findings {
    /// The groups that must take part although the topology gives them none of the slots.
    further: BTreeSet<GroupId>,
    /// The groups that have had changes on their way to others.
    draining: BTreeSet<GroupId>,
    /// The number of times that a leader has been silent. It may only be slow, so each doubles the wait.
    silences: u32,
}

/// One attempt. Dropping it releases the groups that have not answered their reads.
struct Attempt<'a> {
    driver: &'a Rc<Driver>,
    session: u64,
    /// The groups that may have a barrier or a job of the attempt, each with the store that was asked.
    open: RefCell<BTreeSet<(GroupId, StoreId)>>,
}

/// A leader that has answered the request for a barrier.
struct Raised {
    group: GroupId,
    store: StoreId,
    slots: SlotSet,
    barrier: RaisedBarrier,
}

pub(super) async fn read(driver: &Rc<Driver>, read: InstantRead<'_>) -> Result<Vec<Bytes>, Reply> {
    tokio::select! {
        biased;
        replies = repeat_attempts(driver, &read) => replies,
        () = until(|| read.reader.is_gone()) => Err(RouteError::Timeout.into()),
    }
}

/// Waits for a condition that nothing announces, and that only a long read needs to notice.
async fn until(condition: impl Fn() -> bool) {
    loop {
        sleep(CHECKED_EVERY).await;
        if condition() {
            return;
        }
    }
}

async fn repeat_attempts(driver: &Rc<Driver>, read: &InstantRead<'_>) -> Result<Vec<Bytes>, Reply> {
    let mut findings = Findings::default();
    let mut backoff = Backoff::new(RETRY_DELAYS);
    let mut time_left = driver.router.borrow().deadline();
    // While one leader is out of reach, each attempt would only delay the writes of the others.
    let mut is_blocked = driver.misses_leader.get();
    loop {
        if is_blocked {
            (read.wait)().await?;
        }
        let begun = Instant::now();
        let attempt = Attempt { driver, session: driver.env.entropy.next_u64(), open: Default::default() };
        let void = match attempt.run(read, &mut findings).await {
            Ok(replies) => return Ok(replies),
            Err(void) => void,
        };
        drop(attempt);
        is_blocked = matches!(void, Void::Blocked);
        if matches!(void, Void::Lapsed) {
            driver.barrier_limit.update(|limit| 2 * limit.clamp(LIMITS.0, LIMITS.1));
        }
        sleep(backoff.next_delay()).await;
        // An attempt may have waited for long for the place of a job.
        let spent = begun.elapsed().min(SILENCE + 2 * LIMITS.1);
        time_left = time_left.checked_sub(spent).ok_or_else(|| Reply::error(NO_INSTANT))?;
    }
}

impl Attempt<'_> {
    async fn run(&self, read: &InstantRead<'_>, findings: &mut Findings) -> Result<Vec<Bytes>, Void> {
        let driver = self.driver;
        let routes = driver.router.borrow().routes().clone();
        let state = &routes.state;
        let takes_part =
            |id: &GroupId| state.groups[id].slots.intersects(read.slots) || findings.further.contains(id);
        let groups = BTreeSet::from_iter(state.groups.keys().copied().filter(takes_part));
        let raised = self.raise_all(&groups, findings).await?;

        let draining = Vec::from_iter(raised.iter().filter(|it| it.barrier.is_draining).map(|it| it.group));
        let homes = raised.iter().flat_map(|it| &it.barrier.homes).map(|home| GroupId(*home));
        let mut absent = BTreeSet::from_iter(homes.filter(|home| !groups.contains(home)));
        let assigned = SlotSet::union_of(state.groups.values().map(|group| &group.slots));
        let served = SlotSet::union_of(raised.iter().map(|it| &it.slots));
        let is_whole = read.slots.intersection(&assigned).is_subset(&served)
            && raised.iter().map(|it| it.slots.len()).sum::<usize>() == served.len();
        if !is_whole {
            absent.extend(state.groups.keys().filter(|id| state.may_serve(**id) && !groups.contains(id)));
        }
        if !is_whole || !absent.is_empty() || !draining.is_empty() {
            let is_news = !draining.is_empty() || !absent.is_subset(&findings.further);
            findings.draining.extend(draining);
            findings.further.extend(absent);
            return Err(if is_news { Void::Early } else { Void::Blocked });
        }

        let replies = try_join_all(raised.iter().map(|own| self.read_part(read, own, &raised))).await?;
        Ok(replies.into_iter().flatten().collect())
    }

    async fn raise_all(
        &self,
        groups: &BTreeSet<GroupId>,
        findings: &mut Findings,
    ) -> Result<Vec<Raised>, Void> {
        let driver = self.driver;
        let limit = driver.barrier_limit.get().clamp(LIMITS.0, LIMITS.1);
        let (time_ms, limit_ms) = (driver.env.clock.now_ms(), limit.as_millis() as u64);
        let raise = |&group: &GroupId| {
            let drains = findings.draining.contains(&group);
            self.raise(group, InstantStep { time_ms, limit_ms, drains, ..step(Kind::Raise) })
        };
        let begun = Instant::now();
        let silence = SILENCE * (1 << findings.silences.min(DOUBLINGS_MAX));
        let raised = timeout(silence + 2 * limit, try_join_all(groups.iter().map(raise))).await;
        findings.silences += u32::from(raised.is_err());
        driver.misses_leader.set(!matches!(raised, Ok(Ok(_))));
        let raised = raised.map_err(|_| Void::Blocked)??;
        // One slow attempt does not lengthen the wait that the next stall of this proxy may cause.
        let needed = LIMIT_FACTOR * begun.elapsed();
        driver.barrier_limit.update(|limit| limit.min(needed.max(limit * 7 / 8)));
        Ok(raised)
    }

    async fn raise(&self, group: GroupId, step: InstantStep) -> Result<Raised, Void> {
        let mut store = self.driver.router.borrow().target_of(group).ok_or(Void::Blocked)?;
        let mut reply = self.send(store, self.batch(group, step.clone())).await?;
        if let Some(leader) = hinted_leader(reply.leader_hint).filter(|leader| *leader != store) {
            store = leader;
            reply = self.send(store, self.batch(group, step)).await?;
        }
        let barrier = *reply.barrier.ok_or(Void::Blocked)?;
        Ok(Raised { group, store, slots: SlotSet::from_bytes(&barrier.slots), barrier })
    }

    /// Returns the reply of a group, or `None` if it has none of the read's slots, and only confirms its barrier.
    async fn read_part(
        &self,
        read: &InstantRead<'_>,
        own: &Raised,
        all: &[Raised],
    ) -> Result<Option<Bytes>, Void> {
        let Raised { group, store, .. } = *own;
        let part = own.slots.intersection(read.slots);
        let returns = all.iter().flat_map(|it| &it.barrier.returns).filter(|open| open.lender == group.0);
        let step = InstantStep {
            time_ms: all.iter().map(|it| it.barrier.time_ms).max().unwrap_or(0),
            limit_ms: self.driver.router.borrow().deadline().as_millis() as u64,
            returns: returns.cloned().collect(),
            ..step(Kind::Read)
        };
        let mut batch = self.batch(group, step);
        if !part.is_empty() {
            (batch.commands, batch.follows) = ((read.command)(&part).into(), Bytes::from_static(&[0]));
        }
        let is_tracked = wire::is_tracked(&batch.commands);
        let reply = tokio::select! {
            biased;
            reply = self.driver.send_for(is_tracked.then_some(read.client), store, batch) => reply,
            // A leader that hangs or is cut off cannot report that it was replaced.
            _ = self.driver.other_leader(group, Some(store)) => return Err(Void::Blocked),
            () = until(|| self.driver.router.borrow().is_cut_off(group)) => return Err(Void::Blocked),
        };
        let reply = reply.ok().filter(|reply| reply.refusal() == Refusal::None).ok_or(Void::Blocked)?;
        self.open.borrow_mut().remove(&(group, store));
        self.driver.charge(read.client, &reply);
        if reply.replies.is_empty() && part.is_empty() {
            return Ok(None);
        }
        let outcome = first_reply(&reply.replies).map_err(|_| Void::Blocked)?;
        match Outcome::of_run(&outcome).unwrap_or_else(|| Outcome::decode(outcome)) {
            Outcome::Reply(reply) => Ok(Some(reply)),
            Outcome::Cancelled => Err(Void::Lapsed),
            _ => Err(Void::Blocked),
        }
    }

    async fn send(&self, store: StoreId, batch: Batch) -> Result<BatchReply, Void> {
        self.open.borrow_mut().insert((GroupId(batch.group), store));
        self.driver.send_once(store, batch).await.map_err(|_| Void::Blocked)
    }

    fn batch(&self, group: GroupId, step: InstantStep) -> Batch {
        let instant = Some(Box::new(step));
        Batch { group: group.0, session: self.session, instant, defers_long: true, ..Batch::default() }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        for (group, store) in self.open.take() {
            self.driver.send_unawaited(store, self.batch(group, step(Kind::Release)));
        }
    }
}

fn step(kind: Kind) -> InstantStep {
    InstantStep { kind: kind.into(), ..InstantStep::default() }
}
