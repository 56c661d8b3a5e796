//! Test support: case scripts, an in-memory store to run commands on, and a real Redis to compare with.

pub mod differential;
pub mod families;
pub mod script;
pub mod server;
pub mod shard;
pub mod text;
pub mod writes;
