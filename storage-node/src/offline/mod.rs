//! The work on stored data that the command line does, without a running node.

pub mod contents;
pub mod rebuild;
pub mod recover;
