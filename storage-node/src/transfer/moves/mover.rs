//! The task with which the source's leader carries out a move. It keeps nothing that a successor needs: the position is
//! in the target's log, and the give in the source's.

use std::{collections::HashSet, sync::Arc, time::Duration};

use bytes::Bytes;
use daemon::grpc;
use datatypes::moving;
use planted::{Bug, Planted};
use proto::v1::{MoveBegin, MovePiece, MovePosition, MoveProgress, MoveState, MoveTake, move_request::Step};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use tonic::{Code, Status};
use topology::moves::{Move, MovePhase, MoveStage};

use super::{
    END, link,
    pieces::{self, PIECE_BYTES, Pieces},
    source, unusable,
};
use crate::group::{
    HoldRequest, LoadTarget, Release, Replica, ReplicaConfig, Request, Shared, StartedMove, stored_scripts,
};
use crate::{group::journal::Head, transfer::link::Link};

/// The pause after a step has failed, and between two pieces that have nothing to copy.
const PAUSE: Duration = Duration::from_millis(25);
/// The time after a mover's start before which it gives nothing. Proxies meanwhile send the commands that they built
/// before the move was listed, and subscribe at the target.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The number of pieces over which a second's rate is spread, so that a lower rate also delays clients less at a time.
const PIECES_PER_SECOND: u64 = 128;
/// The number of pieces in a row that may fall behind the log before the source's commits wait for them, and the
/// longest such wait.
const BEHIND_MAX: u32 = 16;
const HOLD_MAX: Duration = Duration::from_secs(1);

/// Carries out the started move of which `replica` leads the source. Returns once the move needs meta to go on, or the
/// replica no longer leads.
pub fn run(replica: &Replica, config: &ReplicaConfig, listed: Move) -> impl Future<Output = ()> + use<> {
    let mover = Mover {
        shared: replica.shared().clone(),
        link: Link::new(config.env.clone(), config.registry.cluster().clone(), link::STEP_TIMEOUT),
        pieces: Pieces::new(replica.log(), listed.slots, config.planted),
        rate: config.options.move_rate,
        planted: config.planted,
        started: listed.started.0,
        began: Instant::now(),
        copied_bytes: 0,
        next_copy: Instant::now(),
        sent_scripts: HashSet::new(),
        behind: 0,
        hold: None,
    };
    mover.run()
}

struct Mover {
    shared: Arc<Shared>,
    link: Link,
    pieces: Pieces,
    /// The most bytes per second to copy; 0 means no limit.
    rate: u64,
    planted: Planted,
    /// The version at which the move started.
    started: u64,
    began: Instant,
    /// The bytes that were copied since `began`.
    copied_bytes: u64,
    /// The time from which the rate allows the next piece to copy.
    next_copy: Instant,
    sent_scripts: HashSet<Bytes>,
    /// The number of pieces in a row that have not reached the end of the log.
    behind: u32,
    /// The end and the handle of the hold that lets the pieces catch up.
    hold: Option<(Instant, oneshot::Sender<Release>)>,
}

/// The give that the source has committed.
struct Give {
    take: MoveTake,
    /// The index of an entry after which the log has no change of the moving slots.
    index: u64,
}

fn stage_of(state: &MoveState) -> MoveStage {
    MoveStage::from_number(state.stage)
}

fn unreadable(error: anyhow::Error) -> Status {
    Status::unavailable(format!("the source cannot be read ({error})"))
}

impl Mover {
    async fn run(mut self) {
        while let Ok(started) = self.listed() {
            let ended = match (&started.listed.cancel, started.listed.phase) {
                (_, MovePhase::Recorded) => self.clear(&started).await,
                (Some(reason), _) => self.cancel(&started, reason.clone()).await,
                (None, _) => self.advance(&started).await,
            };
            (self.hold, self.behind) = (None, 0);
            let Err(failure) = ended else { return };
            let obstacle = grpc::cause_of(&failure);
            tracing::debug!(group = self.shared.group.0, obstacle, "a step of a move has failed");
            if failure.code() == Code::InvalidArgument
                && self.cancel(&started, obstacle.clone()).await.is_ok()
            {
                return;
            }
            self.report(|progress| progress.obstacle = obstacle);
            sleep(PAUSE).await;
        }
    }

    /// Returns the move as meta lists it now. Fails once it has ended, or this replica does not lead.
    fn listed(&self) -> Result<StartedMove, Status> {
        let started = self.shared.meta.facts().as_deref().and_then(StartedMove::of);
        let started = started.filter(|it| it.listed.started.0 == self.started && self.shared.is_serving());
        started.ok_or_else(|| Status::unavailable("the source's leader has changed"))
    }

    fn report(&self, change: impl FnOnce(&mut MoveProgress)) {
        let mut progress = self.shared.meta.move_progress.lock();
        if progress.started != self.started {
            *progress = MoveProgress { started: self.started, ..MoveProgress::default() };
        }
        change(&mut progress);
    }

    /// Runs a step on the source, and returns its result once it is committed.
    async fn step<T: Send + 'static>(
        &mut self,
        started: &StartedMove,
        step: impl FnOnce(&mut LoadTarget<'_>, &Move) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        self.hold = None;
        let listed = started.listed.clone();
        let answer = self.shared.load(move |group| step(group, &listed)).await;
        answer.unwrap_or_else(|| Err(Status::unavailable("the source's leader has changed")))
    }

    /// Continues the move from wherever the two groups are, until the target has taken the slots or has aborted.
    async fn advance(&mut self, started: &StartedMove) -> Result<(), Status> {
        let record = self.step(started, source::record).await?;
        let mut give = match record.stage_in(self.started) {
            MoveStage::None => None,
            MoveStage::Given => self.give(started).await?,
            _ => return self.cancel(started, record.reason).await,
        };
        let mut state = self.begin(started, None).await?;
        let found = state.position.clone().unwrap_or_default();
        let mut is_own = self.shared.with_state(|state| self.pieces.continues(state, &found));
        while stage_of(&state) == MoveStage::Receiving {
            let started = &self.listed()?;
            if let Some(reason) = &started.listed.cancel {
                return self.cancel(started, reason.clone()).await;
            }
            let from = state.position.clone().unwrap_or_default();
            let piece = if is_own { self.read(&from)? } else { None };
            let Some(mut piece) = piece else {
                if give.is_some() {
                    return self
                        .cancel(started, "the source's log no longer reaches the copy".to_owned())
                        .await;
                }
                tracing::warn!(
                    group = self.shared.group.0,
                    "the log no longer reaches the copy of a move, which begins again"
                );
                // Only the current leader may drop the copy.
                self.step(started, source::record).await?;
                (state, is_own) = (self.begin(started, Some(from)).await?, true);
                continue;
            };
            let to = piece.to.clone().unwrap_or_default();
            let is_copied = to.cursor == END;
            let is_level = to.index > to.read_index;
            let last = give.as_ref().filter(|give| is_copied && to.index > give.index);
            piece.take = last.map(|give| give.take.clone());
            if piece.take.is_some() || is_copied && from.cursor != END {
                piece.scripts = self.unsent_scripts(started).await?;
            }
            if give.is_none() {
                self.limit_backlog(is_level);
            }
            if to != from || piece.take.is_some() || is_copied && state.is_indexing {
                state = self.send(started, piece).await?;
            }
            // Queries would otherwise have to wait for the target's indexes.
            let is_ready = is_copied && !state.is_indexing && self.began.elapsed() >= SETTLE_TIME;
            if give.is_none() && is_level && is_ready {
                give = self.give(started).await?;
            } else if give.is_none() && is_level {
                let wait =
                    if is_copied { PAUSE } else { self.next_copy.saturating_duration_since(Instant::now()) };
                if !wait.is_zero() {
                    sleep(wait.min(PAUSE)).await;
                }
            }
        }
        self.conclude(started, state).await
    }

    async fn begin(
        &mut self,
        started: &StartedMove,
        lost: Option<MovePosition>,
    ) -> Result<MoveState, Status> {
        let (start, catalog) =
            self.shared.with_state(|state| (Some(pieces::start(state)), pieces::catalog(state)));
        let catalog = catalog.map_err(unreadable)?;
        link::send(&mut self.link, started, Step::Begin(MoveBegin { start, lost, catalog })).await
    }

    /// Reads the next piece. Returns `None` if the log does not reach `from`.
    fn read(&mut self, from: &MovePosition) -> Result<Option<MovePiece>, Status> {
        let copy_bytes = match self.rate {
            _ if Instant::now() < self.next_copy => 0,
            0 => PIECE_BYTES,
            rate => ((rate / PIECES_PER_SECOND) as usize).clamp(1, PIECE_BYTES),
        };
        let piece = self.shared.with_state(|state| self.pieces.read(state, from, copy_bytes));
        piece.map_err(unreadable)
    }

    /// Sends a piece, and accounts for it in the rate and the progress.
    async fn send(&mut self, started: &StartedMove, piece: MovePiece) -> Result<MoveState, Status> {
        let sent_at = Instant::now();
        let scripts = piece.scripts.clone();
        let to = piece.to.clone();
        let before = piece.from.as_ref().map_or(0, |from| from.copied_bytes);
        let state = link::send(&mut self.link, started, Step::Piece(piece)).await?;
        let Some(to) = to.filter(|to| state.position.as_ref() == Some(to)) else { return Ok(state) };
        self.pieces.note_round(sent_at.elapsed());
        self.sent_scripts.extend(scripts);
        let copied = to.copied_bytes - before;
        if copied > 0 && self.rate > 0 {
            self.next_copy = sent_at + Duration::from_secs_f64(copied as f64 / self.rate as f64);
        }
        self.copied_bytes += copied;
        let stored = self.shared.with_state(|state| state.sizes.of_slots(&started.listed.slots));
        self.report(|progress| {
            progress.copied_bytes = to.copied_bytes;
            progress.total_bytes =
                if to.cursor == END { to.copied_bytes } else { stored.max(to.copied_bytes) };
            progress.rate = (self.copied_bytes as f64 / self.began.elapsed().as_secs_f64().max(0.001)) as u64;
            progress.obstacle.clear();
        });
        Ok(state)
    }

    async fn unsent_scripts(&mut self, started: &StartedMove) -> Result<Vec<Bytes>, Status> {
        let mut scripts = self.step(started, |group, _| stored_scripts(group.kv).map_err(unusable)).await?;
        scripts.retain(|script| !self.sent_scripts.contains(script));
        Ok(scripts)
    }

    /// Makes the source's commits wait while the pieces keep falling behind its log, so that a move ends at any write rate.
    fn limit_backlog(&mut self, is_level: bool) {
        self.behind = if is_level { 0 } else { self.behind + 1 };
        self.hold.take_if(|(until, _)| is_level || *until <= Instant::now());
        if self.behind >= BEHIND_MAX && self.hold.is_none() {
            let (until, (held, _), (handle, release)) =
                (Instant::now() + HOLD_MAX, oneshot::channel(), oneshot::channel());
            self.shared.request(Request::Hold(HoldRequest { until, held, release, yields: true }));
            (self.hold, self.behind) = (Some((until, handle)), 0);
        }
    }

    async fn give(&mut self, started: &StartedMove) -> Result<Option<Give>, Status> {
        let take = match self.planted.has(Bug::EarlyTake) {
            true => Some(self.step(started, source::summarize).await?),
            false => self.step(started, source::give).await?,
        };
        Ok(take.map(|take| Give { take, index: self.shared.with_state(|state| state.applied.index()) }))
    }

    /// Leaves the slots at the source, unless the target has taken them.
    async fn cancel(&mut self, started: &StartedMove, reason: String) -> Result<(), Status> {
        // Before the give, the source needs no word from the target, which may be down for good.
        let own = reason.clone();
        let has_aborted = self.planted.has(Bug::EarlyReopen);
        self.step(started, move |group, listed| source::cancel(group, listed, own, has_aborted)).await?;
        let state = link::send(&mut self.link, started, Step::Abort(reason)).await?;
        self.conclude(started, state).await
    }

    /// Follows a target that no longer receives.
    async fn conclude(&mut self, started: &StartedMove, state: MoveState) -> Result<(), Status> {
        match stage_of(&state) {
            MoveStage::Taken => Ok(()),
            MoveStage::Aborted => {
                self.step(started, |group, listed| source::cancel(group, listed, state.reason, true)).await
            }
            _ => Err(Status::unavailable("the target has lost its copy")),
        }
    }

    /// Deletes what the source has of the slots.
    async fn clear(&mut self, started: &StartedMove) -> Result<(), Status> {
        let is_cleared =
            self.step(started, source::record).await?.stage_in(self.started) == MoveStage::Cleared;
        let mut next = (!is_cleared).then(Bytes::new);
        while let Some(from) = next {
            let forget = move |group: &mut LoadTarget<'_>, listed: &Move| {
                source::record(group, listed)?;
                moving::forget_expiries(group.kv, &listed.slots, &from).map_err(unusable)
            };
            next = self.step(started, forget).await?;
        }
        if !is_cleared && self.step(started, |group, _| Ok(group.slots.is_empty())).await? {
            self.hand_over_journal(started).await?;
        }
        self.step(started, source::clear).await
    }

    /// Sends the records of the change stream to the target, because a group without slots is removed.
    async fn hand_over_journal(&mut self, started: &StartedMove) -> Result<(), Status> {
        let own = self.shared.group.0;
        let mut sent = None;
        loop {
            let next =
                self.shared.with_state(|state| Head::applied(state)?.part_after(state, own, sent.as_ref()));
            let Some(part) = next.map_err(unusable)? else { return Ok(()) };
            link::send(&mut self.link, started, Step::Journal(part.clone())).await?;
            sent = Some(part);
        }
    }
}
