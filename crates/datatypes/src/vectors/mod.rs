//! Finds the nearest of many vectors without reading all of them (ADR 94). Search indexes and vector sets share this code.
//!
//! It stores only short codes of the vectors. The caller keeps the vectors themselves, and measures the candidates exactly.

mod best;
mod code;
mod distance;
mod partitions;
mod rotation;

pub use best::Best;
pub use distance::{Metric, magnitude, product, scaled_to_one, squared_distance};
pub use partitions::{Changes, Editor, Fetch, Partitions, Search};
pub(crate) use rotation::hadamard;

/// Decodes little-endian numbers of single precision.
pub fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|number| f32::from_le_bytes(*number))
}
