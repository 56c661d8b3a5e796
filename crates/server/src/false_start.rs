//! Takes back a cluster that a server has founded by mistake, because the servers of its real cluster were down or
//! cut off when it started without its data.

use std::{fs, path::PathBuf};

use anyhow::Context as _;

use crate::{options::Options, roles::Roles};

/// The name of the subdirectory of `data_dir` that receives the unused cluster.
const ASIDE: &str = "replaced";

/// The directories of the cluster that a server may have founded by mistake.
pub(crate) struct FalseStart {
    data_dir: PathBuf,
    storage_dir: Option<PathBuf>,
    meta_dir: Option<PathBuf>,
}

impl FalseStart {
    pub fn of(options: &Options, roles: &Roles) -> Self {
        Self {
            data_dir: options.data_dir.clone(),
            storage_dir: roles.storage.as_ref().map(|storage| storage.data_dir.clone()),
            meta_dir: roles.meta.as_ref().map(|meta| meta.data_dir.clone()),
        }
    }

    /// Moves the directories of the stopped roles aside, unless a client has stored a key.
    pub fn undo_if_unused(&self) -> anyhow::Result<()> {
        let (Some(storage), Some(meta)) = (&self.storage_dir, &self.meta_dir) else { return Ok(()) };
        if storage_node::cluster_of(storage).is_some() {
            let groups = storage_node::recover::inspect(storage)?.groups;
            if groups.iter().any(|group| group.keys > 0) {
                return Ok(());
            }
        }
        let aside = self.data_dir.join(ASIDE);
        let move_all = || {
            if aside.exists() {
                fs::remove_dir_all(&aside)?;
            }
            fs::create_dir(&aside)?;
            let mut present =
                [(storage, "storage"), (meta, "meta")].into_iter().filter(|(dir, _)| dir.exists());
            present.try_for_each(|(dir, name)| fs::rename(dir, aside.join(name)))
        };
        move_all().with_context(|| format!("cannot move the unused cluster to {}", aside.display()))?;
        tracing::warn!(
            "gives up the empty cluster that it has just begun, and joins the one that it belongs to"
        );
        Ok(())
    }
}
