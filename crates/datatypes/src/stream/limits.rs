//! The limits of streams that are settings of Redis.

use super::Retention;

/// The size limits of a leaf, which corresponds to a node of Redis's radix tree, and the retention of new streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamLimits {
    /// The Redis setting `stream-node-max-entries`. 0 means no limit.
    pub node_entries: u64,
    /// The Redis setting `stream-node-max-bytes`. 0 means no limit.
    pub node_bytes: u64,
    /// The Redis settings `stream-idmp-duration` and `stream-idmp-maxsize`.
    pub retention: Retention,
}

impl StreamLimits {
    /// The default limits of Redis.
    pub const DEFAULT: Self = Self { node_entries: 100, node_bytes: 4096, retention: Retention::DEFAULT };
}
