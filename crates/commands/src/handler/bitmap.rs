//! The handlers of the bitmap commands, which treat strings as arrays of bits.
//!
//! A write that changes no bit does not rewrite the key, so it adds nothing to the log entry.

mod bit;
mod bitfield;
mod bitop;
mod offset;
mod search;

pub use bit::{getbit, setbit};
pub use bitfield::{bitfield, bitfield_ro};
pub use bitop::bitop;
pub use search::{bitcount, bitpos};

use datatypes::Event;

const SETBIT: Event = Event::string("setbit");
