//! The on-disk format of log records.
//!
//! All integers little-endian; a record starts at a multiple of 8:
//!
//! ```text
//!  0  crc      u32   of everything behind it, bytes 4 .. 48 + len; begun with one half of the segment's salt
//!  4  len      u32   of the payload
//!  8  durable  u32   bytes of this segment that were durable before this record's batch was written
//! 12  kind     u8
//! 13  mark     3 bytes of the other half
//! 16  group    u64
//! 24  term     u64
//! 32  node     u64
//! 40  index    u64
//! 48  payload, zeros up to a multiple of 8
//! ```
//!
//! `durable` distinguishes a torn tail from corruption: if a valid record after a broken one has a `durable`
//! beyond the break, the broken record had been synced. The bytes after a break may be a payload that a
//! client chose. The salt, which clients cannot know, keeps such bytes from being taken for records. The mark
//! alone rejects nearly all of them without computing a checksum.

use std::io;

use bytes::Bytes;
use topology::GroupId;

use crate::types::{EntryPayload, LogId, Payload, Vote, committed_leader_id};

pub(super) const HEADER_BYTES: usize = 48;
pub(super) const ALIGN: usize = 8;
/// The maximum size of a record's payload, in bytes.
pub(super) const PAYLOAD_BYTES_MAX: usize = (1 << 31) - 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// The first record of a segment. `index` holds the segment's number, `term` the format version, and
    /// `node` the salt.
    Segment = 1,
    /// The last record of a full segment, written before the next segment is created.
    Seal = 2,
    Blank = 3,
    Normal = 4,
    Membership = 5,
    /// A Raft vote that no quorum has granted yet. `term` and `node` identify the candidate.
    Vote = 6,
    /// A Raft vote that a quorum has granted.
    LeaderVote = 7,
    Committed = 8,
    /// Deletes the group's entries after this log id.
    Truncate = 9,
    /// Deletes all entries of the group.
    TruncateAll = 10,
    /// Marks the group's entries up to this log id as no longer needed.
    Purge = 11,
    /// Deletes the group with all its entries and its vote.
    Removed = 12,
}

impl Kind {
    fn of(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Segment,
            2 => Self::Seal,
            3 => Self::Blank,
            4 => Self::Normal,
            5 => Self::Membership,
            6 => Self::Vote,
            7 => Self::LeaderVote,
            8 => Self::Committed,
            9 => Self::Truncate,
            10 => Self::TruncateAll,
            11 => Self::Purge,
            12 => Self::Removed,
            _ => return None,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub kind: Kind,
    pub len: u32,
    pub durable: u32,
    pub group: GroupId,
    pub term: u64,
    pub node: u64,
    pub index: u64,
}

impl Header {
    pub fn new(kind: Kind, group: GroupId) -> Self {
        Self { kind, len: 0, durable: 0, group, term: 0, node: 0, index: 0 }
    }

    pub fn with_log_id(kind: Kind, group: GroupId, id: &LogId) -> Self {
        let mut header = Self::new(kind, group);
        (header.term, header.node, header.index) = (id.leader_id.term, id.leader_id.node_id, id.index);
        header
    }

    pub fn of_vote(group: GroupId, vote: &Vote) -> Self {
        let kind = if vote.committed { Kind::LeaderVote } else { Kind::Vote };
        let mut header = Self::new(kind, group);
        (header.term, header.node) = (vote.leader_id.term, vote.leader_id.node_id);
        header
    }

    pub fn log_id(&self) -> LogId {
        LogId::new(committed_leader_id(self.term, self.node), self.index)
    }

    pub fn vote(&self) -> Vote {
        match self.kind {
            Kind::LeaderVote => Vote::new_committed(self.term, self.node),
            _ => Vote::new(self.term, self.node),
        }
    }

    /// Returns the size of the record's header and payload in bytes, without padding.
    pub fn record_bytes(&self) -> usize {
        HEADER_BYTES + self.len as usize
    }

    pub fn padded_bytes(&self) -> usize {
        self.record_bytes().next_multiple_of(ALIGN)
    }
}

pub(super) fn padded(payload: usize) -> usize {
    (HEADER_BYTES + payload).next_multiple_of(ALIGN)
}

fn mark(salt: u64) -> [u8; 3] {
    let [_, _, _, _, mark @ .., _] = salt.to_le_bytes();
    mark
}

fn checksum(salt: u64, head: &[u8], payload: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new_with_initial(salt as u32);
    crc.update(head);
    crc.update(payload);
    crc.finalize()
}

/// Encodes a record with its checksum and padding, and appends it to `buf`.
pub(super) fn encode(buf: &mut Vec<u8>, salt: u64, header: &Header, payload: &[u8]) {
    let start = buf.len();
    buf.reserve(padded(payload.len()));
    buf.extend_from_slice(&head(salt, header, payload));
    buf.extend_from_slice(payload);
    buf.resize(start + padded(payload.len()), 0);
}

/// Returns the bytes of a record that precede its payload.
pub(super) fn head(salt: u64, header: &Header, payload: &[u8]) -> [u8; HEADER_BYTES] {
    let mut head = [0u8; HEADER_BYTES];
    head[4..8].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    head[8..12].copy_from_slice(&header.durable.to_le_bytes());
    head[12] = header.kind as u8;
    head[13..16].copy_from_slice(&mark(salt));
    head[16..24].copy_from_slice(&header.group.0.to_le_bytes());
    head[24..32].copy_from_slice(&header.term.to_le_bytes());
    head[32..40].copy_from_slice(&header.node.to_le_bytes());
    head[40..48].copy_from_slice(&header.index.to_le_bytes());
    let crc = checksum(salt, &head[4..], payload);
    head[..4].copy_from_slice(&crc.to_le_bytes());
    head
}

fn u32_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn u64_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

/// Extracts a segment's salt from the header of its first record.
pub(super) fn salt_in(first: &[u8; HEADER_BYTES]) -> u64 {
    u64_at(first, 32)
}

/// Parses a record header from a segment with this salt. Does not verify the checksum.
pub(super) fn parse(bytes: &[u8; HEADER_BYTES], salt: u64) -> Option<Header> {
    if bytes[13..16] != mark(salt) {
        return None;
    }
    let header = Header {
        kind: Kind::of(bytes[12])?,
        len: u32_at(bytes, 4),
        durable: u32_at(bytes, 8),
        group: GroupId(u64_at(bytes, 16)),
        term: u64_at(bytes, 24),
        node: u64_at(bytes, 32),
        index: u64_at(bytes, 40),
    };
    (header.len as usize <= PAYLOAD_BYTES_MAX).then_some(header)
}

/// Returns true if the record's checksum matches its header and payload.
pub(super) fn is_intact(record: &[u8], salt: u64) -> bool {
    let Some((crc, rest)) = record.split_first_chunk::<4>() else { return false };
    checksum(salt, rest, &[]) == u32::from_le_bytes(*crc)
}

/// Returns the record kind and the bytes to write for an entry's payload. A membership is serialized into
/// `scratch`.
pub(super) fn payload_of<'a>(
    payload: &'a EntryPayload,
    scratch: &'a mut Vec<u8>,
) -> io::Result<(Kind, &'a [u8])> {
    Ok(match payload {
        EntryPayload::Blank => (Kind::Blank, &[]),
        EntryPayload::Normal(payload) => (Kind::Normal, &payload.0),
        EntryPayload::Membership(membership) => {
            scratch.clear();
            serde_json::to_writer(&mut *scratch, membership)?;
            (Kind::Membership, scratch)
        }
    })
}

/// Decodes an entry's payload from a record, reversing [`payload_of`]. Returns `None` if the record is not an
/// entry.
pub(super) fn entry_payload(kind: Kind, payload: Bytes) -> io::Result<Option<EntryPayload>> {
    Ok(Some(match kind {
        Kind::Blank => EntryPayload::Blank,
        Kind::Normal => EntryPayload::Normal(Payload(payload)),
        Kind::Membership => EntryPayload::Membership(serde_json::from_slice(&payload)?),
        _ => return Ok(None),
    }))
}
