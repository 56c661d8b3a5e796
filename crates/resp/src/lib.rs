//! Decodes requests and encodes replies in RESP2 and RESP3, without doing any I/O.
//!
//! - [`Decoder`] decodes a client's requests in place in the connection's read buffer.
//! - [`encode`] encodes replies.
//! - [`items`] splits an encoded array into its encoded items.
//! - [`parse`] decodes replies with `redis-protocol`, for tests and for the proxy where it inspects them.
//!
//! Invariants: no allocation is sized by a count or length from the input, and no input causes a panic.

pub mod bulks;
pub mod encode;
mod grisu;
pub mod inline;
pub mod items;
pub mod number;
pub mod parse;
pub mod reply;
pub mod request;

pub use bulks::{Aggregate, Bulks};
pub use encode::encode;
pub use items::items;
pub use parse::{ParseError, parse};
pub use reply::{Protocol, Reply, Spooled};
pub use request::{Args, Decoded, Decoder, ProtocolError};
