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
