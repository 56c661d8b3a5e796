//! Membership changes of meta's own Raft group: nodes join as learners, become voters, and leave.
//!
//! Invariants:
//! - one change runs at a time, and it completes even if its caller disconnects, because a half-done change
//!   of voters needs majorities of both the old and the new voters;
//! - a new leader finishes a change that the previous leader left half done;
//! - after each change, enough voters are reachable to commit the next one (see [`plan`]);
//! - the id of a removed voter is never used again.

mod plan;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use proto::OwnCluster;
use raft_rocks::{ChangeMembers, Member};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::sync::CancellationToken;

pub(crate) use plan::{Refusal, View, Wish};
use plan::{Step, next_step};

use crate::{
    consensus::ProposeError,
    core::{Core, Reign},
    peers,
};

/// The longest time that a caller waits for a membership change. The change itself continues after this
/// timeout.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time that an apparently unreachable member gets to reply before a membership change is refused.
const ANSWER_PATIENCE: Duration = Duration::from_secs(1);
const ANSWER_PAUSE: Duration = Duration::from_millis(50);

/// Carries out membership changes of meta's group, one at a time across all clones. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Membership {
    core: Arc<Core>,
    /// The lock that serializes membership changes. It is held for the duration of one change.
    turn: Arc<Mutex<()>>,
}

/// The reason why a membership change was refused or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotChanged {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Failed(#[from] ProposeError),
}

impl Membership {
    pub fn new(core: Arc<Core>) -> Self {
        Self { core, turn: Arc::default() }
    }

    /// Changes the membership of meta's group and waits until the change is complete. Repeating a request is
    /// harmless.
    pub async fn change(&self, wish: Wish) -> Result<(), NotChanged> {
        let reign = self.core.reign().ok_or(ProposeError::NotLeader)?;
        let unknown = |why: &str| ProposeError::Unknown(why.to_owned());
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let turn = timeout_at(deadline, self.turn.clone().lock_owned()).await;
        let turn = turn.map_err(|_| unknown("another change of members is still running"))?;
        let core = self.core.clone();
        let work = tokio::spawn(async move {
            let _turn = turn;
            carry_out(&core, &reign, &wish).await
        });
        match timeout_at(deadline, work).await {
            Ok(Ok(done)) => done,
            Ok(Err(error)) => Err(unknown(&error.to_string()).into()),
            Err(_) => Err(unknown("not committed in time").into()),
        }
    }

    /// Finishes a half-done change of voters each time this node becomes the leader, until `stop` is
    /// cancelled.
    pub async fn finish_what_was_begun(self, stop: CancellationToken) {
        let mut reigns = self.core.reign.subscribe();
        let finish = async {
            while let Ok(Some(begun)) = reigns.wait_for(Option::is_some).await.map(|reign| *reign) {
                if self.core.consensus.view().is_joint
                    && let Err(error) = self.change(Wish::Settled).await
                {
                    tracing::warn!(%error, "cannot finish a half-done change of meta's voters");
                }
                if reigns.wait_for(|reign| !begun.is_same(reign)).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = finish => {}
            () = stop.cancelled() => {}
        }
    }
}

/// The outcome of a membership change that ran without an error.
enum End {
    AsWished,
    /// The leader itself is to be removed, so it must transfer leadership to `to`, which continues the
    /// change.
    HandOver {
        to: u64,
    },
}

async fn carry_out(core: &Core, reign: &Reign, wish: &Wish) -> Result<(), NotChanged> {
    let mut reigns = core.reign.subscribe();
    // Give up when leadership is lost, because Raft may then never reply to the change.
    let end = tokio::select! {
        end = take_steps(core, wish) => end?,
        _ = reigns.wait_for(|current| !reign.is_same(current)) => return Err(ProposeError::NotLeader.into()),
    };
    match end {
        End::AsWished => Ok(()),
        End::HandOver { to } => {
            tracing::info!(to, "transferring the leadership of meta");
            core.consensus.hand_over(to).await;
            Err(ProposeError::NotLeader.into())
        }
    }
}

async fn take_steps(core: &Core, wish: &Wish) -> Result<End, NotChanged> {
    let patient_until = Instant::now() + ANSWER_PATIENCE;
    loop {
        let view = core.consensus.view();
        let step = match next_step(&view, wish) {
            Err(refusal) if refusal.is_for_silence() && Instant::now() < patient_until => {
                core.consensus.greet().await?;
                sleep(ANSWER_PAUSE).await;
                continue;
            }
            step => step?,
        };
        if !matches!(step, Step::Done) {
            tracing::info!(?step, "changing the members of meta");
        }
        let (change, keep_as_learners) = match step {
            Step::Done => return Ok(End::AsWished),
            Step::HandOver { to } => return Ok(End::HandOver { to }),
            // An empty change makes openraft finish the second half of the joint consensus.
            Step::Settle => (ChangeMembers::AddVoterIds([].into()), true),
            Step::AddLearner { id, addr } => {
                refuse_unfit(core, &view, &addr).await?;
                (ChangeMembers::AddNodes(BTreeMap::from([(id, Member { store: id, addr })])), true)
            }
            Step::ChangeAddress { id, addr } => {
                refuse_absent(core, id, &addr).await?;
                (ChangeMembers::SetNodes(BTreeMap::from([(id, Member { store: id, addr })])), true)
            }
            Step::AddVoters(ids) => {
                for addr in ids.iter().filter_map(|id| view.members.get(id)) {
                    refuse_unfit(core, &view, addr).await?;
                }
                (ChangeMembers::AddVoterIds(ids), true)
            }
            Step::RemoveVoters { ids, keep_as_learners } => {
                (ChangeMembers::RemoveVoters(ids), keep_as_learners)
            }
            Step::RemoveLearners(ids) => (ChangeMembers::RemoveNodes(ids), true),
        };
        core.consensus.change_members(change, keep_as_learners).await?;
    }
}

/// Refuses a new member that belongs to another group, whose history and term would disturb this one, or that
/// is too old to read the log. A node that does not reply cannot be checked and is accepted.
async fn refuse_unfit(core: &Core, view: &View, addr: &str) -> Result<(), Refusal> {
    // Send no cluster id, because a node of another cluster would refuse the request.
    let Ok(answer) = peers::ask(&core.env, addr, &OwnCluster::default()).await else { return Ok(()) };
    let answer = answer.view;
    let mut others = answer.members.iter();
    let is_ours = answer.members.is_empty() || others.any(|m| view.members.get(&m.id) == Some(&m.addr));
    if !is_ours {
        return Err(Refusal::Stranger(addr.to_owned()));
    }
    let (reads, format) = (answer.format, core.states.borrow().state.format);
    match reads >= format {
        true => Ok(()),
        false => Err(Refusal::Outdated { addr: addr.to_owned(), reads, format }),
    }
}

/// Refuses a member's new address unless that member replies there. Otherwise its peers would reach no node,
/// or the wrong one.
async fn refuse_absent(core: &Core, id: u64, addr: &str) -> Result<(), Refusal> {
    match peers::ask(&core.env, addr, &core.consensus.cluster).await {
        Ok(answer) if answer.view.own_id == id => Ok(()),
        _ => Err(Refusal::Elsewhere { id, addr: addr.to_owned() }),
    }
}
