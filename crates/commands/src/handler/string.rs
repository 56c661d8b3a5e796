//! The handlers of the string commands.

mod get;
mod lcs;
mod multi;
mod number;
mod options;
mod range;
mod set;

pub use get::*;
pub use lcs::*;
pub use multi::*;
pub use number::*;
pub use range::*;
pub use set::*;
