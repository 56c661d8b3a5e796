//! The CONFIG parameters that a proxy's options set at its start.

use topology::Setting;

use super::{Kind, Number, SetError, Settings, cluster_wide, parameters};
use crate::options::{Options, UserField};

/// The options that have a default and stand for a CONFIG parameter, each with the name of that parameter.
const OPTIONS_WITH_DEFAULTS: [(&str, &str); 9] = [
    ("maxclients", "maxclients"),
    ("timeout_s", "timeout"),
    ("proto_max_bulk_bytes", "proto-max-bulk-len"),
    ("query_buffer_bytes", "client-query-buffer-limit"),
    ("output_buffer_bytes", "client-output-buffer-limit"),
    ("slowlog_slower_us", "slowlog-log-slower-than"),
    ("slowlog_len", "slowlog-max-len"),
    ("protected_mode", "protected-mode"),
    ("cluster_wide_clients", "cluster-wide-clients"),
];

/// The result of setting a CONFIG parameter at the start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// There is no such parameter.
    Unknown,
    Applied,
    /// The value is accepted, but changes nothing.
    Ignored,
    /// The value is refused, for this reason.
    Refused(String),
}

/// Returns what setting the parameter with this lower-case name would do.
pub fn check_parameter(name: &str, value: &str) -> Effect {
    let Some(parameter) = parameters().find(|parameter| parameter.name == name) else {
        return Effect::Unknown;
    };
    match Settings::new(&Options::default()).set(name, value.as_bytes()) {
        Err(SetError::Unknown) => Effect::Unknown,
        // CONFIG GET does not show text that is too long or has control characters, but that need not stop a start.
        Err(_) if matches!(parameter.kind, Kind::IgnoredText(_)) => Effect::Ignored,
        Err(SetError::Refused(reason)) => {
            Effect::Refused(reason.trim_start_matches("can't set immutable config: ").to_owned())
        }
        Ok(_) if parameter.kind.is_ignored() || matches!(parameter.kind, Kind::Fixed(..)) => Effect::Ignored,
        Ok(_) => Effect::Applied,
    }
}

/// Returns the hash by which a rule in `acl_users` can name a password.
pub fn password_hash(password: &str) -> String {
    let mut user = acl::User::unrestricted();
    user.set_requirepass(password.as_bytes());
    user.passwords().collect()
}

/// Returns the lower-case name and the value in a line of `config_set`.
fn split(line: &str) -> (String, String) {
    let (name, value) = line.split_once(' ').unwrap_or((line, ""));
    (name.to_lowercase(), value.trim().to_owned())
}

impl Options {
    /// Returns the lower-case name and the value of each CONFIG parameter that these options set. A later one
    /// overrides an earlier one.
    pub(crate) fn parameters(&self) -> Vec<(String, String)> {
        let own = [
            ("maxmemory", self.maxmemory.map(|bytes| bytes.to_string())),
            ("maxmemory-policy", self.maxmemory_policy.map(|policy| policy.name().to_owned())),
            ("databases", self.databases.map(|count| count.to_string())),
            ("notify-keyspace-events", self.notify_keyspace_events.clone()),
            ("cluster-wide-clients", self.cluster_wide_clients.then(|| "yes".to_owned())),
            ("audit-logins", self.audit_logins.then(|| "yes".to_owned())),
            ("audit-keys", Some(self.audit_keys.join(" ")).filter(|patterns| !patterns.is_empty())),
        ];
        let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        own.chain(self.config_set.iter().map(|line| split(line))).collect()
    }

    /// Returns equivalent options in which each line of `config_set` that stands for an option has moved into that option.
    pub fn without_overrides(&self) -> Self {
        let mut moved = self.clone();
        let settings = Settings::new(self);
        let size = |number| settings.limit(number);
        let small = |number| settings.number(number).try_into().unwrap_or(u32::MAX);
        let is_set = |number| settings.number(number) != 0;
        moved.maxclients = small(Number::MaxClients);
        moved.timeout_s = small(Number::TimeoutS);
        moved.proto_max_bulk_bytes = size(Number::BulkBytesMax);
        moved.query_buffer_bytes = size(Number::QueryBytesMax);
        moved.output_buffer_bytes = size(Number::OutputBytesMax);
        moved.slowlog_slower_us = settings.number(Number::SlowlogSlowerUs);
        moved.slowlog_len = size(Number::SlowlogLen);
        moved.protected_mode = is_set(Number::ProtectedMode);
        moved.cluster_wide_clients = is_set(Number::ClusterWideClients);
        moved.audit_logins = is_set(Number::AuditLogins);
        moved.config_set.clear();
        for line in &self.config_set {
            let (name, value) = split(line);
            match (&*name, cluster_wide::parse(&name, value.as_bytes())) {
                (_, Some(Ok(Setting::Maxmemory(bytes)))) => moved.maxmemory = Some(bytes),
                (_, Some(Ok(Setting::MaxmemoryPolicy(policy)))) => moved.maxmemory_policy = Some(policy),
                (_, Some(Ok(Setting::Databases(count)))) => moved.databases = Some(count.into()),
                ("notify-keyspace-events", _) => moved.notify_keyspace_events = Some(value),
                ("audit-keys", _) => moved.audit_keys = value.split_whitespace().map(str::to_owned).collect(),
                ("tls-auth-clients-user", _) if value.eq_ignore_ascii_case("cn") => {
                    moved.tls_auth_clients_user = UserField::CommonName
                }
                ("tls-auth-clients-user", _) => moved.tls_auth_clients_user = UserField::Off,
                // The line also has the limits for subscribers.
                ("client-output-buffer-limit", _) => moved.config_set.push(line.clone()),
                ("audit-logins", _) => {}
                ("commandlog-execution-slower-than" | "commandlog-slow-execution-max-len", _) => {}
                _ if OPTIONS_WITH_DEFAULTS.iter().any(|(_, parameter)| *parameter == name) => {}
                _ => moved.config_set.push(line.clone()),
            }
        }
        moved
    }

    /// Returns the names of the CONFIG parameters for which the configuration has a line, whatever its value.
    pub(super) fn written_parameters(&self) -> Vec<String> {
        let own = OPTIONS_WITH_DEFAULTS.into_iter().filter(|(key, _)| self.given.0.contains(key));
        own.map(|(_, name)| name.to_owned())
            .chain(self.parameters().into_iter().map(|(name, _)| name))
            .collect()
    }

    /// Returns the cluster-wide settings among the parameters, each once.
    pub(crate) fn cluster_settings(&self) -> Vec<Setting> {
        let last: std::collections::BTreeMap<_, _> = self.parameters().into_iter().collect();
        last.iter().filter_map(|(name, value)| cluster_wide::parse(name, value.as_bytes())?.ok()).collect()
    }

    /// Returns a problem for each parameter that cannot be set.
    pub(crate) fn parameter_problems(&self) -> Vec<(&'static str, String)> {
        let problem = |(name, value): (String, String)| {
            let reason = match check_parameter(&name, &value) {
                // `--dump-config` would show it.
                _ if name == "requirepass" => "use the option `requirepass`".to_owned(),
                Effect::Applied | Effect::Ignored => return None,
                Effect::Unknown => "no such parameter; `CONFIG GET *` lists them".to_owned(),
                Effect::Refused(reason) => reason,
            };
            Some(match name.as_str() {
                "databases" if self.databases.is_some() => ("databases", reason),
                "notify-keyspace-events" if self.notify_keyspace_events.is_some() => {
                    ("notify_keyspace_events", reason)
                }
                _ => ("config_set", format!("{name}: {reason}")),
            })
        };
        self.parameters().into_iter().filter_map(problem).collect()
    }
}
