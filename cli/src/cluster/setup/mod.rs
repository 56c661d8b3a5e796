//! `miraft cluster setup`: turns unconfigured proxies into a cluster that serves every slot.
//!
//! It loops around [`plan`]: read the state, plan the missing changes, send them to meta, and repeat until
//! every slot is served. It keeps no state, so it can be interrupted and run again, or run while meta or
//! another operator sets up the same cluster.

mod plan;
mod share;

use std::time::Duration;

use admin::{Admin, AdminError, Snapshot, names, rows::status::Summary};
use anyhow::bail;
use local_cluster::Role;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use topology::{Change, ClusterState, Command, SlotSet};

use self::plan::{Desired, Problem, plan};
use super::{Outcome, Target, status::summary_text};
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of consecutive refusals by meta before setup gives up. A few are normal when a change
/// was planned for an outdated state.
const REFUSALS_MAX: u32 = 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of proxies that own slots [default: as many as --replicas allows].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=16384))]
    masters: Option<u32>,
    /// Number of announced replicas for each master; any remaining proxies become such replicas too.
    #[arg(long, default_value_t = 0)]
    replicas: u32,
    /// Number of storage nodes to wait for [default: those of the cluster in --dir, else the replication
    /// factor].
    #[arg(long)]
    nodes: Option<u32>,
    /// Number of proxies to wait for [default: those of the cluster in --dir, else the minimum needed].
    #[arg(long)]
    proxies: Option<u32>,
    /// Seconds to wait for the cluster to serve all slots before giving up.
    #[arg(long, default_value_t = 60)]
    wait_s: u64,
    #[command(flatten)]
    target: Target,
}

/// The result of setup, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    /// True if setup changed anything; false if the cluster was already set up.
    changed: bool,
    /// Descriptions of the changes made, in order.
    steps: Vec<String>,
    summary: Summary,
}

pub(super) async fn run(args: Args) -> anyhow::Result<Outcome> {
    let mut setup = Setup::new(&args)?;
    setup.run().await?;
    let steps = std::mem::take(&mut setup.steps);
    drop(setup);
    let summary = Summary::of(&super::overview(&args.target).await?);
    let report = Report { changed: !steps.is_empty(), steps, summary };
    super::print(&args.target, &report, || {
        let head =
            if report.changed { "the cluster is set up" } else { "nothing to do: the cluster is set up" };
        format!("{head}\n\n{}", summary_text(&report.summary))
    })?;
    Ok(Outcome::Fine)
}

/// The numbers of storage nodes and proxies that setup waits for before it changes anything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Expected {
    stores: Option<usize>,
    proxies: Option<usize>,
    /// True if the number of proxies is final, so that waiting for more is pointless.
    complete: bool,
}

struct Setup {
    admin: Admin,
    desired: Desired,
    expected: Expected,
    wait: Duration,
    progress: Progress,
    steps: Vec<String>,
    refusals: u32,
}

/// The next step of setup: finish, wait for something, or apply changes.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    Done,
    Wait(String),
    Change(Vec<Command>),
}

impl Setup {
    fn new(args: &Args) -> anyhow::Result<Self> {
        let count = |asked: Option<u32>, role| asked.map(|n| n as usize).or_else(|| args.target.count(role));
        let expected = Expected {
            stores: count(args.nodes, Role::Storage),
            proxies: count(args.proxies, Role::Proxy),
            complete: args.target.count(Role::Proxy).is_some() || args.proxies.is_some(),
        };
        Ok(Self {
            admin: super::admin(&args.target)?,
            desired: Desired { masters: args.masters.map(|n| n as usize), replicas: args.replicas as usize },
            expected,
            wait: Duration::from_secs(args.wait_s),
            progress: Progress::new(args.target.json),
            steps: Vec::new(),
            refusals: 0,
        })
    }

    async fn run(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + self.wait;
        loop {
            let Some(waiting_for) = self.round().await? else { return Ok(()) };
            if Instant::now() >= deadline {
                bail!("not set up after {} s: {waiting_for}", self.wait.as_secs());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs one round of setup. Returns what setup is waiting for, or `None` when it is done.
    async fn round(&mut self) -> anyhow::Result<Option<String>> {
        let snapshot = match self.admin.snapshot().await {
            Err(silent @ AdminError::Unreachable(_)) => return Ok(Some(silent.to_string())),
            asked => asked?,
        };
        let waiting_for = match next(&snapshot, self.desired, self.expected)? {
            Next::Done => return Ok(None),
            Next::Wait(lack) => lack,
            Next::Change(commands) => self.change(&snapshot.state, commands).await?,
        };
        self.progress.show(served(&snapshot).len(), SlotSet::all().len(), &waiting_for);
        Ok(Some(waiting_for))
    }

    /// Applies the planned commands in order, stopping at the first that meta refuses. Returns a description
    /// of the last one tried.
    async fn change(&mut self, state: &ClusterState, commands: Vec<Command>) -> anyhow::Result<String> {
        let mut last = String::new();
        for command in commands {
            last = describe(state, &command);
            let refused = match self.admin.apply(&command).await {
                Ok(replies) => replies.into_iter().find_map(Result::err),
                Err(AdminError::Refused(text)) => Some(text),
                Err(silent @ AdminError::Unreachable(_)) => return Ok(silent.to_string()),
                Err(error) => return Err(error.into()),
            };
            if let Some(refusal) = refused {
                self.refusals += 1;
                if self.refusals >= REFUSALS_MAX {
                    bail!("meta keeps refusing the step \"{last}\": {refusal}");
                }
                return Ok(format!("{last}: {refusal}"));
            }
            self.refusals = 0;
            self.progress.print_line(&last);
            self.steps.push(last.clone());
        }
        Ok(last)
    }
}

/// Decides setup's next step. It waits for the expected nodes only if there are changes to make.
fn next(snapshot: &Snapshot, desired: Desired, expected: Expected) -> Result<Next, Problem> {
    let state = &snapshot.state;
    let absent = absent(state, desired, expected);
    match (plan(state, desired), absent) {
        (Ok(commands), _) if commands.is_empty() => Ok(match unserved(snapshot) {
            None => Next::Done,
            Some(lack) => Next::Wait(lack),
        }),
        (Err(problem), _) if !problem.is_temporary() => Err(problem),
        (_, Some(absent)) => Ok(Next::Wait(absent)),
        (Ok(commands), None) => Ok(Next::Change(commands)),
        (Err(problem), None) if !expected.complete => Ok(Next::Wait(problem.to_string())),
        (Err(problem), None) => Err(problem),
    }
}

/// Returns a message if fewer storage nodes or proxies have registered than expected.
fn absent(state: &ClusterState, desired: Desired, expected: Expected) -> Option<String> {
    let stores = state.present_stores().count();
    let proxies = state.live_proxies().count();
    let least_proxies = desired.masters.unwrap_or(1) * (desired.replicas + 1);
    let wanted_stores = expected.stores.unwrap_or(state.replication as usize);
    let wanted_proxies = expected.proxies.unwrap_or(least_proxies);
    if stores < wanted_stores {
        Some(format!(
            "{stores} of {wanted_stores} storage nodes have registered (--nodes sets how many to wait for)"
        ))
    } else if proxies < wanted_proxies {
        Some(format!(
            "{proxies} of {wanted_proxies} proxies have registered (--proxies sets how many to wait for)"
        ))
    } else {
        None
    }
}

/// Returns the slots whose group has a leader.
fn served(snapshot: &Snapshot) -> SlotSet {
    let led =
        snapshot.state.groups.iter().filter(|(id, group)| group.formed && snapshot.leaders.contains_key(id));
    SlotSet::union_of(led.map(|(_, group)| &group.slots))
}

/// Returns a message if some slots are not served yet although no change is left to make.
fn unserved(snapshot: &Snapshot) -> Option<String> {
    let served = served(snapshot).len();
    let all = SlotSet::all().len();
    (served < all).then(|| match snapshot.state.groups.is_empty() {
        true => {
            let stores = names::count(snapshot.state.present_stores().count(), "storage node");
            format!("{stores} so far: meta creates the groups once its option `expected_nodes` is reached")
        }
        false => format!("{served} of {all} slots have a leader"),
    })
}

fn describe(state: &ClusterState, command: &Command) -> String {
    let Command::Cluster { at, changes } = command else { return format!("{command:?}") };
    let message: Vec<String> = changes.iter().filter_map(|change| describe_change(state, change)).collect();
    format!("{} {}", names::proxy(state, at), message.join(", "))
}

fn describe_change(state: &ClusterState, change: &Change) -> Option<String> {
    Some(match change {
        Change::Meet { node } => format!("meets {}", names::proxy(state, node)),
        Change::AddSlots { slots } => format!("gets slots {}", names::slots(slots)),
        Change::Replicate { master } => {
            let known = state.by_shown_id(master).map(|(_, proxy)| names::address(proxy));
            format!("replicates {}", known.unwrap_or_else(|| master.clone()))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, collections::BTreeMap};

    use topology::{FORMAT, Group, GroupId, Proxy, ProxyId, StorageNode, StoreId};

    use super::*;

    fn snapshot(stores: u64, proxies: u16) -> Snapshot {
        let store = |n| {
            (
                StoreId(n),
                StorageNode { name: n.to_string(), rpc_addr: String::new(), ..StorageNode::default() },
            )
        };
        let proxy = |n| {
            let proxy = Proxy { announce_port: n, live: true, realm: n.into(), ..Proxy::default() };
            (ProxyId::of_address("", n), proxy)
        };
        let state = ClusterState {
            format: FORMAT,
            replication: 3,
            stores: (1..=stores).map(store).collect(),
            proxies: (1..=proxies).map(proxy).collect(),
            ..ClusterState::default()
        };
        Snapshot { state, leaders: BTreeMap::new() }
    }

    fn waits_for(next: Result<Next, Problem>) -> String {
        match next {
            Ok(Next::Wait(lack)) => lack,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn setup_waits_for_the_expected_nodes() {
        let expected = Expected { stores: Some(2), proxies: Some(3), complete: true };
        let desired = Desired::default();
        assert!(waits_for(next(&snapshot(1, 3), desired, expected)).starts_with("1 of 2 storage nodes"));
        assert!(waits_for(next(&snapshot(2, 2), desired, expected)).starts_with("2 of 3 proxies"));
        assert_matches!(next(&snapshot(2, 3), desired, expected), Ok(Next::Change(_)));
        assert!(waits_for(next(&snapshot(2, 3), desired, Expected::default())).starts_with("2 of 3 storage"));
    }

    #[test]
    fn too_few_proxies_are_a_problem_only_if_no_more_are_to_come() {
        let desired = Desired { masters: Some(4), replicas: 0 };
        let all = Expected { stores: Some(1), proxies: Some(3), complete: true };
        let problem = Problem::TooFewProxies { masters: 4, replicas: 0, live: 3 };
        assert_eq!(next(&snapshot(1, 3), desired, all), Err(problem));
        assert!(waits_for(next(&snapshot(3, 3), desired, Expected::default())).starts_with("3 of 4 proxies"));
    }

    #[test]
    fn it_is_done_when_every_slot_has_a_leader() {
        let mut seen = snapshot(3, 1);
        let proxy = ProxyId::of_address("", 1);
        let group = Group { slots: SlotSet::all(), formed: true, ..Group::default() };
        seen.state.groups.insert(GroupId(7), group);
        seen.state.proxies.get_mut(&proxy).unwrap().slots = SlotSet::all();
        let next = |seen: &Snapshot| {
            next(seen, Desired::default(), Expected { stores: Some(9), ..Expected::default() })
        };
        assert_eq!(waits_for(next(&seen)), "0 of 16384 slots have a leader");
        seen.leaders.insert(GroupId(7), StoreId(1));
        assert_eq!(next(&seen), Ok(Next::Done));
    }
}
