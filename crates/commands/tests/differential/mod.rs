//! Differential tests that send random commands to the handlers and to a real redis-server and compare the
//! replies, with one module for each command family.

mod all;
mod bits;
mod geo;
mod hashes;
mod json;
mod lists;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
