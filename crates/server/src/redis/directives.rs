//! Translates each directive of redis-server.

use daemon::config::Quantity;
use proxy::{Effect, Renames};
use serde_json::Value;
use topology::DATABASES_MAX;

use super::{RedisSettings, from_dir, source::Directive, values, vocabulary};

impl RedisSettings {
    /// Adds one directive, which overrides an earlier one of its name. An error says what is wrong and what to do.
    pub(super) fn add(&mut self, Directive { name, args, given_at }: &Directive) -> Result<(), String> {
        let args = &values::unquoted(name, args);
        let one =
            || match args.as_slice() {
                [value] => Ok(value.as_str()),
                _ => Err("give one value, in quotes if it has blanks; a comment needs a line of its own"
                    .to_owned()),
            };
        let number = || one()?.parse::<u16>().map_err(|_| "give a number from 0 to 65535".to_owned());
        let is = |word: &str| args.join(" ").eq_ignore_ascii_case(word);
        match name.as_str() {
            "port" => self.port = Some(number()?),
            "tls-port" => self.tls_port = Some(number()?),
            "bind" => self.bind = hosts(args),
            "cluster-announce-ip" if is("") => {}
            "dir" => self.set_own("DATA_DIR", one()?),
            "loglevel" => self.set_own("LOG_LEVEL", log_level(one()?)?),
            "tls-cert-file" | "tls-key-file" | "tls-ca-cert-file" => {
                self.set_own(&name.to_uppercase().replace('-', "_"), &from_dir(&self.dir, one()?));
            }
            "requirepass" => self.set_password(one()?, None),
            "requirepass-file" => self.set_password("", Some(from_dir(&self.dir, one()?))),
            "unixsocket" => self.set_for_proxy(name, Some(one()?).filter(|path| !path.is_empty())),
            "aclfile" => {
                self.set_for_proxy(name, Some(from_dir(&self.dir, one()?)).filter(|path| !path.is_empty()))
            }
            "cluster-enabled" if is("yes") || is("no") => {
                (self.port_defaults.standalone, self.cluster_enabled) =
                    (is("no"), is("yes").then(|| given_at.clone()))
            }
            "cluster-enabled" => return Err("argument must be 'yes' or 'no'".to_owned()),
            "rename-command" if args.len() == 2 && vocabulary::is_missing_command(&args[0]) => {}
            "rename-command" => {
                let [old, new] = args.as_slice() else {
                    return Err("give a command and its new name, or \"\" for none".to_owned());
                };
                let renames = [&self.renames[..], &[format!("{old} {new}")]].concat();
                Renames::parse(&renames)?;
                self.renames = renames;
            }
            "loadmodule" if args.first().is_some_and(|path| vocabulary::is_built_in(path)) => {
                self.add_module_arguments(&args[1..])?
            }
            // As parameters, these passwords would show in `--dump-config`.
            "masterauth" | "primaryauth" => self.ignore(name),
            "databases" if one()?.parse().is_ok_and(|count: u32| count > DATABASES_MAX.into()) => {
                self.notices.push(format!(
                    "{given_at}: `databases`: there are {DATABASES_MAX}, which is the most that Miraft has"
                ));
                self.add_parameter(name, &DATABASES_MAX.to_string())?;
            }
            // In Redis, 0 leaves the permissions to the umask.
            "unixsocketperm" if one()?.bytes().all(|digit| digit == b'0') => {}
            "unixsocketperm" => self.set_for_proxy(name, one()?),
            "user" => self.users.push(values::user(args)),
            "io-threads" => self.set_for_proxy("workers", number()?.max(1)),
            "cluster-announce-ip" => self.set_for_proxy("announce_host", one()?),
            "cluster-announce-port" => self.set_for_proxy("announce_port", number()?),
            "cluster-announce-hostname" => self.set_for_proxy("announce_hostname", one()?),
            "tls-auth-clients" => {
                self.add_parameter(name, one()?)?;
                self.set_for_proxy("tls_auth_clients", one()?.to_lowercase());
            }
            // These only tell `files` what to load.
            "dbfilename" | "appenddirname" | "appendfilename" => {}
            "replicaof" | "slaveof" if is("no one") => self.ignore(name),
            "tls-cluster" | "tls-replication" if is("no") => self.ignore(name),
            "tls-protocols" if args.join(" ").to_lowercase().contains("tlsv1.2") => self.ignore(name),
            "databases" if number().is_ok_and(|count| (1..16).contains(&count)) => self.ignore(name),
            // `--save` without a value turns the snapshots off.
            "save" if args.is_empty() => self.ignore(name),
            "save" if !is("") => self.add_parameter(name, &values::save_points(args))?,
            "client-output-buffer-limit" => {
                let limits = values::output_limits(args, |size| self.fit_buffer(name, size));
                self.add_parameter(name, &limits)?;
            }
            _ if is("") && vocabulary::refusal(name).is_some() => {}
            _ if let Some(reason) = vocabulary::refusal(name) => return Err(reason.to_owned()),
            _ if args.is_empty() && name == "maxmemory" => {
                return Err("give a size, or 0 for no limit".to_owned());
            }
            _ => self.add_parameter(name, &args.join(" "))?,
        }
        Ok(())
    }

    /// Adds a directive that is a parameter of CONFIG here, or else has no effect.
    fn add_parameter(&mut self, name: &str, value: &str) -> Result<(), String> {
        let mut value = value.to_owned();
        let mut effect = proxy::check_parameter(name, &value);
        if let (Effect::Refused(_), Some(number)) = (&effect, without_unit(name, &value)) {
            value = number.to_string();
            effect = proxy::check_parameter(name, &value);
        }
        if let Effect::Refused(reason) = &effect {
            if values::BUFFERS.contains(&name) {
                value = self.fit_buffer(name, &value);
            } else if let Some(bytes) = values::size(&value).filter(|_| reason.ends_with("a memory value")) {
                value = bytes.to_string();
            }
            effect = proxy::check_parameter(name, &value);
        }
        match effect {
            Effect::Applied => self.parameters.push(format!("{name} {value}")),
            Effect::Ignored => {
                // CONFIG GET shows the value all the same.
                self.parameters.push(format!("{name} {value}"));
                self.ignore(name);
            }
            // Miraft has another fixed value, or no such parameter.
            Effect::Unknown if vocabulary::is_ignored(name) => self.ignore(name),
            Effect::Refused(reason) if !reason.starts_with("argument") && vocabulary::is_ignored(name) => {
                self.ignore(name)
            }
            Effect::Unknown => {
                return Err(
                    "Bad directive or wrong number of arguments: correct its name, or remove it".to_owned()
                );
            }
            Effect::Refused(reason) => return Err(format!("{reason}: correct it, or remove it")),
        }
        Ok(())
    }

    /// Returns the limit of a buffer in bytes, lowered to the most that Miraft has. Other text is left as it is.
    fn fit_buffer(&mut self, name: &str, size: &str) -> String {
        let Some(bytes) = values::size(size) else { return size.to_owned() };
        if bytes > values::BUFFER_BYTES_MAX {
            self.notices.push(format!("`{name}`: {size} counts as 4 GiB, which is the most that Miraft has"));
        }
        bytes.min(values::BUFFER_BYTES_MAX).to_string()
    }

    /// Adds the settings that follow the path of a module whose commands are built in.
    fn add_module_arguments(&mut self, args: &[String]) -> Result<(), String> {
        for pair in args.chunks(2) {
            match (pair[0].to_uppercase().as_str(), pair.get(1)) {
                ("ERROR_RATE", Some(value)) => self.add_parameter("bf-error-rate", value)?,
                ("INITIAL_SIZE", Some(value)) => self.add_parameter("bf-initial-size", value)?,
                (other, _) => self.ignore(other),
            }
        }
        Ok(())
    }

    fn set_own(&mut self, key: &str, value: &str) {
        self.variables.push((format!("MIRAFT_SERVER_{key}"), value.to_owned()));
    }

    fn set_for_proxy(&mut self, key: &str, value: impl Into<Value>) {
        self.proxy.insert(key.to_owned(), value.into());
    }

    /// Sets both options for the password, so that either directive overrides both.
    fn set_password(&mut self, password: &str, file: Option<String>) {
        self.set_for_proxy("requirepass", password);
        self.set_for_proxy("requirepass_file", file);
    }

    fn ignore(&mut self, name: &str) {
        // This one chooses among the files of Redis.
        if name != "appendonly" && !self.ignored.iter().any(|known| known == name) {
            self.ignored.push(name.to_owned());
        }
    }
}

/// Returns the number for a size or time with a unit that Redis does not have, such as `256MiB` or `10s`.
fn without_unit(name: &str, value: &str) -> Option<u64> {
    let quantity = match name {
        "timeout" | "tcp-keepalive" | "repl-timeout" => Quantity::SECONDS,
        "busy-reply-threshold" | "lua-time-limit" | "latency-monitor-threshold" => Quantity::Time(1000),
        "slowlog-log-slower-than" => Quantity::Time(1),
        "maxmemory" | "proto-max-bulk-len" | "client-query-buffer-limit" => Quantity::Bytes,
        _ => return None,
    };
    quantity.parse(value)
}

/// Returns the hosts of `bind`. The IPv6 wildcard also accepts IPv4, so it replaces the other wildcard.
fn hosts(args: &[String]) -> Vec<String> {
    let host = |word: &str| match word.strip_suffix('*') {
        Some(rest) if rest.ends_with("::") => rest.to_owned(),
        Some(rest) => format!("{rest}0.0.0.0"),
        None => word.to_owned(),
    };
    let mut hosts: Vec<String> = args.iter().flat_map(|arg| arg.split_whitespace()).map(host).collect();
    if hosts.iter().any(|host| host == "::") {
        hosts.retain(|host| host.trim_start_matches('-') != "0.0.0.0");
    }
    hosts
}

fn log_level(level: &str) -> Result<&'static str, String> {
    Ok(match level.to_lowercase().as_str() {
        "debug" | "verbose" => "debug",
        "notice" => daemon::logging::DEFAULT_FILTER,
        "warning" => "warn",
        "nothing" => "off",
        _ => {
            return Err("argument(s) must be one of the following: debug, verbose, notice, warning, nothing"
                .to_owned());
        }
    })
}
