//! The parameters of CONFIG GET and CONFIG SET, under Redis's names.
//!
//! There are four kinds: parameters that take effect in proxies; those of the whole cluster; parameters that are
//! stored but ignored, because Redis clients and tools set them; and fixed parameters, which accept only their
//! current value.

mod audited_keys;
pub mod cluster_wide;
mod encoding_limits;
mod fast_users;
mod file;
mod parameters;
mod shared;
mod startup;
#[cfg(test)]
mod tests;
mod tls;

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use bytes::Bytes;
use commands::limits::{LIMITS, Limit};
use parking_lot::Mutex;

use self::parameters::{BYTES_MAX, Kind, Parameter, parameters};
pub use self::{
    encoding_limits::EncodingLimits,
    fast_users::FastUsers,
    file::{SettingsFile, replace_private_file},
    parameters::RDB_VERSIONS,
    startup::{Effect, check_parameter, password_hash},
    tls::TlsSettings,
};
use crate::{
    clients::OutputLimits,
    options::{Moved, Options, PortTls},
    renames::Renames,
    stats::Percentiles,
};

/// The numeric settings, which are stored in atomics because they are read while commands run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Number {
    MaxClients,
    TimeoutS,
    BulkBytesMax,
    QueryBytesMax,
    OutputBytesMax,
    SlowlogSlowerUs,
    SlowlogLen,
    /// The number of words, and of bytes per word, that a log keeps of a command.
    SlowlogWords,
    SlowlogWordBytes,
    /// The sizes in bytes above which COMMANDLOG records a request or a reply, and the lengths of those logs.
    LargeRequestBytes,
    LargeRequestsLen,
    LargeReplyBytes,
    LargeRepliesLen,
    LatencyThresholdMs,
    ProtectedMode,
    PubsubHardBytes,
    PubsubSoftBytes,
    PubsubSoftS,
    AclLogLen,
    /// `acl-pubsub-default`: 1 if new users may use all channels.
    AclPubsubDefault,
    LatencyTracking,
    TrackingTableKeys,
    /// `busy-reply-threshold`: the milliseconds that a script may run before other clients get BUSY; 0
    /// disables BUSY.
    BusyReplyMs,
    /// `rdb-version`, as an index into [`RDB_VERSIONS`].
    RdbVersion,
    /// `repl-timeout`: the seconds for which the transfer of an RDB file may stand still.
    ReplTimeoutS,
    /// `audit-logins`: 1 if successful logins enter the audit trail.
    AuditLogins,
    /// `cluster-wide-clients`: 1 if the commands about clients and their logs concern all proxies.
    ClusterWideClients,
    KeepaliveS,
}

const NUMBERS: usize = Number::KeepaliveS as usize + 1;

/// The output buffer limits that Redis shows for replicas. They are only displayed, because replicas are not
/// clients here.
const REPLICA_LIMITS: &str = "slave 268435456 67108864 60";

/// The reason why CONFIG SET rejects a parameter.
#[derive(Debug, PartialEq, Eq)]
pub enum SetError {
    Unknown,
    /// The value is invalid; holds the message in Redis's wording.
    Refused(String),
}

/// The settings of live imports.
#[derive(Debug)]
pub struct ImportSettings {
    /// The directory for what an origin sends; `None` if this proxy may connect to none.
    pub spool_dir: Option<String>,
    pub spool_bytes: u64,
    pub allowed: Vec<String>,
    /// The value of `masterauth`.
    pub password: Mutex<Bytes>,
}

/// The runtime settings of a proxy process.
#[derive(Debug)]
pub struct Settings {
    /// The values of the numeric settings, indexed by [`Number`], except for the two that have their own
    /// fields.
    numbers: [AtomicI64; NUMBERS],
    /// The slow log threshold in microseconds, in an `Arc` so that the backend can read it.
    pub slower_us: Arc<AtomicI64>,
    /// The TCP keepalive time in seconds, in an `Arc` so that the listeners can read it.
    pub keepalive_s: Arc<AtomicI64>,
    pub encoding_limits: Arc<EncodingLimits>,
    pub percentiles: Percentiles,
    pub fast_users: FastUsers,
    pub audited_keys: audited_keys::AuditedKeys,
    pub tls: TlsSettings,
    /// The default user's password until the cluster stores its own users; empty if there is none.
    initial_password: Mutex<Bytes>,
    ignored: Mutex<Vec<(&'static str, String)>>,
    /// The host name announced to cluster clients; empty if there is none.
    hostname: Bytes,
    zone: Mutex<String>,
    /// The values of all parameters at start-up, used to find the changed ones.
    initial: Vec<(&'static str, Bytes)>,
    /// The names of the parameters for which the configuration has a line.
    written: Vec<String>,
    /// The maximum number of commands in flight per client.
    pub pipeline_depth: usize,
    /// The longest time that a command waits for its group, in milliseconds.
    pub deadline_ms: u64,
    /// The policy for redirecting cluster clients with MOVED.
    pub moved: Moved,
    /// The file that CONFIG REWRITE writes; `None` if none is configured.
    pub file: Option<SettingsFile>,
    /// The path of the file that ACL LOAD reads and ACL SAVE writes.
    pub acl_file: Option<String>,
    /// The path of the Unix socket.
    pub unixsocket: Option<String>,
    /// The Redis version that HELLO and INFO announce.
    pub version: String,
    /// The name under which Sentinel clients ask for the master.
    pub sentinel_name: String,
    /// True if clients of the Sentinel listener must log in.
    pub sentinel_auth: bool,
    /// True if Sentinel clients are told of cluster listeners as the replicas; `None` if the cluster and the client decide.
    pub sentinel_cluster_replicas: Option<bool>,
    pub renames: Renames,
    pub imports: ImportSettings,
    /// The patterns of the addresses to which MIGRATE may connect; empty for all.
    pub migrate_to: Vec<String>,
    sharing: shared::Sharing,
}

impl Settings {
    pub fn new(options: &Options) -> Self {
        let mut settings = Self {
            numbers: Default::default(),
            slower_us: Arc::default(),
            keepalive_s: Arc::default(),
            encoding_limits: Arc::default(),
            percentiles: Percentiles::default(),
            fast_users: FastUsers::default(),
            audited_keys: Default::default(),
            tls: TlsSettings::new(options),
            initial_password: Mutex::new(Bytes::copy_from_slice(options.requirepass.as_bytes())),
            ignored: Mutex::new(Vec::new()),
            hostname: Bytes::copy_from_slice(options.announce_hostname.as_bytes()),
            zone: Mutex::default(),
            initial: Vec::new(),
            written: options.written_parameters(),
            pipeline_depth: options.pipeline_depth,
            deadline_ms: options.deadline_ms,
            moved: options.moved,
            file: options.settings_file.as_deref().map(SettingsFile::new),
            acl_file: options.aclfile.clone(),
            unixsocket: options.unixsocket.clone(),
            version: options.announce_version.clone(),
            sentinel_name: options.sentinel_name.clone(),
            sentinel_auth: options.sentinel_auth,
            // A client without TLS cannot use a cluster listener that demands it.
            sentinel_cluster_replicas: options
                .sentinel_cluster_replicas
                .or((options.cluster_listener_tls == PortTls::Yes).then_some(false)),
            // The check of the options has reported any refusal.
            renames: Renames::parse(&options.rename_commands).unwrap_or_default(),
            imports: ImportSettings {
                spool_dir: options.spool_dir.clone().filter(|dir| !dir.is_empty()),
                spool_bytes: options.spool_bytes,
                allowed: options.import_from.clone(),
                password: Mutex::default(),
            },
            migrate_to: options.migrate_to.clone(),
            sharing: shared::Sharing::default(),
        };
        for (number, value) in [
            (Number::MaxClients, i64::from(options.maxclients)),
            (Number::TimeoutS, i64::from(options.timeout_s)),
            (Number::BulkBytesMax, options.proto_max_bulk_bytes as i64),
            (Number::QueryBytesMax, options.query_buffer_bytes as i64),
            (Number::OutputBytesMax, options.output_buffer_bytes as i64),
            (Number::SlowlogSlowerUs, options.slowlog_slower_us),
            (Number::SlowlogLen, options.slowlog_len as i64),
            (Number::ProtectedMode, i64::from(options.protected_mode)),
            (Number::PubsubHardBytes, 32 << 20),
            (Number::PubsubSoftBytes, 8 << 20),
            (Number::PubsubSoftS, 60),
            (Number::LargeRequestBytes, 1 << 20),
            (Number::LargeRequestsLen, 128),
            (Number::LargeReplyBytes, 1 << 20),
            (Number::LargeRepliesLen, 128),
            (Number::SlowlogWords, 32),
            (Number::SlowlogWordBytes, 128),
            (Number::AclLogLen, 128),
            (Number::LatencyTracking, 1),
            (Number::TrackingTableKeys, 1_000_000),
            (Number::BusyReplyMs, 5000),
            (Number::ReplTimeoutS, 60),
            (Number::KeepaliveS, 300),
        ] {
            settings.atomic(number).store(value, Relaxed);
        }
        for (name, value) in options.parameters() {
            // The check of the options has reported any refusal.
            let _ = settings.set(&name, value.as_bytes());
        }
        settings.initial = settings.get(|_| true);
        settings
    }

    #[inline]
    pub fn number(&self, number: Number) -> i64 {
        self.atomic(number).load(Relaxed)
    }

    #[inline]
    fn atomic(&self, number: Number) -> &AtomicI64 {
        match number {
            Number::SlowlogSlowerUs => &self.slower_us,
            Number::KeepaliveS => &self.keepalive_s,
            _ => &self.numbers[number as usize],
        }
    }

    /// Returns a numeric setting as a `usize`; negative values become 0.
    pub fn limit(&self, number: Number) -> usize {
        usize::try_from(self.number(number)).unwrap_or(0)
    }

    /// Returns the password that the default user has until the cluster stores its own users; empty if there
    /// is none.
    pub fn initial_password(&self) -> Bytes {
        self.initial_password.lock().clone()
    }

    /// Returns the announced availability zone; empty if there is none.
    pub fn zone(&self) -> String {
        self.zone.lock().clone()
    }

    /// Returns the output buffer limits for subscribers.
    pub fn pubsub_limits(&self) -> OutputLimits {
        OutputLimits {
            hard_bytes: self.limit(Number::PubsubHardBytes),
            soft_bytes: self.limit(Number::PubsubSoftBytes),
            soft_ms: self.limit(Number::PubsubSoftS) as u64 * 1000,
        }
    }

    fn output_limits(&self) -> String {
        let number = |number| self.number(number);
        let hard = number(Number::PubsubHardBytes);
        let soft = number(Number::PubsubSoftBytes);
        let normal = number(Number::OutputBytesMax);
        let seconds = number(Number::PubsubSoftS);
        format!("normal {normal} 0 0 {REPLICA_LIMITS} pubsub {hard} {soft} {seconds}")
    }

    /// Parses and applies `client-output-buffer-limit`. Changes nothing if any part is invalid.
    fn set_output_limits(&self, value: &[u8]) -> Result<(), &'static str> {
        let words: Vec<&[u8]> = value.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect();
        let (groups, rest) = words.as_chunks::<4>();
        if !rest.is_empty() || groups.is_empty() {
            return Err("Wrong number of arguments in buffer limit configuration.");
        }
        let mut numbers = Vec::new();
        for [class, hard, soft, seconds] in groups {
            let size = |text: &[u8]| parse_memory(text).filter(|bytes| (0..=BYTES_MAX).contains(bytes));
            let seconds = resp::number::parse_i64(seconds).filter(|s| (0..=i64::from(i32::MAX)).contains(s));
            let (Some(hard), Some(soft), Some(seconds)) = (size(hard), size(soft), seconds) else {
                return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.");
            };
            match class.to_ascii_lowercase().as_slice() {
                // Redis reads 0 as unlimited; here every buffer is bounded, so 0 becomes the maximum.
                b"normal" => numbers.push((Number::OutputBytesMax, if hard == 0 { BYTES_MAX } else { hard })),
                b"slave" | b"replica" => {}
                b"pubsub" => numbers.extend([
                    (Number::PubsubHardBytes, if hard == 0 { BYTES_MAX } else { hard }),
                    (Number::PubsubSoftBytes, soft),
                    (Number::PubsubSoftS, seconds),
                ]),
                _ => return Err("Invalid client class specified in buffer limit configuration."),
            }
        }
        for (number, value) in numbers {
            self.atomic(number).store(value, Relaxed);
        }
        Ok(())
    }

    /// Returns the names and values of the parameters for whose name `matches` is true.
    pub fn get(&self, matches: impl Fn(&'static str) -> bool) -> Vec<(&'static str, Bytes)> {
        parameters().filter(|p| matches(p.name)).map(|p| (p.name, self.value(&p))).collect()
    }

    /// Returns true if any parameter that has an effect differs from its start-up value.
    pub fn has_effective_changes(&self) -> bool {
        let is_ignored = |name| parameters().any(|p| p.name == name && p.kind.is_ignored());
        self.changed().into_iter().any(|(name, _)| !is_ignored(name))
    }

    /// Returns the names of the parameters that the configuration sets, and that now have other values.
    pub fn overridden(&self) -> Vec<&'static str> {
        let defaults = Self::new(&Options::default()).initial;
        let is_configured = |name: &&str| {
            self.written.iter().any(|it| it == *name)
                || self.initial.iter().any(|it| it.0 == *name && !defaults.contains(it))
        };
        self.changed().into_iter().map(|(name, _)| name).filter(is_configured).collect()
    }

    /// Returns the names and values of the parameters that differ from their start-up values.
    pub fn changed(&self) -> Vec<(&'static str, Bytes)> {
        let now = self.get(|_| true).into_iter();
        let settable = |name| parameters().any(|p| p.name == name && !matches!(p.kind, Kind::Fixed(..)));
        now.zip(&self.initial)
            .filter(|(now, then)| now != *then && settable(now.0))
            .map(|(now, _)| now)
            .collect()
    }

    /// Returns true if a parameter with this lower-case name exists.
    pub fn has_parameter(&self, name: &str) -> bool {
        parameters().any(|p| p.name == name)
    }

    /// Sets the parameter with this lower-case name and returns its previous value.
    pub fn set(&self, name: &str, value: &[u8]) -> Result<Bytes, SetError> {
        let parameter = parameters().find(|p| p.name == name).ok_or(SetError::Unknown)?;
        let old = self.value(&parameter);
        let refused = |text: &str| SetError::Refused(text.to_owned());
        match parameter.kind {
            Kind::Number(number, min, max, with_units) => {
                self.atomic(number).store(parse_number(value, min, max, with_units)?, Relaxed);
            }
            Kind::EncodingLimit(at) if LIMITS[at].is_fraction => {
                let fraction =
                    parse_line(value)?.parse().ok().filter(|number: &f64| *number > 0.0 && *number < 1.0);
                self.encoding_limits.set(
                    at,
                    fraction.ok_or_else(|| refused("argument must be between 0 and 1"))?.to_bits() as i64,
                );
            }
            Kind::EncodingLimit(at) => {
                let Limit { min, max, is_memory, .. } = LIMITS[at];
                self.encoding_limits.set(at, parse_number(value, min, max, is_memory)?);
            }
            Kind::Flag(number) => {
                let flag = yes_or_no(value).ok_or_else(|| refused("argument must be 'yes' or 'no'"))?;
                self.atomic(number).store(i64::from(flag), Relaxed);
            }
            Kind::Enum(number, words) => {
                self.atomic(number).store(index_of(value, words)? as i64, Relaxed);
            }
            Kind::Password => *self.initial_password.lock() = Bytes::copy_from_slice(value),
            Kind::FastUsers => self.fast_users.set(parse_line(value)?),
            Kind::AuditedKeys => self.audited_keys.set(parse_line(value)?),
            Kind::Zone => *self.zone.lock() = parse_line(value)?.to_owned(),
            Kind::OutputLimits => self.set_output_limits(value).map_err(refused)?,
            Kind::Percentiles => self.percentiles.set(value).map_err(refused)?,
            Kind::Tls(parameter) => self.tls.set(parameter, value)?,
            Kind::IgnoredFlag(_) => {
                let flag = yes_or_no(value).ok_or_else(|| refused("argument must be 'yes' or 'no'"))?;
                self.store_ignored(parameter.name, if flag { "yes" } else { "no" }.to_owned());
            }
            Kind::IgnoredEnum(_, words) => {
                self.store_ignored(parameter.name, words[index_of(value, words)?].to_owned());
            }
            Kind::IgnoredNumber(_, min, max, with_units) => {
                let number = parse_number(value, min, max, with_units)?;
                if parameter.name.ends_with("-to-write") && number > 1 {
                    return Err(immutable(parameters::MAJORITY));
                }
                if parameter.name == "array-slice-size" && number.count_ones() != 1 {
                    return Err(refused("array-slice-size must be a power of two"));
                }
                self.store_ignored(parameter.name, number.to_string());
            }
            Kind::IgnoredText(_) => self.store_ignored(parameter.name, parse_line(value)?.to_owned()),
            Kind::OriginPassword => *self.imports.password.lock() = Bytes::copy_from_slice(value),
            Kind::SavePoints if are_save_points(value) => {
                self.store_ignored(parameter.name, parse_line(value)?.to_owned());
            }
            Kind::SavePoints => return Err(refused("Invalid save parameters")),
            // The value is only checked here. The CONFIG command and the registration send it to meta.
            Kind::ClusterWide => drop(cluster_wide::parse(name, value).transpose()?),
            Kind::Hostname | Kind::Fixed(..) if old.eq_ignore_ascii_case(value) => {}
            Kind::Hostname => return Err(immutable("the option `announce_hostname` of the proxy says it")),
            Kind::Fixed(_, why) => return Err(immutable(why)),
        }
        Ok(old)
    }

    fn store_ignored(&self, name: &'static str, value: String) {
        let mut ignored = self.ignored.lock();
        ignored.retain(|(known, _)| *known != name);
        ignored.push((name, value));
    }

    fn ignored_value(&self, name: &str, default: &'static str) -> Bytes {
        let ignored = self.ignored.lock();
        let chosen = ignored.iter().find(|(known, _)| *known == name);
        chosen.map_or(Bytes::from_static(default.as_bytes()), |(_, value)| value.clone().into())
    }

    fn value(&self, parameter: &Parameter) -> Bytes {
        match parameter.kind {
            Kind::Number(number, ..) => self.number(number).to_string().into(),
            Kind::EncodingLimit(at) if LIMITS[at].is_fraction => {
                f64::from_bits(self.encoding_limits.get(at) as u64).to_string().into()
            }
            Kind::EncodingLimit(at) => self.encoding_limits.get(at).to_string().into(),
            Kind::Flag(number) => Bytes::from_static(if self.number(number) != 0 { b"yes" } else { b"no" }),
            Kind::Enum(number, words) => {
                let at = usize::try_from(self.number(number)).unwrap_or(0);
                Bytes::from_static(words.get(at).copied().unwrap_or_default().as_bytes())
            }
            // The password is never shown, and the CONFIG command fills in the cluster's values.
            Kind::Password | Kind::OriginPassword | Kind::ClusterWide => Bytes::new(),
            Kind::OutputLimits => self.output_limits().into(),
            Kind::AuditedKeys => self.audited_keys.text().into(),
            Kind::Percentiles => self.percentiles.text().into(),
            Kind::Tls(parameter) => self.tls.value(parameter),
            Kind::IgnoredFlag(default)
            | Kind::IgnoredText(default)
            | Kind::IgnoredEnum(default, _)
            | Kind::IgnoredNumber(default, ..) => self.ignored_value(parameter.name, default),
            Kind::SavePoints => self.ignored_value(parameter.name, ""),
            Kind::Hostname => self.hostname.clone(),
            Kind::FastUsers => self.fast_users.text().into(),
            Kind::Zone => self.zone().into(),
            Kind::Fixed(value, _) => Bytes::from_static(value.as_bytes()),
        }
    }
}

/// Returns Redis's error for an immutable parameter, followed by the reason.
fn immutable(why: &str) -> SetError {
    SetError::Refused(format!("can't set immutable config: {why}"))
}

fn parse_number(value: &[u8], min: i64, max: i64, with_units: bool) -> Result<i64, SetError> {
    let parsed = if with_units { parse_memory(value) } else { resp::number::parse_i64(value) };
    let parsed = parsed.ok_or_else(|| {
        SetError::Refused(if with_units {
            "argument must be a memory value".to_owned()
        } else {
            "argument couldn't be parsed into an integer".to_owned()
        })
    })?;
    if (min..=max).contains(&parsed) {
        return Ok(parsed);
    }
    Err(SetError::Refused(format!("argument must be between {min} and {max} inclusive")))
}

/// Parses a text that must fit into one field of INFO.
fn parse_line(value: &[u8]) -> Result<&str, SetError> {
    let line =
        str::from_utf8(value).ok().filter(|text| text.len() <= 255 && !text.contains(char::is_control));
    line.ok_or_else(|| SetError::Refused("argument must be one line of at most 255 bytes".to_owned()))
}

fn index_of(value: &[u8], words: &[&str]) -> Result<usize, SetError> {
    let at = words.iter().position(|word| word.as_bytes().eq_ignore_ascii_case(value));
    let one_of = || format!("argument(s) must be one of the following: {}", words.join(", "));
    at.ok_or_else(|| SetError::Refused(one_of()))
}

/// Returns true if `value` is valid for `save`: empty, or pairs of seconds and changes.
fn are_save_points(value: &[u8]) -> bool {
    let numbers: Option<Vec<i64>> = value.split(|byte| *byte == b' ').map(resp::number::parse_i64).collect();
    let are_pairs = |numbers: Vec<i64>| {
        let (points, rest) = numbers.as_chunks::<2>();
        rest.is_empty() && points.iter().all(|[seconds, changes]| *seconds >= 1 && *changes >= 0)
    };
    value.is_empty() || numbers.is_some_and(are_pairs)
}

fn yes_or_no(value: &[u8]) -> Option<bool> {
    match value {
        v if v.eq_ignore_ascii_case(b"yes") => Some(true),
        v if v.eq_ignore_ascii_case(b"no") => Some(false),
        _ => None,
    }
}

/// Parses a byte size with an optional unit, such as `10`, `10k` (10,000) or `10kb` (10,240).
pub fn parse_memory(text: &[u8]) -> Option<i64> {
    let digits = text.iter().take_while(|b| b.is_ascii_digit() || **b == b'-').count();
    let (number, unit) = text.split_at(digits);
    let factor: i64 = match unit.to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    resp::number::parse_i64(number)?.checked_mul(factor)
}
