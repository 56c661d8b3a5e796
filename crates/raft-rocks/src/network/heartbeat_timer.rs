//! One heartbeat timer for all leaders of a node, in place of openraft's timer for each.
//!
//! All leaders send their heartbeats at the same moment, so that those for one peer share a frame.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::{handle::RaftHandle, registry::Registry, short_lease::Chooser};

const RENEWAL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of ticks for which a node counts as busy after a tick has come late.
const BUSY_TICKS: u32 = 4;

/// Sends the heartbeats of all leaders in `registry`, once in each `heartbeat` interval and forever.
pub async fn run_heartbeat_timer(registry: Registry, heartbeat: Duration) {
    let mut ticks = interval(heartbeat);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut distant = Vec::new();
    let mut busy_ticks: u32 = 0;
    let mut chooser = Chooser::default();
    loop {
        let due = tokio::select! {
            biased;
            due = ticks.tick() => due,
            () = renew_heartbeats(&mut distant, heartbeat), if !distant.is_empty() => continue,
        };
        busy_ticks = if due.elapsed() > heartbeat / 4 { BUSY_TICKS } else { busy_ticks.saturating_sub(1) };
        registry.count_tick();
        let replicas = registry.all().into_iter().map(|hosted| hosted.raft);
        let leaders: Vec<_> = replicas.filter(|raft| raft.leads()).collect();
        let late = if distant.is_empty() { heartbeat * 5 / 4 } else { heartbeat };
        distant = leaders.iter().filter(|raft| raft.awaits_quorum(late)).cloned().collect();
        // The timeout keeps one stuck replica from delaying the next heartbeats of the others.
        let _ = timeout(heartbeat, join_all(leaders.iter().map(|raft| raft.heartbeat(busy_ticks > 0)))).await;
        // Distant leaders keep the long lease, and this timer for their renewals.
        let near = if distant.is_empty() { leaders } else { Vec::new() };
        chooser.choose(registry.health().short_lease(), near, (due, heartbeat)).await;
    }
}

/// Keeps the next heartbeats of these leaders fresh, while their followers take longer than `heartbeat` to answer.
/// openraft sends one at a time, and dates the answer by the heartbeat's trigger, however long it then had to wait.
async fn renew_heartbeats(distant: &mut Vec<Arc<dyn RaftHandle>>, heartbeat: Duration) {
    sleep(RENEWAL_INTERVAL).await;
    distant.retain(|raft| raft.awaits_quorum(heartbeat));
    join_all(distant.iter().map(|raft| raft.heartbeat(false))).await;
}
