//! Finds the backups that a command is about: the archive, the cluster in it, and the moment.

use admin::names;
use anyhow::{Context as _, anyhow, bail};
use archive::{Archive, Catalog, Error, Listing, Location, Loss, MomentId, Store};
use chrono::Local;
use topology::ClusterState;

use super::{cluster_state, reading::patient, time};
use crate::target::Target;

/// The flags that select an archive, and one cluster's backups in it.
#[derive(Debug, clap::Args)]
pub(super) struct Source {
    /// Directory or s3://bucket/prefix with the backups [default: the archive of the running cluster].
    // Clap's error for an invalid value would quote it, and it may contain a secret.
    #[arg(long, value_name = "PLACE")]
    archive: Option<String>,
    /// Id of the cluster that made the backups, or the start of that id [default: the running cluster, else the
    /// only one in the archive; a restore of a cluster with backups of its own needs it if there are others].
    #[arg(long, value_name = "CLUSTER")]
    from: Option<String>,
}

impl Source {
    /// Opens the backups of the cluster that `--from` names, or else of the running cluster, or else of the only
    /// cluster in the archive. With `--archive`, no cluster has to run. Requests outlast long failures.
    pub fn open(&self, target: &Target) -> anyhow::Result<Archive> {
        self.open_with(target, patient)
    }

    /// Returns true if the flags select the backups of the running cluster.
    pub fn is_default(&self) -> bool {
        self.archive.is_none() && self.from.is_none()
    }

    /// Opens the backups as [`Self::open`] does, in a store that has passed through `adapt`.
    pub fn open_with(&self, target: &Target, adapt: fn(Store) -> Store) -> anyhow::Result<Archive> {
        let Some(place) = &self.archive else {
            let state = cluster_state(target).map_err(|error| {
                anyhow!("{error:#}; to read backups without a cluster, name their place with --archive")
            })?;
            let store = adapt(store_of(&state)?);
            return match self.from {
                Some(_) => self.choose(&store, &store.clusters()?),
                None => Ok(Archive::new(store, &state.cluster_id)),
            };
        };
        let store = adapt(store_at(place)?);
        let mut clusters = store.clusters()?;
        if self.from.is_none()
            && clusters.len() > 1
            && let Ok(state) = cluster_state(target)
            && clusters.contains(&state.cluster_id)
        {
            clusters = vec![state.cluster_id];
        }
        self.choose(&store, &clusters)
    }

    /// Opens the backups to restore into the cluster `own`: those of the cluster that `--from` names, or else of
    /// the only cluster that has any.
    pub fn open_for_restore(&self, target: &Target, own: &ClusterState) -> anyhow::Result<Archive> {
        let store = self.archive.as_deref().map_or_else(|| store_of(&cluster_state(target)?), store_at)?;
        let store = patient(store);
        let mut clusters = store.clusters()?;
        if self.from.is_none() && clusters.len() > 1 {
            clusters.retain(|id| *id != own.cluster_id);
            if !Archive::new(store.clone(), &own.cluster_id).copies()?.is_empty() {
                bail!(
                    "{} contains backups of this cluster, {}, and of {}; name one with --from",
                    store.location(),
                    own.cluster_id,
                    names::list(clusters)
                );
            }
        }
        self.choose(&store, &clusters)
    }

    /// Opens the backups of the only one of `clusters` that fits `--from`.
    fn choose(&self, store: &Store, clusters: &[String]) -> anyhow::Result<Archive> {
        let place = store.location();
        let prefix = self.from.as_deref().unwrap_or_default();
        let fitting: Vec<_> = clusters.iter().filter(|id| id.starts_with(prefix)).cloned().collect();
        match &fitting[..] {
            [id] => Ok(Archive::new(store.clone(), id)),
            [] if clusters.is_empty() => {
                bail!("{place} contains no backups; name the place that the storage nodes have as `archive`")
            }
            [] => bail!(
                "{place} contains no backups of cluster {prefix}, only of {}; name one with --from",
                names::list(clusters.iter().cloned())
            ),
            _ => bail!(
                "{place} contains backups of the clusters {}; name one with --from",
                names::list(fitting)
            ),
        }
    }
}

fn store_at(place: &str) -> anyhow::Result<Store> {
    let location: Location = place.parse().map_err(|problem| anyhow!("--archive {problem}"))?;
    Ok(Store::open(&location)?)
}

/// Opens the store to which the cluster writes its backups.
pub(super) fn store_of(state: &ClusterState) -> anyhow::Result<Store> {
    match state.backups.archive.as_str() {
        "" => bail!(
            "the cluster has no archive; set the option `archive` on all storage nodes, or name one with --archive"
        ),
        place => store_at(place).map_err(|error| {
            anyhow!("{error:#}, or name the place where this machine finds it with --archive")
        }),
    }
}

/// Returns the newest copy with this name.
pub(super) fn named(archive: &Archive, catalog: &Catalog, name: &str) -> Result<Option<MomentId>, Error> {
    let mut records = archive.copy_records(catalog)?.into_values().filter_map(Result::ok);
    Ok(records.rfind(|copy| !name.is_empty() && copy.name == name).map(|copy| copy.id))
}

/// Returns the moment before the last of the losses, and points out an earlier one that may have been larger.
fn before_loss(mut losses: Vec<Loss>) -> anyhow::Result<MomentId> {
    let last =
        losses.pop().context("the backups show no flush and no loss of many keys; give a time with --at")?;
    if let Some(earlier) = losses.iter().rfind(|loss| loss.keys_before > last.keys_before) {
        eprintln!(
            "note: keys also vanished after {}, when there were {}; --at {} selects that moment",
            time::format(earlier.moment.time_ms),
            earlier.keys_before,
            earlier.moment
        );
    }
    Ok(last.moment)
}

/// Returns the restorable moment that `at` means: the id of a moment, the name of a copy, or the newest moment at
/// or before a time. Without `at`, or with `latest`, it is the newest of all, and with `before-loss`, the one after which
/// many keys last vanished.
pub(super) fn resolve(archive: &Archive, catalog: &Catalog, at: Option<&str>) -> anyhow::Result<MomentId> {
    let restorable = catalog.restorable();
    let (Some(&oldest), Some(&newest)) = (restorable.keys().next(), restorable.keys().next_back()) else {
        bail!(
            "{} contains no complete backup of cluster {}; make one with `miraft backup now`, or name another \
             cluster with --from",
            archive.store().location(),
            archive.cluster_id()
        );
    };
    let Some(at) = at.map(str::trim) else { return Ok(newest) };
    if let Ok(id) = at.parse::<MomentId>() {
        return match (restorable.contains_key(&id), catalog.moments.contains_key(&id)) {
            (true, _) => Ok(id),
            (false, true) => bail!(
                "the moment {id} cannot be restored, because no copy leads to it; choose one that `miraft backup \
                 list --moments` shows"
            ),
            (false, false) => {
                bail!("the archive has no moment {id}; choose one that `miraft backup list --moments` shows")
            }
        };
    }
    if let Some(id) = named(archive, catalog, at)? {
        return Ok(id);
    }
    if at == "latest" {
        return Ok(newest);
    }
    if at == "before-loss" {
        return before_loss(Listing::of(archive, catalog)?.losses);
    }
    let time_ms =
        time::parse(at, &Local::now()).map_err(|problem| anyhow!("`{}` {problem}", at.escape_debug()))?;
    restorable.into_keys().rfind(|id| id.time_ms <= time_ms).with_context(|| {
        format!(
            "there is no backup from {} or earlier; the oldest is from {}",
            time::format(time_ms),
            time::format(oldest.time_ms)
        )
    })
}
