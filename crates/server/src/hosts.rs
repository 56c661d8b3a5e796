//! Parses the hosts in `join`, and finds out which of them is this machine.

use std::{
    net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    time::Duration,
};

use daemon::reminder::Reminder;
use tokio::{net::lookup_host, time::sleep};

/// The default port of meta nodes, used for a host that is given without a port.
const META_PORT: u16 = 7300;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// One host of the `join` option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Host {
    /// The host's DNS name or IP address.
    pub name: String,
    pub meta_port: u16,
}

impl Host {
    /// Parses a host such as `name`, `10.0.0.1` or `fd00::1`, optionally with its meta port.
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Some(Self::of(&address.to_string()));
        }
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Some(Self { name: address.ip().to_string(), meta_port: address.port() });
        }
        let (name, meta_port) = match text.split_once(':') {
            Some((name, port)) => (name, port.parse().ok()?),
            None => (text, META_PORT),
        };
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        let fits = !name.is_empty() && name.chars().all(is_name);
        fits.then(|| Self { name: name.to_owned(), meta_port })
    }

    /// Returns the loopback host, used when `join` is empty.
    pub fn local() -> Self {
        Self::of("127.0.0.1")
    }

    pub fn of(name: &str) -> Self {
        Self { name: name.to_owned(), meta_port: META_PORT }
    }

    /// Returns true if no other machine can reach this host under its name.
    pub fn is_loopback(&self) -> bool {
        self.name == "localhost" || self.name.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }

    pub fn meta_address(&self) -> String {
        self.address(self.meta_port)
    }

    /// Formats this host and `port` as host:port, with brackets around an IPv6 address.
    pub fn address(&self, port: u16) -> String {
        match self.name.contains(':') {
            true => format!("[{}]:{port}", self.name),
            false => format!("{}:{port}", self.name),
        }
    }
}

/// Identifies this machine: by `advertise` if set, else as the one of `hosts` with a local address, else by
/// its source address towards them. Waits while names do not resolve.
pub(crate) async fn own(hosts: &[Host], advertise: &str) -> Host {
    if let Some(own) = Host::parse(advertise) {
        // Several servers on one machine have the same name, and differ in their ports.
        let named = hosts.iter().find(|host| host.name == own.name).filter(|_| !hosts.contains(&own));
        return named.cloned().unwrap_or(own);
    }
    if hosts.is_empty() {
        return Host::local();
    }
    let mut reminder = Reminder::default();
    loop {
        let mut unknown = Vec::new();
        let mut calls_from = None;
        for host in hosts {
            let addresses = lookup_host(host.meta_address()).await.map(Vec::from_iter).unwrap_or_default();
            if addresses.iter().any(|address| is_own(address.ip())) {
                return host.clone();
            }
            calls_from =
                calls_from.or_else(|| addresses.first().and_then(|&address| source_towards(address)));
            if addresses.is_empty() {
                unknown.push(host.name.as_str());
            }
        }
        if let (Some(address), true) = (calls_from, unknown.is_empty()) {
            return Host::of(&address.to_string());
        }
        if reminder.is_due() {
            let unknown = unknown.join(", ");
            tracing::warn!("cannot resolve {unknown}: check `join`, or name this host with `advertise`");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns a name that [`own`] would wait for, because it does not resolve and no other host is this machine.
pub(crate) fn awaited(hosts: &[Host]) -> Option<&str> {
    let mut unknown = None;
    for host in hosts {
        let addresses = host.meta_address().to_socket_addrs().map(Vec::from_iter).unwrap_or_default();
        if addresses.iter().any(|address| is_own(address.ip())) {
            return None;
        }
        unknown = unknown.or(addresses.is_empty().then_some(host.name.as_str()));
    }
    unknown
}

/// Returns true if an interface of this machine has `address`. Binding to it proves nothing, because
/// `ip_nonlocal_bind` allows every address.
fn is_own(address: IpAddr) -> bool {
    let address = address.to_canonical();
    match if_addrs::get_if_addrs() {
        _ if address.is_loopback() => true,
        Ok(interfaces) => interfaces.iter().any(|interface| interface.ip() == address),
        // A sandbox may forbid the list. The route to an address of this machine begins at that address, or at
        // the first one of its interface; in IPv4, no route begins at a foreign address.
        Err(_) if address.is_ipv6() => source_towards((address, META_PORT).into()) == Some(address),
        Err(_) => {
            let routed =
                UdpSocket::bind((address, 0)).and_then(|socket| socket.connect((address, META_PORT)));
            !address.is_unspecified() && routed.is_ok()
        }
    }
}

/// Returns the local address that this machine would use to reach `target`. No packet is sent.
fn source_towards(target: SocketAddr) -> Option<IpAddr> {
    let any = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, meta_port: u16) -> Host {
        Host { name: name.to_owned(), meta_port }
    }

    #[test]
    fn hosts_are_names_or_addresses_with_or_without_a_port() {
        for (text, name, port, address) in [
            ("node-1.example", "node-1.example", 7300, "node-1.example:7300"),
            ("node-1:1", "node-1", 1, "node-1:1"),
            ("10.0.0.1", "10.0.0.1", 7300, "10.0.0.1:7300"),
            ("fd00::1", "fd00::1", 7300, "[fd00::1]:7300"),
            ("[fd00::1]:2", "fd00::1", 2, "[fd00::1]:2"),
        ] {
            let parsed = Host::parse(text).unwrap();
            assert_eq!((&parsed, parsed.meta_address().as_str()), (&host(name, port), address));
        }
    }

    #[tokio::test]
    async fn this_host_is_the_one_whose_address_it_has() {
        // These addresses are reserved for documentation, so no machine has them.
        let elsewhere = [host("198.51.100.1", 7300), host("198.51.100.2", 7300)];
        let hosts = [&elsewhere[..], &[host("127.0.0.1", 9)]].concat();
        assert_eq!(own(&hosts, "").await, host("127.0.0.1", 9));
        assert_eq!(own(&hosts, "198.51.100.2").await, elsewhere[1]);
        assert_eq!(own(&elsewhere, "node-4").await, host("node-4", 7300));
        assert_eq!(own(&hosts, "127.0.0.1").await, host("127.0.0.1", 9));
        assert_eq!(own(&[host("a", 1), host("a", 2)], "a:2").await, host("a", 2));
        assert_eq!(own(&[], "").await, host("127.0.0.1", 7300));
    }
}
