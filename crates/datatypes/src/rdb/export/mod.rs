//! Writes an RDB file in pieces: each group encodes its own keys ([`Exporter`]), and the proxy puts the
//! [`Frame`] around them.
//!
//! Collections are written in their plain encodings, element by element, so that no collection has to fit into
//! memory. Every server reads these encodings, and converts them to its compact ones while it loads.

mod exporter;
mod frame;
#[cfg(test)]
mod tests;

use bytes::Bytes;
pub use exporter::Exporter;
pub use frame::Frame;

pub use crate::rdb_codec::Version;
pub use crate::types::export::{CHUNK_BYTES, Piece};

/// The facts about one group on which the start of a file depends.
#[derive(Debug, Default)]
pub struct Survey {
    pub libraries_version: u64,
    /// The source code of the function libraries.
    pub libraries: Vec<Bytes>,
    pub needs: Needs,
}

/// The data of a group that not every RDB version can store.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Needs {
    pub field_expiry: bool,
    pub arrays: bool,
    /// True if a stream has idempotent producers or released entries. Versions before 14 store it without them.
    pub recent_streams: bool,
}

/// The reason why a file of the wanted RDB version, whose number it holds, cannot store the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    #[error("some hash fields expire, which RDB version {0} cannot store")]
    FieldExpiry(u8),
    #[error("some keys are arrays, which RDB version {0} cannot store")]
    Arrays(u8),
}

impl Unfit {
    /// Returns the versions that can store the data, as words for a message.
    pub fn versions(self) -> &'static str {
        match self {
            Self::FieldExpiry(_) => "12 for Redis 7.4 and later, or 80 for Valkey 9",
            Self::Arrays(_) => "14 for Redis 8.8 and later",
        }
    }
}

impl Survey {
    /// Returns true if a file of the `wanted` version depends on the [`Needs`] of the data.
    pub fn searches(wanted: Option<Version>) -> bool {
        wanted != Some(Version::Redis88)
    }

    /// Returns the version and the libraries of the file of all groups. Without a `wanted` version, chooses the
    /// oldest that can store the data.
    pub fn join(groups: Vec<Self>, wanted: Option<Version>) -> Result<(Version, Vec<Bytes>), Unfit> {
        let any = |has: fn(&Needs) -> bool| groups.iter().any(|group| has(&group.needs));
        let (field_expiry, arrays) = (any(|needs| needs.field_expiry), any(|needs| needs.arrays));
        let version = match wanted {
            Some(version) if arrays && version != Version::Redis88 => {
                return Err(Unfit::Arrays(version as u8));
            }
            Some(version) if field_expiry && !version.has_field_expiry() => {
                return Err(Unfit::FieldExpiry(version as u8));
            }
            Some(version) => version,
            None if arrays || any(|needs| needs.recent_streams) => Version::Redis88,
            None if field_expiry => Version::Redis74,
            None => Version::Redis70,
        };
        // A change of the libraries reaches the groups one by one, and the first may have used it already.
        let newest = groups.into_iter().max_by_key(|group| group.libraries_version);
        Ok((version, newest.unwrap_or_default().libraries))
    }
}
