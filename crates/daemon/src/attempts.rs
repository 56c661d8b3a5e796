//! Passes what the gRPC and HTTP listeners of a process have refused or done to whichever role keeps the audit trail informed.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

/// One attempt to log in or to act.
pub struct Attempt {
    /// True for a request to the console, and false for a gRPC call.
    pub is_of_console: bool,
    pub address: SocketAddr,
    pub user: String,
    pub action: String,
    pub details: String,
    pub verdict: Verdict,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Login,
    FailedLogin,
    Denied,
    Failed,
    Done,
}

pub type Listener = dyn Fn(Attempt) + Send + Sync;

/// The listeners of one process. Clones share them.
#[derive(Clone, Default)]
pub struct Attempts(Arc<Mutex<Vec<Weak<Listener>>>>);

impl Attempts {
    /// Adds a listener for as long as the caller keeps it.
    pub fn listen(&self, listener: &Arc<Listener>) {
        let mut listeners = self.0.lock();
        listeners.retain(|known| known.strong_count() > 0);
        listeners.push(Arc::downgrade(listener));
    }

    /// Passes an attempt to one listener.
    pub fn report(&self, attempt: Attempt) {
        let listener = self.0.lock().iter().find_map(Weak::upgrade);
        if let Some(listener) = listener {
            listener(attempt);
        }
    }
}
