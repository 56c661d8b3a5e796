//! Writes an RDB file in pieces: each group encodes its own keys ([`Exporter`]), and the proxy puts the
//! [`Frame`] around them.
//!
//! Collections are written in their plain encodings, element by element, so that no collection has to fit into
//! memory. Every server reads these encodings, and converts them to its compact ones while it loads.

mod digest;
mod exporter;
mod frame;
#[cfg(test)]
mod tests;

use bytes::Bytes;
pub use digest::Digest;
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
    /// The version of the definitions of search indexes, and their record unless there is no index.
    pub indexes_version: u64,
    pub indexes: Bytes,
    pub needs: Needs,
}

/// The data of a group that not every RDB version can store.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Needs {
    pub field_expiry: bool,
    pub arrays: bool,
    /// True if a stream has idempotent producers or released entries. Versions before 14 store it without them.
    pub recent_streams: bool,
    pub vector_sets: bool,
}

/// The file that is asked for.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    /// The RDB version; `None` selects the oldest one that can store the data.
    pub version: Option<Version>,
    /// True if the file is known to be for Redis or Valkey, which cannot read Miraft's vector sets.
    pub is_for_redis: bool,
}

/// The parts of a file that belong to no single group.
#[derive(Debug)]
pub struct Common {
    pub version: Version,
    pub libraries: Vec<Bytes>,
    pub indexes: Bytes,
}

/// The reason why a file of the wanted RDB version, whose number it holds, cannot store the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    #[error("some hash fields expire, which RDB version {0} cannot store")]
    FieldExpiry(u8),
    #[error("some keys are arrays, which RDB version {0} cannot store")]
    Arrays(u8),
    #[error("some keys are vector sets, which only Miraft can read from a file")]
    VectorSets,
}

impl Unfit {
    /// Returns the versions that can store the data, if any can, as words for a message.
    fn versions(self) -> Option<&'static str> {
        match self {
            Self::FieldExpiry(_) => Some("12 for Redis 7.4 and later, or 80 for Valkey 9"),
            Self::Arrays(_) => Some("14 for Redis 8.8 and later"),
            Self::VectorSets => None,
        }
    }

    /// Returns the next step, for a caller whose version is chosen by these words.
    pub fn advice(self, choose: &str) -> String {
        match self.versions() {
            Some(versions) => format!("{choose} {versions}"),
            None => "delete them first, or export without naming a version for `miraft import`".to_owned(),
        }
    }
}

impl Survey {
    /// Returns true if the `wanted` file depends on the [`Needs`] of the data.
    pub fn searches(wanted: Wanted) -> bool {
        wanted.is_for_redis || wanted.version != Some(Version::Redis88)
    }

    /// Returns the common parts of the file of all groups.
    pub fn join(groups: Vec<Self>, wanted: Wanted) -> Result<Common, Unfit> {
        let any = |has: fn(&Needs) -> bool| groups.iter().any(|group| has(&group.needs));
        let field_expiry = any(|needs| needs.field_expiry);
        let arrays = any(|needs| needs.arrays);
        let version = match wanted.version {
            _ if wanted.is_for_redis && any(|needs| needs.vector_sets) => return Err(Unfit::VectorSets),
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
        let indexes =
            groups.iter().max_by_key(|group| group.indexes_version).map(|group| group.indexes.clone());
        // A change of the libraries reaches the groups one by one, and the first may have used it already.
        let newest = groups.into_iter().max_by_key(|group| group.libraries_version);
        Ok(Common {
            version,
            libraries: newest.unwrap_or_default().libraries,
            indexes: indexes.unwrap_or_default(),
        })
    }
}
