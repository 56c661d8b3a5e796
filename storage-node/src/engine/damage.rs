//! Tells damaged files from other failures of RocksDB, whose errors are only text.

use std::{
    fmt::Display,
    fs, io,
    path::Path,
    sync::{Arc, OnceLock},
};

/// The errors that say nothing about the files, and that can pass.
const CIRCUMSTANCES: [&str; 9] = [
    "No space left",
    "quota exceeded",
    "Permission denied",
    "not permitted",
    "Read-only file system",
    "Too many open files",
    "Cannot allocate memory",
    "/LOCK",
    "Shutdown in progress",
];

/// Returns true if an error of opening or reading a whole database means that its files are damaged.
pub fn is_damage(error: &str) -> bool {
    !CIRCUMSTANCES.iter().any(|words| error.contains(words))
}

/// Fails if a record in the manifest of the database in `dir` has the type of a recycled log. RocksDB reads such a record
/// again and again without end, before it looks at the checksum. Any other damage is left for it to find.
pub(super) fn check_manifest(dir: &Path) -> io::Result<()> {
    const BLOCK_BYTES: usize = 32 << 10;
    let Ok(name) = fs::read_to_string(dir.join("CURRENT")) else { return Ok(()) };
    let path = dir.join(name.trim_end());
    for mut block in fs::read(&path).unwrap_or_default().chunks(BLOCK_BYTES) {
        while let [_, _, _, _, low, high, kind, rest @ ..] = block {
            if matches!(kind, 5..=8 | 11 | 131) {
                return Err(io::Error::other(format!(
                    "Corruption: a record of a wrong type in {}",
                    path.display()
                )));
            }
            block = rest.get(usize::from(u16::from_le_bytes([*low, *high]))..).unwrap_or_default();
        }
    }
    Ok(())
}

/// The first damage that was found in one replica. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Damage(Arc<OnceLock<String>>);

impl Damage {
    #[inline]
    pub fn get(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    pub fn set(&self, reason: impl Display) {
        self.0.get_or_init(|| reason.to_string());
    }

    /// Takes the error of any operation as damage if RocksDB has found a bad block.
    pub fn note(&self, error: &impl Display) {
        let error = error.to_string();
        if error.contains("Corruption:") {
            self.set(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use topology::GroupId;

    use super::{super::Engine, *};

    #[test]
    fn no_flipped_bit_in_a_manifest_keeps_an_open_from_ending() {
        let (root, group) = (tempfile::tempdir().unwrap(), GroupId(1));
        let engine = Engine::new(root.path().to_owned(), 1 << 20, 1 << 20, "none").unwrap();
        drop(engine.open(group).unwrap());
        let dir = engine.group_dir(group).join("1");
        let manifest = dir.join(fs::read_to_string(dir.join("CURRENT")).unwrap().trim_end());
        let (whole, mut wrong_types) = (fs::read(&manifest).unwrap(), 0);
        for bit in (0..8 * whole.len()).step_by(test_kit::rounds(3, 1, 1)) {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(&manifest, flipped).unwrap();
            let error = engine.open_to_read(group).err().map(|error| error.to_string());
            assert!(error.as_deref().is_none_or(is_damage), "{error:?}");
            wrong_types += usize::from(error.is_some_and(|error| error.contains("wrong type")));
        }
        assert!(wrong_types > 1);
    }
}
