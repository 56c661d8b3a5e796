//! Shared test support: command scenarios, an in-memory server with a scripting engine, and a real
//! redis-server.
#![allow(dead_code, reason = "each test binary uses its part")]

pub mod memory;
#[path = "../../../commands/tests/support/script.rs"]
pub mod script;
#[path = "../../../commands/tests/support/server.rs"]
pub mod server;
#[path = "../../../commands/tests/support/text.rs"]
pub mod text;
