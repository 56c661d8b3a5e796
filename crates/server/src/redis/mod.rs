//! The settings of redis-server, from a redis.conf and from its flags, as `miraft server` honours them (ADR 51).
//!
//! Each directive is applied, listed as having no effect, or refused. None is dropped silently.

mod directives;
mod flags;
mod source;
#[cfg(test)]
mod tests;
mod vocabulary;

use std::{net::IpAddr, path::PathBuf};

use daemon::config::{ConfigError, Options as _, Origin, Problem};
use proxy::PortTls;

pub(crate) use self::flags::{CommandLine, HELP};
use self::source::Directive;
use crate::{Options, hosts::Host};

/// The port of redis-server, and of the cluster listener.
pub(crate) const PORT: u16 = 6379;
pub(crate) const PLAIN_PORT: u16 = 6380;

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
    port: Option<u16>,
    tls_port: Option<u16>,
    /// The hosts to listen on; an optional one begins with `-`.
    bind: Vec<String>,
    /// The names of the directives that have no effect here, each once.
    ignored: Vec<String>,
    /// The names of Redis's dump file and append-only directory, if they are not the usual ones.
    data_files: Vec<String>,
}

impl RedisSettings {
    /// Reads the file and the flags of a command line. An error lists all problems.
    pub fn load(line: &CommandLine) -> Result<Self, ConfigError> {
        let (mut settings, mut directives, mut problems) = (Self::default(), Vec::new(), Vec::new());
        if let Some(file) = &line.file {
            source::read(file, &mut directives, &mut problems);
            // A redis.conf without `bind` means all interfaces.
            settings.bind = vec!["0.0.0.0".to_owned()];
        }
        source::expand(line.directives.clone(), &mut directives, &mut problems);
        let mut port_origin = Origin::Default;
        for directive in &directives {
            let Directive { origin, name, .. } = directive;
            if name == "port" {
                port_origin = origin.clone();
            }
            if let Err(fix) = settings.add(directive) {
                problems.push(Problem::Invalid { origin: origin.clone(), key: name.clone(), fix });
            }
        }
        if settings.client_port().is_none() {
            let fix =
                "a server needs a TCP port for clients: choose one, with `bind 127.0.0.1` to keep it local";
            problems.push(Problem::Invalid {
                origin: port_origin,
                key: "port".to_owned(),
                fix: fix.to_owned(),
            });
        }
        if problems.is_empty() {
            Ok(settings)
        } else {
            Err(ConfigError { program: Options::PROGRAM, problems })
        }
    }

    /// Returns the port of the cluster listener, or `None` if there is to be none.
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
    pub fn apply(&self, options: &proxy::Options, is_alone: bool) -> anyhow::Result<proxy::Options> {
        let mut options = options.clone();
        self.move_listeners(&mut options, is_alone);
        options.config_set.extend_from_slice(&self.parameters);
        options.acl_users.extend_from_slice(&self.users);
        let mut document: serde_json::Map<_, _> = serde_json::from_value(serde_json::to_value(options)?)?;
        document.extend(self.proxy.clone());
        Ok(serde_json::from_value(document.into())?)
    }

    /// Applies `port`, `tls-port` and `bind`.
    fn move_listeners(&self, options: &mut proxy::Options, is_alone: bool) {
        if self.port.is_none() && self.tls_port.is_none() && self.bind.is_empty() {
            return;
        }
        let port_of = |address: &str| address.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
        let at = |host: &str, port: u16| Host::of(host).address(port);
        let mut hosts: Vec<&str> = self.bind.iter().map(String::as_str).collect();
        hosts.sort_by_key(|host| host.starts_with('-'));
        let host =
            hosts.first().map_or(topology::host_of(&options.listen), |host| host.trim_start_matches('-'));
        let host = host.to_owned();
        let given = self.client_port().filter(|_| self.port.is_some());
        let port = given.or(port_of(&options.listen)).unwrap_or(PORT);
        options.listen = at(&host, port);
        options.also_listen.extend(hosts.iter().skip(1).map(|other| match other.strip_prefix('-') {
            Some(optional) => format!("-{}", at(optional, port)),
            None => at(other, port),
        }));
        match self.tls_port.filter(|port| *port != 0) {
            Some(_) if self.port == Some(0) => {
                (options.cluster_listener_tls, options.plain_listener_tls) = (PortTls::Yes, PortTls::Yes);
            }
            Some(tls_port) => options.tls_listen = Some(at(&host, tls_port)),
            None => {}
        }
        // The default plain listener makes way for the ports that were asked for, and for other lone servers.
        let is_free = |plain: &u16| {
            let is_default = *plain == PLAIN_PORT;
            *plain != port && Some(*plain) != self.tls_port && !(is_default && is_alone && port != PORT)
        };
        options.plain_listen =
            options.plain_listen.as_deref().and_then(port_of).filter(is_free).map(|port| at(&host, port));
        if options.plain_listen.is_none() {
            options.plain_listener_tls = PortTls::No;
        }
        if is_alone {
            let is_reachable = |host: &&str| host.parse().is_ok_and(|ip: IpAddr| !ip.is_unspecified());
            let outer =
                hosts.iter().copied().filter(is_reachable).min_by_key(|host| Host::of(host).is_loopback());
            options.announce_host = outer.unwrap_or("127.0.0.1").to_owned();
        }
    }

    /// Returns the warnings for the start: the directives without effect, and data of Redis that is not loaded.
    pub fn warnings(&self, options: &Options) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.ignored.is_empty() {
            warnings
                .push(format!("these settings of Redis have no effect here: {}", self.ignored.join(", ")));
        }
        let names = ["dump.rdb", "appendonlydir", "appendonly.aof"]
            .into_iter()
            .chain(self.data_files.iter().map(String::as_str));
        let found: Option<PathBuf> = names.map(|name| options.data_dir.join(name)).find(|path| path.exists());
        if let Some(path) = found.filter(|_| !options.data_dir.join("storage").exists()) {
            let (path, dir) = (path.display(), options.data_dir.display());
            warnings.push(format!(
                "{path} of Redis is not loaded: once the server is ready, run `miraft import {dir}`"
            ));
        }
        warnings
    }
}
