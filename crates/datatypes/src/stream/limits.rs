//! The size limits of a stream leaf.

/// The size limits of a stream leaf, which corresponds to a node of Redis's radix tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamLimits {
    /// The Redis setting `stream-node-max-entries`. 0 means no limit.
    pub node_entries: u64,
    /// The Redis setting `stream-node-max-bytes`. 0 means no limit.
    pub node_bytes: u64,
}

impl StreamLimits {
    /// The default leaf limits of Redis.
    pub const DEFAULT: Self = Self { node_entries: 100, node_bytes: 4096 };
}
