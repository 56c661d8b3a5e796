//! The size limits up to which collections use their compact encoding.

/// The size limits of Redis's compact encoding, within which a collection is always stored inside its head record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListpackLimits {
    /// The maximum number of elements in the compact encoding.
    pub entries: u64,
    /// The maximum length, in bytes, of a name or value in the compact encoding.
    pub value_bytes: usize,
}

impl ListpackLimits {
    /// Returns true if a name or value of `bytes` bytes is too long for the compact encoding.
    pub fn is_long(&self, bytes: usize) -> bool {
        bytes > self.value_bytes
    }
}
