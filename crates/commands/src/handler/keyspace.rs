//! The handlers of the commands on keys of any type and on entire databases.

mod basic;
mod database;
mod dump;
mod expire;
mod memory;
mod object;
mod random;
mod rename;
pub mod scan;
mod slot;
mod swap;

pub use basic::*;
pub use database::*;
pub use dump::*;
pub use expire::*;
pub use memory::*;
pub use object::*;
pub use random::*;
pub use rename::*;
pub use slot::*;
pub use swap::*;
