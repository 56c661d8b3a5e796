//! Writes an RDB file in pieces: each group encodes its own keys ([`Exporter`]), and the proxy puts the
//! [`Frame`] around them.
//!
//! Collections are written in their plain encodings, element by element, so that no collection has to fit into
//! memory. Every server reads these encodings, and converts them to its compact ones while it loads.

pub(crate) mod exporter;
mod frame;
#[cfg(test)]
mod tests;
pub(crate) mod values;

use bytes::Bytes;
pub use exporter::{CHUNK_BYTES, Exporter, Piece};
pub use frame::Frame;

/// The RDB version of an exported file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Version {
    /// Redis 7.0, which every later Redis and every Valkey reads.
    Redis70 = 10,
    /// Redis 7.2, which adds the time at which a stream's consumer was last active.
    Redis72 = 11,
    /// Redis 7.4, which adds hash fields that expire. Valkey refuses this version.
    Redis74 = 12,
    /// Valkey 9, which has its own encoding of hash fields that expire. Redis refuses this version.
    Valkey9 = 80,
}

impl Version {
    /// Returns the version with this number, or `None` if it cannot be written.
    pub fn of(number: u32) -> Option<Self> {
        let all = [Self::Redis70, Self::Redis72, Self::Redis74, Self::Valkey9];
        all.into_iter().find(|&version| version as u32 == number)
    }

    /// Returns true if the version can store the expiry times of hash fields.
    pub fn has_field_expiry(self) -> bool {
        matches!(self, Self::Redis74 | Self::Valkey9)
    }
}

/// The facts about one group on which the start of a file depends.
#[derive(Debug, Default)]
pub struct Survey {
    pub libraries_version: u64,
    /// The source code of the function libraries.
    pub libraries: Vec<Bytes>,
    pub has_field_expiry: bool,
}

impl Survey {
    /// Returns true if a file of the `wanted` version needs to know whether any hash field expires.
    pub fn searches(wanted: Option<Version>) -> bool {
        !wanted.is_some_and(Version::has_field_expiry)
    }

    /// Returns the version and the libraries of the file of all groups. Without a `wanted` version, chooses the
    /// oldest that can store the data. Fails with the wanted version if that cannot.
    pub fn join(groups: Vec<Self>, wanted: Option<Version>) -> Result<(Version, Vec<Bytes>), Version> {
        let version = match (wanted, groups.iter().any(|group| group.has_field_expiry)) {
            (Some(version), true) => return Err(version),
            (Some(version), false) => version,
            (None, true) => Version::Redis74,
            (None, false) => Version::Redis70,
        };
        // A change of the libraries reaches the groups one by one, and the first may have used it already.
        let newest = groups.into_iter().max_by_key(|group| group.libraries_version);
        Ok((version, newest.unwrap_or_default().libraries))
    }
}
