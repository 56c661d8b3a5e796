//! Loads a server's configuration from its command line, environment, TOML file and redis.conf.

use std::{ffi::OsString, time::Duration};

use daemon::{
    config::{self, Action, LoadError, Loaded, Options as _},
    logging,
};
use tokio::time::timeout;

use crate::{
    hints,
    hosts::{self, Host},
    options::Options,
    redis::{self, CommandLine, RedisSettings},
    redis_data::RedisData,
    roles::{self, ConfigSources, Roles},
};

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration of a server. The options of its roles are loaded later, once it knows which host it is.
pub struct Config {
    /// The action that the command line requests.
    pub action: Action,
    pub logging: logging::Options,
    pub(crate) options: Options,
    pub(crate) given: ConfigSources,
}

/// Returns the parser of the server's own flags.
pub fn command() -> clap::Command {
    let command = config::command::<Options>();
    let after = format!("{}\n\n{}", command.get_after_help().unwrap_or_default(), redis::HELP);
    let about = "Run this machine's part of a cluster: a meta node, a storage node and a proxy";
    command.name("server").about(about).after_help(after)
}

impl Config {
    /// Loads the configuration from the arguments after `miraft server` and from these environment variables.
    pub fn load(
        arguments: impl IntoIterator<Item = impl Into<OsString>>,
        mut variables: Vec<(String, String)>,
    ) -> Result<Self, LoadError> {
        let line = CommandLine::split(arguments.into_iter().map(Into::into), &command());
        let own = std::iter::once(Options::PROGRAM.into()).chain(line.own.iter().cloned());
        let matches = command().try_get_matches_from(own).map_err(hints::of_flag)?;
        let mut redis = RedisSettings::load(&line)?;
        variables.extend_from_slice(&redis.variables);
        let Loaded { action, file, mut options, logging } =
            config::load_matched::<Options>(&matches, &variables, &roles::TABLES)
                .map_err(hints::above_tables)?;
        redis.check_against(&options)?;
        // Older images refuse the option's own variable, and so the chart sets this one.
        if let Some((_, id)) =
            variables.iter().find(|(name, _)| name == "MIRAFT_INSTANCE" && options.instance.is_empty())
        {
            options.instance.clone_from(id);
        }
        // A server with peers listens on all interfaces anyway.
        redis.port_defaults.all_interfaces &= options.join.is_empty();
        if options.join.is_empty() && options.advertise.is_empty() {
            options.advertise = redis.private_host().unwrap_or_default();
        }
        Ok(Self { action, logging, options, given: ConfigSources { file, variables, redis } })
    }

    /// Returns the warnings about settings of Redis that have no effect.
    pub fn warnings(&self) -> Vec<String> {
        self.given.redis.warnings(&self.options)
    }

    /// Fails if anything in the roles' options would stop the start, for `--check-config`.
    pub async fn check(&self) -> anyhow::Result<()> {
        let roles = self.roles().await?;
        roles.inspect(Action::Check)?;
        RedisData::of(&self.options, &roles, &self.given.redis).to_load().map(drop)
    }

    /// Renders the effective configuration as TOML with the roles' tables, for `--dump-config`.
    pub async fn dump(&self) -> anyhow::Result<String> {
        Ok(config::dump(&self.options, &self.logging) + &self.roles().await?.dump(&self.logging))
    }

    /// Loads the roles of this host, or those of the first host if names do not resolve.
    async fn roles(&self) -> anyhow::Result<Roles> {
        let options = &self.options;
        let first = || options.meta_hosts().into_iter().next().unwrap_or_else(Host::local);
        let own = timeout(RESOLVE_TIMEOUT, hosts::own(&options.hosts(), &options.advertise)).await;
        Roles::load(options, &own.unwrap_or_else(|_| first()), &self.given)
    }
}
