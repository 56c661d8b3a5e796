//! The names of redis-server's directives that are not parameters of CONFIG here.

use proxy::Effect;

/// The directives that [`super::directives`] translates. Miraft adds `requirepass-file` to those of Redis.
const TRANSLATED: &str = "include port tls-port bind dir loglevel unixsocket unixsocketperm requirepass aclfile user \
    io-threads cluster-announce-ip cluster-announce-port cluster-announce-hostname tls-cert-file tls-key-file \
    tls-ca-cert-file tls-auth-clients tls-auth-clients-user rename-command requirepass-file";

const REPLICATION: &str =
    "Miraft replicates by itself: name the hosts with --join, and copy a Redis with `miraft import`";
const TLS_FIXED: &str = "TLS 1.2 and 1.3 are accepted, with a fixed choice of ciphers: remove the line";

/// The directives that cannot be honoured, and whose absence would change what clients may do or see.
const REFUSED: [(&str, &str); 11] = [
    ("replicaof", REPLICATION),
    ("slaveof", REPLICATION),
    (
        "loadmodule",
        "only JSON, Bloom filters, search and vector sets are built in: remove the line if no application needs this module",
    ),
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
    shutdown- slave- vset- syslog- tls-client- tls-session- rdma- log-format log-timestamp- cf- ts- search- \
    json. bf. min-io-threads- min-string-size- reply-copy-";

/// The other directives without an effect.
const IGNORED: &str = "\
    always-show-logo aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist bio-cpulist bio_cpulist daemonize dbfilename \
    debug-context dict-resizing disable-thp events-per-io-thread gopher-enabled hash-seed key-load-delay \
    lazyexpire-nested-arbitrary-keys list-max-ziplist-entries list-max-ziplist-value \
    loading-process-events-interval-bytes logfile mptcp pidfile req-res-logfile server-cpulist server_cpulist \
    set-proc-title socket-mark-id supervised tcp-backlog tls-dh-params-file unixsocketgroup use-exit-on-panic \
    watchdog-period";

/// The commands of Redis that Miraft lacks, and that need no hiding.
const MISSING_COMMANDS: &str = "trimslots";

/// Returns true if Redis has this command and Miraft does not.
pub(super) fn is_missing_command(name: &str) -> bool {
    commands::lookup(name.as_bytes()).is_none()
        && MISSING_COMMANDS.split(' ').any(|known| known.eq_ignore_ascii_case(name))
}

/// Returns true if the commands of the module in this file are built in.
pub(super) fn is_built_in(path: &str) -> bool {
    let file = path.rsplit('/').next().unwrap_or_default().to_lowercase();
    ["json", "bloom", "search"].iter().any(|name| file.contains(name))
}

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
