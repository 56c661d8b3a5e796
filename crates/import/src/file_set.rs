//! The files that together hold the data of one server.

use std::path::{Path, PathBuf};

use anyhow::bail;

use crate::manifest::{self, Manifest, PartName};

/// The files that hold the data of one server.
pub struct FileSet {
    /// The single file, or the directory or manifest of several.
    pub path: PathBuf,
    /// The files, in the order in which they apply.
    pub files: Vec<PathBuf>,
    /// The sentence that says which files of a data directory were chosen, and why.
    pub choice: Option<String>,
}

impl FileSet {
    /// Returns the set of one file, or of the files that a manifest lists.
    pub fn of_file(path: &Path) -> anyhow::Result<Self> {
        let files = match manifest::is_manifest(path) {
            true => Manifest::read(path)?.files(path)?,
            false => vec![path.to_owned()],
        };
        Ok(Self { path: path.to_owned(), files, choice: None })
    }

    /// Returns the set of an append-only directory, or `None` if `dir` has neither a manifest nor parts.
    pub(crate) fn of_append_only_dir(dir: &Path) -> anyhow::Result<Option<Self>> {
        let entries = manifest::entries(dir)?;
        match manifest::manifests(&entries)[..] {
            [manifest] => Ok(Some(Self { path: dir.to_owned(), ..Self::of_file(manifest)? })),
            [] if entries.iter().all(|path| PartName::of(path).is_none()) => Ok(None),
            [] => bail!("{} has parts but no .manifest file; copy the whole directory again", dir.display()),
            _ => bail!("{} has several .manifest files: name the one to import", dir.display()),
        }
    }
}
