//! Damages the files of a server's data directory.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use crate::rng::Rng;

/// Returns all files below `dir`.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut all: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    all.sort();
    all
}

/// Returns the files in use that have content, by their kind. That is their path below `dir` without its numbers.
pub fn kinds(dir: &Path) -> BTreeMap<String, Vec<PathBuf>> {
    let mut kinds = BTreeMap::<String, Vec<PathBuf>>::new();
    for file in files(dir).into_iter().filter(|file| file.metadata().is_ok_and(|it| it.len() > 0)) {
        let name = file.strip_prefix(dir).unwrap().to_str().unwrap();
        if !["replaced", ".damaged", "snapshot-", "staging-", ".new"].iter().any(|part| name.contains(part)) {
            let kind = name
                .split_once("/log/")
                .map_or_else(|| name.replace(char::is_numeric, ""), |(role, _)| format!("{role}/log"));
            kinds.entry(kind).or_default().push(file);
        }
    }
    kinds
}

/// A way to damage a file, at a place that is given in thousandths of its used part.
#[derive(Debug, Clone, Copy)]
pub enum Harm {
    Flip { place: usize, bit: usize },
    Cut { place: usize },
}

impl Harm {
    pub const MIDDLE_BIT: Self = Self::Flip { place: 500, bit: 1 };

    pub fn random(rng: &mut Rng) -> Self {
        let place = rng.below(1000);
        if rng.one_in(3) { Self::Cut { place } } else { Self::Flip { place, bit: rng.below(8) } }
    }

    /// Damages a file in place, unless it has just been deleted.
    pub fn inflict(self, path: &Path) {
        let (Ok(content), Ok(file)) = (fs::read(path), File::options().write(true).open(path)) else {
            return;
        };
        let Some(last) = content.iter().rposition(|byte| *byte != 0) else { return };
        match self {
            Self::Flip { place, bit } => {
                file.write_all_at(&[content[last * place / 1000] ^ 1 << bit], (last * place / 1000) as u64)
            }
            Self::Cut { place } => file.set_len((last * place / 1000) as u64),
        }
        .unwrap();
    }
}
