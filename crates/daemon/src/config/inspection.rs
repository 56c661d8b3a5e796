//! Looks at the files, directories and addresses that valid options name, and changes nothing.
//!
//! A start only looks for mistakes that last, and ends with the status that keeps systemd from trying again.
//! `--check-config` also reports obstacles that may pass, such as a disk that is not mounted yet. A port that is in
//! use is no obstacle, because the check often runs beside the server.

use std::{
    fmt::Display,
    io::ErrorKind,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    path::Path,
};

use super::{Action, Options};
use crate::{
    files,
    tls::{Credentials, LoadError},
};

/// The obstacles to a start that have been found so far.
#[derive(Debug)]
pub struct Inspection {
    is_check: bool,
    problems: Vec<(&'static str, String)>,
}

/// Returns a (key, advice) pair for each obstacle that matters for `action`. A dump has none.
pub fn inspect(options: &impl Options, action: Action) -> Vec<(&'static str, String)> {
    let mut inspection = Inspection { is_check: action == Action::Check, problems: Vec::new() };
    if action != Action::Dump {
        options.inspect(&mut inspection);
    }
    inspection.problems
}

impl Inspection {
    /// Returns true if obstacles that may pass are to be reported too.
    pub fn is_check(&self) -> bool {
        self.is_check
    }

    /// Records an obstacle of the option `key`, unless another option had the same one.
    pub fn report(&mut self, key: &'static str, advice: impl Display) {
        let advice = format!("{advice:#}");
        if self.problems.iter().all(|(_, known)| *known != advice) {
            self.problems.push((key, advice));
        }
    }

    /// Records the failure to load the certificate that the option `key` asks for.
    pub fn certificate(&mut self, key: &'static str, loaded: Result<Credentials, LoadError>) {
        if let Some(error) = loaded.err().filter(|error| self.is_check || !error.may_pass()) {
            self.report(key, error);
        }
    }

    /// Inspects a directory that the process creates if it is missing, and writes to.
    pub fn directory(&mut self, key: &'static str, dir: &Path) {
        if let Some(file) = dir.ancestors().find(|path| path.exists()).filter(|path| !path.is_dir()) {
            self.report(key, format!("{} is a file: name a directory", file.display()));
        } else if self.is_check
            && let Err(error) = files::check_writable(dir)
        {
            let dir = dir.display();
            self.report(key, format!("cannot use {dir} ({error}): let this user read and write there"));
        }
    }

    /// Inspects the addresses that a process listens on, by key. An address of `None` is a disabled listener.
    pub fn listeners(&mut self, listeners: &[(&'static str, Option<&str>)]) {
        let enabled: Vec<_> = listeners.iter().filter_map(|&(key, address)| Some((key, address?))).collect();
        for (at, &(key, address)) in enabled.iter().enumerate() {
            if let Some((other, _)) = enabled[..at].iter().find(|(_, other)| overlap(address, other)) {
                self.report(key, format!("`{address}` is also the port of `{other}`: choose another port"));
            } else if self.is_check
                // A UDP socket meets the same refusals as a listener, and is in no listener's way.
                && let Err(error) = UdpSocket::bind(address)
                && error.kind() != ErrorKind::AddrInUse
            {
                let next = "write an address of this machine, and a port that this user may open";
                self.report(key, format!("cannot listen on `{address}` ({error}): {next}"));
            }
        }
    }

    /// Inspects a node's `advertise`, which must lead to `listen`. Only an address of this machine can be judged,
    /// and even that may be forwarded, so a mismatch does not stop a start.
    pub fn advertised(&mut self, listen: &str, advertise: &str) {
        if advertise.is_empty() {
            let refusal = listen.parse().ok().and_then(|bound| crate::host::advertised("", bound).err());
            return refusal.into_iter().for_each(|refusal| self.report("listen", refusal));
        }
        if !self.is_check || listen.ends_with(":0") {
            return;
        }
        let resolved = |address: &str| address.to_socket_addrs().map(Vec::from_iter).unwrap_or_default();
        let bound = resolved(listen);
        let mut dialled = resolved(advertise);
        dialled.retain(|address| UdpSocket::bind((address.ip(), 0)).is_ok());
        let is_heard = |dialled: &SocketAddr| bound.iter().any(|bound| covers(*bound, *dialled));
        if !dialled.is_empty() && !dialled.iter().any(is_heard) {
            let next = "listen there, or change that address (`advertise`, or `join` of `miraft server`)";
            self.report(
                "listen",
                format!("is `{listen}`, but others look for this node at `{advertise}`: {next}"),
            );
        }
    }
}

/// Returns true if two listeners cannot both be opened.
pub fn overlap(one: &str, other: &str) -> bool {
    let has_port = !one.ends_with(":0");
    match (one.parse(), other.parse()) {
        (Ok(one), Ok(other)) => has_port && (covers(one, other) || covers(other, one)),
        _ => has_port && one == other,
    }
}

/// Returns true if a listener on `bound` gets the connections to `dialled`.
fn covers(bound: SocketAddr, dialled: SocketAddr) -> bool {
    let has_address = match bound.ip() {
        IpAddr::V4(any) if any.is_unspecified() => dialled.is_ipv4(),
        address => address.is_unspecified() || address == dialled.ip(),
    };
    has_address && bound.port() == dialled.port()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_overlap_by_port_and_address() {
        for (one, other, expected) in [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "0.0.0.0:1", true),
            ("[::]:1", "127.0.0.1:1", true),
            ("node:1", "node:1", true),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("0.0.0.0:1", "[::1]:1", false),
            ("0.0.0.0:1", "0.0.0.0:2", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
        ] {
            assert_eq!(overlap(one, other), expected, "{one} {other}");
        }
    }
}
