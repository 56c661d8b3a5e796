//! The archive in a node's configuration, and the threads on which it is used.

use std::sync::Arc;

use archive::{Archive, Location, Recipients, Store};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Failure;
use crate::options::Options;

/// The nice value of the threads that work for backups, so that clients come first.
const NICE: i32 = 10;

/// The archive that a node writes to, and how it writes.
pub struct Target {
    pub location: Location,
    pub recipients: Recipients,
    /// The text form of `recipients`.
    pub public_keys: Vec<String>,
    /// The most bytes per second that copies read; 0 means no limit.
    pub rate: u64,
    /// Locked during a copy, because a node copies one group at a time.
    pub copying: tokio::sync::Mutex<()>,
    /// The store once it could be opened. It keeps connections and credentials.
    store: Mutex<Option<Store>>,
}

impl Target {
    /// Returns the archive of options that have passed their check, or `None` if they have none.
    pub fn of(options: &Options) -> Option<Self> {
        Some(Self {
            location: options.archive.parse().ok()?,
            recipients: Recipients::parse(&options.archive_recipients).ok()?,
            public_keys: options.archive_recipients.clone(),
            rate: options.archive_rate,
            copying: Default::default(),
            store: Mutex::default(),
        })
    }

    /// Runs `work` with the archive of a cluster, on a new thread of low priority. The thread is not one of the
    /// runtime's, so that a store that hangs cannot keep the process from stopping.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        cluster_id: &str,
        work: impl FnOnce(&Archive, &Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (target, cluster_id, (result, done)) = (self.clone(), cluster_id.to_owned(), oneshot::channel());
        let thread = std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            // Only Linux has a nice value for each thread.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::setpriority_process(None, NICE);
            }
            let _ =
                result.send(target.open().and_then(|store| work(&Archive::new(store, &cluster_id), &target)));
        });
        thread.map_err(|error| Failure::Passing(format!("cannot start a thread ({error}); try again")))?;
        done.await
            .map_err(|_| Failure::Passing("a thread has failed; see the storage node's log".to_owned()))?
    }

    fn open(&self) -> Result<Store, Failure> {
        let mut store = self.store.lock();
        let opened = store.take().map_or_else(|| Store::open(&self.location), Ok)?;
        Ok(store.insert(opened).clone())
    }
}
