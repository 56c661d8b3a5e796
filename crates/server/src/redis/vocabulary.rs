//! The names of redis-server's directives that are not parameters of CONFIG here.

use proxy::Effect;

/// The directives that [`super::directives`] translates.
const TRANSLATED: &str = "include port tls-port bind dir loglevel unixsocket unixsocketperm requirepass aclfile user \
    io-threads cluster-announce-ip cluster-announce-port cluster-announce-hostname tls-cert-file tls-key-file \
    tls-ca-cert-file tls-auth-clients tls-auth-clients-user";

const REPLICATION: &str =
    "Miraft replicates by itself: name the hosts with --join, and copy a Redis with `miraft import`";
const TLS_FIXED: &str = "TLS 1.2 and 1.3 are accepted, with a fixed choice of ciphers: remove the line";

/// The directives that cannot be honoured, and whose absence would change what clients may do or see.
const REFUSED: [(&str, &str); 12] = [
    ("replicaof", REPLICATION),
    ("slaveof", REPLICATION),
    ("loadmodule", "there are no modules, and JSON and Bloom filters are built in: remove the line"),
    ("rename-command", "commands cannot be renamed: forbid them with an ACL rule such as `-flushall`"),
    ("sentinel", "proxies answer as Sentinels by themselves: set `sentinel_listen` in the table [proxy]"),
    ("tls-ca-cert-dir", "put the authorities into one file, and name it with `tls-ca-cert-file`"),
    ("tls-key-file-pass", "keys cannot have a passphrase: remove it with `openssl pkey`"),
    ("tls-ciphers", TLS_FIXED),
    ("tls-ciphersuites", TLS_FIXED),
    ("tls-protocols", TLS_FIXED),
    ("tls-cluster", "use `--tls-cluster yes` with the certificates of `miraft certs`"),
    ("tls-replication", "use `--tls-cluster yes` with the certificates of `miraft certs`"),
];

/// The beginnings of the names of directives about mechanisms that Miraft does not have.
const IGNORED_FAMILIES: &str = "active- aof- append array- auto-aof- cluster- crash- dual-channel- enable- \
    hotkeys- io-threads- lazyfree- lua- max-new- maxmemory-clients maxmemory-eviction- oom- rdb repl- replica- \
    shutdown- slave- vset- syslog- tls-client- tls-session- rdma- log-format log-timestamp-";

/// The other directives without an effect.
const IGNORED: &str = "always-show-logo bgsave-cpulist bgsave_cpulist bio-cpulist \
    bio_cpulist bind-source-addr daemonize dbfilename disable-thp dynamic-hz events-per-io-thread \
    hide-user-data-from-log ignore-warnings jemalloc-bg-thread key-load-delay \
    key-memory-histograms lazyexpire-nested-arbitrary-keys list-max-ziplist-entries list-max-ziplist-value \
    loading-process-events-interval-bytes locale-collate logfile lookahead masterauth masteruser min-io-threads-avoid-copy-reply \
    mptcp pidfile prefetch-batch-max-size primaryauth primaryuser proc-title-template propagation-error-behavior \
    server-cpulist server_cpulist set-proc-title socket-mark-id supervised \
    tcp-backlog tls-dh-params-file tls-prefer-server-ciphers unixsocketgroup gopher-enabled aof_rewrite_cpulist \
    min-replicas-max-lag min-slaves-max-lag";

/// Returns the reason why a directive is refused, if it is.
pub(super) fn refusal(name: &str) -> Option<&'static str> {
    REFUSED.iter().find(|(refused, _)| *refused == name).map(|(_, reason)| *reason)
}

/// Returns true if a directive has no effect, whatever its value.
pub(super) fn is_ignored(name: &str) -> bool {
    IGNORED.split(' ').any(|known| known == name)
        || IGNORED_FAMILIES.split(' ').any(|family| name.starts_with(family))
}

/// Returns true if redis-server has a directive with this lower-case name.
pub(super) fn is_directive(name: &str) -> bool {
    TRANSLATED.split(' ').any(|known| known == name)
        || refusal(name).is_some()
        || is_ignored(name)
        || proxy::check_parameter(name, "") != Effect::Unknown
}
