//! Small JSON files that survive damage: each has a checksum, and a second copy beside it.
//!
//! The checksum is one more field, which earlier builds ignore. A file without it is taken as it is.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::files;

const CHECKSUM: &str = "checksum";

/// The lock that keeps a repair from overwriting a newer save.
static WRITING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

fn copy_of(path: &Path) -> PathBuf {
    path.with_added_extension("copy")
}

fn checksum(object: &mut Value) -> Value {
    object.sort_all_objects();
    crc32fast::hash(object.to_string().as_bytes()).into()
}

/// Replaces a file and its copy durably. `value` must be a struct.
pub fn save(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let mut object = serde_json::to_value(value)?;
    object[CHECKSUM] = checksum(&mut object);
    let json = serde_json::to_vec_pretty(&object)?;
    let _alone = WRITING.lock();
    files::replace(&copy_of(path), files::DEFAULT_MODE, &json)?;
    files::replace(path, files::DEFAULT_MODE, &json)
}

/// Reads a file, or its copy if it is damaged. Returns `None` if the file is missing, and `InvalidData` if both are damaged.
pub fn load<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            read(&copy_of(path)).map(Some).map_err(|_| error)
        }
        read => read.map(Some),
    }
}

/// Replaces each damaged file or copy in `dir` by the other of the two. A failure is logged, and left to the next call.
pub fn mend(dir: &Path) {
    let _alone = WRITING.lock();
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    for copy in paths.filter(|path| path.to_string_lossy().ends_with(".json.copy")) {
        let file = copy.with_extension("");
        let (bad, good) = match [&file, &copy].map(|path| read::<Value>(path).map_err(|error| error.kind())) {
            [Err(io::ErrorKind::InvalidData), Ok(_)] => (file, copy),
            [Ok(_), Err(io::ErrorKind::InvalidData)] => (copy, file),
            _ => continue,
        };
        match fs::read(&good).and_then(|json| files::replace(&bad, files::DEFAULT_MODE, &json)) {
            Ok(()) => tracing::warn!("{} was damaged, and is mended: check that disk", bad.display()),
            Err(error) => tracing::warn!(%error, "cannot mend the damaged {}", bad.display()),
        }
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    let damaged = |cause: &dyn ToString| io::Error::new(io::ErrorKind::InvalidData, cause.to_string());
    let mut object: Value = serde_json::from_slice(&fs::read(path)?).map_err(|error| damaged(&error))?;
    let stored = object.as_object_mut().and_then(|fields| fields.remove(CHECKSUM));
    if stored.is_some_and(|stored| stored != checksum(&mut object)) {
        return Err(damaged(&"its checksum is wrong"));
    }
    serde_json::from_value(object).map_err(|error| damaged(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Stored {
        id: u64,
        #[serde(default)]
        name: String,
    }

    #[test]
    fn no_flipped_bit_and_no_cut_changes_what_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let (path, stored) = (dir.path().join("file.json"), Stored { id: 4711, name: "n".to_owned() });
        save(&path, &stored).unwrap();
        let whole = fs::read(&path).unwrap();
        for bit in 0..8 * whole.len() {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for damaged in [&flipped[..], &whole[..bit / 8]] {
                fs::write(&path, damaged).unwrap();
                assert_eq!(load(&path).unwrap().as_ref(), Some(&stored));
            }
        }
        mend(dir.path());
        fs::write(copy_of(&path), "{").unwrap();
        mend(dir.path());
        for file in [path.clone(), copy_of(&path)] {
            assert_eq!(fs::read(&file).unwrap(), whole);
            fs::write(file, "{").unwrap();
        }
        assert_eq!(load::<Stored>(&path).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
