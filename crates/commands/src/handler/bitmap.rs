//! The handlers of the bitmap commands, which treat strings as arrays of bits.
//!
//! A write that changes no bit does not rewrite the key, so it adds nothing to the log entry.

mod bit;
mod bitfield;
mod bitop;
mod offset;
mod search;

pub use bit::*;
pub use bitfield::*;
pub use bitop::*;
pub use search::*;

use datatypes::Event;

const SETBIT: Event = Event::string("setbit");
