//! The handlers of the string commands.

mod compare;
mod get;
mod increx;
mod lcs;
mod multi;
mod number;
mod options;
mod range;
mod set;

pub use compare::{delex, delifeq, digest};
pub use get::*;
pub use increx::*;
pub use lcs::*;
pub use multi::*;
pub use number::*;
pub use range::*;
pub use set::*;
