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
        fs::write(copy_of(&path), "{").unwrap();
        assert_eq!(load::<Stored>(&path).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
