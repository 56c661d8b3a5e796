//! The basic tests of real clusters. They need nothing but the programs of this package, which cargo builds for them.
//!
//! The tests that need other servers, languages or root, or that take long, are in `tests/tests`.

mod commands;
mod durability;
mod formats;
mod groups;
mod programs;
mod protocol;
mod transactions;
