//! Lists the RDB versions in which a file can be exported.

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
    /// Redis 8.8, which adds arrays, and to streams their producers and released entries.
    Redis88 = 14,
    /// Valkey 9, which has its own encoding of hash fields that expire. Redis refuses this version.
    Valkey9 = 80,
}

impl Version {
    /// Returns the version with this number, or `None` if it cannot be written.
    pub fn of(number: u32) -> Option<Self> {
        let all = [Self::Redis70, Self::Redis72, Self::Redis74, Self::Redis88, Self::Valkey9];
        all.into_iter().find(|&version| version as u32 == number)
    }

    /// Returns true if the version can store the expiry times of hash fields.
    pub fn has_field_expiry(self) -> bool {
        matches!(self, Self::Redis74 | Self::Redis88 | Self::Valkey9)
    }
}
