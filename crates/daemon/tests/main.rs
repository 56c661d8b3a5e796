//! The tests of this crate's public interface. They are one program, so that they are linked once.

mod config;
mod http;
