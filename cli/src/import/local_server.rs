//! Finds the plain listener of the `miraft server` on this machine.

use std::{net::SocketAddr, time::Duration};

use client::{Limits, Reply};
use daemon::process;

use crate::login::Login;

/// The second port of a server, which is one of its two listeners. At the first, the Redis that is replaced may still run.
const SECOND_PORT: &str = "127.0.0.1:6380";
const LIMITS: Limits = Limits { line_bytes: 4096, bulk_bytes: 64 << 10, timeout: Duration::from_secs(4) };

/// Returns the plain listener that the server names at its second port. If it names none, that port is returned, so that
/// the command itself reports what is wrong there.
pub(super) fn plain_listener(login: &Login) -> String {
    let ask = async || {
        let mut connection = login.open(SECOND_PORT, None, None, LIMITS).await.ok()?;
        let Reply::Bulk(info) = connection.call(&["INFO", "server"]).await.ok()? else { return None };
        named_in(&String::from_utf8_lossy(&info))
    };
    // The caller may be inside a runtime, which cannot wait for another on its own thread.
    let named = std::thread::scope(|scope| scope.spawn(|| process::block_on(ask()).ok().flatten()).join());
    named.ok().flatten().unwrap_or_else(|| SECOND_PORT.to_owned())
}

fn named_in(info: &str) -> Option<String> {
    let bound: SocketAddr =
        info.lines().find_map(|line| line.strip_prefix("miraft_plain_listener:"))?.parse().ok()?;
    Some(if bound.ip().is_unspecified() { format!("127.0.0.1:{}", bound.port()) } else { bound.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_on_all_addresses_is_reached_by_loopback() {
        let named = |address| named_in(&format!("tcp_port:6380\r\nmiraft_plain_listener:{address}\r\n"));
        assert_eq!(named("0.0.0.0:6379").as_deref(), Some("127.0.0.1:6379"));
        assert_eq!(named("10.0.0.1:7000").as_deref(), Some("10.0.0.1:7000"));
        assert_eq!(named(""), None);
    }
}
