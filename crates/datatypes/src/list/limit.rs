//! The size limit up to which a list uses the small encoding.

/// The limit of a small list, as configured by Redis's `list-max-listpack-size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListLimit {
    /// Limits the size of the listpack in bytes.
    Bytes(u64),
    /// Limits the number of elements. The listpack must also fit in [`SAFE_BYTES`].
    Elements(u64),
}

/// The maximum size in bytes of a small list when the limit is given as a number of elements.
const SAFE_BYTES: u64 = 8192;

impl ListLimit {
    /// Converts a value of `list-max-listpack-size`: -1 to -5 select a size in bytes, and other values count
    /// elements.
    pub fn of_option(number: i64) -> Self {
        match number {
            ..=-5 => Self::Bytes(65536),
            -4 => Self::Bytes(32768),
            -3 => Self::Bytes(16384),
            -2 => Self::Bytes(8192),
            -1 => Self::Bytes(4096),
            0.. => Self::Elements(number.clamp(1, 32767).cast_unsigned()),
        }
    }

    /// Returns true if a list with this size and number of elements fits the small encoding.
    pub fn fits(self, bytes: u64, elements: u64) -> bool {
        match self {
            Self::Bytes(limit) => bytes <= limit,
            Self::Elements(limit) => bytes <= SAFE_BYTES && elements <= limit,
        }
    }

    /// Returns true if a listpack of `bytes` exceeds the limit so far that it must be converted at once:
    /// every edit copies the listpack, and its header cannot count more than 65534 elements.
    pub fn is_far_exceeded_by(self, bytes: u64) -> bool {
        let limit = match self {
            Self::Bytes(limit) => limit,
            Self::Elements(_) => SAFE_BYTES,
        };
        bytes > (2 * limit).min(65536)
    }

    /// Returns true if a list fits in half the limit, which is when a large list becomes small again.
    pub fn fits_in_half(self, bytes: u64, elements: u64) -> bool {
        match self {
            Self::Bytes(limit) => bytes <= limit / 2,
            Self::Elements(limit) => bytes <= SAFE_BYTES && elements <= limit / 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_values_match_redis() {
        let fits = |option, bytes, elements| ListLimit::of_option(option).fits(bytes, elements);
        for (option, bytes) in [(-1, 4096), (-2, 8192), (-3, 16384), (-4, 32768), (-5, 65536), (-9, 65536)] {
            assert!(fits(option, bytes, 10_000) && !fits(option, bytes + 1, 1));
        }
        assert!(fits(0, 8, 1) && !fits(0, 8, 2));
        assert!(fits(5, 8192, 5) && !fits(5, 8192, 6) && !fits(5, 8193, 5));
        assert!(ListLimit::of_option(3).fits_in_half(10, 1) && !ListLimit::of_option(3).fits_in_half(10, 2));
        assert!(
            ListLimit::of_option(-2).fits_in_half(4096, 9) && !ListLimit::of_option(-2).fits_in_half(4097, 1)
        );
    }
}
