//! The options of `miraft server`.

use std::path::PathBuf;

use daemon::config::Inspection;
use serde::{Deserialize, Serialize};

use crate::hosts::{self, Host};

/// The maximum number of hosts that run a meta node.
const META_HOSTS_MAX: usize = 5;

/// One of the three parts of Miraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Meta,
    Storage,
    Proxy,
}

impl Role {
    pub const ALL: [Role; 3] = [Role::Meta, Role::Storage, Role::Proxy];

    pub fn as_str(self) -> &'static str {
        match self {
            Role::Meta => "meta",
            Role::Storage => "storage",
            Role::Proxy => "proxy",
        }
    }

    /// Returns the file name of the role's separate program.
    pub fn binary(self) -> &'static str {
        match self {
            Role::Meta => "miraft-meta",
            Role::Storage => "miraft-storage",
            Role::Proxy => "miraft-proxy",
        }
    }
}

daemon::server_options! {
    /// The options of `miraft server`. The tables `[meta]`, `[storage]` and `[proxy]` in its file take the
    /// options of the separate programs.
    pub struct Options("miraft server", "server", check = problems, inspect = inspect) {
        /// Names or addresses of the cluster's first hosts, the same list on every host; add `:PORT` if meta
        /// nodes do not use 7300. A host that is not in the list joins their cluster. Meta has three voters as
        /// soon as there are three hosts, or five if the list has five. Empty: a single host, for local clients
        /// only.
        pub join: Vec<String> = Vec::new(),
        /// Act as one standalone Redis at port 6379, and serve cluster clients at 6380. Otherwise it is the other way round.
        pub standalone: bool = false,
        /// Directory for all data of this host.
        pub data_dir: PathBuf = "miraft-server".into(),
        /// Name or address at which other hosts reach this one, as written in `join`; empty: detected
        /// automatically.
        pub advertise: String = String::new(),
        /// Roles to run on this host: any of `meta`, `storage` and `proxy`. Empty: all three, with a meta
        /// node only while the cluster needs it.
        pub roles: Vec<Role> = Vec::new(),
        /// host:port of the HTTP listener for the console, and for the health checks and metrics of all roles;
        /// disabled if not set.
        pub http_listen: Option<String> = None,
        /// Id of this installation, such as the UID of a pod. A retired server that starts under another id moves its data
        /// aside, and joins as a new one. Empty: the variable `MIRAFT_INSTANCE`.
        #[advanced]
        pub instance: String = String::new(),
    }
}

impl Options {
    pub(crate) fn hosts(&self) -> Vec<Host> {
        self.join.iter().filter_map(|text| Host::parse(text)).collect()
    }

    /// Returns the hosts that run a meta node: the first one, three or five. An even number would tolerate no
    /// more failures.
    pub(crate) fn meta_hosts(&self) -> Vec<Host> {
        let mut hosts = self.hosts();
        // Round the number of hosts down to an odd number.
        hosts.truncate(hosts.len().min(META_HOSTS_MAX).saturating_sub(1) | 1);
        hosts
    }
}

/// Reports what would stop the start before any role is loaded.
fn inspect(options: &Options, inspection: &mut Inspection) {
    inspection.directory("data_dir", &options.data_dir);
    inspection.listeners(&[("http_listen", options.http_listen.as_deref())]);
    if inspection.is_check()
        && options.advertise.is_empty()
        && let Some(name) = hosts::awaited(&options.hosts())
    {
        inspection
            .report("join", format!("cannot resolve {name}: correct it, or name this host with `advertise`"));
    }
}

fn problems(options: &Options) -> Vec<(&'static str, String)> {
    let mut problems = Vec::new();
    for text in options.join.iter().filter(|text| Host::parse(text).is_none()) {
        problems.push((
            "join",
            format!("`{text}` is not a valid host: write a name or an address, as in `10.0.0.1`"),
        ));
    }
    problems.extend(options.security().problems());
    problems.extend(daemon::meta_client::listen_problems(&[("http_listen", options.http_listen.as_deref())]));
    let hosts = options.hosts();
    if let Some(twice) = hosts.iter().find(|host| hosts.iter().filter(|other| other == host).count() > 1) {
        problems.push(("join", format!("`{}` is named twice", twice.name)));
    }
    if !options.advertise.is_empty() && Host::parse(&options.advertise).is_none() {
        let text = "write a name or an address of this host, as in `10.0.0.1`";
        problems.push(("advertise", text.to_owned()));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join(hosts: &[&str]) -> Options {
        Options { join: hosts.iter().map(|&host| host.to_owned()).collect(), ..Options::default() }
    }

    #[test]
    fn an_odd_number_of_hosts_runs_meta() {
        for (hosts, expected) in [(0, 0), (1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (9, 5)] {
            let names: Vec<String> = (0..hosts).map(|number| format!("h{number}")).collect();
            let options = Options { join: names, ..Options::default() };
            assert_eq!(options.meta_hosts().len(), expected, "{hosts}");
        }
    }

    #[test]
    fn hosts_that_cannot_be_meant_are_named() {
        assert_eq!(problems(&join(&["a", "10.0.0.1", "b:7301", "fd00::1", "[fd00::2]:7300"])), []);
        for wrong in [&["a", "a"][..], &[""], &["a b"], &["redis://a"], &["a:x"], &["a:70000"]] {
            assert_eq!(problems(&join(wrong)).len(), 1, "{wrong:?}");
        }
    }
}
