//! Admission of a storage node: asks meta whether the data directory may be used, before anything in it is
//! opened.
//!
//! A directory that meta accepts is used as it is. If the directory is missing, is an older copy, or its data
//! was given up, the node joins as a new, empty node. If the cluster may still need the missing data, meta
//! makes the new node wait, and the log says what was found and what the operator can do. While waiting, the
//! node writes nothing and checks the directory repeatedly, because its disk may be mounted later.

#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf, absolute},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use daemon::{
    env::{Entropy, Env},
    meta_client::{MetaClient, Refused},
    reminder::Reminder,
};
use planted::{Bug, Planted};
use proto::{
    OwnCluster,
    v1::{RegisterStorageRequest, RegisterStorageResponse, StoreStanding},
};
use tokio::time::{sleep, timeout};

use super::{
    data_dir::{self, DataDir, Inspection},
    identity::Identity,
};
use crate::options::Options;

/// The time after which a node with an existing data directory starts without meta's approval.
const META_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two registrations of a node that meta makes wait.
const RETRY_PAUSE: Duration = Duration::from_millis(1_500);
/// The time after which a new node stops waiting for meta's reply and inspects its data directory again.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a running node registers a new start with meta. Copies of its disk from before that
/// start are then recognized as older copies.
const RENEW_INTERVAL: Duration = Duration::from_secs(600);

/// Registers one storage node and its data directory with meta.
pub struct Admission {
    pub meta: MetaClient,
    planted: Planted,
    entropy: Arc<dyn Entropy>,
    cluster: OwnCluster,
    dir: PathBuf,
    name: String,
    advertise: String,
}

/// A data directory that the node may open.
pub struct Admitted {
    pub data_dir: DataDir,
    pub approval: Approval,
}

/// Meta's approval of a data directory that the node opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Approval {
    /// Meta has not replied yet, so the directory may be an older copy.
    Pending,
    /// Meta has accepted the existing directory as the newest copy.
    Existing,
    /// Meta has accepted a new node, whose directory has just been initialized.
    New,
}

/// The reason why a node cannot continue with the data directory that it found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DirProblem {
    Missing,
    Empty,
    Outdated,
    Replaced,
    Damaged,
    /// The directory exists, but meta does not know its store id.
    Unknown,
}

impl Admission {
    pub fn new(
        options: &Options,
        env: &Env,
        meta: MetaClient,
        cluster: OwnCluster,
        advertise: &str,
        planted: Planted,
    ) -> anyhow::Result<Self> {
        let name = if options.name.is_empty() { advertise } else { &options.name };
        Ok(Self {
            meta,
            planted,
            entropy: env.entropy.clone(),
            cluster,
            dir: absolute(&options.data_dir).context("data_dir: name a directory")?,
            name: name.to_owned(),
            advertise: advertise.to_owned(),
        })
    }

    /// Waits until the node has a data directory that it may open, and returns that directory. With the `damage` of its
    /// log, the node joins as a new one.
    pub async fn admit(&self, damage: Option<String>) -> anyhow::Result<Admitted> {
        let mut new_identity = Identity::new(&*self.entropy);
        let mut reminder = Reminder::default();
        let mut meta_timeout = META_TIMEOUT;
        // A store that was given up is never accepted again, so meta is not asked about it twice.
        let mut given_up = None;
        damage.iter().for_each(|damage| tracing::error!("the log is damaged: {damage}"));
        loop {
            let (found, problem) = match data_dir::inspect(&self.dir)? {
                Inspection::Uninitialized(uninitialized) if uninitialized.is_missing() => {
                    (Inspection::Uninitialized(uninitialized), DirProblem::Missing)
                }
                Inspection::Uninitialized(uninitialized) => {
                    (Inspection::Uninitialized(uninitialized), DirProblem::Empty)
                }
                found if damage.is_some() => (found, DirProblem::Damaged),
                Inspection::Initialized(data_dir) if given_up == Some(data_dir.identity().store_id) => {
                    (Inspection::Initialized(data_dir), DirProblem::Replaced)
                }
                Inspection::Initialized(mut data_dir) => {
                    self.cluster.learn(&data_dir.identity().cluster_id);
                    let Ok(verdict) = timeout(meta_timeout, self.register_new_start(&mut data_dir)).await
                    else {
                        tracing::warn!(
                            "meta has not accepted this node yet: starting anyway, but it will not vote or lead \
                             until it is accepted"
                        );
                        return Ok(Admitted { data_dir, approval: Approval::Pending });
                    };
                    let problem = match verdict? {
                        StoreStanding::StoreAccepted => {
                            return Ok(Admitted { data_dir, approval: Approval::Existing });
                        }
                        StoreStanding::StoreWaits => DirProblem::Unknown,
                        StoreStanding::StoreReplaced => {
                            given_up = Some(data_dir.identity().store_id);
                            DirProblem::Replaced
                        }
                        StoreStanding::StoreOutdated => DirProblem::Outdated,
                    };
                    (Inspection::Initialized(data_dir), problem)
                }
            };
            if matches!(found, Inspection::Initialized(_)) {
                // Meta has rejected this directory, so the node must not start with it even if meta stops
                // answering.
                meta_timeout = Duration::MAX;
            }
            let verdict = if problem == DirProblem::Unknown {
                StoreStanding::StoreWaits
            } else {
                // Time out and check the directory again: its disk may be mounted while meta is unreachable.
                let Ok(answer) =
                    timeout(REGISTER_TIMEOUT, self.register(&new_identity, damage.clone())).await
                else {
                    continue;
                };
                let answer = answer?;
                new_identity = new_identity.accepted(&answer.cluster_id)?;
                answer.standing()
            };
            match verdict {
                StoreStanding::StoreAccepted => {
                    let data_dir = self.initialize_dir(found, new_identity)?;
                    return Ok(Admitted { data_dir, approval: Approval::New });
                }
                StoreStanding::StoreWaits => {
                    let reason = problem.explain(&self.dir, &self.name);
                    if reminder.is_due_for(&reason) {
                        tracing::warn!("{reason}");
                    }
                }
                // Meta gave up the new store before it held any data, so try again with another identity.
                StoreStanding::StoreReplaced | StoreStanding::StoreOutdated => {
                    new_identity = Identity::new(&*self.entropy);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Initializes the data directory for a new node, moving any old data aside.
    fn initialize_dir(&self, found: Inspection, identity: Identity) -> anyhow::Result<DataDir> {
        let store = identity.store_id;
        let dir = self.dir.display();
        match found {
            Inspection::Uninitialized(uninitialized) => {
                tracing::info!(store, "joins as a new storage node, with its data in {dir}");
                uninitialized.initialize(identity)
            }
            Inspection::Initialized(data_dir) => {
                let (data_dir, aside) = data_dir.reinitialize(identity)?;
                tracing::warn!(
                    store,
                    "joins as a new storage node; its old data is in {}, which may be deleted",
                    aside.display()
                );
                Ok(data_dir)
            }
        }
    }

    /// Registers a new start of an existing data directory with meta and returns meta's verdict. If the
    /// previous start is not known to be accepted, that start is registered first, and a new one is recorded
    /// only if meta accepts it.
    async fn register_new_start(&self, data_dir: &mut DataDir) -> anyhow::Result<StoreStanding> {
        let identity = data_dir.identity();
        if identity.start.is_some() && !identity.start_accepted {
            let verdict = self.register_last_start(data_dir).await?;
            if verdict != StoreStanding::StoreAccepted {
                return Ok(verdict);
            }
        }
        data_dir.record_start(&*self.entropy)?;
        self.register_last_start(data_dir).await
    }

    async fn register_last_start(&self, data_dir: &mut DataDir) -> anyhow::Result<StoreStanding> {
        let response = self.register(data_dir.identity(), None).await?;
        let verdict = match response.standing() {
            StoreStanding::StoreOutdated if self.planted.has(Bug::OlderCopy) => StoreStanding::StoreAccepted,
            verdict => verdict,
        };
        if verdict == StoreStanding::StoreAccepted {
            data_dir.record_accepted(&response.cluster_id)?;
        }
        Ok(verdict)
    }

    async fn register(
        &self,
        identity: &Identity,
        damage: Option<String>,
    ) -> Result<RegisterStorageResponse, Refused> {
        let request = RegisterStorageRequest {
            store_id: identity.store_id,
            name: self.name.clone(),
            rpc_addr: self.advertise.clone(),
            cluster_id: identity.cluster_id.clone(),
            format: topology::FORMAT,
            damage: damage.unwrap_or_default(),
            start_number: identity.start.map_or(0, |start| start.number),
            start_id: identity.start.map_or(0, |start| start.id),
            previous_start_id: identity.start.map_or(0, |start| start.previous),
        };
        self.meta.register_storage(request).await
    }

    /// Registers a new start for a node that is already running. Returns true if meta still accepts its data
    /// directory.
    pub async fn confirm(&self, data_dir: &mut DataDir) -> anyhow::Result<bool> {
        let verdict = self.register_new_start(data_dir).await?;
        if verdict != StoreStanding::StoreAccepted {
            tracing::warn!(
                ?verdict,
                "meta rejected the data in {}: stopping all replicas",
                self.dir.display()
            );
        }
        Ok(verdict == StoreStanding::StoreAccepted)
    }

    /// Registers a new start with meta periodically while the node runs. Returns when meta rejects the data
    /// directory.
    pub async fn renew(&self, data_dir: &mut DataDir) -> anyhow::Result<()> {
        loop {
            sleep(RENEW_INTERVAL).await;
            match self.confirm(data_dir).await {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) if error.is::<Refused>() => return Err(error),
                // The disk may be full. Meta has not heard of the new start, so it is safe to retry later.
                Err(error) => tracing::warn!("cannot register a new start with meta, will retry: {error:#}"),
            }
        }
    }
}

impl DirProblem {
    /// Returns the log message that explains why the node waits and what the operator can do.
    fn explain(self, dir: &Path, name: &str) -> String {
        let dir = dir.display();
        let replace = format!("`miraft cluster storage replace {name}`");
        match self {
            Self::Missing | Self::Empty => {
                let state = if self == Self::Missing { "does not exist" } else { "is empty" };
                format!(
                    "waits because data_dir {dir} {state} although storage node {name} has data: mount its disk, or run \
                     {replace} if the data is lost"
                )
            }
            Self::Damaged => {
                format!("waits because the log in data_dir {dir} is damaged: {}", super::damage::ADVICE)
            }
            Self::Outdated => format!(
                "waits because data_dir {dir} is an older copy of the data of storage node {name}: bring back the latest, \
                 or run {replace} to get the data from other nodes, or `miraft cluster storage accept {name}` to go on \
                 with the copy, which may lose what was written since"
            ),
            Self::Replaced | Self::Unknown => format!(
                "waits because storage node {name} has its data in another directory than {dir}: start it with that one, \
                 or run {replace} if the data is lost"
            ),
        }
    }
}
