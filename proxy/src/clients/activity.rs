//! Tracks whether a client is running, blocked or paused, and carries CLIENT UNBLOCK to a blocked client.
//!
//! ```text
//! Paused ◄─► Running ◄─► Attempting ─► Blocked ─► Running
//! ```

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The way in which CLIENT UNBLOCK ends a blocked command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnblockReason {
    /// The command returns as if it had timed out.
    Timeout,
    Error,
}

/// The states of a client with respect to waiting. They exclude each other, because no further command is
/// executed while a client waits.
#[derive(Debug, Clone, Copy)]
enum State {
    Running,
    /// A blocking command is in its first attempt, so it is not yet known whether the client will block.
    Attempting,
    /// The client is blocked in a command such as BLPOP.
    Blocked,
    /// CLIENT PAUSE holds the client's next command back.
    Paused,
}

/// A client's waiting state. Only the client's own worker changes it; any thread can read it.
#[derive(Debug, Default)]
pub struct Activity {
    /// The current [`State`]; the default, 0, is `Running`.
    state: AtomicU8,
    /// Notified when the state `Attempting` or `Blocked` ends.
    state_ended: Notify,
    /// The CLIENT UNBLOCK request for the command that is blocked now, if there is one.
    unblock: Mutex<Option<UnblockReason>>,
    /// Notified when `unblock` is set.
    unblock_set: Notify,
}

impl Activity {
    fn is(&self, state: State) -> bool {
        self.state.load(Relaxed) == state as u8
    }

    fn set(&self, state: State) {
        self.state.store(state as u8, Relaxed);
    }

    pub fn is_blocked(&self) -> bool {
        self.is(State::Blocked)
    }

    pub fn is_paused(&self) -> bool {
        self.is(State::Paused)
    }

    /// Returns true if the client is blocked in a command or held back by CLIENT PAUSE.
    pub fn is_waiting(&self) -> bool {
        self.is_blocked() || self.is_paused()
    }

    pub fn set_paused(&self, paused: bool) {
        self.set(if paused { State::Paused } else { State::Running });
    }

    /// Records that the first attempt of a blocking command has started.
    pub fn begin_attempt(&self) {
        self.set(State::Attempting);
    }

    /// Ends the first attempt of a blocking command, unless blocking has ended it already.
    pub fn end_attempt(&self) {
        if self.is(State::Attempting) {
            self.set(State::Running);
            self.state_ended.notify_waiters();
        }
    }

    pub fn set_blocked(&self, blocked: bool) {
        // Discard an earlier CLIENT UNBLOCK under the lock, so that it cannot end a later blocking command.
        let mut unblock = self.unblock.lock();
        *unblock = None;
        self.set(if blocked { State::Blocked } else { State::Running });
        drop(unblock);
        self.state_ended.notify_waiters();
    }

    /// Resolves when no blocking command is in its first attempt, so that it is known whether the client is
    /// blocked.
    pub async fn attempt_ended(&self) {
        self.until_not(State::Attempting).await;
    }

    /// Resolves when the client is not blocked.
    pub async fn until_unblocked(&self) {
        self.until_not(State::Blocked).await;
    }

    async fn until_not(&self, state: State) {
        loop {
            let ended = self.state_ended.notified();
            if !self.is(state) {
                return;
            }
            ended.await;
        }
    }

    /// Unblocks the client for CLIENT UNBLOCK. Returns false if it was not blocked, or was unblocked already.
    pub fn unblock(&self, reason: UnblockReason) -> bool {
        let mut unblock = self.unblock.lock();
        let is_blocked = self.is_blocked() && unblock.is_none();
        if is_blocked {
            *unblock = Some(reason);
            self.unblock_set.notify_one();
        }
        is_blocked
    }

    /// Resolves when CLIENT UNBLOCK is called for this client.
    pub async fn unblock_requested(&self) -> UnblockReason {
        loop {
            if let Some(reason) = *self.unblock.lock() {
                return reason;
            }
            self.unblock_set.notified().await;
        }
    }
}
