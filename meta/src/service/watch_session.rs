//! One watch stream of a storage node or proxy: receives its heartbeats and sends it changes. A proxy's lease
//! is renewed with each new state and after each confirmation of leadership.

use std::{collections::VecDeque, sync::Arc};

use proto::v1::{Heartbeat, LeaderHint, Libraries, WatchEvent};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tonic::{Status, Streaming};
use topology::{ClusterState, Version};

use super::not_leader;
use crate::{
    core::{Core, Leadership},
    machine::{LibraryWatch, Published, Rosters, States},
    tracker::{HeartbeatChanges, Peer},
};

/// The number of heartbeats whose arrival time is kept. It equals the number of send times that the node
/// keeps.
const HEARTBEATS_REMEMBERED: usize = 64;

pub(super) struct WatchSession {
    core: Arc<Core>,
    peer: Peer,
    /// The newest data format that the watching node can read.
    format: u32,
    leadership: Leadership,
    states: States,
    hints: watch::Receiver<Arc<Vec<LeaderHint>>>,
    rosters: Rosters,
    /// A watch on the function libraries. `None` for proxies, because only storage nodes execute functions.
    libraries: Option<LibraryWatch>,
    leaderships: watch::Receiver<Option<Leadership>>,
    events: mpsc::Sender<Result<WatchEvent, Status>>,
    arrivals: Arrivals,
}

/// The sequence numbers and arrival times of a node's most recent heartbeats.
#[derive(Default)]
struct Arrivals(VecDeque<(u64, Instant)>);

impl Arrivals {
    fn note(&mut self, number: u64, now: Instant) {
        if self.0.len() == HEARTBEATS_REMEMBERED {
            self.0.pop_front();
        }
        self.0.push_back((number, now));
    }

    /// Returns the number of the newest heartbeat, or 0 if none has arrived.
    fn newest(&self) -> u64 {
        self.0.back().map_or(0, |(number, _)| *number)
    }

    /// Returns the number and arrival time of the newest heartbeat that had arrived by `moment`.
    fn by(&self, moment: Instant) -> Option<(u64, Instant)> {
        self.0.iter().rev().find(|(_, arrived)| *arrived <= moment).copied()
    }
}

/// The reason why a watch stream ends: the node disconnected, or meta closes the stream with an error status.
enum End {
    Disconnected,
    Closed(Status),
}

impl WatchSession {
    /// Opens the watch stream of a node that reads data formats up to `format`. Fails if the node is not
    /// registered.
    pub fn open(
        core: Arc<Core>,
        (peer, format): (Peer, u32),
        leadership: Leadership,
        events: mpsc::Sender<Result<WatchEvent, Status>>,
    ) -> Result<Self, Status> {
        let states = match &peer {
            Peer::Store(_) => core.store_states.clone(),
            Peer::Proxy(..) => core.states.clone(),
        };
        if !peer.is_known(&states.borrow().state) {
            return Err(unknown_peer());
        }
        let hints = core.hints.subscribe();
        let leaderships = core.leadership.subscribe();
        let rosters = core.consensus.rosters.clone();
        let libraries = matches!(peer, Peer::Store(_)).then(|| core.libraries.clone());
        let arrivals = Arrivals::default();
        core.tracker.lock().connected(&peer, Instant::now());
        Ok(Self {
            core,
            peer,
            format,
            leadership,
            states,
            hints,
            rosters,
            libraries,
            leaderships,
            events,
            arrivals,
        })
    }

    pub async fn run(mut self, first: Heartbeat, mut heartbeats: Streaming<Heartbeat>) {
        let end = match self.begin(&first).await {
            Ok(()) => self.serve(&mut heartbeats).await,
            Err(end) => end,
        };
        if let End::Closed(status) = end {
            // If the queue is full the status is dropped, and the node only sees the stream close.
            let _ = self.events.try_send(Err(status));
        }
    }

    async fn begin(&mut self, first: &Heartbeat) -> Result<(), End> {
        self.on_heartbeat(first);
        if let Some(libraries) = &mut self.libraries {
            libraries.mark_changed();
        }
        let meta_addrs = self.meta_addrs();
        self.send_state(meta_addrs).await?;
        self.core.confirm.notify_one();
        Ok(())
    }

    async fn serve(&mut self, heartbeats: &mut Streaming<Heartbeat>) -> End {
        loop {
            let step = tokio::select! {
                message = heartbeats.message() => match message {
                    Ok(Some(heartbeat)) => {
                        self.on_heartbeat(&heartbeat);
                        Ok(())
                    }
                    Ok(None) | Err(_) => Err(End::Disconnected),
                },
                _ = self.states.changed() => self.send_state(Vec::new()).await,
                _ = self.hints.changed() => self.send_hints().await,
                _ = self.rosters.changed() => self.send_meta_addrs().await,
                () = changed(&mut self.libraries) => self.send_libraries().await,
                changed = self.leaderships.changed() => match changed {
                    Ok(()) => self.renew().await,
                    Err(_) => Err(End::Disconnected),
                },
                () = self.events.closed() => Err(End::Disconnected),
            };
            if let Err(end) = step {
                return end;
            }
        }
    }

    fn on_heartbeat(&mut self, heartbeat: &Heartbeat) {
        let now = Instant::now();
        self.arrivals.note(heartbeat.number, now);
        let (changes, hints) = {
            let clock_ms = self.core.env.clock.now_ms();
            let mut tracker = self.core.tracker.lock();
            let changes = tracker.record_heartbeat(&self.peer, heartbeat, now);
            tracker.record_health(&self.peer, heartbeat, clock_ms);
            (changes, changes.leaders.then(|| tracker.hints()))
        };
        if let Some(hints) = hints {
            self.core.hints.send_if_modified(|known| {
                let changed = **known != hints;
                *known = Arc::new(hints);
                changed
            });
        }
        self.wake_waiters(changes);
    }

    fn wake_waiters(&self, changes: HeartbeatChanges) {
        if changes.acked {
            self.core.acks.send_modify(|count| *count += 1);
        }
        if changes.liveness || changes.leaders {
            self.core.reconcile.notify_one();
        }
    }

    async fn send_state(&mut self, meta_addrs: Vec<String>) -> Result<(), End> {
        let published = self.newest();
        if !self.peer.is_known(&published.state)
            || self.format < published.state.format.max(topology::OLDEST_FORMAT)
        {
            return Err(End::Closed(unknown_peer()));
        }
        let hints = self.hints.borrow_and_update().to_vec();
        // Send new libraries in the same event, so that a group never starts to serve slots without the
        // earlier libraries.
        let libraries = self.new_libraries();
        let event = self.event_with_lease(&published.state);
        self.send(WatchEvent { state: published.json(), leaders: hints, meta_addrs, libraries, ..event })
            .await
    }

    /// Returns the state to send to the node. Storage nodes skip versions that do not affect them, but their
    /// state is labelled with the current version, because another leader may have sent them any earlier one.
    fn newest(&mut self) -> Arc<Published> {
        // Read the full state's version first, because the state for storage nodes is published before it.
        let version = self.core.states.borrow().state.version;
        let published = self.states.borrow_and_update().clone();
        match published.state.version < version {
            true => Published::new(ClusterState { version, ..published.state.clone() }),
            false => published,
        }
    }

    async fn send_libraries(&mut self) -> Result<(), End> {
        let version = self.states.borrow().state.version;
        let libraries = self.new_libraries();
        self.send(WatchEvent { libraries, ..self.event(version) }).await
    }

    /// Returns the function libraries if they have changed since they were last sent to the node.
    fn new_libraries(&mut self) -> Option<Libraries> {
        let watch = self.libraries.as_mut()?;
        if !watch.has_changed().unwrap_or(false) {
            return None;
        }
        let libraries = watch.borrow_and_update().clone();
        let stored = libraries.iter().map(|library| library.stored.clone().into()).collect();
        Some(Libraries { version: libraries.version, libraries: stored })
    }

    async fn send_hints(&mut self) -> Result<(), End> {
        let leaders = self.hints.borrow_and_update().to_vec();
        let version = self.states.borrow().state.version;
        self.send(WatchEvent { leaders, ..self.event(version) }).await
    }

    async fn send_meta_addrs(&mut self) -> Result<(), End> {
        let meta_addrs = self.meta_addrs();
        let version = self.states.borrow().state.version;
        self.send(WatchEvent { meta_addrs, ..self.event(version) }).await
    }

    fn meta_addrs(&mut self) -> Vec<String> {
        self.rosters.borrow_and_update().addrs.clone()
    }

    /// Renews the node's lease after a confirmation of leadership, or ends the stream if leadership was lost.
    async fn renew(&mut self) -> Result<(), End> {
        let current = *self.leaderships.borrow_and_update();
        if !self.leadership.is_same(&current) {
            return Err(End::Closed(not_leader(&self.core)));
        }
        let published = self.states.borrow().clone();
        self.send(self.event_with_lease(&published.state)).await
    }

    /// Builds an event for `state`. The event grants a proxy a lease if one of its heartbeats arrived before
    /// the last confirmation of leadership.
    fn event_with_lease(&self, state: &ClusterState) -> WatchEvent {
        let mut event = self.event(state.version);
        let current = *self.leaderships.borrow();
        let leadership = current.filter(|_| self.leadership.is_same(&current));
        if let Some((number, arrived)) =
            leadership.and_then(|leadership| self.arrivals.by(leadership.confirmed))
        {
            let mut tracker = self.core.tracker.lock();
            if tracker.grant(&self.peer, arrived, state) {
                event.lease_ms = u32::try_from(tracker.lease().as_millis()).unwrap_or(u32::MAX);
                event.answers = number;
            }
        }
        event
    }

    /// Builds an event that carries only the fields that every event has.
    fn event(&self, version: Version) -> WatchEvent {
        let is_open = self.core.states.borrow().is_open();
        WatchEvent { version: version.0, answers: self.arrivals.newest(), is_open, ..WatchEvent::default() }
    }

    async fn send(&self, event: WatchEvent) -> Result<(), End> {
        self.events.send(Ok(event)).await.map_err(|_| End::Disconnected)
    }
}

impl Drop for WatchSession {
    fn drop(&mut self) {
        self.core.tracker.lock().disconnected(&self.peer);
        self.core.reconcile.notify_one();
    }
}

/// Waits until the function libraries change. Never returns for a proxy, which does not watch them.
async fn changed(libraries: &mut Option<LibraryWatch>) {
    if let Some(watch) = libraries
        && watch.changed().await.is_ok()
    {
        // Keep the change marked as unseen until the libraries are sent.
        return watch.mark_changed();
    }
    // There is no watch, or the state machine has stopped, in which case the stream ends by another path.
    std::future::pending().await
}

/// Returns the `NOT_FOUND` status that makes a node's meta client register again.
fn unknown_peer() -> Status {
    Status::not_found("this node is not registered, or was replaced")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Simulates heartbeats every 400 ms and a quorum that takes longer than that to confirm leadership.
    #[test]
    fn a_lease_counts_from_the_newest_heartbeat_before_it_was_asked_for() {
        let (start, interval) = (Instant::now(), Duration::from_millis(400));
        let mut arrivals = Arrivals::default();
        assert_eq!((arrivals.newest(), arrivals.by(start)), (0, None));
        for number in 1..=100 {
            arrivals.note(number, start + interval * number as u32);
        }
        let asked = start + interval * 98 + interval / 2;
        assert_eq!(arrivals.by(asked), Some((98, start + interval * 98)));
        assert_eq!(arrivals.by(start + interval * 100), Some((100, start + interval * 100)));
        assert_eq!(arrivals.by(start), None, "no longer remembered");
        assert_eq!(arrivals.newest(), 100);
    }
}
