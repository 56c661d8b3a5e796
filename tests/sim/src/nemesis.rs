//! The fault injector. The seed decides which fault hits which process, when and for how long.
//!
//! At most one network fault is active at a time, because turmoil cannot combine held links with one-way
//! partitions. Crashes and clock jumps can happen in addition.
//!
//! Only one disk per run is ever lost or rolled back, so a majority always has every acknowledged write. Only
//! one clock at a time is wrong by more than [`JUMP_MS`], and only in a process that has heard from its peers
//! and keeps running, so a majority always knows the time.

use std::{net::SocketAddr, rc::Rc, time::Duration};

use topology::StoreId;
use turmoil::Sim;

use super::{
    cluster::{Cluster, Process, Role, STORE_PORT},
    rng::Rng,
    trace::Trace,
};

/// The set of faults from which a run draws.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Menu {
    /// All kinds of short faults.
    Mixed,
    /// The mixed faults, and now and then a restart without meta, during which no move starts or ends.
    All,
    /// Partitions a storage node from its peers but not from every proxy, which provokes stale reads.
    Partitions,
    /// Cuts the power of all machines, which exposes a log that was not synced.
    PowerLoss,
    /// Breaks connections between proxies and storage nodes in one direction, which provokes resent batches.
    BrokenStreams,
    /// Isolates a storage node while another is elected and then delivers old replies to it, which must not
    /// renew its lease.
    Stalls,
    /// Restarts a storage node from an older copy of its disk while a majority needs it, which tests that
    /// such a copy does not vote.
    OldDisks,
    /// Sets the clocks of the storage nodes wrong by the same amount, one after another, between crashes.
    Clocks,
    /// Starts only two storage nodes after a power loss, one of them with a wrong clock.
    ClocksAtStart,
    /// Restarts the storage nodes in turn while meta stays down. The groups must then still serve.
    WithoutMeta,
    /// Crashes a storage node just after a group has executed its share of a bundle, which another may not have.
    MidBundle,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Crash,
    PowerLoss,
    CutOneWay,
    CutReplies,
    Split,
    Hold,
    Slow,
    ClockJump,
    WrongTime,
    WrongTimeInTurn,
    WrongTimeAtStart,
    Stall,
    LostDisk,
    OldDisk,
    DiskSwap,
    RestartWithoutMeta,
    CrashInBundle,
}

impl Menu {
    fn faults(self) -> &'static [Fault] {
        use Fault::*;
        match self {
            #[rustfmt::skip]
            Menu::Mixed | Menu::All => &[
                Crash, Crash, Crash, PowerLoss, CutOneWay, CutOneWay, CutReplies, Split, Split, Hold, Slow,
                ClockJump, WrongTime, WrongTimeInTurn, Stall, LostDisk, OldDisk, DiskSwap,
            ],
            Menu::Partitions => &[Split, Split, Split, CutOneWay, Crash],
            Menu::PowerLoss => &[PowerLoss, Crash],
            Menu::BrokenStreams => &[CutReplies, CutReplies, CutReplies, Crash],
            Menu::Stalls => &[Stall],
            Menu::OldDisks => &[OldDisk],
            Menu::Clocks => &[WrongTimeInTurn, WrongTimeInTurn, WrongTimeInTurn, WrongTimeInTurn, Crash],
            Menu::ClocksAtStart => &[WrongTimeAtStart],
            Menu::WithoutMeta => &[RestartWithoutMeta],
            Menu::MidBundle => &[CrashInBundle],
        }
    }
}

const CALM_MS: (u64, u64) = (200, 1_500);
const NETWORK_FAULT_MS: (u64, u64) = (300, 5_000);
const CRASH_MS: (u64, u64) = (50, 3_000);
/// The range of the time from the execution of a share until a crash. It covers the commit of the verdict.
const AFTER_SHARE_MS: (u64, u64) = (1, 12);
/// The range of a stall's duration: longer than an election, and shorter than a storage node's timeout for a
/// reply.
const STALL_MS: (u64, u64) = (1_300, 1_700);
/// The range of the delay between changes to two links of a stalled storage node.
const NEXT_LINK_MS: (u64, u64) = (10, 50);
const JUMP_MS: i64 = 20_000;
/// The range of the offset of a badly wrong clock, in hours.
const WRONG_HOURS: (u64, u64) = (2, 12);
/// The range of the offset that clocks get one after another: more than the life of a client's lock.
const IN_TURN_MS: (u64, u64) = (48_000, 70_000);
/// The range of the time for which each of these clocks is wrong.
const TURN_MS: (u64, u64) = (100, 3_000);
/// The range of the time between two of these errors.
const BETWEEN_TURNS_MS: (u64, u64) = (0, 500);
const HOUR_MS: i64 = 3_600_000;
/// The time after a restart within which a leader is elected and has heard from all its peers.
const ACQUAINTED_MS: u64 = 3_000;
/// The range of the downtime of a storage node that is meant to miss acknowledged writes.
const BEHIND_MS: (u64, u64) = (1_500, 3_000);
/// The range of the downtime of the up-to-date storage node during a rollback: longer than a restart plus an
/// election.
const MAJORITY_AWAY_MS: (u64, u64) = (4_000, 7_000);
/// The time within which a restarted storage node gives up waiting for meta, and catches up.
const START_WITHOUT_META_MS: u64 = 8_000;
/// The further time that such a node may wait for its leader's next attempt to send a snapshot. Without meta, it votes only
/// after that.
const SNAPSHOT_RETRY_MS: u64 = 3_000;
/// The maximum latency of a message when no fault is active.
pub const LATENCY_MAX: Duration = Duration::from_millis(5);

const FILES: &str = "files of the simulation can be changed";

type Pair = (String, String);

/// The active network fault, with the data needed to repair it.
enum Network {
    Cut(Vec<Pair>),
    CutOneWay(Pair),
    Held(Pair),
    Slow,
    /// A stall, with the remaining link changes and their times.
    Stalled(Vec<(u64, Change, Pair)>),
    /// Clocks are wrong one at a time, while the network is healthy. Holds the remaining changes.
    WrongTime(Vec<ClockChange>),
}

/// A scheduled change of a process's clock.
struct ClockChange {
    at_ms: u64,
    process: Rc<Process>,
    skew_ms: i64,
}

/// A change to the link between two hosts during a stall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Hold,
    /// Delivers the held requests from the first host to the second, a storage node. Later messages stay
    /// held.
    Ask,
    /// Delivers the held replies from the second host to the first. Later messages stay held.
    Answer,
    Release,
}

pub struct Nemesis {
    menu: Menu,
    rng: Rng,
    trace: Trace,
    next_ms: u64,
    network: Option<(u64, Network)>,
    down: Vec<(u64, Rc<Process>)>,
    /// The time of the most recent restart of a crashed process.
    restarted_ms: u64,
    /// The one storage node whose disk may be lost or rolled back in this run.
    fragile: Option<Rc<Process>>,
    /// The time of the pending disk rollback, and the other storage node that is stopped at that time.
    rollback: Option<(u64, Rc<Process>)>,
    awaited_share: AwaitedShare,
    faults: u64,
}

/// The progress of a crash that waits for a bundle.
#[derive(Default)]
enum AwaitedShare {
    #[default]
    None,
    /// The crash waits until more commands than these have been bundled.
    After(u64),
    Executed,
}

impl Nemesis {
    pub fn new(seed: u64, menu: Menu, trace: Trace) -> Self {
        let rng = Rng::new(seed, "nemesis");
        let (network, down, fragile, rollback, awaited_share) = Default::default();
        Self {
            menu,
            rng,
            trace,
            next_ms: 0,
            network,
            down,
            restarted_ms: 0,
            fragile,
            rollback,
            awaited_share,
            faults: 0,
        }
    }

    /// Returns the number of faults injected so far.
    pub fn faults(&self) -> u64 {
        self.faults
    }

    /// Returns the stores on the disks that this run neither loses nor rolls back.
    pub fn intact_stores(&self, cluster: &Cluster) -> Vec<StoreId> {
        let is_intact = |store: &&Rc<Process>| self.fragile.as_ref().is_none_or(|it| it.name != store.name);
        cluster.of(Role::Store).filter(is_intact).filter_map(|store| store.store_id()).collect()
    }

    /// Ends the faults that have run their time and injects the next one if it is due. Call it between two
    /// simulation steps.
    pub fn step(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) {
        self.end_due(now_ms, sim);
        if self.rollback.as_ref().is_some_and(|(at_ms, _)| *at_ms <= now_ms) {
            self.roll_back(now_ms, sim);
        }
        if now_ms < self.next_ms {
            return;
        }
        let is_long = self.menu == Menu::All && self.rng.one_in(12);
        let fault = if is_long { Fault::RestartWithoutMeta } else { *self.rng.pick(self.menu.faults()) };
        self.next_ms = now_ms + self.rng.range(CALM_MS.0, CALM_MS.1);
        self.strike(fault, now_ms, sim, cluster);
    }

    /// Ends all active faults.
    pub fn heal(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) {
        self.rollback = None;
        self.end_due(u64::MAX, sim);
        cluster.processes.iter().for_each(|process| process.skew.set(0));
        self.trace.note(now_ms, "nemesis", b"healed");
    }

    fn end_due(&mut self, now_ms: u64, sim: &mut Sim<'_>) {
        match &mut self.network {
            Some((_, Network::Stalled(changes))) => change_due(changes, now_ms, sim),
            Some((_, Network::WrongTime(changes))) => {
                let due = changes.partition_point(|change| change.at_ms <= now_ms);
                changes.drain(..due).for_each(|change| change.process.skew.set(change.skew_ms));
            }
            _ => {}
        }
        if self.network.as_ref().is_some_and(|(until, _)| *until <= now_ms)
            && let Some((_, network)) = self.network.take()
        {
            repair(network, sim);
        }
        let (due, down): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.down).into_iter().partition(|(until, _)| *until <= now_ms);
        self.down = down;
        for (until, process) in due {
            sim.bounce(process.name.as_str());
            self.restarted_ms = until;
        }
    }

    fn strike(&mut self, fault: Fault, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) {
        let done = match fault {
            Fault::Crash => {
                let role = *self.rng.pick(&[Role::Store, Role::Store, Role::Store, Role::Proxy, Role::Meta]);
                self.crash(role, now_ms, sim, cluster)
            }
            Fault::CrashInBundle => self.crash_in_bundle(now_ms, sim, cluster),
            Fault::PowerLoss => self.power_loss(now_ms, sim, cluster),
            Fault::ClockJump => Some(self.clock_jump(cluster)),
            Fault::LostDisk => self.lose_disk(now_ms, sim, cluster),
            Fault::OldDisk => self.old_disk(now_ms, sim, cluster),
            Fault::DiskSwap => self.swap_disks(now_ms, sim, cluster),
            Fault::RestartWithoutMeta => self.restart_without_meta(now_ms, sim, cluster),
            _ if self.network.is_some() => None,
            Fault::CutOneWay => self.cut_one_way(now_ms, sim, cluster),
            Fault::CutReplies => self.cut_replies(now_ms, sim, cluster),
            Fault::Split => Some(self.split(now_ms, sim, cluster)),
            Fault::Hold => self.hold(now_ms, sim, cluster),
            Fault::Slow => Some(self.slow(now_ms, sim)),
            Fault::Stall => Some(self.stall(now_ms, cluster)),
            Fault::WrongTime => self.wrong_time(now_ms, cluster),
            Fault::WrongTimeInTurn => self.wrong_time_in_turn(now_ms, cluster),
            Fault::WrongTimeAtStart => self.wrong_time_at_start(now_ms, sim, cluster),
        };
        if let Some(what) = done {
            self.note(now_ms, &what);
        }
    }

    fn note(&mut self, now_ms: u64, what: &str) {
        self.faults += 1;
        tracing::info!(now_ms, "nemesis: {what}");
        self.trace.note(now_ms, "nemesis", what.as_bytes());
    }

    fn has_wrong_time(&self) -> bool {
        matches!(self.network, Some((_, Network::WrongTime(_))))
    }

    fn is_down(&self, process: &Process) -> bool {
        self.down.iter().any(|(_, down)| down.name == process.name)
    }

    /// Crashes a storage node soon after the next share has been executed. Until then it is due again and again.
    fn crash_in_bundle(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        match std::mem::take(&mut self.awaited_share) {
            _ if !self.down.is_empty() => return None,
            AwaitedShare::Executed => return self.crash(Role::Store, now_ms, sim, cluster),
            AwaitedShare::After(before) if cluster.bundled_commands() > before => {
                self.awaited_share = AwaitedShare::Executed;
                self.next_ms = now_ms + self.rng.range(AFTER_SHARE_MS.0, AFTER_SHARE_MS.1);
                return None;
            }
            AwaitedShare::None => self.awaited_share = AwaitedShare::After(cluster.bundled_commands()),
            waiting => self.awaited_share = waiting,
        }
        self.next_ms = now_ms + 1;
        None
    }

    fn crash(&mut self, role: Role, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        let of_role: Vec<&Rc<Process>> = cluster.of(role).collect();
        let victim = (*self.rng.pick(&of_role)).clone();
        let would_forget_the_time = match &self.network {
            Some((_, Network::WrongTime(changes))) => {
                changes.iter().any(|change| change.process.name == victim.name) || !self.down.is_empty()
            }
            _ => false,
        };
        if self.is_down(&victim) || would_forget_the_time {
            return None;
        }
        // A killed process closes its connections, whereas a dead machine leaves them hanging.
        let silently = self.rng.one_in(2);
        let others: Vec<&str> = cluster.names().into_iter().filter(|name| *name != victim.name).collect();
        if silently && self.network.is_none() {
            others.iter().for_each(|other| sim.partition(victim.name.as_str(), *other));
        }
        sim.crash(victim.name.as_str());
        if silently && self.network.is_none() {
            others.iter().for_each(|other| sim.repair(victim.name.as_str(), *other));
        }
        let until = now_ms + self.rng.range(CRASH_MS.0, CRASH_MS.1);
        let what = format!("crash of {} until {until}, silently: {silently}", victim.name);
        self.down.push((until, victim));
        Some(what)
    }

    fn power_loss(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        if !self.down.is_empty() || self.has_wrong_time() {
            return None;
        }
        for process in &cluster.processes {
            sim.crash(process.name.as_str());
            // Half of the time, keep part of the unsynced data to simulate a torn write.
            let kept = if self.rng.one_in(2) { 0 } else { self.rng.below(2_000) };
            process.lose_power(kept);
            self.down.push((now_ms + self.rng.range(50, 500), process.clone()));
        }
        Some("power loss".to_owned())
    }

    /// Returns the storage nodes, starting with the one whose disk may be lost. Returns `None` if a process
    /// is down, a clock is far off or a rollback is pending.
    fn stores(&mut self, cluster: &Cluster) -> Option<[Rc<Process>; 3]> {
        if !self.down.is_empty() || self.has_wrong_time() || self.rollback.is_some() {
            return None;
        }
        let mut stores: Vec<Rc<Process>> = cluster.of(Role::Store).cloned().collect();
        let fragile = self.fragile.get_or_insert_with(|| self.rng.pick(&stores).clone()).clone();
        stores.retain(|store| store.name != fragile.name);
        let second = stores.swap_remove(self.rng.below(stores.len()));
        Some([fragile, second, stores.pop()?])
    }

    fn stop(&mut self, process: &Rc<Process>, until: u64, sim: &mut Sim<'_>) {
        sim.crash(process.name.as_str());
        self.down.push((until, process.clone()));
    }

    /// Stops all meta nodes, and restarts a storage node. Meta returns only after further faults have had the time to make
    /// that node a leader. Does nothing among servers, whose meta cannot stop alone.
    fn restart_without_meta(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        let stores = Vec::from_iter(cluster.of(Role::Store));
        let store = stores[self.faults as usize % stores.len()];
        let stays_down = self.menu == Menu::WithoutMeta;
        if store.has(Role::Meta) || self.has_wrong_time() || !stays_down && !self.all_know_the_time(now_ms) {
            return None;
        }
        self.next_ms = now_ms + START_WITHOUT_META_MS + if stays_down { SNAPSHOT_RETRY_MS } else { 0 };
        let until = if stays_down { u64::MAX } else { self.network_until(self.next_ms) };
        for meta in cluster.of(Role::Meta) {
            if !self.is_down(meta) {
                self.stop(meta, until, sim);
            }
        }
        let back = now_ms + CRASH_MS.0;
        self.stop(store, back, sim);
        Some(format!("{} restarts, and meta is down until {until}", store.name))
    }

    fn lose_disk(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        let [fragile, ..] = self.stores(cluster)?;
        let until = now_ms + self.rng.range(CRASH_MS.0, CRASH_MS.1);
        self.stop(&fragile, until, sim);
        fragile.lose_disk().expect(FILES);
        Some(format!("{} loses its disk, until {until}", fragile.name))
    }

    /// Swaps the disks of two storage nodes.
    fn swap_disks(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        let [fragile, other, _] = self.stores(cluster)?;
        for store in [&fragile, &other] {
            let until = now_ms + self.rng.range(CRASH_MS.0, CRASH_MS.1);
            self.stop(store, until, sim);
        }
        fragile.swap_disks(&other).expect(FILES);
        let what = format!("{} and {} swap their disks", fragile.name, other.name);
        self.fragile = Some(other);
        Some(what)
    }

    /// Prepares the rollback of a storage node to an older copy of its disk. The first call only takes the
    /// copy. Later calls stop a second storage node for a while, so that new writes reach only the disk to be
    /// rolled back and the third node.
    fn old_disk(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        let [fragile, behind, third] = self.stores(cluster)?;
        if !fragile.has_copy() {
            let until = now_ms + self.rng.range(CRASH_MS.0, CRASH_MS.1);
            self.stop(&fragile, until, sim);
            fragile.copy_disk().expect(FILES);
            return Some(format!("the disk of {} is copied, until {until}", fragile.name));
        }
        let until = now_ms + self.rng.range(BEHIND_MS.0, BEHIND_MS.1);
        self.stop(&behind, until, sim);
        self.rollback = Some((until, third));
        Some(format!("{} falls behind until {until}", behind.name))
    }

    /// Restarts a storage node from the older copy of its disk, which forms a majority with the node that
    /// missed the same writes. The only up-to-date node is stopped for longer than the other two need for an
    /// election.
    fn roll_back(&mut self, now_ms: u64, sim: &mut Sim<'_>) {
        let (Some((_, third)), Some(fragile)) = (self.rollback.take(), self.fragile.clone()) else { return };
        if self.is_down(&third) || self.is_down(&fragile) {
            return;
        }
        let until = now_ms + self.rng.range(MAJORITY_AWAY_MS.0, MAJORITY_AWAY_MS.1);
        self.stop(&third, until, sim);
        let back = now_ms + self.rng.range(CRASH_MS.0, BEHIND_MS.0);
        self.stop(&fragile, back, sim);
        fragile.roll_back().expect(FILES);
        let what =
            format!("{} has an older disk from {back}, {} is away until {until}", fragile.name, third.name);
        self.note(now_ms, &what);
    }

    fn network_until(&mut self, now_ms: u64) -> u64 {
        now_ms + self.rng.range(NETWORK_FAULT_MS.0, NETWORK_FAULT_MS.1)
    }

    fn two(&mut self, cluster: &Cluster) -> Option<Pair> {
        let stores: Vec<&Rc<Process>> = cluster.of(Role::Store).collect();
        let store = self.rng.pick(&stores).name.clone();
        let other = self.rng.pick(&cluster.processes).name.clone();
        (store != other).then(|| if self.rng.one_in(2) { (store, other) } else { (other, store) })
    }

    fn cut_one_way(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        let (from, to) = self.two(cluster)?;
        Some(self.cut(from, to, now_ms, sim))
    }

    fn cut_replies(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        let stores: Vec<&Rc<Process>> = cluster.of(Role::Store).collect();
        let proxies: Vec<&Rc<Process>> = cluster.of(Role::Proxy).collect();
        let (from, to) = (self.rng.pick(&stores).name.clone(), self.rng.pick(&proxies).name.clone());
        (from != to).then(|| self.cut(from, to, now_ms, sim))
    }

    fn cut(&mut self, from: String, to: String, now_ms: u64, sim: &mut Sim<'_>) -> String {
        let until = self.network_until(now_ms);
        sim.partition_oneway(from.as_str(), to.as_str());
        let what = format!("{from} cut from {to} until {until}");
        self.network = Some((until, Network::CutOneWay((from, to))));
        what
    }

    /// Partitions one storage node, with some of the proxies and meta nodes, from all other processes.
    fn split(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> String {
        let stores: Vec<&Rc<Process>> = cluster.of(Role::Store).collect();
        let alone = self.rng.pick(&stores).name.clone();
        let (mut left, mut right) = (vec![alone.clone()], Vec::new());
        for process in cluster.processes.iter().filter(|process| process.name != alone) {
            let with_it =
                !process.has(Role::Store) && self.rng.one_in(if process.has(Role::Proxy) { 2 } else { 6 });
            if with_it { left.push(process.name.clone()) } else { right.push(process.name.clone()) }
        }
        let until = self.network_until(now_ms);
        let cut: Vec<Pair> =
            left.iter().flat_map(|l| right.iter().map(move |r| (l.clone(), r.clone()))).collect();
        cut.iter().for_each(|(left, right)| sim.partition(left.as_str(), right.as_str()));
        self.network = Some((until, Network::Cut(cut)));
        format!("{left:?} cut off until {until}")
    }

    fn hold(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        let (a, b) = self.two(cluster)?;
        let until = self.network_until(now_ms);
        sim.hold(a.as_str(), b.as_str());
        let what = format!("messages between {a} and {b} held until {until}");
        self.network = Some((until, Network::Held((a, b))));
        Some(what)
    }

    fn slow(&mut self, now_ms: u64, sim: &mut Sim<'_>) -> String {
        let latency_ms = self.rng.range(20, 300);
        let until = self.network_until(now_ms);
        sim.set_max_message_latency(Duration::from_millis(latency_ms));
        self.network = Some((until, Network::Slow));
        format!("messages take up to {latency_ms} ms until {until}")
    }

    /// Holds a storage node's links for longer than an election takes, then releases them one by one,
    /// starting with the replies that its peers sent while it was leader. One proxy is cut off from meta and
    /// from those peers, and keeps sending to the old leader, while the other proxies write to the new one. On a
    /// server, that proxy is its own, and all roles share the links to the peers.
    fn stall(&mut self, now_ms: u64, cluster: &Cluster) -> String {
        use Change::*;
        let names = |role| cluster.of(role).map(|process| process.name.clone()).collect::<Vec<_>>();
        let (mut peers, metas, proxies) = (names(Role::Store), names(Role::Meta), names(Role::Proxy));
        let store = peers.swap_remove(self.rng.below(peers.len()));
        let to_peers = links(&store, &peers);
        let (proxy, to_proxy, to_metas, news) = if proxies.contains(&store) {
            (store.clone(), Vec::new(), Vec::new(), Vec::new())
        } else {
            let proxy = self.rng.pick(&proxies).clone();
            let news = [links(&proxy, &metas), links(&proxy, &peers)].concat();
            (proxy.clone(), vec![(store.clone(), proxy)], links(&store, &metas), news)
        };
        let order: [(Change, &[Pair]); 10] = [
            (Hold, &to_proxy),
            (Hold, &news),
            (Hold, &to_metas),
            (Hold, &to_peers),
            (Ask, &to_peers),
            (Answer, &to_peers),
            (Release, &to_proxy),
            (Release, &to_metas),
            (Release, &to_peers),
            (Release, &news),
        ];
        let mut at_ms = now_ms;
        let mut changes = Vec::new();
        for (change, pairs) in order {
            for pair in pairs {
                at_ms += self.rng.range(NEXT_LINK_MS.0, NEXT_LINK_MS.1);
                changes.push((at_ms, change, pair.clone()));
            }
            if change == Ask {
                at_ms += self.rng.range(STALL_MS.0, STALL_MS.1);
            }
        }
        self.network = Some((at_ms, Network::Stalled(changes)));
        format!("{store} stalled until {at_ms}, {proxy} not told who leads")
    }

    /// Returns true if all processes have run long enough to learn each other's time.
    fn all_know_the_time(&self, now_ms: u64) -> bool {
        self.down.is_empty() && self.rollback.is_none() && now_ms >= self.restarted_ms + ACQUAINTED_MS
    }

    fn wrong_hours(&mut self) -> i64 {
        let hours = self.rng.range(WRONG_HOURS.0, WRONG_HOURS.1) as i64;
        if self.rng.one_in(2) { hours } else { -hours }
    }

    /// Sets one process's clock wrong by hours.
    fn wrong_time(&mut self, now_ms: u64, cluster: &Cluster) -> Option<String> {
        if !self.all_know_the_time(now_ms) {
            return None;
        }
        let victim = self.rng.pick(&cluster.processes);
        let hours = self.wrong_hours();
        let until = self.network_until(now_ms);
        let changes = clock_error(victim, hours * HOUR_MS, now_ms, until);
        self.network = Some((until, Network::WrongTime(changes.into())));
        Some(format!("clock of {} off by {hours} hours until {until}", victim.name))
    }

    /// Cuts the power. One storage node then starts with a clock that is wrong by hours, and another starts late.
    fn wrong_time_at_start(&mut self, now_ms: u64, sim: &mut Sim<'_>, cluster: &Cluster) -> Option<String> {
        if !self.all_know_the_time(now_ms) {
            return None;
        }
        self.power_loss(now_ms, sim, cluster)?;
        let mut stores: Vec<&Rc<Process>> = cluster.of(Role::Store).collect();
        let [victim, late] = [(); 2].map(|()| stores.swap_remove(self.rng.below(stores.len())));
        let (hours, until) =
            (self.wrong_hours(), now_ms + self.rng.range(MAJORITY_AWAY_MS.0, MAJORITY_AWAY_MS.1));
        self.down.retain(|(_, down)| down.name != late.name);
        self.down.push((until, late.clone()));
        let changes = clock_error(victim, hours * HOUR_MS, now_ms, until);
        self.network = Some((until, Network::WrongTime(changes.into())));
        let (victim, late) = (&victim.name, &late.name);
        Some(format!("power loss, then clock of {victim} off by {hours} hours and {late} away until {until}"))
    }

    /// Sets the clocks of all storage nodes wrong by the same amount, each after the previous one is right again.
    fn wrong_time_in_turn(&mut self, now_ms: u64, cluster: &Cluster) -> Option<String> {
        if !self.all_know_the_time(now_ms) {
            return None;
        }
        let mut stores: Vec<&Rc<Process>> = cluster.of(Role::Store).collect();
        let ms = self.rng.range(IN_TURN_MS.0, IN_TURN_MS.1) as i64;
        let ms = if self.rng.one_in(4) { -ms } else { ms };
        let (mut changes, mut until) = (Vec::new(), now_ms);
        while !stores.is_empty() {
            let store = stores.swap_remove(self.rng.below(stores.len()));
            let from = until + self.rng.range(BETWEEN_TURNS_MS.0, BETWEEN_TURNS_MS.1);
            until = from + self.rng.range(TURN_MS.0, TURN_MS.1);
            changes.extend(clock_error(store, ms, from, until));
        }
        self.network = Some((until, Network::WrongTime(changes)));
        Some(format!("clocks of the storage nodes off by {ms} ms in turn until {until}"))
    }

    fn clock_jump(&mut self, cluster: &Cluster) -> String {
        let victim = self.rng.pick(&cluster.processes).clone();
        let ms = self.rng.range(0, 2 * JUMP_MS as u64) as i64 - JUMP_MS;
        victim.skew.set(ms);
        format!("clock of {} off by {ms} ms", victim.name)
    }
}

fn repair(network: Network, sim: &mut Sim<'_>) {
    match network {
        Network::Cut(pairs) => pairs.iter().for_each(|(a, b)| sim.repair(a.as_str(), b.as_str())),
        Network::CutOneWay((from, to)) => sim.repair_oneway(from.as_str(), to.as_str()),
        Network::Held((a, b)) => sim.release(a.as_str(), b.as_str()),
        Network::Slow => sim.set_max_message_latency(LATENCY_MAX),
        // The last scheduled change has already ended the fault.
        Network::Stalled(_) | Network::WrongTime(_) => {}
    }
}

/// Returns the changes that set the clock of `process` wrong by `skew_ms` at `from_ms`, and right at `until_ms`.
fn clock_error(process: &Rc<Process>, skew_ms: i64, from_ms: u64, until_ms: u64) -> [ClockChange; 2] {
    [(from_ms, skew_ms), (until_ms, 0)].map(|(at_ms, skew_ms)| ClockChange {
        at_ms,
        process: process.clone(),
        skew_ms,
    })
}

fn links(one: &str, others: &[String]) -> Vec<Pair> {
    others.iter().map(|other| (one.to_owned(), other.clone())).collect()
}

/// Applies the scheduled link changes that are due.
fn change_due(changes: &mut Vec<(u64, Change, Pair)>, now_ms: u64, sim: &Sim<'_>) {
    let due = changes.partition_point(|(at_ms, ..)| *at_ms <= now_ms);
    for (_, change, (a, b)) in changes.drain(..due) {
        let (asking, asked) = (sim.lookup(a.as_str()), SocketAddr::new(sim.lookup(b.as_str()), STORE_PORT));
        match change {
            Change::Hold => sim.hold(a.as_str(), b.as_str()),
            Change::Ask => deliver(sim, |from, to| from.ip() == asking && to == asked),
            Change::Answer => deliver(sim, |from, to| from == asked && to.ip() == asking),
            Change::Release => sim.release(a.as_str(), b.as_str()),
        }
    }
}

/// Delivers the held messages whose source and destination match `is_meant`. Later messages stay held.
fn deliver(sim: &Sim<'_>, is_meant: impl Fn(SocketAddr, SocketAddr) -> bool) {
    sim.links(|links| {
        for sent in links.flatten() {
            let (from, to) = sent.pair();
            if is_meant(from, to) {
                sent.deliver();
            }
        }
    });
}
