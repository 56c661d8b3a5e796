//! The handlers of the commands on keys of any type and on entire databases.

mod basic;
mod dump;
mod expire;
mod memory;
mod object;
mod random;
mod rename;
pub mod scan;
mod slot;
mod swap;
mod whole;

pub use basic::*;
pub use dump::*;
pub use expire::*;
pub use memory::*;
pub use object::*;
pub use random::*;
pub use rename::*;
pub use slot::*;
pub use swap::*;
pub use whole::*;
