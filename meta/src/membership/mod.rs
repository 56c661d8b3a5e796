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

pub(crate) use plan::{MembershipChange, Refusal};
use plan::{Step, next_step};

use crate::{
    consensus::GroupView,
    consensus::ProposeError,
    core::{Core, Leadership},
    peers,
};

/// The longest time that a caller waits for a membership change. The change itself continues after this
/// timeout.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time that an apparently unreachable member gets to reply before a membership change is refused.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const REPLY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Carries out membership changes of meta's group, one at a time across all clones. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MembershipChanger {
    core: Arc<Core>,
    /// The lock that serializes membership changes. It is held for the duration of one change.
    lock: Arc<Mutex<()>>,
}

/// The reason why a membership change was refused or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Failed(#[from] ProposeError),
}

impl MembershipChanger {
    pub fn new(core: Arc<Core>) -> Self {
        Self { core, lock: Arc::default() }
    }

    /// Changes the membership of meta's group and waits until the change is complete. Repeating a request is
    /// harmless.
    pub async fn change(&self, request: MembershipChange) -> Result<(), ChangeError> {
        let leadership = self.core.leadership().ok_or(ProposeError::NotLeader)?;
        let unknown = |why: &str| ProposeError::Unknown(why.to_owned());
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let lock = timeout_at(deadline, self.lock.clone().lock_owned()).await;
        let lock = lock.map_err(|_| unknown("another change of members is still running"))?;
        let core = self.core.clone();
        let work = tokio::spawn(async move {
            let _lock = lock;
            carry_out(&core, &leadership, &request).await
        });
        match timeout_at(deadline, work).await {
            Ok(Ok(done)) => done,
            Ok(Err(error)) => Err(unknown(&error.to_string()).into()),
            Err(_) => Err(unknown("not committed in time").into()),
        }
    }

    /// Finishes a half-done change of voters each time this node becomes the leader, until `stop` is
    /// cancelled.
    pub async fn finish_interrupted_changes(self, stop: CancellationToken) {
        let mut leaderships = self.core.leadership.subscribe();
        let finish = async {
            while let Ok(Some(begun)) =
                leaderships.wait_for(Option::is_some).await.map(|leadership| *leadership)
            {
                if self.core.consensus.view().is_joint
                    && let Err(error) = self.change(MembershipChange::FinishJoint).await
                {
                    tracing::warn!(%error, "cannot finish a half-done change of meta's voters");
                }
                if leaderships.wait_for(|leadership| !begun.is_same(leadership)).await.is_err() {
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
enum Outcome {
    Done,
    /// The leader itself is to be removed, so it must transfer leadership to `to`, which continues the
    /// change.
    TransferLeadership {
        to: u64,
    },
}

async fn carry_out(
    core: &Core,
    leadership: &Leadership,
    request: &MembershipChange,
) -> Result<(), ChangeError> {
    let mut leaderships = core.leadership.subscribe();
    // Give up when leadership is lost, because Raft may then never reply to the change.
    let end = tokio::select! {
        end = take_steps(core, request) => end?,
        _ = leaderships.wait_for(|current| !leadership.is_same(current)) => return Err(ProposeError::NotLeader.into()),
    };
    match end {
        Outcome::Done => Ok(()),
        Outcome::TransferLeadership { to } => {
            tracing::info!(to, "transferring the leadership of meta");
            core.consensus.transfer_leadership(to).await;
            Err(ProposeError::NotLeader.into())
        }
    }
}

async fn take_steps(core: &Core, request: &MembershipChange) -> Result<Outcome, ChangeError> {
    let retry_until = Instant::now() + REPLY_TIMEOUT;
    loop {
        let view = core.consensus.view();
        let step = match next_step(&view, request) {
            Err(refusal) if refusal.is_transient() && Instant::now() < retry_until => {
                core.consensus.send_heartbeat().await?;
                sleep(REPLY_POLL_INTERVAL).await;
                continue;
            }
            step => step?,
        };
        if !matches!(step, Step::Done) {
            tracing::info!(?step, "changing the members of meta");
        }
        let (change, keep_as_learners) = match step {
            Step::Done => return Ok(Outcome::Done),
            Step::TransferLeadership { to } => return Ok(Outcome::TransferLeadership { to }),
            // An empty change makes openraft finish the second half of the joint consensus.
            Step::FinishJoint => (ChangeMembers::AddVoterIds([].into()), true),
            Step::AddLearner { id, addr } => {
                check_new_member(core, &view, &addr).await?;
                (ChangeMembers::AddNodes(BTreeMap::from([(id, Member { store: id, addr })])), true)
            }
            Step::ChangeAddress { id, addr } => {
                check_address(core, id, &addr).await?;
                (ChangeMembers::SetNodes(BTreeMap::from([(id, Member { store: id, addr })])), true)
            }
            Step::AddVoters(ids) => {
                for addr in ids.iter().filter_map(|id| view.members.get(id)) {
                    check_new_member(core, &view, addr).await?;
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
async fn check_new_member(core: &Core, view: &GroupView, addr: &str) -> Result<(), Refusal> {
    // Send no cluster id, because a node of another cluster would refuse the request.
    let Ok(answer) = peers::query(&core.env, addr, &OwnCluster::default()).await else { return Ok(()) };
    let answer = answer.view;
    let mut others = answer.members.iter();
    let is_ours = answer.members.is_empty() || others.any(|m| view.members.get(&m.id) == Some(&m.addr));
    if !is_ours {
        return Err(Refusal::OtherGroup(addr.to_owned()));
    }
    let reads = answer.format;
    let format = core.states.borrow().state.format;
    match reads >= format {
        true => Ok(()),
        false => Err(Refusal::Outdated { addr: addr.to_owned(), reads, format }),
    }
}

/// Refuses a member's new address unless that member replies there. Otherwise its peers would reach no node,
/// or the wrong one.
async fn check_address(core: &Core, id: u64, addr: &str) -> Result<(), Refusal> {
    match peers::query(&core.env, addr, &core.consensus.cluster).await {
        Ok(answer) if answer.view.own_id == id => Ok(()),
        _ => Err(Refusal::Elsewhere { id, addr: addr.to_owned() }),
    }
}
