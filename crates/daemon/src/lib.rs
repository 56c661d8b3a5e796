//! Infrastructure that every Miraft process needs: clock and network traits, configuration, files, logging,
//! health, metrics, TLS, the client of meta, and startup and shutdown. It knows nothing of Redis, Raft or the
//! topology.

// `options!` expands to paths that begin with `daemon::`, which must resolve inside this crate too.
extern crate self as daemon;

pub mod arguments;
pub mod attempts;
pub mod backoff;
pub mod build;
mod cgroups;
pub mod checked_file;
pub mod config;
mod configurations;
pub mod console;
pub mod cores;
pub mod diagnostics;
pub mod env;
pub mod files;
pub mod grpc;
pub mod health;
mod host;
pub mod http;
pub mod local;
pub mod logging;
pub mod logins;
pub mod memory;
pub mod meta_client;
mod movable;
pub mod periodic;
pub mod process;
pub mod reminder;
pub mod secret_file;
pub mod security;
pub mod service;
pub mod streak;
pub mod tls;
pub mod unix_socket;
pub mod usage;

pub use host::UNSENT_BYTES_MAX;
