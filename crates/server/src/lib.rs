//! `miraft server`: a meta node, a storage node and a proxy in one process. Several such hosts form a cluster.
//!
//! [`Config::load`] reads a command line, and the result starts as any other [`Service`](daemon::service::Service).
//! This crate logs, but prints nothing and never ends the process.

mod config;
mod disks;
mod false_start;
mod hints;
mod hosts;
mod membership;
mod options;
mod own_secret;
mod port_defaults;
mod ready;
mod redis;
mod redis_data;
mod retirement;
mod roles;
mod running;

pub use config::{Config, command};
pub use options::{Options, Role};
pub use ready::{ClientPort, Ready};
pub use retirement::Retired;
pub use running::Switches;
