//! Finds the data sets that the paths on the command line stand for.
//!
//! A part of an append-only directory is never a data set of its own. It is accepted only if the whole directory is
//! named too, as by `appendonlydir/*`, and that directory is then imported once.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use crate::{
    data_dir,
    file_set::FileSet,
    input::{self, STDIN},
    manifest::{self, Manifest, PartName},
};

/// Returns the data sets that `paths` name, each once and in the order of the paths.
pub fn sets(paths: &[PathBuf]) -> anyhow::Result<Vec<FileSet>> {
    let paths: Vec<&Path> = paths
        .iter()
        .map(|path| if path.as_os_str() == "-" { Path::new(STDIN) } else { path.as_path() })
        .collect();
    let named: Vec<_> = paths.iter().map(|path| canonical(path)).collect();
    let mut sets: Vec<FileSet> = Vec::new();
    for path in paths {
        let set = set_of(path, &named)?;
        if sets.iter().all(|earlier| identity(earlier) != identity(&set)) {
            sets.push(set);
        }
    }
    Ok(sets)
}

/// Returns the data set that `path` belongs to. `named` has the canonical form of all paths on the command line.
fn set_of(path: &Path, named: &[PathBuf]) -> anyhow::Result<FileSet> {
    let name = input::name(path);
    if path != Path::new(STDIN) && path.metadata().with_context(|| format!("cannot read {name}"))?.is_dir() {
        return FileSet::of_append_only_dir(path)?.map_or_else(|| data_dir::choose(path), Ok);
    }
    // A link or a redirection of standard input may lead to a part.
    let forms = [path.to_owned(), canonical(path)];
    let Some(manifest) = forms.iter().find_map(|form| owner(form)) else {
        ensure!(
            forms.iter().all(|form| PartName::of(form).is_none()),
            "{name} is only a part of an appendonlydir, and no .manifest file is beside it; name the whole \
             directory, or rename the file to import it alone"
        );
        return FileSet::of_file(path);
    };
    let set = FileSet::of_file(&manifest)?;
    let dir = manifest::parent(&manifest);
    let is_named = |path: &Path| named.contains(&canonical(path));
    ensure!(
        is_named(&manifest) || is_named(dir) || set.files.iter().all(|file| is_named(file)),
        "{name} is only a part of the data that {} lists; name the directory {} instead",
        manifest::plain_name(&manifest),
        dir.display()
    );
    Ok(set)
}

/// Returns the manifest beside `file` that lists it, or of whose directory it is a left-over.
fn owner(file: &Path) -> Option<PathBuf> {
    let entries = manifest::entries(manifest::parent(file)).ok()?;
    let manifests = manifest::manifests(&entries);
    let name = manifest::plain_name(file);
    let lists = |path: &Path| Manifest::read(path).is_ok_and(|manifest| manifest.lists(&name));
    let is_left_over = name.contains(".base.") || name.contains(".incr.") || manifest::is_unfinished(file);
    let shares_name = |path: &Path| {
        let own = manifest::plain_name(path);
        name.trim_start_matches("temp-").starts_with(own.trim_end_matches("manifest"))
    };
    let listing = manifests.iter().find(|path| lists(path));
    listing
        .or_else(|| manifests.iter().find(|path| is_left_over && shares_name(path)))
        .map(|path| path.to_path_buf())
}

/// Returns the files of a set under names that are equal for every way to reach them.
fn identity(set: &FileSet) -> Vec<PathBuf> {
    set.files.iter().map(|file| canonical(file)).collect()
}

/// Resolves the links in a path. A pipe has no such form, and keeps its path.
fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}
