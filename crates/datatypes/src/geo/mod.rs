//! Encodes coordinates as sorted set scores (52-bit geohashes). Results are bit-identical to those of Redis's
//! `geohash.c` and `geohash_helper.c`.
//!
//! [`cell`] maps between coordinates and grid cells, whose numbers are the scores. [`distance`] computes
//! distances. [`area`] finds the cells that cover a shape; the caller reads their members from the
//! sorted set.

pub mod area;
pub mod cell;
pub mod distance;
#[cfg(test)]
mod tests;

pub use area::{Shape, cells_around, middle_of};
pub use cell::{Cell, Point, geohash, score_of};
pub use distance::distance_m;
