//! The table of CONFIG parameters.

use std::sync::LazyLock;

use commands::limits::LIMITS;

use super::{Number, tls::TlsParameter};

/// The type of a parameter's value, and where the value is stored.
#[derive(Clone, Copy)]
pub enum Kind {
    /// A number with its minimum, its maximum, and whether it accepts memory units such as `1mb`.
    Number(Number, i64, i64, bool),
    Flag(Number),
    /// An enumeration, stored as the index of the chosen word.
    Enum(Number, &'static [&'static str]),
    /// A size limit of the compact encodings, given by its index in [`LIMITS`].
    EncodingLimit(usize),
    /// The default user's password, which is stored with the users as a hash and never shown.
    Password,
    /// `client-output-buffer-limit`: `class hard soft seconds` for each class of clients.
    OutputLimits,
    /// The latency percentiles that INFO shows.
    Percentiles,
    /// The names of the users for whom `across-groups` is fast.
    FastUsers,
    /// The patterns of the keys whose writes enter the audit trail.
    AuditedKeys,
    /// A setting of TLS for clients.
    Tls(TlsParameter),
    /// A `yes` or `no` that is stored but has no effect; holds the default.
    IgnoredFlag(&'static str),
    /// An enumeration that is stored but has no effect; holds the default and the allowed words.
    IgnoredEnum(&'static str, &'static [&'static str]),
    /// A number that is stored but has no effect; holds the default, the minimum, the maximum and whether it
    /// accepts memory units.
    IgnoredNumber(&'static str, i64, i64, bool),
    /// A line of text that is stored but has no effect; holds the default.
    IgnoredText(&'static str),
    /// The password for REPLICAOF. It stays in the memory of this proxy, and is never shown.
    OriginPassword,
    /// Redis's `save` schedule, which is stored but has no effect.
    SavePoints,
    /// The announced host name, which is registered with meta at start-up and cannot be changed.
    Hostname,
    /// The zone that HELLO and INFO announce, by which clients choose a near node.
    Zone,
    /// A parameter of the whole cluster, which the cluster state holds.
    ClusterWide,
    /// An immutable parameter; holds its value and the reason why it cannot be changed.
    Fixed(&'static str, &'static str),
}

impl Kind {
    /// Returns true if the parameter is stored but has no effect.
    pub fn is_ignored(self) -> bool {
        matches!(
            self,
            Self::IgnoredFlag(_)
                | Self::IgnoredEnum(..)
                | Self::IgnoredNumber(..)
                | Self::IgnoredText(_)
                | Self::OriginPassword
                | Self::SavePoints
        )
    }
}

#[derive(Clone, Copy)]
pub struct Parameter {
    pub name: &'static str,
    pub kind: Kind,
}

const fn parameter(name: &'static str, kind: Kind) -> Parameter {
    Parameter { name, kind }
}

pub const BYTES_MAX: i64 = resp::request::BUFFER_BYTES_MAX as i64;
pub const INT_MAX: i64 = i32::MAX as i64;

/// The values of `rdb-version`. With `auto`, an export has the oldest version that can store the data.
pub const RDB_VERSIONS: &[&str] = &["auto", "10", "11", "12", "14", "80"];

pub const MAJORITY: &str = "each write waits for a majority of the replicas";
const NO_DUMPS: &str = "keys are in the data directories of the storage nodes, and there are no dump files";
const READ_ONLY: &str = "replicas take writes from their leader only";

static PARAMETERS: &[Parameter] = &[
    parameter("maxclients", Kind::Number(Number::MaxClients, 1, u32::MAX as i64, false)),
    parameter("timeout", Kind::Number(Number::TimeoutS, 0, INT_MAX, false)),
    parameter("tcp-keepalive", Kind::Number(Number::KeepaliveS, 0, INT_MAX, false)),
    parameter("proto-max-bulk-len", Kind::Number(Number::BulkBytesMax, 1 << 20, BYTES_MAX, true)),
    parameter("client-query-buffer-limit", Kind::Number(Number::QueryBytesMax, 1 << 20, BYTES_MAX, true)),
    parameter("slowlog-log-slower-than", Kind::Number(Number::SlowlogSlowerUs, -1, i64::MAX, false)),
    parameter("slowlog-max-len", Kind::Number(Number::SlowlogLen, 0, i64::MAX, false)),
    parameter("slowlog-entry-max-argc", Kind::Number(Number::SlowlogWords, 2, INT_MAX, false)),
    parameter("slowlog-entry-max-string-len", Kind::Number(Number::SlowlogWordBytes, 1, BYTES_MAX, true)),
    parameter("commandlog-execution-slower-than", Kind::Number(Number::SlowlogSlowerUs, -1, i64::MAX, false)),
    parameter("commandlog-slow-execution-max-len", Kind::Number(Number::SlowlogLen, 0, i64::MAX, false)),
    parameter("commandlog-request-larger-than", Kind::Number(Number::LargeRequestBytes, -1, i64::MAX, false)),
    parameter("commandlog-large-request-max-len", Kind::Number(Number::LargeRequestsLen, 0, i64::MAX, false)),
    parameter("commandlog-reply-larger-than", Kind::Number(Number::LargeReplyBytes, -1, i64::MAX, false)),
    parameter("commandlog-large-reply-max-len", Kind::Number(Number::LargeRepliesLen, 0, i64::MAX, false)),
    parameter("latency-monitor-threshold", Kind::Number(Number::LatencyThresholdMs, 0, i64::MAX, false)),
    parameter("busy-reply-threshold", Kind::Number(Number::BusyReplyMs, 0, i64::MAX, false)),
    parameter("lua-time-limit", Kind::Number(Number::BusyReplyMs, 0, i64::MAX, false)),
    parameter("latency-tracking", Kind::Flag(Number::LatencyTracking)),
    parameter("latency-tracking-info-percentiles", Kind::Percentiles),
    parameter("protected-mode", Kind::Flag(Number::ProtectedMode)),
    parameter("requirepass", Kind::Password),
    parameter("acllog-max-len", Kind::Number(Number::AclLogLen, 0, i64::MAX, false)),
    parameter("acl-pubsub-default", Kind::Enum(Number::AclPubsubDefault, &["resetchannels", "allchannels"])),
    parameter("audit-logins", Kind::Flag(Number::AuditLogins)),
    parameter("audit-keys", Kind::AuditedKeys),
    parameter("cluster-wide-clients", Kind::Flag(Number::ClusterWideClients)),
    parameter("tracking-table-max-keys", Kind::Number(Number::TrackingTableKeys, 0, i64::MAX, false)),
    parameter("rdb-version", Kind::Enum(Number::RdbVersion, RDB_VERSIONS)),
    parameter("repl-timeout", Kind::Number(Number::ReplTimeoutS, 1, INT_MAX, false)),
    parameter("cluster-announce-hostname", Kind::Hostname),
    parameter("availability-zone", Kind::Zone),
    parameter("tls-cert-file", Kind::Tls(TlsParameter::CertFile)),
    parameter("tls-key-file", Kind::Tls(TlsParameter::KeyFile)),
    parameter("tls-ca-cert-file", Kind::Tls(TlsParameter::CaCertFile)),
    parameter("tls-auth-clients", Kind::Tls(TlsParameter::AuthClients)),
    parameter("tls-auth-clients-user", Kind::Tls(TlsParameter::AuthClientsUser)),
    parameter("tls-protocols", Kind::Fixed("TLSv1.2 TLSv1.3", "both versions are always accepted")),
    // These have no effect: deletion is always lazy, and the storage nodes decide about compression.
    parameter("list-compress-depth", Kind::IgnoredNumber("0", 0, INT_MAX, false)),
    parameter("lazyfree-lazy-eviction", Kind::IgnoredFlag("no")),
    parameter("lazyfree-lazy-expire", Kind::IgnoredFlag("no")),
    parameter("lazyfree-lazy-server-del", Kind::IgnoredFlag("no")),
    parameter("lazyfree-lazy-user-del", Kind::IgnoredFlag("no")),
    parameter("lazyfree-lazy-user-flush", Kind::IgnoredFlag("no")),
    parameter("cluster-node-timeout", Kind::IgnoredNumber("15000", 0, i64::MAX, false)),
    parameter("cluster-require-full-coverage", Kind::IgnoredFlag("yes")),
    parameter("cluster-allow-reads-when-down", Kind::IgnoredFlag("no")),
    // These configure Redis's dumps, append-only files and replication. They have no effect, because all data
    // goes through the Raft log.
    parameter("save", Kind::SavePoints),
    parameter("appendonly", Kind::IgnoredFlag("yes")),
    parameter("appendfsync", Kind::IgnoredEnum("always", &["everysec", "always", "no"])),
    parameter("stop-writes-on-bgsave-error", Kind::IgnoredFlag("yes")),
    parameter("rdbcompression", Kind::IgnoredFlag("yes")),
    parameter("rdbchecksum", Kind::Fixed("yes", "exports and the payloads of DUMP always have a checksum")),
    parameter("aof-use-rdb-preamble", Kind::IgnoredFlag("yes")),
    parameter("auto-aof-rewrite-percentage", Kind::IgnoredNumber("100", 0, INT_MAX, false)),
    parameter("auto-aof-rewrite-min-size", Kind::IgnoredNumber("67108864", 0, i64::MAX, true)),
    parameter("no-appendfsync-on-rewrite", Kind::IgnoredFlag("no")),
    parameter("repl-backlog-size", Kind::IgnoredNumber("1048576", 1, i64::MAX, true)),
    parameter("repl-backlog-ttl", Kind::IgnoredNumber("3600", 0, i64::MAX, false)),
    parameter("repl-ping-replica-period", Kind::IgnoredNumber("10", 1, INT_MAX, false)),
    parameter("repl-diskless-sync", Kind::IgnoredFlag("yes")),
    // REPLICAOF reads these, and `masteruser`. They have no other effect.
    parameter("tls-replication", Kind::IgnoredFlag("no")),
    parameter("masterauth", Kind::OriginPassword),
    parameter("primaryauth", Kind::OriginPassword),
    // Each write waits for a majority, which includes one follower. A stricter value would not be enforced.
    parameter("min-replicas-to-write", Kind::IgnoredNumber("0", 0, i64::MAX, false)),
    parameter("min-slaves-to-write", Kind::IgnoredNumber("0", 0, i64::MAX, false)),
    // These tune internals of Redis that do not exist here, and have no effect.
    parameter("hz", Kind::IgnoredNumber("10", 0, INT_MAX, false)),
    parameter("maxmemory-clients", Kind::IgnoredText("0")),
    parameter("oom-score-adj", Kind::IgnoredText("no")),
    parameter("oom-score-adj-values", Kind::IgnoredText("0 200 800")),
    parameter("dynamic-hz", Kind::IgnoredFlag("yes")),
    parameter("array-slice-size", Kind::IgnoredNumber("4096", 256, 65536, false)),
    parameter("array-sparse-kmax", Kind::IgnoredNumber("10", 0, 256, false)),
    parameter("array-sparse-kmin", Kind::IgnoredNumber("5", 0, 256, false)),
    parameter("sanitize-dump-payload", Kind::IgnoredEnum("yes", &["no", "yes", "clients"])),
    parameter("extended-redis-compatibility", Kind::IgnoredFlag("yes")),
    parameter("activedefrag", Kind::IgnoredFlag("no")),
    parameter("activerehashing", Kind::IgnoredFlag("no")),
    parameter("loglevel", Kind::IgnoredEnum("notice", &["debug", "verbose", "notice", "warning", "nothing"])),
    parameter("maxmemory", Kind::ClusterWide),
    parameter("maxmemory-policy", Kind::ClusterWide),
    parameter("maxmemory-samples", Kind::ClusterWide),
    parameter("lfu-log-factor", Kind::ClusterWide),
    parameter("lfu-decay-time", Kind::ClusterWide),
    parameter("databases", Kind::ClusterWide),
    parameter("notify-keyspace-events", Kind::ClusterWide),
    parameter("across-groups", Kind::ClusterWide),
    parameter("across-groups-fast-users", Kind::FastUsers),
    // These are placeholders: CONFIG GET fills them in from the client's listener and the process options.
    parameter("aclfile", Kind::Fixed("", "the option `aclfile` of the proxy says it")),
    parameter("cluster-enabled", Kind::Fixed("no", "it follows from the listener that a client uses")),
    parameter("port", Kind::Fixed("0", "the options `listen` and `plain_listen` of the proxy say it")),
    parameter("tls-port", Kind::Tls(TlsParameter::Port)),
    parameter("unixsocket", Kind::Fixed("", "the option `unixsocket` of the proxy says it")),
    // These are fixed.
    parameter(
        "cluster-databases",
        Kind::Fixed("1", "several announced masters have one database, as in Redis"),
    ),
    parameter("cluster-slot-stats-enabled", Kind::Fixed("no", "CLUSTER SLOT-STATS counts only keys")),
    parameter("import-mode", Kind::Fixed("no", "keys always expire, also during `miraft import`")),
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

/// Further parameters of Redis and Valkey about mechanisms that Miraft lacks, with their defaults.
const WITHOUT_EFFECT: &str = "\
    active-defrag-cycle-max=25 active-defrag-cycle-min=1 active-defrag-cycle-us=500 \
    active-defrag-ignore-bytes=104857600 active-defrag-max-scan-fields=1000 active-defrag-threshold-lower=10 \
    active-defrag-threshold-upper=100 active-expire-effort=1 aof-load-corrupt-tail-max-size=0 aof-load-truncated=yes \
    aof-rewrite-incremental-fsync=yes aof-timestamp-enabled=no bind-source-addr= \
    cluster-allow-pubsubshard-when-down=yes cluster-allow-replica-migration=yes cluster-announce-bus-port=0 \
    cluster-announce-human-nodename= cluster-blacklist-ttl=60 cluster-compatibility-sample-ratio=0 \
    cluster-config-save-behavior=sync cluster-link-sendbuf-limit=0 cluster-manual-failover-timeout=5000 \
    cluster-migration-barrier=1 cluster-replica-no-failover=no cluster-replica-validity-factor=10 \
    cluster-slave-no-failover=no cluster-slave-validity-factor=10 \
    cluster-slot-migration-handoff-max-lag-bytes=1048576 cluster-slot-migration-log-max-len=1000 \
    cluster-slot-migration-write-pause-timeout=10000 crash-log-enabled=yes crash-memcheck-enabled=yes \
    dual-channel-replication-enabled=no hide-user-data-from-log=no ignore-warnings= jemalloc-bg-thread=yes \
    key-memory-histograms=no locale-collate= log-timestamp-format=legacy lookahead=16 masteruser= \
    max-new-connections-per-cycle=10 max-new-tls-connections-per-cycle=1 maxmemory-eviction-tenacity=10 \
    min-replicas-max-lag=10 min-slaves-max-lag=10 prefetch-batch-max-size=16 primaryuser= proc-title-template= \
    propagation-error-behavior=ignore rdb-del-sync-files=no rdb-save-incremental-fsync=yes rdb-version-check=strict \
    repl-disable-tcp-nodelay=no repl-diskless-load=disabled repl-diskless-sync-delay=5 \
    repl-diskless-sync-max-replicas=0 repl-ping-slave-period=10 replica-announce-ip= replica-announce-port=0 \
    replica-announced=yes replica-full-sync-buffer-limit=0 replica-ignore-disk-write-errors=no \
    replica-ignore-maxmemory=yes replica-lazy-flush=no replica-priority=100 replica-serve-stale-data=yes \
    shutdown-on-sigint=default shutdown-on-sigterm=default shutdown-timeout=10 slave-announce-ip= \
    slave-announce-port=0 slave-ignore-maxmemory=yes slave-lazy-flush=no slave-priority=100 \
    slave-serve-stale-data=yes slot-migration-max-failover-repl-bytes=0 tls-auto-reload-interval=0 \
    tls-prefer-server-ciphers=no tls-session-cache-size=20480 tls-session-cache-timeout=300 tls-session-caching=yes \
    vset-force-single-threaded-execution=no";

/// The parameters of [`WITHOUT_EFFECT`], each with the type of its default.
static IGNORED: LazyLock<Vec<Parameter>> = LazyLock::new(|| {
    let kind = |default: &'static str| match default {
        "yes" | "no" => Kind::IgnoredFlag(default),
        _ if default.parse::<i64>().is_ok() => Kind::IgnoredNumber(default, -1, i64::MAX, true),
        _ => Kind::IgnoredText(default),
    };
    let pairs = WITHOUT_EFFECT.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, default)| parameter(name, kind(default))).collect()
});

/// Returns all parameters: the static tables and the encoding limits.
pub fn parameters() -> impl Iterator<Item = Parameter> {
    let encoding_limits = LIMITS.iter().enumerate().flat_map(|(at, limit)| {
        [Some(limit.name), limit.alias]
            .into_iter()
            .flatten()
            .map(move |name| parameter(name, Kind::EncodingLimit(at)))
    });
    PARAMETERS.iter().chain(&*IGNORED).copied().chain(encoding_limits)
}
