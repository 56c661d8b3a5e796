//! Finds the plain listener of a server, of which a command knows only another port or the machine.

use std::{net::SocketAddr, time::Duration};

use client::{Limits, Reply};
use daemon::process;

use crate::login::Login;

/// The second port of a server, which is one of its two listeners. At the first, the Redis that is replaced may still run.
pub(super) const SECOND_PORT: &str = "127.0.0.1:6380";
const LIMITS: Limits = Limits { line_bytes: 4096, bulk_bytes: 64 << 10, timeout: Duration::from_secs(4) };

/// Returns the plain listener that the server at `address` names, if it answers.
pub(super) fn plain_listener(address: &str, login: &Login) -> Option<String> {
    let bound: SocketAddr =
        field(address, login, &["INFO", "server"], "miraft_plain_listener:")?.parse().ok()?;
    let host = address.rsplit_once(':')?.0;
    Some(if bound.ip().is_unspecified() { format!("{host}:{}", bound.port()) } else { bound.to_string() })
}

/// Returns true if `address` is the cluster listener of one among several masters, and so lacks keys.
pub(super) fn has_a_part(address: &str, login: &Login) -> bool {
    let is_node =
        field(address, login, &["INFO", "cluster"], "cluster_enabled:").is_some_and(|is_on| is_on == "1");
    is_node
        && field(address, login, &["CLUSTER", "INFO"], "cluster_size:").is_some_and(|masters| masters != "1")
}

/// Returns the rest of the line that begins with `name` in the reply to a command.
fn field(address: &str, login: &Login, command: &[&str], name: &str) -> Option<String> {
    let ask = async {
        let mut connection = login.open(address, None, None, LIMITS).await.ok()?;
        let Reply::Bulk(text) = connection.call(command).await.ok()? else { return None };
        String::from_utf8_lossy(&text).lines().find_map(|line| line.strip_prefix(name).map(str::to_owned))
    };
    process::block_on(ask).ok().flatten()
}
