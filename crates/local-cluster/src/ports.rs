//! Picks and reserves TCP ports for a local cluster.
//!
//! Free ports are chosen below the kernel's ephemeral range, so that a member's port is still free after a
//! restart. Each is reserved by an abstract Unix socket named after it, so that concurrent clusters do not
//! pick the same one. The reservation ends with the process.

use std::{
    io,
    net::{TcpListener, ToSocketAddrs},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixListener},
    },
    sync::Arc,
};

use anyhow::Context as _;
use daemon::env::{Entropy, Env};

const FIRST: u16 = 10_000;
/// A Redis Cluster node's bus port is 10,000 above its client port, and so lies outside of this range.
const LAST: u16 = 20_000;
const ATTEMPTS: usize = 1_000;

/// The ports that are reserved until this is dropped.
pub struct Ports {
    entropy: Arc<dyn Entropy>,
    /// The abstract sockets that reserve the claimed ports.
    held: Vec<UnixListener>,
}

impl Default for Ports {
    fn default() -> Self {
        Self { entropy: Env::real().entropy, held: Vec::new() }
    }
}

impl Ports {
    /// Picks a random unused port and reserves it.
    pub fn free(&mut self, host: &str) -> anyhow::Result<u16> {
        for _ in 0..ATTEMPTS {
            let port = FIRST + (self.entropy.next_u64() % u64::from(LAST - FIRST)) as u16;
            if self.claim(host, port).is_ok() {
                return Ok(port);
            }
        }
        anyhow::bail!("{ATTEMPTS} ports between {FIRST} and {LAST} are all taken")
    }

    /// Checks that the port is unused, and reserves it against other local clusters.
    pub fn claim(&mut self, host: &str, port: u16) -> anyhow::Result<()> {
        let lock = lock(port).context("another local cluster has it")?;
        can_bind(host, port).context("it cannot be bound")?;
        self.held.push(lock);
        Ok(())
    }
}

fn lock(port: u16) -> io::Result<UnixListener> {
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("miraft-port-{port}"))?)
}

fn can_bind(host: &str, port: u16) -> io::Result<()> {
    let addresses: Vec<_> = (host, port).to_socket_addrs()?.collect();
    TcpListener::bind(addresses.as_slice()).map(drop)
}
