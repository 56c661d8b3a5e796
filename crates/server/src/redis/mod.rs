//! The settings of redis-server, from a redis.conf and from its flags, as `miraft server` honours them (ADR 51).
//!
//! Each directive is applied, listed as having no effect, or refused. None is dropped silently.

mod directives;
mod files;
mod flags;
mod source;
#[cfg(test)]
mod tests;
mod values;
mod vocabulary;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use daemon::config::{ConfigError, GivenAt, Options as _, Problem};
use proxy::PortTls;

use self::source::Directive;
pub(crate) use self::{
    files::{RedisFiles, last_change, size},
    flags::{CommandLine, HELP},
};
use crate::{Options, hosts::Host, port_defaults::PortDefaults};

/// The port of redis-server, and that of a server's other listener for clients.
pub(crate) const PORT: u16 = 6379;
pub(crate) const SECOND_PORT: u16 = 6380;

/// The directives, translated. Those for the proxy override its table and its variables.
#[derive(Debug, Default, Clone)]
pub(crate) struct RedisSettings {
    /// The values for the server's own options, as its environment variables.
    pub variables: Vec<(String, String)>,
    /// The values for the proxy's options, by their keys.
    proxy: serde_json::Map<String, serde_json::Value>,
    /// The parameters for `config_set`.
    parameters: Vec<String>,
    users: Vec<String>,
    renames: Vec<String>,
    /// The value of `dir`, from which relative paths start.
    dir: PathBuf,
    pub port_defaults: PortDefaults,
    /// The place of a `cluster-enabled yes`.
    cluster_enabled: Option<GivenAt>,
    /// The sentences about directives that are honoured only in part.
    notices: Vec<String>,
    port: Option<u16>,
    tls_port: Option<u16>,
    /// The hosts to listen on; an optional one begins with `-`.
    bind: Vec<String>,
    /// The names of the directives that have no effect here, each once.
    ignored: Vec<String>,
    /// The directives in force, by which Redis's files are found.
    directives: Vec<Directive>,
}

impl RedisSettings {
    /// Reads the file and the flags of a command line. An error lists all problems.
    pub fn load(line: &CommandLine) -> Result<Self, ConfigError> {
        let mut settings = Self::default();
        let mut directives = Vec::new();
        let mut problems = Vec::new();
        if let Some(file) = &line.file {
            source::read(file, &mut directives, &mut problems);
            // A redis.conf without `bind` means all interfaces.
            settings.bind = vec!["0.0.0.0".to_owned()];
        }
        source::expand(line.directives.clone(), &mut directives, &mut problems);
        let last = |name: &str| directives.iter().rfind(|it| it.name == name).and_then(|it| it.args.first());
        settings.dir = last("dir").map(PathBuf::from).unwrap_or_default();
        let has_login = ["requirepass", "requirepass-file", "aclfile", "user"]
            .into_iter()
            .filter_map(last)
            .any(|value| !value.is_empty());
        let is_unprotected = last("protected-mode").is_some_and(|value| value.eq_ignore_ascii_case("no"));
        settings.port_defaults.all_interfaces =
            line.file.is_none() && last("bind").is_none() && (has_login || is_unprotected);
        let mut port_given_at = GivenAt::Default;
        for directive in &directives {
            let Directive { given_at, name, .. } = directive;
            if matches!(given_at, GivenAt::Flag(_))
                && directive.args.iter().any(|arg| arg.contains(char::REPLACEMENT_CHARACTER))
            {
                settings.notices.push(format!(
                    "bytes of --{name} that are not UTF-8 were replaced: give the value in UTF-8"
                ));
            }
            if name == "port" {
                port_given_at = given_at.clone();
            }
            if let Err(fix) = settings.add(directive) {
                problems.push(Problem::Invalid { given_at: given_at.clone(), key: name.clone(), fix });
            }
        }
        // A `bind` without an address turns TCP off.
        if let Some(bind) =
            directives.iter().rfind(|it| it.name == "bind").filter(|_| settings.bind.is_empty())
        {
            settings.port = Some(0);
            settings.tls_port = None;
            port_given_at = bind.given_at.clone();
        }
        settings.port_defaults.all_addresses = settings.bind.len() > 1;
        settings.port_defaults.socket_in_dir = last("unixsocket").is_some_and(|path| !path.starts_with('/'));
        let conflict = match settings.client_port() {
            None if last("unixsocket").is_none_or(String::is_empty) => Some(
                "clients need a listener: choose a port and an address, or add `unixsocket` or `tls-port`",
            ),
            Some(port) if settings.port == Some(port) && settings.tls_port == Some(port) => {
                Some("`tls-port` has the same number: write `port 0` for TLS alone")
            }
            _ => None,
        };
        if let Some(fix) = conflict {
            problems.push(Problem::Invalid {
                given_at: port_given_at,
                key: "port".to_owned(),
                fix: fix.to_owned(),
            });
        }
        if problems.is_empty() {
            Ok(Self { directives, ..settings })
        } else {
            Err(ConfigError { program: Options::PROGRAM, problems })
        }
    }

    /// Fails if a directive contradicts the server's own options.
    pub fn check_against(&self, options: &Options) -> Result<(), ConfigError> {
        let Some(given_at) = self.cluster_enabled.clone().filter(|_| options.standalone) else {
            return Ok(());
        };
        let fix = "`yes` contradicts the option `standalone`: remove one of the two".to_owned();
        Err(ConfigError {
            program: Options::PROGRAM,
            problems: vec![Problem::Invalid { given_at, key: "cluster-enabled".to_owned(), fix }],
        })
    }

    /// Returns the first port for clients, or `None` if there is to be none.
    fn client_port(&self) -> Option<u16> {
        [self.port.unwrap_or(PORT), self.tls_port.unwrap_or(0)].into_iter().find(|port| *port != 0)
    }

    /// Returns the loopback address for the inner ports of a lone server that has a client port of its own, so that
    /// several such servers fit on one machine.
    pub fn private_host(&self) -> Option<String> {
        let [high, low] = self.client_port().filter(|port| *port != PORT)?.to_be_bytes();
        Some(format!("127.77.{high}.{low}"))
    }

    /// Returns the proxy's options with these settings.
    pub fn apply(
        &self,
        options: &proxy::Options,
        is_alone: bool,
        in_force: PortDefaults,
    ) -> anyhow::Result<proxy::Options> {
        let mut options = options.clone();
        self.move_listeners(&mut options, is_alone, in_force);
        options.rename_commands.extend_from_slice(&self.renames);
        options.config_set.extend_from_slice(&self.parameters);
        options.acl_users.extend_from_slice(&self.users);
        let mut document: serde_json::Map<_, _> = serde_json::from_value(serde_json::to_value(&options)?)?;
        document.extend(self.proxy.clone());
        let mut options = proxy::Options { given: options.given, ..serde_json::from_value(document.into())? };
        if in_force.standalone {
            // The clients of a standalone server may reach only its first port.
            options.sentinel_cluster_replicas.get_or_insert(false);
        }
        if in_force.socket_in_dir {
            options.unixsocket = options.unixsocket.map(|path| self.dir.join(path).display().to_string());
        }
        Ok(options)
    }

    /// Applies `port`, `tls-port` and `bind`. `port` is that of the plain listener if the server is standalone.
    fn move_listeners(&self, options: &mut proxy::Options, is_alone: bool, in_force: PortDefaults) {
        if self.port.is_none() && self.tls_port.is_none() && self.bind.is_empty() {
            return;
        }
        let port_of = |address: &str| address.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
        let mut hosts: Vec<&str> = self.bind.iter().map(String::as_str).collect();
        hosts.sort_by_key(|host| host.starts_with('-'));
        let host = Host::of(
            hosts.first().map_or(topology::host_of(&options.listen), |host| host.trim_start_matches('-')),
        );

        let ordered = |one, other| if in_force.standalone { (other, one) } else { (one, other) };
        let (first, second) =
            ordered(port_of(&options.listen), options.plain_listen.as_deref().and_then(port_of));
        let first = if self.port.is_some() { self.client_port() } else { first.or(Some(PORT)) };
        // The second listener makes way for the ports that were asked for, and for other lone servers.
        let is_free = |port: &u16| {
            let is_default = *port == SECOND_PORT;
            first.is_some_and(|first| first != *port && !(is_default && is_alone && first != PORT))
                && Some(*port) != self.tls_port
        };
        let (cluster, plain) = ordered(first, second.filter(is_free));
        options.listen = cluster.map(|port| host.address(port)).unwrap_or_default();
        options.plain_listen = plain.map(|port| host.address(port));
        for other in hosts.iter().skip(1) {
            if in_force.all_addresses || in_force.standalone {
                options.also_bind.push((*other).to_owned());
            } else {
                let (mark, other) = other.split_at(usize::from(other.starts_with('-')));
                options
                    .also_listen
                    .extend(first.map(|port| format!("{mark}{}", Host::of(other).address(port))));
            }
        }
        match self.tls_port.filter(|port| *port != 0) {
            Some(_) if self.port == Some(0) => {
                (options.cluster_listener_tls, options.plain_listener_tls) = (PortTls::Yes, PortTls::Yes)
            }
            Some(tls_port) => options.tls_listen = Some(host.address(tls_port)),
            None => {}
        }
        if plain.is_none() {
            options.plain_listener_tls = PortTls::No;
        }
        if is_alone {
            let is_reachable = |host: &&str| host.parse().is_ok_and(|ip: IpAddr| !ip.is_unspecified());
            let outer =
                hosts.iter().copied().filter(is_reachable).min_by_key(|host| Host::of(host).is_loopback());
            options.announce_host = outer.unwrap_or("127.0.0.1").to_owned();
        }
    }

    /// Returns the warnings for the start: the directives without effect, or with only a part of it.
    pub fn warnings(&self, options: &Options) -> Vec<String> {
        let mut warnings = self.notices.clone();
        let in_force = self.port_defaults.in_force(&options.data_dir);
        if self.port_defaults.standalone && !in_force.standalone && !options.standalone {
            warnings.push("`cluster-enabled no` does not move the ports of an existing server: add --standalone for that".to_owned());
        }
        let has_all_ports = in_force.all_addresses || in_force.standalone || options.standalone;
        if self.port_defaults.all_addresses && !has_all_ports && !options.join.is_empty() {
            warnings.push("on an existing server, the further addresses of `bind` get only the first port: for all ports, move them to `also_bind` in [proxy]".to_owned());
        }
        if !self.ignored.is_empty() {
            warnings
                .push(format!("these settings of Redis have no effect here: {}", self.ignored.join(", ")));
        }
        warnings
    }
}

/// Returns the path of a file that the configuration names. It starts from `dir`, as in Redis, unless the working
/// directory has that file.
fn from_dir(dir: &Path, path: &str) -> String {
    if path.is_empty() || Path::new(path).is_file() {
        path.to_owned()
    } else {
        dir.join(path).display().to_string()
    }
}
