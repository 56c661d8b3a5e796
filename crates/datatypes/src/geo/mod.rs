//! Encodes coordinates as sorted set scores (52-bit geohashes). Results are bit-identical to Redis's.
//!
//! [`cell`] maps between coordinates and grid cells, whose numbers are the scores. [`distance`] computes
//! distances, and [`area`] has the shapes. [`cover`] finds the cells that cover a shape; the caller reads their
//! members from the sorted set.

pub mod area;
pub mod cell;
pub mod cover;
pub mod distance;
#[cfg(test)]
mod tests;

pub use area::{Shape, middle_of};
pub use cell::{Cell, Point, geohash, score_of};
pub use cover::cells_around;
pub use distance::distance_m;
