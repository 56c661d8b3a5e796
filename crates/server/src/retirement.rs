//! Keeps a retired server from starting again. A server is retired once meta has removed its storage node.
//!
//! The mark lies in the storage node's directory, so a host without that directory or role can join again.

use std::path::{Path, PathBuf};

use daemon::files;
use topology::{Refused, StoreId};

use crate::{options::Options, roles::Roles};

const FILE: &str = "retired";
const NOTE: &str = "This storage node was removed from its cluster, which no longer needs the data here.\n";

/// The error with which a retired server ends. The server has already logged what to do.
#[derive(Debug, thiserror::Error)]
#[error("this server was retired from its cluster")]
pub struct Retired;

/// The place of a server's mark of retirement.
pub(crate) struct Retirement {
    /// The path of the mark; `None` for a server without a storage node.
    file: Option<PathBuf>,
    data_dir: PathBuf,
}

impl Retirement {
    pub fn of(options: &Options, roles: &Roles) -> Self {
        let storage_dir = roles.storage.as_ref().map(|storage| &storage.data_dir);
        let data_dir =
            storage_dir.filter(|dir| !dir.starts_with(&options.data_dir)).unwrap_or(&options.data_dir);
        Self { file: storage_dir.map(|dir| dir.join(FILE)), data_dir: data_dir.clone() }
    }

    pub fn is_marked(&self) -> bool {
        self.file.as_deref().is_some_and(Path::exists)
    }

    /// Returns true if `error` is meta's refusal of a removed storage node, and then sets the mark.
    pub fn mark_if_removed(&self, error: &anyhow::Error) -> bool {
        let is_removed = format!("{error:#}").contains(&Refused::StoreRemoved(StoreId(0)).to_string());
        if let Some(file) = self.file.as_ref().filter(|_| is_removed)
            && let Err(error) = files::replace(file, files::DEFAULT_MODE, NOTE.as_bytes())
        {
            tracing::warn!(%error, "cannot write {}", file.display());
        }
        is_removed
    }

    pub fn log(&self) {
        tracing::error!(
            "this server was retired from its cluster: disable its service, or empty {} to let it join as a new server",
            self.data_dir.display()
        );
    }
}
