//! Validates host:port addresses in the configuration, and explains how to fix invalid ones.

use std::net::Ipv6Addr;

use super::leader::is_addr;

/// Validates listening addresses, given as (option key, address) pairs, and returns the errors by key. An
/// address of `None` is a disabled listener.
pub fn listen_problems(options: &[(&'static str, Option<&str>)]) -> Vec<(&'static str, String)> {
    options.iter().filter_map(|&(key, address)| Some((key, problem(address?)?))).collect()
}

/// Validates the address of another process, and returns the error message if it cannot be dialled.
pub fn dial_problem(address: &str) -> Option<String> {
    problem(address).or_else(|| {
        let (_, port) = address.rsplit_once(':')?;
        let cause = match port.parse() {
            Ok(0) => "has port 0; write the port that the other process listens on",
            _ if !is_addr(address) => "cannot be dialled; write host:port, an IPv6 address as [::1]:port",
            _ => return None,
        };
        Some(format!("`{address}` {cause}"))
    })
}

fn problem(address: &str) -> Option<String> {
    let (host, port) = parts(address);
    let number = port.parse::<u16>();
    let cause = if address.contains("://") {
        "is a URL"
    } else if host.is_empty() {
        "has no host"
    } else if port.is_empty() {
        "has no port"
    } else if number.is_err() {
        "has a port that is not a number up to 65535"
    } else if !is_host(host) {
        "has a host that is neither a name nor an IP address"
    } else {
        return None;
    };
    let example = number.map_or_else(|_| String::new(), |port| format!(", such as 127.0.0.1:{port}"));
    Some(format!("`{address}` {cause}; write host:port{example}"))
}

/// Splits an address into host and port. A missing part is empty.
fn parts(address: &str) -> (&str, &str) {
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    match address.rsplit_once(':') {
        Some((host, port)) if is_ipv6(host) || !is_ipv6(address) => (host, port),
        None if address.bytes().all(|byte| byte.is_ascii_digit()) => ("", address),
        _ => (address, ""),
    }
}

fn is_host(text: &str) -> bool {
    let is_bracketed = text.starts_with('[') && text.ends_with(']');
    let is_name = text.chars().all(|c| c.is_alphanumeric() || "-._".contains(c));
    is_bracketed || is_name || text.parse::<Ipv6Addr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_to_listen_on_have_a_host_and_a_port() {
        for right in ["127.0.0.1:0", "localhost:7300", "[::1]:7300", "::1:7300", "meta_1.example:65535"] {
            assert_eq!(problem(right), None);
        }
        let wrong = [
            ("7300", "has no host; write host:port, such as 127.0.0.1:7300"),
            (":7300", "has no host; write host:port, such as 127.0.0.1:7300"),
            ("", "has no host; write host:port"),
            ("localhost", "has no port; write host:port"),
            ("localhost:", "has no port; write host:port"),
            ("::1", "has no port; write host:port"),
            ("localhost:70000", "has a port that is not a number up to 65535; write host:port"),
            ("localhost:redis", "has a port that is not a number up to 65535; write host:port"),
            ("redis://10.0.0.1:6379", "is a URL; write host:port, such as 127.0.0.1:6379"),
            (
                "*:6379",
                "has a host that is neither a name nor an IP address; write host:port, such as 127.0.0.1:6379",
            ),
        ];
        for (address, cause) in wrong {
            assert_eq!(problem(address), Some(format!("`{address}` {cause}")));
        }
    }

    #[test]
    fn other_processes_have_addresses_that_can_be_dialled() {
        for right in ["meta-1:7300", "[::1]:7300", "10.0.0.1:7300"] {
            assert_eq!(dial_problem(right), None);
        }
        for wrong in ["meta-1", "meta-1:0", "::1:7300", "meta 3:7300"] {
            assert!(dial_problem(wrong).is_some(), "{wrong}");
        }
    }
}
