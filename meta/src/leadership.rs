//! The background loop of meta's leader. It confirms leadership periodically, so that leases can be renewed,
//! and proposes the commands that the reconciler asks for.

use std::{convert::Infallible, sync::Arc, time::Duration};

use daemon::meta_client::SILENCE_MAX;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use topology::{
    Command, FORMAT, SlotSet,
    reconcile::{Policy, next_step, too_few_stores},
};

use crate::{
    Options,
    auto_split::AutoSplit,
    consensus::ProposeError,
    core::{Core, Leadership},
    gathering::Gathering,
    machine::States,
    proposal::Proposal,
};

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts to have this node's leadership confirmed.
const CONFIRM_PAUSE: Duration = Duration::from_millis(50);

/// The error that ends the leader's loop when this node no longer leads.
struct LeadershipLost;

/// Returns the interval between leadership confirmations: short enough to renew leases before they expire,
/// and before other nodes take a silent leader for dead.
fn confirm_interval(lease: Duration) -> Duration {
    lease.min(SILENCE_MAX) / 4
}

/// Warns once if this node's `groups` is not the default, and differs from the cluster's number.
async fn warn_of_other_groups(mut states: States, wanted: usize) {
    /// The time that a node gets to catch up with its log.
    const CATCH_UP: Duration = Duration::from_secs(2);
    if wanted <= 1 || states.wait_for(|it| !it.state.groups.is_empty()).await.is_err() {
        return;
    }
    sleep(CATCH_UP).await;
    let groups = states.borrow().state.groups_of(&SlotSet::all()).len();
    if groups != wanted {
        tracing::warn!(
            "`groups = {wanted}` only applies to a new cluster, and this one has {groups}: `miraft cluster grow --groups \
             {}` makes more, and `miraft cluster shrink` fewer",
            wanted.max(groups + 1)
        );
    }
}

pub(crate) struct LeaderLoop {
    core: Arc<Core>,
    states: States,
    policy: Policy,
    auto_split: Option<AutoSplit>,
    gathering: Option<Gathering>,
    /// The number of voters that meta must have before it creates the first groups.
    voters_at_first: usize,
    /// The interval between two confirmations of leadership by a quorum.
    confirm_interval: Duration,
    /// The interval between two comparisons of all replicas.
    verify_interval: Duration,
    periods: u64,
    /// The number of available storage nodes that was last logged, while the cluster still waits for more.
    too_few: Option<u32>,
}

impl LeaderLoop {
    pub fn new(core: Arc<Core>, options: &Options, voters_at_first: usize) -> Self {
        let confirm_interval = confirm_interval(core.tracker.lock().lease());
        let states = core.states.clone();
        Self {
            core,
            states,
            policy: options.policy(),
            auto_split: AutoSplit::of(options),
            gathering: Gathering::of(options),
            voters_at_first,
            confirm_interval,
            verify_interval: Duration::from_secs(options.verify_interval_s),
            periods: 0,
            too_few: None,
        }
    }

    /// Runs the leader's loop whenever this node is elected, until `stop` is cancelled.
    pub async fn run(mut self, stop: CancellationToken) {
        let warning = warn_of_other_groups(self.states.clone(), self.policy.groups as usize);
        tokio::spawn(stop.clone().run_until_cancelled_owned(warning));
        tokio::select! {
            () = self.lead_when_elected() => {}
            () = stop.cancelled() => {}
        }
        self.core.leadership.send_replace(None);
    }

    async fn lead_when_elected(&mut self) {
        let core = self.core.clone();
        while let Some(term) = core.consensus.elected().await {
            let Err(LeadershipLost) = self.lead(term).await;
            core.leadership.send_replace(None);
            sleep(CONFIRM_PAUSE).await;
        }
    }

    async fn lead(&mut self, term: u64) -> Result<Infallible, LeadershipLost> {
        let asked = Instant::now();
        if !self.core.consensus.confirm().await {
            return Err(LeadershipLost);
        }
        self.begin(term, asked);
        tracing::info!(term, "this node leads meta");
        let ended = self.run_while_leading(term).await;
        tracing::info!(term, "this node no longer leads meta");
        ended
    }

    /// Starts a period of leadership, after all earlier entries have been applied. Proxies get a grace period
    /// from now on, which outlasts any lease that an earlier leader granted.
    fn begin(&mut self, term: u64, confirmed: Instant) {
        self.periods += 1;
        let published = self.states.borrow_and_update().clone();
        self.core.tracker.lock().begin(&published.state, Instant::now());
        self.auto_split.iter_mut().for_each(AutoSplit::pause);
        self.core.hints.send_replace(Arc::default());
        let begun = Instant::now();
        self.core.leadership.send_replace(Some(Leadership { term, number: self.periods, begun, confirmed }));
    }

    async fn run_while_leading(&mut self, term: u64) -> Result<Infallible, LeadershipLost> {
        let core = self.core.clone();
        let mut ticks = interval(self.confirm_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.reconcile().await?;
            tokio::select! {
                // Poll the confirmation first, so that other work cannot delay the renewal of leases.
                biased;
                _ = ticks.tick() => self.confirm(term).await?,
                () = core.confirm.notified() => self.confirm(term).await?,
                _ = self.states.changed() => {}
                () = core.reconcile.notified() => {}
            }
        }
    }

    async fn confirm(&self, term: u64) -> Result<(), LeadershipLost> {
        let asked = Instant::now();
        let consensus = &self.core.consensus;
        if !consensus.confirm().await || consensus.leading_term() != Some(term) {
            return Err(LeadershipLost);
        }
        self.core.leadership.send_modify(|leadership| {
            if let Some(leadership) = leadership {
                leadership.confirmed = leadership.confirmed.max(asked);
            }
        });
        Ok(())
    }

    /// Proposes the reconciler's next commands until it is time to renew leases. Commands that are left over,
    /// refused or of unknown outcome are retried at the next change or tick.
    async fn reconcile(&mut self) -> Result<(), LeadershipLost> {
        let begun = Instant::now();
        for command in self.next_step() {
            if begun.elapsed() >= self.confirm_interval {
                return Ok(());
            }
            tracing::info!(?command, "reconciling");
            let proposal = Proposal { silent: self.core.silent_stores(), ..command.into() };
            match self.core.propose(&proposal, PROPOSE_TIMEOUT).await {
                Ok(answer) if answer.error.is_empty() => {}
                Ok(answer) => {
                    let command = &proposal.command;
                    tracing::warn!(error = answer.error, ?command, "a change of the reconciler was refused");
                }
                Err(ProposeError::NotLeader) => return Err(LeadershipLost),
                Err(ProposeError::Unknown(error)) => {
                    tracing::warn!(error, "a change of the reconciler has an unknown outcome");
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn next_step(&mut self) -> Vec<Command> {
        let published = self.states.borrow_and_update().clone();
        let store_version = self.core.store_states.borrow().state.version;
        let mut tracker = self.core.tracker.lock();
        let mut seen = tracker.observe(&published.state, store_version, Instant::now());
        if published.state.format < FORMAT {
            seen.format = tracker.common_format(&published.state, &self.core.consensus.member_ids());
        }
        let clock_ms = self.core.env.clock.now_ms();
        let is_check_due =
            tracker.is_check_due(&published.state, self.verify_interval, Instant::now(), clock_ms);
        drop(tracker);
        if published.state.cluster_id.is_empty() {
            let entropy = &self.core.env.entropy;
            seen.fresh_cluster_id = format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64());
        }
        let too_few = too_few_stores(&published.state, &seen, &self.policy);
        if let Some(there) = too_few.filter(|_| too_few != self.too_few) {
            tracing::info!(there, expected = self.policy.expected_stores, "waits for storage nodes");
        }
        self.too_few = too_few;
        let mut steps = next_step(&published.state, &seen, &self.policy);
        if published.state.is_too_old() {
            return steps;
        }
        if published.state.groups.is_empty() && !self.has_first_voters() {
            steps.retain(|step| !matches!(step, Command::Bootstrap { .. }));
        }
        let facts = || self.core.tracker.lock().move_facts(Instant::now());
        let split = self.auto_split.as_mut().and_then(|auto| auto.next_step(&published.state, facts));
        steps.extend(split.or_else(|| self.gathering.as_mut()?.next_step(&published.state, facts)));
        // A new check makes the digests of the last one void, so the steps that follow from them come first.
        if is_check_due && steps.is_empty() {
            steps.push(Command::BeginCheck(published.state.integrity.next_check(clock_ms, false)));
        }
        steps
    }

    fn has_first_voters(&self) -> bool {
        let view = self.core.consensus.view();
        self.voters_at_first <= 1 || view.voters.len() >= self.voters_at_first && !view.is_joint
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_of_any_length_are_renewed_before_anybody_misses_the_leader() {
        for lease in [Duration::from_millis(500), Duration::from_secs(3), Duration::from_secs(600)] {
            assert!(confirm_interval(lease) <= lease / 4 && confirm_interval(lease) <= SILENCE_MAX / 4);
        }
    }
}
