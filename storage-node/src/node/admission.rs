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
};
use proto::{
    OwnCluster,
    v1::{RegisterStorageRequest, RegisterStorageResponse, StoreStanding},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    home::{self, Found, Home},
    identity::Identity,
};
use crate::{faults::Faults, options::Options};

/// The time after which a node with an existing data directory starts without meta's approval.
const META_PATIENCE: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_millis(1_500);
const REMIND_EVERY: Duration = Duration::from_secs(10);
/// The interval at which a running node registers a new start with meta. Copies of its disk from before that
/// start are then recognized as older copies.
const RENEW_EVERY: Duration = Duration::from_secs(600);

/// Registers one storage node and its data directory with meta.
pub struct Admission {
    pub meta: MetaClient,
    faults: Faults,
    entropy: Arc<dyn Entropy>,
    cluster: OwnCluster,
    dir: PathBuf,
    name: String,
    advertise: String,
}

/// A data directory that the node may open.
pub struct Admitted {
    pub home: Home,
    /// True if meta has accepted the directory. If false, the directory may be an older copy.
    pub is_confirmed: bool,
    /// True if the directory has just been initialized for a new node.
    pub is_new: bool,
}

/// The reason why a node cannot continue with the data directory that it found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lack {
    Missing,
    Empty,
    Outdated,
    Replaced,
    /// The directory exists, but meta does not know its store id.
    Unknown,
}

impl Admission {
    pub fn new(
        options: &Options,
        env: &Env,
        cluster: OwnCluster,
        advertise: &str,
        faults: Faults,
    ) -> anyhow::Result<Self> {
        let name = if options.name.is_empty() { advertise } else { &options.name };
        Ok(Self {
            meta: MetaClient::new(env.clone(), options.meta.clone()).belonging_to(cluster.clone()),
            faults,
            entropy: env.entropy.clone(),
            cluster,
            dir: absolute(&options.data_dir).context("data_dir: name a directory")?,
            name: name.to_owned(),
            advertise: advertise.to_owned(),
        })
    }

    /// Waits until the node has a data directory that it may open, and returns that directory.
    pub async fn admit(&self) -> anyhow::Result<Admitted> {
        let (mut newcomer, mut reminder) = (Identity::new(&*self.entropy), Reminder::default());
        let mut patience = META_PATIENCE;
        // A store that was given up is never accepted again, so meta is not asked about it twice.
        let mut given_up = None;
        loop {
            let (found, lack) = match home::look(&self.dir)? {
                Found::Vacant(vacant) if vacant.is_missing() => (Found::Vacant(vacant), Lack::Missing),
                Found::Vacant(vacant) => (Found::Vacant(vacant), Lack::Empty),
                Found::Home(home) if given_up == Some(home.identity().store_id) => {
                    (Found::Home(home), Lack::Replaced)
                }
                Found::Home(mut home) => {
                    self.cluster.learn(&home.identity().cluster_id);
                    let Ok(standing) = timeout(patience, self.go_on(&mut home)).await else {
                        tracing::warn!(
                            "meta has not accepted this node yet: starting anyway, but it will not vote or lead \
                             until it is accepted"
                        );
                        return Ok(Admitted { home, is_confirmed: false, is_new: false });
                    };
                    let lack = match standing? {
                        StoreStanding::StoreAccepted => {
                            return Ok(Admitted { home, is_confirmed: true, is_new: false });
                        }
                        StoreStanding::StoreWaits => Lack::Unknown,
                        StoreStanding::StoreReplaced => {
                            given_up = Some(home.identity().store_id);
                            Lack::Replaced
                        }
                        StoreStanding::StoreOutdated => Lack::Outdated,
                    };
                    (Found::Home(home), lack)
                }
            };
            if matches!(found, Found::Home(_)) {
                // Meta has rejected this directory, so the node must not start with it even if meta stops
                // answering.
                patience = Duration::MAX;
            }
            let standing = if lack == Lack::Unknown {
                StoreStanding::StoreWaits
            } else {
                // Time out and check the directory again: its disk may be mounted while meta is unreachable.
                let Ok(answer) = timeout(REMIND_EVERY, self.register(&newcomer)).await else { continue };
                let answer = answer?;
                newcomer = newcomer.accepted(&answer.cluster_id)?;
                answer.standing()
            };
            match standing {
                StoreStanding::StoreAccepted => {
                    let home = self.begin(found, newcomer)?;
                    return Ok(Admitted { home, is_confirmed: true, is_new: true });
                }
                StoreStanding::StoreWaits => reminder.say(lack.explained(&self.dir, &self.name)),
                // Meta gave up the new store before it held any data, so try again with another identity.
                StoreStanding::StoreReplaced | StoreStanding::StoreOutdated => {
                    newcomer = Identity::new(&*self.entropy);
                }
            }
            sleep(ASK_AGAIN).await;
        }
    }

    /// Initializes the data directory for a new node, moving any old data aside.
    fn begin(&self, found: Found, identity: Identity) -> anyhow::Result<Home> {
        let (store, dir) = (identity.store_id, self.dir.display());
        match found {
            Found::Vacant(vacant) => {
                tracing::info!(store, "joins as a new storage node, with its data in {dir}");
                vacant.settle(identity)
            }
            Found::Home(home) => {
                let (home, aside) = home.begin_anew(identity)?;
                tracing::warn!(
                    store,
                    "joins as a new storage node; its old data is in {}, which may be deleted",
                    aside.display()
                );
                Ok(home)
            }
        }
    }

    /// Registers a new start of an existing data directory with meta and returns meta's verdict. If the
    /// previous start is not known to be accepted, that start is registered first, and a new one is recorded
    /// only if meta accepts it.
    async fn go_on(&self, home: &mut Home) -> anyhow::Result<StoreStanding> {
        let identity = home.identity();
        if identity.start.is_some() && !identity.start_accepted {
            let standing = self.tell(home).await?;
            if standing != StoreStanding::StoreAccepted {
                return Ok(standing);
            }
        }
        home.start_again(&*self.entropy)?;
        self.tell(home).await
    }

    async fn tell(&self, home: &mut Home) -> anyhow::Result<StoreStanding> {
        let response = self.register(home.identity()).await?;
        let standing = match response.standing() {
            StoreStanding::StoreOutdated if self.faults.older_copy => StoreStanding::StoreAccepted,
            standing => standing,
        };
        if standing == StoreStanding::StoreAccepted {
            home.accepted(&response.cluster_id)?;
        }
        Ok(standing)
    }

    async fn register(&self, identity: &Identity) -> Result<RegisterStorageResponse, Refused> {
        let request = RegisterStorageRequest {
            store_id: identity.store_id,
            name: self.name.clone(),
            rpc_addr: self.advertise.clone(),
            cluster_id: identity.cluster_id.clone(),
            format: topology::FORMAT,
            start_number: identity.start.map_or(0, |start| start.number),
            start_id: identity.start.map_or(0, |start| start.id),
            previous_start_id: identity.start.map_or(0, |start| start.previous),
        };
        self.meta.register_storage(request).await
    }

    /// Registers a new start for a node that is already running. Returns true if meta still accepts its data
    /// directory.
    pub async fn confirm(&self, home: &mut Home) -> anyhow::Result<bool> {
        let standing = self.go_on(home).await?;
        if standing != StoreStanding::StoreAccepted {
            tracing::warn!(
                ?standing,
                "meta rejected the data in {}: stopping all replicas",
                self.dir.display()
            );
        }
        Ok(standing == StoreStanding::StoreAccepted)
    }

    /// Registers a new start with meta periodically while the node runs. Returns when meta rejects the data
    /// directory.
    pub async fn renew(&self, home: &mut Home) -> anyhow::Result<()> {
        loop {
            sleep(RENEW_EVERY).await;
            match self.confirm(home).await {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) if error.is::<Refused>() => return Err(error),
                // The disk may be full. Meta has not heard of the new start, so it is safe to retry later.
                Err(error) => tracing::warn!("cannot register a new start with meta, will retry: {error:#}"),
            }
        }
    }
}

impl Lack {
    /// Returns the log message that explains why the node waits and what the operator can do.
    fn explained(self, dir: &Path, name: &str) -> String {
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

/// Logs why the node waits: at once when the reason changes, and then periodically.
#[derive(Default)]
struct Reminder(Option<(String, Instant)>);

impl Reminder {
    fn say(&mut self, reason: String) {
        let is_due = |(last, at): &(String, Instant)| *last != reason || at.elapsed() >= REMIND_EVERY;
        if self.0.as_ref().is_none_or(is_due) {
            tracing::warn!("{reason}");
            self.0 = Some((reason, Instant::now()));
        }
    }
}
