//! Parses and formats numbers exactly as Redis does, and encodes them for sorting.

mod double;
mod integer;
mod long_double;

pub use double::{parse_f64, parse_f64_like_c, print_f64_long};
pub use integer::{parse_i64, parse_u64};
pub use long_double::LongDouble;

/// Encodes a number so that the bytes sort as the numbers do. 0 and -0 have the same encoding.
#[inline]
pub fn sortable(number: f64) -> [u8; 8] {
    let bits = (number + 0.0).to_bits();
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).to_be_bytes()
}
