//! Judges from a cluster's recent traffic whether it should grow, and who would gain and lose by a plan.
//!
//! The shares are estimates from the most frequent commands: one group does not count which of them would span several.

use std::collections::BTreeSet;

use serde::Serialize;
use topology::{AcrossGroups, ClusterState, SlotSet, host_of, moves::plan::BUSY_PERCENT};

use crate::{
    Admin, AdminError, Health,
    activity::{History, NamedFigure, Sample},
    listeners::Listeners,
};

/// The least number of commands from which traffic is judged.
const COMMANDS_MIN: f64 = 1000.0;
/// The share of all commands, in percent, from which on the clients count as being at one machine.
const ONE_MACHINE_PERCENT: u32 = 60;
/// The usual commands that can have keys in several groups.
const SEVERAL_KEYS: &str = "mget mset msetnx del unlink exists exec eval evalsha fcall rename lmove blmove rpoplpush \
    brpoplpush smove sinter sunion sdiff sinterstore sunionstore sdiffstore zinterstore zunionstore";

/// The facts about a cluster from which its growth is planned.
pub struct Situation {
    pub state: ClusterState,
    pub listeners: Listeners,
    health: Option<Health>,
    traffic: Option<Traffic>,
}

/// The commands of the last minutes. The shares are in percent of all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Traffic {
    pub span_s: u64,
    pub commands_per_s: u64,
    pub busiest_machine_percent: u32,
    pub cluster_listener_percent: u32,
    /// The commands that arrived behind another one of their connection.
    pub piped_percent: u32,
    pub several_keys_percent: u32,
}

/// The step that would make a cluster faster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Advice {
    /// A leader's thread is nearly full.
    Grow,
    /// The leaders have room, and one machine serves most clients.
    SpreadClients,
    /// The leaders have room, and the clients are as spread as they can be.
    Stay,
    /// The cluster has seen too little traffic.
    Unknown,
}

/// A kind of traffic that a plan affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Who {
    ClusterClients,
    /// The plain clients that use the cluster listener.
    PlainClients,
    SingleKeys,
    SeveralKeys,
    Pipelines,
}

/// A kind of traffic, with its greatest possible share of the commands, if that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Affected {
    pub who: Who,
    pub percent: Option<u32>,
}

/// The expected effects of growing, as `--json` prints them.
#[derive(Debug, Clone, Serialize)]
pub struct Outlook {
    pub groups_before: usize,
    pub recommended_groups: usize,
    /// True if the plan begins to announce slots near their keys.
    pub spreads_clients: bool,
    /// True if the cluster listener stops serving the whole keyspace.
    pub ends_one_master: bool,
    pub traffic: Option<Traffic>,
    /// The present load of the busiest thread that leads a group, in percent of a core.
    pub leader_percent: u32,
    pub advice: Advice,
    pub gains: Vec<Affected>,
    pub loses: Vec<Affected>,
}

impl Admin {
    /// Returns the cluster's state, with as much of its health and traffic as meta reports.
    pub async fn situation(&self) -> Result<Situation, AdminError> {
        let state = self.settled().await?.state;
        let health = self.health().await.ok();
        let listeners = Listeners::of(&state, self.recent_figures().await.as_ref());
        Ok(Situation {
            state,
            listeners,
            health,
            traffic: self.recent_history().await.as_ref().and_then(Traffic::of),
        })
    }
}

impl Traffic {
    /// Returns `None` if there were too few commands, or meta's version does not tell their kinds.
    fn of(history: &History) -> Option<Self> {
        let History { samples, breakdowns, step_s, .. } = history;
        let all: f64 = samples.iter().map(|it| it.commands_per_s).sum();
        if all * f64::from(*step_s) < COMMANDS_MIN || samples.iter().all(|it| it.piped_percent.is_none()) {
            return None;
        }
        let percent = |part: f64| (100.0 * part / all).round().min(100.0) as u32;
        let share = |of: fn(&Sample) -> Option<f64>| {
            percent(samples.iter().map(|it| it.commands_per_s * of(it).unwrap_or(0.0) / 100.0).sum())
        };
        let has_several_keys =
            |it: &&NamedFigure| SEVERAL_KEYS.split(' ').any(|name| it.name.eq_ignore_ascii_case(name));
        let several_keys = breakdowns.iter().flat_map(|it| &it.commands).filter(has_several_keys);
        let busiest = breakdowns.iter().filter_map(|it| it.machines.first());
        Some(Self {
            span_s: samples.len() as u64 * u64::from(*step_s),
            commands_per_s: (all / samples.len() as f64).round() as u64,
            busiest_machine_percent: percent(busiest.map(|it| it.value).sum()),
            cluster_listener_percent: share(|it| it.cluster_listener_percent),
            piped_percent: share(|it| it.piped_percent),
            several_keys_percent: percent(several_keys.map(|it| it.value).sum()),
        })
    }
}

impl Situation {
    /// Returns the number of groups that have slots.
    pub fn groups(&self) -> usize {
        self.state.groups_of(&SlotSet::all()).len()
    }

    /// Returns the most groups that fit on the running hosts without sharing one, and at least 1.
    pub fn recommended_groups(&self) -> usize {
        let up = self.state.present_stores().filter(|&id| self.health.as_ref().is_none_or(|it| it.is_up(id)));
        let staying = up.map(|id| &self.state.stores[&id]).filter(|node| !node.draining);
        let hosts: BTreeSet<&str> = staying.map(|node| host_of(&node.rpc_addr)).collect();
        (hosts.len() / self.state.replication.max(1) as usize).max(1)
    }

    /// Returns the effects of adding `new_groups`, and with `spread` of announcing slots near their keys.
    pub fn outlook(&self, new_groups: usize, spread: bool) -> Outlook {
        let Self { state, health, traffic, .. } = self;
        let leaders = state.groups.keys().filter_map(|&id| health.as_ref()?.leader_of(id));
        let leader_percent = leaders.map(|it| it.thread_percent).max().unwrap_or(0);
        let hosts: BTreeSet<_> = state.live_proxies().map(|(_, it)| &it.announce_host).collect();
        let advice = match traffic {
            _ if leader_percent >= BUSY_PERCENT => Advice::Grow,
            None => Advice::Unknown,
            Some(it) if it.busiest_machine_percent >= ONE_MACHINE_PERCENT && hosts.len() > 1 => {
                Advice::SpreadClients
            }
            Some(_) => Advice::Stay,
        };
        let spreads_clients = spread && state.spread_in_force().is_none();
        let ends_one_master = spread && state.announces_one_master();
        let recommended_groups = self.recommended_groups();
        let splits = new_groups > 0;
        // Groups on the same machines only make log entries smaller, unless a thread was the limit.
        let adds_capacity = self.groups() + new_groups <= recommended_groups || advice == Advice::Grow;
        Outlook {
            groups_before: self.groups(),
            recommended_groups,
            spreads_clients,
            ends_one_master,
            traffic: *traffic,
            leader_percent,
            advice,
            gains: self.affected(&[
                (Who::ClusterClients, spreads_clients),
                (Who::SingleKeys, splits && adds_capacity),
                (Who::Pipelines, splits && adds_capacity),
            ]),
            loses: self.affected(&[
                (Who::ClusterClients, splits && !spread && state.announces_one_master()),
                (Who::PlainClients, ends_one_master),
                (Who::SingleKeys, splits && !adds_capacity),
                (Who::SeveralKeys, splits),
                (Who::Pipelines, splits && state.settings.across_groups == AcrossGroups::Strict),
            ]),
        }
    }

    /// Returns the kinds that are marked with true, each with its share.
    fn affected(&self, kinds: &[(Who, bool)]) -> Vec<Affected> {
        let percent = |who: Who| {
            self.traffic.map(|it| match who {
                Who::ClusterClients | Who::PlainClients => it.cluster_listener_percent,
                Who::SingleKeys => 100 - it.several_keys_percent.max(it.piped_percent),
                Who::SeveralKeys => it.several_keys_percent,
                Who::Pipelines => it.piped_percent,
            })
        };
        kinds
            .iter()
            .filter(|(_, applies)| *applies)
            .map(|&(who, _)| Affected { who, percent: percent(who) })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{activity::Breakdown, sample};

    /// Returns one group among six hosts, with 1,000 commands per second, of which the busiest machine gets `at_one`.
    fn situation(at_one: f64) -> Situation {
        let mut seen = sample::seen();
        (4..=6).for_each(|id| sample::add_store(&mut seen.snapshot, seen.health.as_mut(), id));
        let mut state = seen.snapshot.state;
        state.groups.retain(|id, _| id.0 == 1);
        state.one_master = true;
        let named = |name: &str, value: f64| NamedFigure { name: name.to_owned(), value };
        let busy = Sample {
            commands_per_s: 1000.0,
            cluster_listener_percent: Some(90.0),
            piped_percent: Some(30.0),
            ..Sample::default()
        };
        let parts = Breakdown {
            machines: vec![named("a", at_one)],
            commands: vec![named("get", 800.0), named("mset", 200.0)],
            ..Breakdown::default()
        };
        let history = History {
            span_s: 900,
            step_s: 5,
            samples: vec![Sample::default(), busy],
            breakdowns: vec![parts],
        };
        Situation {
            state,
            listeners: Listeners::default(),
            health: seen.health,
            traffic: Traffic::of(&history),
        }
    }

    fn shares(all: &[Affected]) -> Vec<(Who, u32)> {
        all.iter().map(|it| (it.who, it.percent.unwrap())).collect()
    }

    #[test]
    fn the_outlook_names_who_gains_and_who_loses() {
        let spread = situation(1000.0).outlook(1, true);
        assert_eq!(spread.recommended_groups, 2);
        assert_eq!(
            shares(&spread.gains),
            [(Who::ClusterClients, 90), (Who::SingleKeys, 70), (Who::Pipelines, 30)]
        );
        assert_eq!(
            shares(&spread.loses),
            [(Who::PlainClients, 90), (Who::SeveralKeys, 20), (Who::Pipelines, 30)]
        );
        let for_each_host = situation(1000.0).outlook(5, false);
        assert!(for_each_host.gains.is_empty() && for_each_host.loses[1].who == Who::SingleKeys);
        assert_eq!(shares(&situation(1000.0).outlook(1, false).loses)[0], (Who::ClusterClients, 90));
    }

    #[test]
    fn spreading_clients_is_advised_while_the_leader_has_room() {
        assert_eq!(situation(400.0).outlook(1, true).advice, Advice::Stay);
        let mut situation = situation(1000.0);
        assert_eq!(situation.outlook(1, true).advice, Advice::SpreadClients);
        situation.traffic = Traffic::of(&History::default());
        assert_eq!(situation.outlook(1, true).advice, Advice::Unknown);
        let stores = situation.health.as_mut().unwrap().stores.values_mut();
        stores.flat_map(|it| &mut it.replicas).for_each(|it| it.thread_percent = 85);
        assert_eq!(situation.outlook(1, true).advice, Advice::Grow);
    }
}
