//! Reads a segment record by record, and distinguishes a torn tail from corruption.

use std::{io, sync::Arc};

use super::{
    disk::DiskFile,
    record::{self, ALIGN, HEADER_BYTES, Header, Kind},
};

const WINDOW_BYTES: usize = 1 << 20;

/// The error for damage in a log file that an interrupted write cannot explain.
#[derive(Debug, thiserror::Error)]
#[error("log file {file} is corrupt at offset {offset}: {reason}")]
pub struct Corruption {
    pub file: String,
    pub offset: u64,
    pub reason: &'static str,
}

impl Corruption {
    /// Returns the damage that an error of the log stands for, if it is of that kind.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<Corruption> for io::Error {
    fn from(corruption: Corruption) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, corruption)
    }
}

/// A reader that parses the records of a segment through a sliding buffer.
pub(super) struct Scanner {
    file: Arc<dyn DiskFile>,
    size: u64,
    window: Vec<u8>,
    window_at: u64,
    /// The segment's salt, known once the first record has been read.
    salt: u64,
}

impl Scanner {
    pub fn new(file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let size = file.size()?;
        Ok(Self { file, size, window: Vec::new(), window_at: 0, salt: 0 })
    }

    /// Returns the segment's salt. Only valid after the first record has been read.
    pub fn salt(&self) -> u64 {
        self.salt
    }

    /// Returns `len` bytes at `offset`, or `None` if they extend beyond the end of the file.
    fn bytes(&mut self, offset: u64, len: usize) -> io::Result<Option<&[u8]>> {
        if offset + len as u64 > self.size {
            return Ok(None);
        }
        let window_end = self.window_at + self.window.len() as u64;
        if offset < self.window_at || offset + len as u64 > window_end {
            let wanted = WINDOW_BYTES.max(len).min((self.size - offset) as usize);
            self.window.resize(wanted, 0);
            self.window.shrink_to(2 * WINDOW_BYTES);
            self.file.read_at(offset, &mut self.window)?;
            self.window_at = offset;
        }
        let start = (offset - self.window_at) as usize;
        Ok(Some(&self.window[start..start + len]))
    }

    /// Returns the header of the record at `offset`, or `None` if no intact record is there.
    pub fn record(&mut self, offset: u64) -> io::Result<Option<Header>> {
        let known = self.salt;
        let Some(bytes) = self.bytes(offset, HEADER_BYTES)? else { return Ok(None) };
        let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let salt = if offset == 0 { record::salt_in(head) } else { known };
        let Some(header) = record::parse(head, salt) else { return Ok(None) };
        self.salt = salt;
        let Some(bytes) = self.bytes(offset, header.record_bytes())? else { return Ok(None) };
        Ok(record::is_intact(bytes, salt).then_some(header))
    }

    /// Returns true if later records prove that the damaged record at `offset` had been synced, which means
    /// corruption.
    pub fn was_durable_beyond(&mut self, offset: u64) -> io::Result<bool> {
        if offset == 0 {
            // Without the first record's salt no other record can be checked. But the first record is synced
            // before any other is written, so any later data proves corruption.
            return self.is_written_from(HEADER_BYTES as u64);
        }
        let mut at = offset + ALIGN as u64;
        while let Some(bytes) = self.bytes(at, ALIGN * 2)? {
            // Skip zeros quickly: byte 12 of a header is the record kind, which is never zero.
            let candidate = bytes[12] != 0;
            if candidate
                && let Some(header) = self.record(at)?
                && u64::from(header.durable) > offset
                && header.kind != Kind::Segment
            {
                return Ok(true);
            }
            at += ALIGN as u64;
        }
        Ok(false)
    }

    /// Returns true if the file ends inside the record at `offset`. No crash explains that, because a segment has its size
    /// before it is written.
    pub fn is_cut_at(&mut self, offset: u64) -> io::Result<bool> {
        let salt = self.salt;
        let left = self.size.saturating_sub(offset) as usize;
        let Some(bytes) = self.bytes(offset, left.min(HEADER_BYTES))? else { return Ok(true) };
        Ok(match bytes.first_chunk() {
            Some(head) => record::parse(head, salt).is_some_and(|header| header.record_bytes() > left),
            None => bytes.iter().any(|byte| *byte != 0),
        })
    }

    fn is_written_from(&mut self, mut at: u64) -> io::Result<bool> {
        while let Some(bytes) = self.bytes(at, ALIGN)? {
            if bytes.iter().any(|byte| *byte != 0) {
                return Ok(true);
            }
            at += ALIGN as u64;
        }
        Ok(false)
    }
}
