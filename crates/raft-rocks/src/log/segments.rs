//! The open segment files of the log, shared by the readers and the writer.

use std::{collections::BTreeMap, io, sync::Arc};

use bytes::Bytes;
use parking_lot::RwLock;

use super::{
    disk::DiskFile,
    index::Location,
    record::{self, HEADER_BYTES},
    scan::{Corruption, Scanner},
    store::LogUsage,
};
use crate::types::{Entry, LogId};

const SUFFIX: &str = ".log";

pub(super) fn file_name(segment: u32) -> String {
    format!("{segment:08x}{SUFFIX}")
}

pub(super) fn parse_file_name(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(SUFFIX)?;
    let valid = digits.len() == 8 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    valid.then(|| u32::from_str_radix(digits, 16).ok())?
}

/// Returns true if `dir` has no file that is long enough for a record, as every log has that was ever opened.
pub fn is_lost(dir: &std::path::Path) -> bool {
    let is_segment = |file: std::fs::DirEntry| {
        file.file_name() != super::spare::FILE_NAME
            && !file.metadata().is_ok_and(|it| it.len() <= HEADER_BYTES as u64)
    };
    std::fs::read_dir(dir).map_or_else(
        |error| error.kind() == io::ErrorKind::NotFound,
        |files| !files.flatten().any(is_segment),
    )
}

#[derive(Clone)]
pub(super) struct Segment {
    pub file: Arc<dyn DiskFile>,
    /// The size of the segment file, in bytes.
    pub bytes: u64,
    /// The random salt of the segment's checksums; see [`record`].
    pub salt: u64,
}

/// The open segments by number. Only the writer changes the map, when it creates or frees a segment.
#[derive(Default)]
pub(super) struct Segments(RwLock<BTreeMap<u32, Segment>>);

impl Segments {
    pub fn insert(&self, number: u32, segment: Segment) {
        self.0.write().insert(number, segment);
    }

    pub fn remove(&self, segment: u32) {
        self.0.write().remove(&segment);
    }

    pub fn get(&self, number: u32) -> io::Result<Segment> {
        let found = self.0.read().get(&number).cloned();
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("log segment {number} is freed")))
    }

    pub fn numbers(&self) -> Vec<u32> {
        self.0.read().keys().copied().collect()
    }

    pub fn usage(&self) -> LogUsage {
        let segments = self.0.read();
        LogUsage { segments: segments.len(), bytes: segments.values().map(|segment| segment.bytes).sum() }
    }

    /// Returns the newest segment that lies entirely before the last `bytes` bytes of the log. Never returns
    /// the open segment.
    pub fn last_before(&self, bytes: u64) -> Option<u32> {
        let mut newer = 0;
        for (number, segment) in self.0.read().iter().rev() {
            if newer >= bytes.max(1) {
                return Some(*number);
            }
            newer += segment.bytes;
        }
        None
    }
}

/// Verifies the records of a segment up to the offset `end`, or else up to its seal. Returns the bytes read.
pub(super) fn verify(number: u32, segment: &Segment, end: Option<u64>) -> io::Result<u64> {
    let mut scanner = Scanner::new(segment.file.clone())?;
    let mut offset = 0;
    while end.is_none_or(|end| offset < end) {
        let damaged = || Corruption { file: file_name(number), offset, reason: "a record is damaged" };
        let header = scanner.record(offset)?.ok_or_else(damaged)?;
        offset += header.padded_bytes() as u64;
        if header.kind == record::Kind::Seal {
            break;
        }
    }
    Ok(offset)
}

/// Reads the entry `id` from a segment, and verifies its checksum and log id.
pub(super) fn read_entry(segment: &Segment, id: LogId, location: Location) -> io::Result<Entry> {
    let corrupt =
        |reason| Corruption { file: file_name(location.segment), offset: location.offset.into(), reason };
    let mut bytes = vec![0; location.bytes as usize];
    segment.file.read_at(location.offset.into(), &mut bytes)?;
    let head = bytes.first_chunk::<HEADER_BYTES>().and_then(|head| record::parse(head, segment.salt));
    let header = head.ok_or_else(|| corrupt("no record header"))?;
    if !record::is_intact(&bytes, segment.salt) || header.log_id() != id {
        return Err(corrupt("checksum of an entry").into());
    }
    let payload = Bytes::from(bytes).slice(HEADER_BYTES..);
    match record::entry_payload(header.kind, payload)? {
        Some(payload) => Ok(Entry { log_id: id, payload }),
        None => Err(corrupt("not an entry").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        assert_eq!(parse_file_name(&file_name(0xBEEF)), Some(0xBEEF));
        for name in ["x.log", "0000beef", "00000000beef.log", "+000beef.log"] {
            assert_eq!(parse_file_name(name), None, "{name}");
        }
    }
}
