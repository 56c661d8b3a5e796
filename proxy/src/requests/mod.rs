//! Sends commands to groups through the backend and combines their replies, without knowing any connection.

pub mod args;
pub mod gather;
pub mod instant;
pub mod internal;
pub mod scan;
pub mod scope;
pub mod script_cache;
pub mod script_flags;
pub mod search;
pub mod written_slots;
