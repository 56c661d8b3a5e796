//! The checkpoint file, which holds the last snapshot of meta's state machine.
//!
//! Layout: one line `miraft-meta-checkpoint <1 + format> <crc32 of the rest, 8 hex digits>`, a newline, and
//! the JSON of a [`Document`](super::document::Document). From format 2 on, the checksum also covers the
//! number in the first line. The format is the cluster's data format, so an earlier build refuses a file that
//! it would misread.
//!
//! The file is replaced by a rename, so a crash leaves the old or the new one. It is small and written about
//! every thousand entries, so it is written on the calling thread.

use std::{fs, io, path::Path};

use bytes::Bytes;
use daemon::files;
use topology::{FORMAT, Feature, Format};

const MAGIC: &str = "miraft-meta-checkpoint";

/// Reads and verifies the checkpoint file and returns its JSON, or `None` if the file does not exist.
pub(crate) fn load(path: &Path) -> io::Result<Option<Bytes>> {
    let content = match fs::read(path) {
        Ok(content) => Bytes::from(content),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let end = content.iter().position(|&b| b == b'\n').ok_or_else(|| damaged(path))?;
    let json = content.slice(end + 1..);
    let format = format_of(&content[..end]).ok_or_else(|| damaged(path))?;
    // If the checksum is that of a known format, only the number is damaged.
    let has_checksum_of = |known| {
        header(known, &json).rsplit(' ').next().is_some_and(|sum| content[..end].ends_with(sum.as_bytes()))
    };
    if format > FORMAT && !(Feature::CheckedHeader.format().0..=FORMAT).any(has_checksum_of) {
        return Err(newer(path, format));
    }
    match content.slice(..end) == header(format, &json).as_bytes() {
        true => Ok(Some(json)),
        false => Err(damaged(path)),
    }
}

fn format_of(header: &[u8]) -> Option<u32> {
    let mut words = std::str::from_utf8(header).ok()?.split(' ');
    words.next().filter(|word| *word == MAGIC)?;
    words.next()?.parse::<u32>().ok()?.checked_sub(1)
}

/// Replaces the checkpoint file atomically and durably.
pub(crate) fn store(path: &Path, format: u32, json: &[u8]) -> io::Result<()> {
    let content = [header(format, json).as_bytes(), b"\n", json].concat();
    files::replace(path, files::DEFAULT_MODE, &content)
}

fn header(format: u32, json: &[u8]) -> String {
    let number = format + 1;
    let mut checksum = crc32fast::Hasher::new();
    if Format(format).allows(Feature::CheckedHeader) {
        checksum.update(&number.to_le_bytes());
    }
    checksum.update(json);
    format!("{MAGIC} {number} {:08x}", checksum.finalize())
}

fn newer(path: &Path, format: u32) -> io::Error {
    let path = path.display();
    let needed = topology::version_for(format);
    io::Error::other(format!(
        "checkpoint {path} is of a newer version: start this node with {needed}, which reads format {format}"
    ))
}

fn damaged(path: &Path) -> io::Error {
    let text = format!("checkpoint {} is damaged", path.display());
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_round_trip_and_damage_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("checkpoint");
        assert_eq!(load(&path).unwrap(), None);
        for format in 0..=FORMAT {
            let json = format!("{{\"a\":{format}}}");
            store(&path, format, json.as_bytes()).unwrap();
            assert_eq!(load(&path).unwrap().unwrap(), json);
        }

        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            fs::write(&path, flipped).unwrap();
            assert!(load(&path).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_checkpoint_of_a_newer_format_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("checkpoint");
        store(&path, FORMAT + 1, b"{}").unwrap();
        assert!(load(&path).unwrap_err().to_string().contains("is of a newer version"));
    }
}
