//! The archive in a node's configuration, and the threads on which it is used.

use std::{sync::Arc, time::Duration};

use archive::{Archive, Area, Location, MomentId, Recipients, Store};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::Failure;
use crate::options::Options;

/// The nice value of the threads that work for backups, so that clients come first.
const NICE: i32 = 10;
/// The longest time for which a request for a moment is repeated. Little is lost with a moment, and a copy waits
/// for it.
const MOMENT_PATIENCE: Duration = Duration::from_secs(60);
/// The time after its last failure for which a request counts as being repeated.
const REPEATING_FOR: Duration = Duration::from_secs(30);
/// The most threads that answer probes. A directory on a dead file server never lets them end.
const PROBES_MAX: usize = 8;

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
    pub probes: Arc<Semaphore>,
    /// The time for which a request for a copy is repeated.
    retry: Duration,
    /// The last failure of a request that was then repeated.
    interruption: Mutex<Option<(Instant, String)>>,
    /// The bucket once it could be opened. It keeps connections and credentials.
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
            probes: Arc::new(Semaphore::new(PROBES_MAX)),
            retry: Duration::from_millis(options.archive_retry_ms),
            interruption: Mutex::default(),
            store: Mutex::default(),
        })
    }

    /// Returns the time for which a request for data of this kind is repeated.
    pub fn patience(&self, area: Area) -> Duration {
        if area == Area::Copy { self.retry } else { self.retry.min(MOMENT_PATIENCE) }
    }

    /// Returns the failure of a request that has recently been repeated.
    pub fn repeating(&self) -> Option<String> {
        let (at, cause) = self.interruption.lock().clone()?;
        (at.elapsed() < REPEATING_FOR).then_some(cause)
    }

    /// Fails unless this node encrypts exactly if the coordinator does.
    pub fn check_encryption(&self, is_encrypted: bool) -> Result<(), Failure> {
        let cause = "only some storage nodes have `archive_recipients`; set the same keys on all of them";
        if is_encrypted == self.recipients.is_empty() {
            Err(Failure::Permanent(cause.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Tries to delete data that has no record. The data that stays is deleted with old backups.
    pub async fn discard(self: &Arc<Self>, cluster_id: &str, of: (Area, MomentId)) {
        let _ = self.run(cluster_id, Duration::ZERO, move |archive, _| Ok(archive.discard(of)?)).await;
    }

    /// Runs `work` with the archive of a cluster, on a new thread of low priority. The thread is not one of the
    /// runtime's, so that a store that hangs cannot keep the process from stopping. A request that the archive's
    /// server fails is repeated for the time `patience`, unless the caller stops waiting.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        cluster_id: &str,
        patience: Duration,
        work: impl FnOnce(&Archive, &Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (target, cluster_id, (result, done)) = (self.clone(), cluster_id.to_owned(), oneshot::channel());
        let abandoned = CancellationToken::new();
        let _on_return = abandoned.clone().drop_guard();
        let repeats = {
            let target = self.clone();
            move |error: &archive::Error, failing_for: Duration| {
                let repeats = failing_for < patience && !abandoned.is_cancelled();
                if repeats {
                    if target.repeating().is_none() {
                        tracing::warn!(%error, "a request to the archive has failed; repeating it");
                    }
                    *target.interruption.lock() = Some((Instant::now(), error.to_string()));
                }
                repeats
            }
        };
        let thread = std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            // Only Linux has a nice value for each thread.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::setpriority_process(None, NICE);
            }
            let archive = target.open().map(|store| Archive::new(store.repeating(repeats), &cluster_id));
            let _ = result.send(archive.and_then(|archive| work(&archive, &target)));
        });
        thread.map_err(|error| Failure::Transient(format!("cannot start a thread ({error}); try again")))?;
        done.await
            .map_err(|_| Failure::Transient("a thread has failed; see the storage node's log".to_owned()))?
    }

    fn open(&self) -> Result<Store, Failure> {
        // A directory is looked up anew, because its path may lead elsewhere by now.
        if self.location.directory().is_some() {
            return Ok(Store::open(&self.location)?);
        }
        let mut store = self.store.lock();
        let opened = store.take().map_or_else(|| Store::open(&self.location), Ok)?;
        Ok(store.insert(opened).clone())
    }
}
