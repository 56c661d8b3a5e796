//! Keeps a server from starting again once meta has removed its storage node, or has found it to be a clone of another.
//!
//! The mark lies in the storage node's directory, so a host without that directory or role can join again.

use std::{fs, path::PathBuf};

use anyhow::Context as _;
use daemon::files;
use topology::{Refused, StoreId};

use crate::{options::Options, roles::Roles};

const FILE: &str = "retired";
const NOTE: &str = "This storage node was removed from its cluster, which no longer needs the data here.\n";
const CLONE_NOTE: &str = "This directory is a copy of that of another storage node, which runs.\n";
/// The subdirectory of `data_dir` that receives the data of an earlier instance.
const ASIDE: &str = "retired";

/// The error with which a retired server ends. The server has already logged what to do.
#[derive(Debug, thiserror::Error)]
#[error("this server was retired from its cluster")]
pub struct Retired;

/// The place of a server's mark of retirement.
pub(crate) struct Retirement {
    /// The path of the mark; `None` for a server without a storage node.
    file: Option<PathBuf>,
    data_dir: PathBuf,
    instance: String,
}

impl Retirement {
    pub fn of(options: &Options, roles: &Roles) -> Self {
        let storage_dir = roles.storage.as_ref().map(|storage| &storage.data_dir);
        let data_dir =
            storage_dir.filter(|dir| !dir.starts_with(&options.data_dir)).unwrap_or(&options.data_dir);
        Self {
            file: storage_dir.map(|dir| dir.join(FILE)),
            data_dir: data_dir.clone(),
            instance: options.instance.clone(),
        }
    }

    fn mark(&self) -> Option<String> {
        fs::read_to_string(self.file.as_ref()?).ok()
    }

    pub fn is_marked(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.exists())
    }

    /// Moves the data aside if another instance than this one was retired with it.
    pub fn clear_earlier(&self) -> anyhow::Result<()> {
        if self.instance.is_empty()
            || self.mark().is_none_or(|mark| mark.ends_with(&format!("\n{}", self.instance)))
        {
            return Ok(());
        }
        let aside = self.data_dir.join(ASIDE);
        // The mark goes last, so that a start that is cut short continues here.
        for name in ["meta", "storage"].into_iter().filter(|name| self.data_dir.join(name).exists()) {
            let move_aside = || {
                fs::create_dir_all(aside.join(name))?;
                fs::remove_dir_all(aside.join(name))?;
                fs::rename(self.data_dir.join(name), aside.join(name))
            };
            move_aside()
                .with_context(|| format!("cannot move the retired server's data to {}", aside.display()))?;
        }
        tracing::warn!(
            "joins as a new server; the data of the retired one is in {}, and can be deleted",
            aside.display()
        );
        Ok(())
    }

    /// Returns true if `error` is meta's refusal of a removed or cloned storage node, and then sets the mark.
    pub fn mark_if_removed(&self, error: &anyhow::Error) -> bool {
        let notes = [(Refused::StoreRemoved(StoreId(0)), NOTE), (Refused::StoreCloned, CLONE_NOTE)];
        let Some((_, note)) =
            notes.into_iter().find(|(refusal, _)| format!("{error:#}").contains(&refusal.to_string()))
        else {
            return false;
        };
        if let Some(file) = &self.file
            && let Err(error) =
                files::replace(file, files::DEFAULT_MODE, format!("{note}{}", self.instance).as_bytes())
        {
            tracing::warn!(%error, "cannot write {}", file.display());
        }
        true
    }

    pub fn log(&self) {
        let is_clone = self.mark().is_some_and(|mark| mark.starts_with(CLONE_NOTE));
        let cause =
            if is_clone { "has a copy of another server's data" } else { "was retired from its cluster" };
        tracing::error!(
            "this server {cause}: disable its service, or empty {} to let it join as a new server",
            self.data_dir.display()
        );
    }
}
