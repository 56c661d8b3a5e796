//! The parameters of CONFIG GET and CONFIG SET, under Redis's names.
//!
//! There are three kinds: parameters that take effect; parameters that are stored but ignored, because Redis
//! clients and tools set them; and fixed parameters, which accept only their current value.

pub mod file;

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
};

use bytes::Bytes;
use commands::limits::{self, LIMITS, Limit};
use parking_lot::Mutex;

use crate::{clients::OutputLimits, options::Options, stats::Percentiles};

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
    KeepaliveS,
}

const NUMBERS: usize = Number::KeepaliveS as usize + 1;

#[derive(Clone, Copy)]
enum Kind {
    /// A number with its minimum, its maximum, and whether it accepts memory units such as `1mb`.
    Number(Number, i64, i64, bool),
    Flag(Number),
    /// An enumeration, stored as the index of the chosen word.
    Words(Number, &'static [&'static str]),
    /// A size limit of the compact encodings, given by its index in [`LIMITS`].
    Small(usize),
    /// The default user's password, which is stored with the users as a hash and never shown.
    Password,
    /// `client-output-buffer-limit`: `class hard soft seconds` for each class of clients.
    OutputLimits,
    /// The latency percentiles that INFO shows.
    Percentiles,
    /// A `yes` or `no` that is stored but has no effect; holds the default.
    Choice(&'static str),
    /// An enumeration that is stored but has no effect; holds the default and the allowed words.
    Word(&'static str, &'static [&'static str]),
    /// A number that is stored but has no effect; holds the default, the minimum, the maximum and whether it
    /// accepts memory units.
    Idle(&'static str, i64, i64, bool),
    /// Redis's `save` schedule, which is stored but has no effect.
    SavePoints,
    /// The announced host name, which is registered with meta at start-up and cannot be changed.
    Hostname,
    /// An immutable parameter; holds its value and the reason why it cannot be changed.
    Fixed(&'static str, &'static str),
}

#[derive(Clone, Copy)]
struct Parameter {
    name: &'static str,
    kind: Kind,
}

const fn parameter(name: &'static str, kind: Kind) -> Parameter {
    Parameter { name, kind }
}

const BYTES_MAX: i64 = resp::request::BUFFER_BYTES_MAX as i64;
const INT_MAX: i64 = i32::MAX as i64;

const MAJORITY: &str = "each write waits for a majority of the replicas";
const NO_DUMPS: &str = "keys are in the data directories of the storage nodes, and there are no dump files";
const NO_EVICTION: &str = "keys are on the disks of the storage nodes, and none is evicted";
const READ_ONLY: &str = "replicas take writes from their leader only";

static PARAMETERS: &[Parameter] = &[
    parameter("maxclients", Kind::Number(Number::MaxClients, 1, 1_000_000, false)),
    parameter("timeout", Kind::Number(Number::TimeoutS, 0, INT_MAX, false)),
    parameter("tcp-keepalive", Kind::Number(Number::KeepaliveS, 0, INT_MAX, false)),
    parameter("proto-max-bulk-len", Kind::Number(Number::BulkBytesMax, 1 << 20, BYTES_MAX, true)),
    parameter("client-query-buffer-limit", Kind::Number(Number::QueryBytesMax, 1 << 20, BYTES_MAX, true)),
    parameter("slowlog-log-slower-than", Kind::Number(Number::SlowlogSlowerUs, -1, i64::MAX, false)),
    parameter("slowlog-max-len", Kind::Number(Number::SlowlogLen, 0, i64::MAX, false)),
    parameter("latency-monitor-threshold", Kind::Number(Number::LatencyThresholdMs, 0, i64::MAX, false)),
    parameter("busy-reply-threshold", Kind::Number(Number::BusyReplyMs, 0, i64::MAX, false)),
    parameter("lua-time-limit", Kind::Number(Number::BusyReplyMs, 0, i64::MAX, false)),
    parameter("latency-tracking", Kind::Flag(Number::LatencyTracking)),
    parameter("latency-tracking-info-percentiles", Kind::Percentiles),
    parameter("protected-mode", Kind::Flag(Number::ProtectedMode)),
    parameter("requirepass", Kind::Password),
    parameter("acllog-max-len", Kind::Number(Number::AclLogLen, 0, i64::MAX, false)),
    parameter("acl-pubsub-default", Kind::Words(Number::AclPubsubDefault, &["resetchannels", "allchannels"])),
    parameter("tracking-table-max-keys", Kind::Number(Number::TrackingTableKeys, 0, i64::MAX, false)),
    parameter("cluster-announce-hostname", Kind::Hostname),
    // These have no effect: deletion is always lazy, keys are never evicted, and the storage nodes decide
    // about compression.
    parameter("list-compress-depth", Kind::Idle("0", 0, INT_MAX, false)),
    parameter("lazyfree-lazy-eviction", Kind::Choice("no")),
    parameter("lazyfree-lazy-expire", Kind::Choice("no")),
    parameter("lazyfree-lazy-server-del", Kind::Choice("no")),
    parameter("lazyfree-lazy-user-del", Kind::Choice("no")),
    parameter("lazyfree-lazy-user-flush", Kind::Choice("no")),
    parameter("cluster-node-timeout", Kind::Idle("15000", 0, i64::MAX, false)),
    parameter("cluster-require-full-coverage", Kind::Choice("yes")),
    parameter("cluster-allow-reads-when-down", Kind::Choice("no")),
    // These configure Redis's dumps, append-only files and replication. They have no effect, because all data
    // goes through the Raft log.
    parameter("save", Kind::SavePoints),
    parameter("appendonly", Kind::Choice("no")),
    parameter("appendfsync", Kind::Word("always", &["everysec", "always", "no"])),
    parameter("stop-writes-on-bgsave-error", Kind::Choice("yes")),
    parameter("rdbcompression", Kind::Choice("yes")),
    parameter("rdbchecksum", Kind::Fixed("yes", "the payloads of DUMP always have a checksum")),
    parameter("aof-use-rdb-preamble", Kind::Choice("yes")),
    parameter("auto-aof-rewrite-percentage", Kind::Idle("100", 0, INT_MAX, false)),
    parameter("auto-aof-rewrite-min-size", Kind::Idle("67108864", 0, i64::MAX, true)),
    parameter("no-appendfsync-on-rewrite", Kind::Choice("no")),
    parameter("repl-backlog-size", Kind::Idle("1048576", 1, i64::MAX, true)),
    parameter("repl-backlog-ttl", Kind::Idle("3600", 0, i64::MAX, false)),
    parameter("repl-diskless-sync", Kind::Choice("yes")),
    parameter("repl-timeout", Kind::Idle("60", 1, INT_MAX, false)),
    // These are fixed, because a stricter value would not be enforced.
    parameter("min-replicas-to-write", Kind::Fixed("0", MAJORITY)),
    parameter("min-slaves-to-write", Kind::Fixed("0", MAJORITY)),
    parameter("min-replicas-max-lag", Kind::Fixed("10", MAJORITY)),
    parameter("min-slaves-max-lag", Kind::Fixed("10", MAJORITY)),
    // These tune internals of Redis that do not exist here, and have no effect.
    parameter("hz", Kind::Idle("10", 0, INT_MAX, false)),
    parameter("dynamic-hz", Kind::Choice("yes")),
    parameter("activedefrag", Kind::Choice("no")),
    parameter("lfu-log-factor", Kind::Idle("10", 0, INT_MAX, false)),
    parameter("lfu-decay-time", Kind::Idle("1", 0, INT_MAX, false)),
    parameter("activerehashing", Kind::Choice("no")),
    parameter("loglevel", Kind::Word("notice", &["debug", "verbose", "notice", "warning", "nothing"])),
    parameter("maxmemory-samples", Kind::Idle("5", 1, INT_MAX, false)),
    // This is a placeholder: the CONFIG command reads and sets the cluster-wide value.
    parameter("notify-keyspace-events", Kind::Fixed("", "it is one value for the whole cluster")),
    // These are placeholders: CONFIG GET fills them in from the client's listener and the process options.
    parameter("aclfile", Kind::Fixed("", "the option `aclfile` of the proxy says it")),
    parameter("cluster-enabled", Kind::Fixed("no", "it follows from the listener that a client uses")),
    parameter("port", Kind::Fixed("0", "the options `listen` and `plain_listen` of the proxy say it")),
    // These are fixed, so that an application that relies on eviction gets an error.
    parameter("maxmemory", Kind::Fixed("0", NO_EVICTION)),
    parameter("maxmemory-policy", Kind::Fixed("noeviction", NO_EVICTION)),
    parameter(
        "databases",
        Kind::Fixed("16", "there are 16 on the plain listener and one on the cluster listener"),
    ),
    parameter("daemonize", Kind::Fixed("no", "a proxy stays in the foreground")),
    parameter(
        "io-threads",
        Kind::Fixed("1", "the option `workers` of the proxy says how many threads serve clients"),
    ),
    parameter("dir", Kind::Fixed("/", NO_DUMPS)),
    parameter("dbfilename", Kind::Fixed("", NO_DUMPS)),
    parameter("slave-read-only", Kind::Fixed("yes", READ_ONLY)),
    parameter("replica-read-only", Kind::Fixed("yes", READ_ONLY)),
    parameter("client-output-buffer-limit", Kind::OutputLimits),
];

/// The output buffer limits that Redis shows for replicas. They are only displayed, because replicas are not
/// clients here.
const REPLICA_LIMITS: &str = "slave 268435456 67108864 60";

/// Returns all parameters: the static table and the encoding limits.
fn parameters() -> impl Iterator<Item = Parameter> {
    let small = LIMITS.iter().enumerate().flat_map(|(at, limit)| {
        [Some(limit.name), limit.alias]
            .into_iter()
            .flatten()
            .map(move |name| parameter(name, Kind::Small(at)))
    });
    PARAMETERS.iter().copied().chain(small)
}

/// The reason why CONFIG SET rejects a parameter.
#[derive(Debug, PartialEq, Eq)]
pub enum SetError {
    Unknown,
    /// The value is invalid; holds the message in Redis's wording.
    Refused(String),
}

/// The size limits of the compact encodings, such as `hash-max-listpack-entries`. Each batch carries them to
/// the storage node.
#[derive(Debug)]
pub struct Small {
    numbers: [AtomicI64; limits::COUNT],
    /// True if any limit differs from its default.
    changed: AtomicBool,
}

impl Default for Small {
    fn default() -> Self {
        let numbers = std::array::from_fn(|at| AtomicI64::new(LIMITS[at].default));
        Self { numbers, changed: AtomicBool::new(false) }
    }
}

impl Small {
    /// Returns the limits in the order of [`LIMITS`], or an empty list if all have their defaults.
    pub fn numbers(&self) -> Vec<i64> {
        if !self.changed.load(Relaxed) {
            return Vec::new();
        }
        self.numbers.iter().map(|number| number.load(Relaxed)).collect()
    }

    fn set(&self, at: usize, number: i64) {
        self.numbers[at].store(number, Relaxed);
        let is_default = |(number, limit): (&AtomicI64, &Limit)| number.load(Relaxed) == limit.default;
        self.changed.store(!self.numbers.iter().zip(&LIMITS).all(is_default), Relaxed);
    }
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
    pub small: Arc<Small>,
    pub percentiles: Percentiles,
    /// The default user's password until the cluster stores its own users; empty if there is none.
    initial_password: Mutex<Bytes>,
    choices: Mutex<Vec<(&'static str, String)>>,
    /// The host name announced to cluster clients; empty if there is none.
    hostname: Bytes,
    /// The values of all parameters at start-up, used to find the changed ones.
    initial: Vec<(&'static str, Bytes)>,
    /// The maximum number of commands in flight per client.
    pub pipeline_depth: usize,
}

impl Settings {
    pub fn new(options: &Options) -> Self {
        let mut settings = Self {
            numbers: Default::default(),
            slower_us: Arc::default(),
            keepalive_s: Arc::default(),
            small: Arc::default(),
            percentiles: Percentiles::default(),
            initial_password: Mutex::new(Bytes::copy_from_slice(options.requirepass.as_bytes())),
            choices: Mutex::new(Vec::new()),
            hostname: Bytes::copy_from_slice(options.announce_hostname.as_bytes()),
            initial: Vec::new(),
            pipeline_depth: options.pipeline_depth,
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
            (Number::AclLogLen, 128),
            (Number::LatencyTracking, 1),
            (Number::TrackingTableKeys, 1_000_000),
            (Number::BusyReplyMs, 5000),
            (Number::KeepaliveS, 300),
        ] {
            settings.atomic(number).store(value, Relaxed);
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
        let (hard, soft) = (number(Number::PubsubHardBytes), number(Number::PubsubSoftBytes));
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
        let is_idle = |name| {
            let kind = parameters().find(|p| p.name == name).map(|p| p.kind);
            matches!(kind, Some(Kind::Choice(_) | Kind::Word(..) | Kind::Idle(..) | Kind::SavePoints))
        };
        self.changed().into_iter().any(|(name, _)| !is_idle(name))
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
    pub fn knows(&self, name: &str) -> bool {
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
            Kind::Small(at) => {
                let Limit { min, max, is_memory, .. } = LIMITS[at];
                self.small.set(at, parse_number(value, min, max, is_memory)?);
            }
            Kind::Flag(number) => {
                let flag = yes_or_no(value).ok_or_else(|| refused("argument must be 'yes' or 'no'"))?;
                self.atomic(number).store(i64::from(flag), Relaxed);
            }
            Kind::Words(number, words) => {
                self.atomic(number).store(place_of(value, words)? as i64, Relaxed);
            }
            Kind::Password => *self.initial_password.lock() = Bytes::copy_from_slice(value),
            Kind::OutputLimits => self.set_output_limits(value).map_err(refused)?,
            Kind::Percentiles => self.percentiles.set(value).map_err(refused)?,
            Kind::Choice(_) => {
                let flag = yes_or_no(value).ok_or_else(|| refused("argument must be 'yes' or 'no'"))?;
                self.choose(parameter.name, if flag { "yes" } else { "no" }.to_owned());
            }
            Kind::Word(_, words) => {
                self.choose(parameter.name, words[place_of(value, words)?].to_owned());
            }
            Kind::Idle(_, min, max, with_units) => {
                self.choose(parameter.name, parse_number(value, min, max, with_units)?.to_string());
            }
            Kind::SavePoints if are_save_points(value) => {
                self.choose(parameter.name, String::from_utf8_lossy(value).into_owned());
            }
            Kind::SavePoints => return Err(refused("Invalid save parameters")),
            Kind::Hostname | Kind::Fixed(..) if old.eq_ignore_ascii_case(value) => {}
            Kind::Hostname => return Err(immutable("the option `announce_hostname` of the proxy says it")),
            Kind::Fixed(_, why) => return Err(immutable(why)),
        }
        Ok(old)
    }

    fn choose(&self, name: &'static str, value: String) {
        let mut choices = self.choices.lock();
        choices.retain(|(known, _)| *known != name);
        choices.push((name, value));
    }

    fn chosen(&self, name: &str, default: &'static str) -> Bytes {
        let choices = self.choices.lock();
        let chosen = choices.iter().find(|(known, _)| *known == name);
        chosen.map_or(Bytes::from_static(default.as_bytes()), |(_, value)| value.clone().into())
    }

    fn value(&self, parameter: &Parameter) -> Bytes {
        match parameter.kind {
            Kind::Number(number, ..) => self.number(number).to_string().into(),
            Kind::Small(at) => self.small.numbers[at].load(Relaxed).to_string().into(),
            Kind::Flag(number) => Bytes::from_static(if self.number(number) != 0 { b"yes" } else { b"no" }),
            Kind::Words(number, words) => {
                let at = usize::try_from(self.number(number)).unwrap_or(0);
                Bytes::from_static(words.get(at).copied().unwrap_or_default().as_bytes())
            }
            // The password is never shown.
            Kind::Password => Bytes::new(),
            Kind::OutputLimits => self.output_limits().into(),
            Kind::Percentiles => self.percentiles.text().into(),
            Kind::Choice(default) | Kind::Word(default, _) | Kind::Idle(default, ..) => {
                self.chosen(parameter.name, default)
            }
            Kind::SavePoints => self.chosen(parameter.name, ""),
            Kind::Hostname => self.hostname.clone(),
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

fn place_of(value: &[u8], words: &[&str]) -> Result<usize, SetError> {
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
fn parse_memory(text: &[u8]) -> Option<i64> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn value(settings: &Settings, name: &str) -> Bytes {
        settings.get(|n| n == name).remove(0).1
    }

    #[test]
    fn names_are_unique() {
        let mut names: Vec<_> = parameters().map(|p| p.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), parameters().count());
    }

    #[test]
    fn limits_take_effect_and_are_checked() {
        let settings = Settings::new(&Options::default());
        assert_eq!(settings.set("proto-max-bulk-len", b"2mb"), Ok("536870912".into()));
        assert_eq!(settings.limit(Number::BulkBytesMax), 2 << 20);
        assert!(matches!(settings.set("proto-max-bulk-len", b"1"), Err(SetError::Refused(_))));
        assert!(matches!(settings.set("maxclients", b"many"), Err(SetError::Refused(_))));
        assert_eq!(settings.set("no-such", b""), Err(SetError::Unknown));
        assert!(settings.set("slowlog-max-len", b"100000000").is_ok());
    }

    #[test]
    fn numbers_without_effect_are_numbers() {
        let settings = Settings::new(&Options::default());
        let refused = |name, value: &str| match settings.set(name, value.as_bytes()) {
            Err(SetError::Refused(text)) => text,
            other => panic!("{name} {value}: {other:?}"),
        };
        for name in ["cluster-node-timeout", "list-compress-depth"] {
            assert_eq!(refused(name, "abc"), "argument couldn't be parsed into an integer");
            settings.set(name, b"77").unwrap();
            assert_eq!(value(&settings, name), "77");
        }
        let between = "argument must be between 0 and 2147483647 inclusive";
        assert_eq!(refused("list-compress-depth", "-1"), between);
        settings.set("repl-backlog-size", b"2mb").unwrap();
        assert_eq!(value(&settings, "repl-backlog-size"), "2097152");
    }

    #[test]
    fn fixed_ones_accept_only_what_is_true() {
        let settings = Settings::new(&Options::default());
        for (name, fact, wish) in [
            ("maxmemory", "0", "100mb"),
            ("maxmemory-policy", "noeviction", "allkeys-lru"),
            ("min-replicas-to-write", "0", "1"),
        ] {
            assert_eq!(settings.set(name, fact.as_bytes()), Ok(Bytes::from(fact)));
            assert!(matches!(settings.set(name, wish.as_bytes()), Err(SetError::Refused(_))), "{name}");
        }
    }

    #[test]
    fn the_host_name_is_the_announced_one() {
        const NAME: &str = "cluster-announce-hostname";
        let announce_hostname = "cache.example".to_owned();
        let settings = Settings::new(&Options { announce_hostname, ..Options::default() });
        assert_eq!(value(&settings, NAME), "cache.example");
        assert!(matches!(settings.set(NAME, b"other.example"), Err(SetError::Refused(_))));
    }

    #[test]
    fn what_applications_set_at_their_start_is_remembered() {
        let settings = Settings::new(&Options::default());
        for (name, chosen, wrong, complaint) in [
            ("lazyfree-lazy-expire", "yes", "maybe", "argument must be 'yes' or 'no'"),
            ("appendonly", "yes", "", "argument must be 'yes' or 'no'"),
            ("activerehashing", "yes", "1", "argument must be 'yes' or 'no'"),
            (
                "appendfsync",
                "everysec",
                "never",
                "argument(s) must be one of the following: everysec, always, no",
            ),
            (
                "loglevel",
                "warning",
                "error",
                "argument(s) must be one of the following: debug, verbose, notice, warning, nothing",
            ),
            ("maxmemory-samples", "10", "0", "argument must be between 1 and 2147483647 inclusive"),
            ("save", "900 1 300 0", "900", "Invalid save parameters"),
            ("save", "", "0 1", "Invalid save parameters"),
            ("save", "60 10000", "60 many", "Invalid save parameters"),
        ] {
            settings.set(name, chosen.as_bytes()).unwrap();
            let refusal = Err(SetError::Refused(complaint.to_owned()));
            assert_eq!(settings.set(name, wrong.as_bytes()), refusal, "{name}");
            assert_eq!(value(&settings, name), chosen);
        }
    }

    #[test]
    fn output_limits_are_set_by_class() {
        const NAME: &str = "client-output-buffer-limit";
        let settings = Settings::new(&Options::default());
        let shown = |normal, pubsub| format!("normal {normal} 0 0 {REPLICA_LIMITS} pubsub {pubsub}");
        assert_eq!(value(&settings, NAME), shown("1073741824", "33554432 8388608 60"));
        settings.set(NAME, b"pubsub 1mb 2k 3").unwrap();
        assert_eq!(value(&settings, NAME), shown("1073741824", "1048576 2000 3"));
        let limits = OutputLimits { hard_bytes: 1 << 20, soft_bytes: 2000, soft_ms: 3000 };
        assert_eq!(settings.pubsub_limits(), limits);
        let all = shown("5", "33554432 8388608 60");
        settings.set(NAME, all.as_bytes()).unwrap();
        assert_eq!(value(&settings, NAME), all);
        for wrong in
            ["", "pubsub 1 2", "pubsub 1 2 x", "pubsub -1 0 0", "nobody 1 2 3", "pubsub 1 1 1 normal"]
        {
            assert!(matches!(settings.set(NAME, wrong.as_bytes()), Err(SetError::Refused(_))), "{wrong}");
        }
        assert_eq!(value(&settings, NAME), all);
    }

    #[test]
    fn the_password_is_not_told() {
        let settings = Settings::new(&Options::default());
        settings.set("requirepass", b"secret").unwrap();
        assert_eq!(settings.initial_password(), "secret");
        assert_eq!(value(&settings, "requirepass"), "");
        assert!(!format!("{:?}", settings.changed()).contains("secret"));
    }

    #[test]
    fn words_stand_for_numbers() {
        let settings = Settings::new(&Options::default());
        assert_eq!(value(&settings, "acl-pubsub-default"), "resetchannels");
        settings.set("acl-pubsub-default", b"AllChannels").unwrap();
        assert_eq!(value(&settings, "acl-pubsub-default"), "allchannels");
        assert!(matches!(settings.set("acl-pubsub-default", b"some"), Err(SetError::Refused(_))));
    }
}
