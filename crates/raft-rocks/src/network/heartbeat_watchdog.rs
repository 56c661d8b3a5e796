//! A watchdog thread that sends heartbeats while the node's main thread is busy.
//!
//! A command may keep that thread for seconds (such as KEYS in a script), or make it wait for a worker.
//! If the followers elected a new leader meanwhile, the command would be resent and would block that node
//! too. The watchdog therefore sends heartbeats for the node's leaders when the heartbeat timer stalls, but
//! only while one of these threads is using the CPU: a leader that waits for its disk should be replaced.
//!
//! These heartbeats carry no entries and commit nothing, and their replies renew no lease. A series of
//! commands can also let the lease lapse while the timer still ticks. The leader's own heartbeats are then rare, so
//! the watchdog covers a busy node's leaders until their lease is back. A leader that can send but not receive is
//! still replaced, because the watchdog cannot open its connections there.

use std::{
    fs, io,
    path::PathBuf,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use futures::future::join_all;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use tokio::{
    runtime,
    sync::oneshot,
    time::{sleep, timeout},
};
use topology::GroupId;

use super::{
    codec::Append,
    handle::Leadership,
    mux::Peers,
    peer::PeerNetwork,
    registry::{LocalReplica, Registry},
};
use crate::types::{NodeId, Vote};

/// The number of missed timer ticks after which the watchdog starts to send heartbeats.
const MISSED_TICKS_MIN: u32 = 2;
/// The number of consecutive timer ticks after which the main thread counts as responsive again. A single
/// tick can occur between two long commands, but its messages are not sent until the second command ends.
const RESPONSIVE_TICKS: u32 = 4;
/// The longest time without a tick that the watchdog covers; then followers may elect a new leader. Equals Redis's default
/// `cluster-node-timeout`.
const STALL_MAX: Duration = Duration::from_secs(15);

/// A handle to the thread that sends heartbeats while the main thread is busy. Dropping the handle stops the
/// thread.
pub struct HeartbeatWatchdog {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl HeartbeatWatchdog {
    /// Starts the watchdog for the leaders in `registry`. Call this on the thread that runs
    /// [`super::run_heartbeat_timer`] with the interval `heartbeat`.
    pub fn start(registry: Registry, heartbeat: Duration, peers: &Peers) -> io::Result<Self> {
        // The watchdog needs its own connections, because a connection is driven by the thread that opened
        // it.
        let peers = peers.with_own_connections();
        let threads = registry.threads().clone();
        threads.add_this_thread()?;
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name("raft-watchdog".to_owned()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = watch(threads, registry, heartbeat, &peers) => {}
                }
            });
        })?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for HeartbeatWatchdog {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The threads that the node's main thread may wait for, and that thread itself. Cheap to clone.
#[derive(Clone, Default)]
pub struct WatchedThreads(Arc<Mutex<Vec<PathBuf>>>);

impl WatchedThreads {
    pub fn add_this_thread(&self) -> io::Result<()> {
        self.0.lock().push(PathBuf::from("/proc").join(fs::read_link("/proc/thread-self")?).join("stat"));
        Ok(())
    }

    /// Returns true if a thread is running or runnable, as opposed to sleeping or waiting for I/O.
    fn is_any_runnable(&self) -> bool {
        let mut stats = self.0.lock().clone().into_iter().filter_map(|path| fs::read_to_string(path).ok());
        stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('R')))
    }
}

/// The recent ticks of the heartbeat timer, counted in the watchdog's own intervals.
#[derive(Default)]
struct Pulse {
    /// The consecutive intervals with a tick, up to [`RESPONSIVE_TICKS`].
    calm: u32,
    /// The intervals without a tick since the main thread was responsive, and since its last tick.
    missed: u32,
    missed_in_a_row: u32,
}

impl Pulse {
    fn record(&mut self, has_ticked: bool) {
        *self = match has_ticked {
            false => Self {
                calm: 0,
                missed: self.missed.saturating_add(1),
                missed_in_a_row: self.missed_in_a_row.saturating_add(1),
            },
            true if self.calm + 1 < RESPONSIVE_TICKS => {
                Self { calm: self.calm + 1, missed: self.missed, missed_in_a_row: 0 }
            }
            true => Self { calm: RESPONSIVE_TICKS, ..Self::default() },
        };
    }

    /// Returns true if the watchdog must send the heartbeats. It covers a series of long commands of any length.
    fn is_stalled(&self, heartbeat: Duration) -> bool {
        self.missed >= MISSED_TICKS_MIN && heartbeat * self.missed_in_a_row <= STALL_MAX
    }
}

/// A follower to which the watchdog sends heartbeats, with the vote of its leader.
struct Follower {
    group: GroupId,
    replica: NodeId,
    vote: Vote,
    network: PeerNetwork,
}

async fn watch(threads: WatchedThreads, registry: Registry, heartbeat: Duration, peers: &Peers) {
    // Keep the clients between ticks: a connection closes with its last client, and reconnecting may take
    // several ticks.
    let mut followers = None;
    let mut busy_at = None;
    let mut ticks = registry.ticks();
    let mut pulse = Pulse::default();
    loop {
        sleep(heartbeat).await;
        let seen = std::mem::replace(&mut ticks, registry.ticks());
        pulse.record(seen != ticks);
        let is_stalled = pulse.is_stalled(heartbeat);
        let pause = |hosted: &LocalReplica| hosted.raft.heartbeat_pause(STALL_MAX);
        let mut silent = registry.all();
        silent.retain(|hosted| is_stalled || pause(hosted).is_some());
        if silent.is_empty() {
            (followers, busy_at) = (None, None);
            continue;
        }
        if threads.is_any_runnable() {
            busy_at = Some(Instant::now());
        } else {
            // A pause outlasts the command that caused it.
            let since_busy = busy_at.filter(|_| pulse.calm > 0).map_or(Duration::MAX, |at| at.elapsed());
            silent.retain(|hosted| pause(hosted).is_some_and(|pause| since_busy < pause));
        }
        let leader = |hosted: LocalReplica| Some((hosted.group, hosted.raft.leadership()?));
        let leaders: Vec<_> = silent.into_iter().filter_map(leader).collect();
        if leaders.is_empty() {
            continue;
        }
        if followers.is_none() {
            tracing::warn!(
                "this node is busy or its lease is late: a second thread sends its leaders' heartbeats"
            );
        }
        // Create the new clients before dropping the old ones, so that the connections stay open.
        let followers = followers.insert(followers_of(leaders, peers).await);
        let _ = timeout(heartbeat, join_all(followers.iter_mut().map(send_heartbeat))).await;
    }
}

async fn followers_of(leaders: Vec<(GroupId, Leadership)>, peers: &Peers) -> Vec<Follower> {
    let mut all = Vec::new();
    for (group, Leadership { vote, followers }) in leaders {
        for (replica, node) in followers {
            let network = peers.network(group).new_heartbeat_client(replica, &node).await;
            all.push(Follower { group, replica, vote, network });
        }
    }
    all
}

/// Sends one heartbeat, an empty AppendEntries request, to a follower.
async fn send_heartbeat(follower: &mut Follower) {
    let heartbeat =
        Append { vote: follower.vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    if let Err(error) = follower.network.append_entries(heartbeat, RPCOption::new(STALL_MAX)).await {
        let Follower { group, replica, .. } = *follower;
        tracing::debug!(group = group.0, replica, %error, "cannot send a heartbeat to a follower");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of intervals that are covered while commands of so many intervals each follow one another.
    fn covered(commands: usize, intervals: usize) -> usize {
        let mut pulse = Pulse::default();
        let ticks = (0..commands).flat_map(|_| (0..intervals).map(|interval| interval == 0));
        let is_covered = |has_ticked: &bool| {
            pulse.record(*has_ticked);
            pulse.is_stalled(Duration::from_millis(200))
        };
        ticks.filter(is_covered).count()
    }

    #[test]
    fn a_series_of_long_commands_is_covered_to_its_end_but_an_endless_one_is_not() {
        assert_eq!(covered(120, 6), 120 * 6 - 2);
        assert_eq!(covered(1, 1000), 74);
        assert_eq!(covered(1000, 1), 0);
    }
}
