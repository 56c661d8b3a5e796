//! Builds the command line and variables of each member or server, which are the same for a thread and a process.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use crate::{
    config::Config,
    layout::{Layout, Listener, Member, MemberId, Role},
};

/// The number of replicas for each group, if there are that many storage nodes.
const REPLICATION: u32 = 3;

/// The input of one thread or process.
pub(crate) struct Arguments {
    /// The command line flags, without the program's name and subcommand.
    pub flags: Vec<String>,
    pub variables: Vec<(String, String)>,
}

/// Returns the arguments of a member that runs by itself.
pub(crate) fn of_member(member: &Member, layout: &Layout, config: &Config, dir: &Path) -> Arguments {
    Arguments { flags: options(member, layout, config, dir).into_flags(), variables: Vec::new() }
}

/// Returns the arguments of the server that runs the members with this number. The options of its roles are
/// variables, because they have no flags.
pub(crate) fn of_server(id: MemberId, layout: &Layout, config: &Config, dir: &Path) -> Arguments {
    let mut flags = Flags::default();
    let mut variables = Vec::new();
    flags.set("join", meta_addresses(layout).join(","));
    flags.set("data-dir", dir.join(config.process_name(id)).display());
    for member in layout.members.iter().filter(|member| member.id.number == id.number) {
        for (name, value) in options(member, layout, config, dir).0 {
            match (member.id.role, name.as_str()) {
                // A server picks its meta node's id, and finds the others through `join`.
                (Role::Meta, "id" | "peers") | (_, "meta") => {}
                (Role::Meta, "advertise") | (_, "log-level" | "log-format") => flags.set(&name, value),
                (role, _) => {
                    let variable = format!("MIRAFT_{}_{}", role.as_str(), name.replace('-', "_"));
                    variables.push((variable.to_uppercase(), value));
                }
            }
        }
    }
    Arguments { flags: flags.into_flags(), variables }
}

/// Returns the data directory of a meta or storage node of the cluster in `dir`.
pub(crate) fn data_dir(id: MemberId, config: &Config, dir: &Path) -> PathBuf {
    let of_process = dir.join(config.process_name(id));
    if config.servers { of_process.join(id.role.as_str()) } else { of_process }
}

fn options(member: &Member, layout: &Layout, config: &Config, dir: &Path) -> Flags {
    let mut flags = Flags::default();
    let local = |listener| member.address(listener).unwrap_or_default();
    flags.set("http-listen", local(Listener::Http));
    match member.id.role {
        Role::Meta => {
            flags.set("id", member.id.number);
            flags.set("data-dir", data_dir(member.id, config, dir).display());
            flags.set("listen", local(Listener::Rpc));
            flags.set("advertise", local(Listener::Rpc));
            flags.set("peers", meta_peers(layout).join(","));
            flags.set("bootstrap", config.bootstrap.as_str());
            flags.set("expected-nodes", config.nodes);
            flags.set("replication", config.nodes.min(REPLICATION));
        }
        Role::Storage => {
            flags.set("data-dir", data_dir(member.id, config, dir).display());
            flags.set("name", member.id);
            flags.set("listen", local(Listener::Rpc));
            flags.set("advertise", local(Listener::Rpc));
            flags.set("meta", meta_addresses(layout).join(","));
        }
        Role::Proxy => {
            let port = |listener| member.ports.get(&listener).copied().unwrap_or_default();
            flags.set("listen", format!("{}:{}", config.bind, port(Listener::Cluster)));
            flags.set("plain-listen", format!("{}:{}", config.bind, port(Listener::Plain)));
            flags.set("announce-host", &config.announce);
            flags.set("announce-port", port(Listener::Cluster));
            flags.set("meta", meta_addresses(layout).join(","));
            flags.set("settings-file", dir.join(format!("{}.conf", member.id)).display());
        }
    }
    for (_, key, value) in config.options.iter().filter(|(role, ..)| *role == member.id.role) {
        flags.set(&key.replace('_', "-"), value);
    }
    flags
}

/// Command line flags by name. Setting a flag again replaces its value.
#[derive(Default)]
struct Flags(BTreeMap<String, String>);

impl Flags {
    fn set(&mut self, name: &str, value: impl ToString) {
        self.0.insert(name.to_owned(), value.to_string());
    }

    fn into_flags(self) -> Vec<String> {
        self.0.into_iter().map(|(name, value)| format!("--{name}={value}")).collect()
    }
}

pub(crate) fn meta_addresses(layout: &Layout) -> Vec<String> {
    layout.of_role(Role::Meta).filter_map(|member| member.address(Listener::Rpc)).collect()
}

fn meta_peers(layout: &Layout) -> Vec<String> {
    let numbers = layout.of_role(Role::Meta).map(|member| member.id.number);
    numbers.zip(meta_addresses(layout)).map(|(number, address)| format!("{number}={address}")).collect()
}
