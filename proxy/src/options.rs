//! The configuration options of a proxy process.

use daemon::{
    meta_client,
    tls::{ClientAuth, Files},
};
use serde::{Deserialize, Serialize};
use topology::EvictionPolicy;

/// The policy for a cluster client that sends a command to a proxy that is not the announced master of the
/// slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Moved {
    /// Execute the command anyway: every proxy serves every slot.
    Never,
    /// Reply with MOVED, as Redis does, so that clients spread their load over the proxies.
    Always,
}

/// The use of TLS on a port for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PortTls {
    /// Accept only plain text.
    No,
    /// Accept both TLS and plain text; a client's first byte tells them apart.
    Optional,
    /// Accept only TLS.
    Yes,
}

/// The field of a client's certificate that names its ACL user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserField {
    /// Certificates log nobody in.
    #[serde(rename = "off")]
    Off,
    /// The common name of the certificate's subject is the user's name.
    #[serde(rename = "CN", alias = "cn")]
    CommonName,
}

daemon::server_options! {
    /// Configuration of `miraft-proxy`.
    pub struct Options("miraft-proxy", "proxy", check = check, inspect = Options::find_obstacles, given = given) {
        /// host:port of the cluster listener, on which this proxy acts as a Redis Cluster node. Port 0 picks
        /// a free port. Off if empty.
        pub listen: String = "127.0.0.1:6379".to_owned(),
        /// Further host:port addresses of the cluster listener. One that begins with `-` is skipped if this machine
        /// cannot listen there.
        #[advanced]
        pub also_listen: Vec<String> = Vec::new(),
        /// Further hosts on which every port for clients is opened. One that begins with `-` is skipped if this machine
        /// cannot listen there.
        #[advanced]
        pub also_bind: Vec<String> = Vec::new(),
        /// host:port of the plain listener, on which this proxy acts as one standalone Redis. Off if unset.
        pub plain_listen: Option<String> = None,
        /// Path of a Unix socket of the plain listener. Off if unset.
        pub unixsocket: Option<String> = None,
        /// Permissions of the Unix socket, in octal.
        #[advanced]
        pub unixsocketperm: String = "700".to_owned(),
        /// host:port of the Sentinel listener, on which this proxy acts as a Redis Sentinel. Off if unset; the plain
        /// listener answers the command SENTINEL too.
        pub sentinel_listen: Option<String> = None,
        /// Name under which Sentinel clients ask for the master.
        pub sentinel_name: String = "mymaster".to_owned(),
        /// Require the cluster's passwords on the Sentinel listener too. Without, it tells anyone the addresses of
        /// the proxies.
        #[advanced]
        pub sentinel_auth: bool = true,
        /// Name cluster listeners as the replicas to Sentinel clients, for those that check that a replica calls itself one.
        /// Unset: as before an upgrade, or else only to clients that may be such; never on a standalone server.
        #[advanced]
        pub sentinel_cluster_replicas: Option<bool> = None,
        /// Name another proxy in the push message MOVING before a stop. Clients must then reach the announced addresses.
        #[advanced]
        pub moving_names_address: bool = false,
        /// TLS on the port of `listen`: no, yes, or optional (TLS and plain text on the same port).
        pub cluster_listener_tls: PortTls = PortTls::No,
        /// TLS on the port of `plain_listen`: no, yes, or optional (TLS and plain text on the same port).
        pub plain_listener_tls: PortTls = PortTls::No,
        /// TLS on the port of `sentinel_listen`: no, yes, or optional (TLS and plain text on the same port).
        pub sentinel_listener_tls: PortTls = PortTls::No,
        /// host:port of a separate port of the plain listener that accepts only TLS. Off if unset.
        pub tls_listen: Option<String> = None,
        /// Require a certificate from TLS clients: yes, no, or optional (checked if the client sends one).
        pub tls_auth_clients: ClientAuth = ClientAuth::Yes,
        /// Log TLS clients in by their certificate: CN (as the ACL user with the certificate's common name)
        /// or off.
        pub tls_auth_clients_user: UserField = UserField::Off,
        /// Host announced to cluster and Sentinel clients. Empty: the address that `listen` is bound to.
        pub announce_host: String = String::new(),
        /// Port announced to cluster clients. 0: the port that `listen` is bound to.
        pub announce_port: u16 = 0,
        /// Port of the plain listener announced to Sentinel clients. 0: the port that `plain_listen` is bound to.
        #[advanced]
        pub announce_plain_port: u16 = 0,
        /// Port of the Sentinel listener announced to Sentinel clients. 0: the port that `sentinel_listen` is bound
        /// to.
        #[advanced]
        pub announce_sentinel_port: u16 = 0,
        /// Host name announced to cluster clients in addition to the address. May be empty.
        #[advanced]
        pub announce_hostname: String = String::new(),
        /// Redis version announced in HELLO and INFO. It changes no command.
        #[advanced]
        pub announce_version: String = commands::REDIS_VERSION.to_owned(),
        /// Redirection of cluster clients to the announced master of a slot: never (every proxy serves all
        /// slots) or always (as in Redis).
        #[advanced]
        pub moved: Moved = Moved::Never,
        /// Addresses of the meta nodes, each as host:port.
        pub meta: Vec<String> = vec!["127.0.0.1:7300".to_owned()],
        /// Advertised host:port of the storage node on this machine. While that node leads, clients are sent to this
        /// proxy. Empty: any storage node on the announced host.
        #[advanced]
        pub local_storage: String = String::new(),
        /// host:port of the HTTP server for the console, health checks and metrics. Off if unset.
        pub http_listen: Option<String> = None,
        /// Sample the keys of commands, and report to meta what the console shows of this proxy.
        #[advanced]
        pub report_activity: bool = true,
        /// Let the console of this process show keys and their values, under the rights of its user.
        #[advanced]
        pub key_browser: bool = true,
        /// Number of threads that serve clients. Default: one, and under load up to one for each core and GiB of memory,
        /// and at most 8.
        pub workers: Option<usize> = None,
        /// Load of a thread, in percent of a core, from which on clients leave it for another, unless `workers` is set.
        #[advanced]
        pub worker_busy_percent: u32 = 80,
        /// Password of the default user; empty: none is set. Users are cluster-wide: a start applies what was edited in
        /// this option and the next three since this proxy's last start.
        pub requirepass: String = String::new(),
        /// Path of a file whose only line is `requirepass`. It is read at start-up.
        pub requirepass_file: Option<std::path::PathBuf> = None,
        /// Path of an ACL file in Redis's format. It defines users; ACL LOAD reads it
        /// and ACL SAVE writes it. If unset, both commands are refused.
        pub aclfile: Option<String> = None,
        /// Users, each as a name and its rules.
        pub acl_users: Vec<String> = Vec::new(),
        /// Commands that this proxy does not offer under their names, each as its name and, if it has one, its new name.
        #[advanced]
        pub rename_commands: Vec<String> = Vec::new(),
        /// Look for edits since the last start of any proxy with this option, because all of them get one
        /// configuration and may start at new addresses.
        #[advanced]
        pub shared_configuration: bool = false,
        /// Bound on the stored data of the whole cluster, in bytes; 0 means none. This option and the next three are
        /// cluster-wide: a start applies them if they differ from this proxy's last start.
        pub maxmemory: Option<u64> = None,
        /// Keys to evict beyond `maxmemory`: noeviction (refuse writes), allkeys-lru, allkeys-lfu, allkeys-lrm, allkeys-random,
        /// volatile-lru, volatile-lfu, volatile-lrm, volatile-random or volatile-ttl.
        pub maxmemory_policy: Option<EvictionPolicy> = None,
        /// Number of databases, from 16 up to 64. It cannot be lowered.
        pub databases: Option<u16> = None,
        /// Classes of keyspace notifications, in Redis's letters.
        pub notify_keyspace_events: Option<String> = None,
        /// Let CLIENT LIST, KILL and PAUSE, MONITOR, SLOWLOG and ACL LOG concern the clients of all servers. If it is not
        /// given, it is true in a cluster that was created by version 0.14.0 or later.
        pub cluster_wide_clients: bool = false,
        /// Record successful logins in the audit trail too.
        #[advanced]
        pub audit_logins: bool = false,
        /// Patterns of the keys whose writes are recorded in the audit trail.
        #[advanced]
        pub audit_keys: Vec<String> = Vec::new(),
        /// Further parameters of CONFIG SET, each as its name and its value.
        #[advanced]
        pub config_set: Vec<String> = Vec::new(),
        /// Refuse clients from other machines while the default user has no password.
        pub protected_mode: bool = true,
        /// Let the first clients wait until all slots are served, so that a reply to PING means that the start is complete. A new
        /// lone server always does.
        #[advanced]
        pub accept_when_ready: bool = false,
        /// Maximum number of connected clients.
        pub maxclients: u32 = 10_000,
        /// Close a client after this many idle seconds. 0: never.
        pub timeout_s: u32 = 0,
        /// Maximum length of a command argument, in bytes.
        #[advanced]
        pub proto_max_bulk_bytes: usize = resp::request::BULK_BYTES_MAX,
        /// Maximum number of bytes that a client may send without completing a command.
        #[advanced]
        pub query_buffer_bytes: usize = 1 << 30,
        /// Maximum number of unsent reply bytes per client. A client that exceeds it is closed.
        #[advanced]
        pub output_buffer_bytes: usize = 1 << 30,
        /// Maximum number of bytes of unfinished requests and unread replies of all clients together. Beyond it, the
        /// clients that hold the most are closed. Unset: a quarter of the memory budget.
        #[advanced]
        pub clients_memory_bytes: Option<usize> = None,
        /// Maximum number of commands in flight per client. Further commands stay unread until replies
        /// arrive.
        #[advanced]
        pub pipeline_depth: usize = 4096,
        /// Maximum time that a command waits without any progress at the leader of its group, in milliseconds.
        #[advanced]
        pub deadline_ms: u64 = 10_000,
        /// Minimum number of commands in ordered pipelines over several groups from which a worker sends them
        /// in bundles. 0: it never does.
        #[advanced]
        pub bundle_commands: usize = 32,
        /// Commands slower than this many microseconds enter the slow log. Negative: the slow log is off.
        #[advanced]
        pub slowlog_slower_us: i64 = 10_000,
        /// Maximum number of entries in the slow log.
        #[advanced]
        pub slowlog_len: usize = 128,
        /// Path of the file in which CONFIG REWRITE saves the changes made by CONFIG SET. It is read at
        /// start-up and overrides all other configuration. If unset, CONFIG REWRITE is refused once a setting
        /// with an effect has been changed.
        #[advanced]
        pub settings_file: Option<String> = None,
        /// Directory in which this proxy keeps what a Redis sends during a live import, or the origin of a standby. If unset,
        /// this proxy connects to no origin, and refuses REPLICAOF, `miraft import URL` and `miraft standby follow`.
        pub spool_dir: Option<String> = None,
        /// Maximum number of bytes in `spool_dir`.
        #[advanced]
        pub spool_bytes: u64 = 64 << 30,
        /// Hosts or host:port addresses from which a live import or a standby may copy, as patterns such as `10.0.*`. Empty: any.
        #[advanced]
        pub import_from: Vec<String> = Vec::new(),
        /// Hosts or host:port addresses outside the cluster to which MIGRATE may connect, as patterns such as `10.0.*`. Empty: any.
        #[advanced]
        pub migrate_to: Vec<String> = Vec::new(),
    }
}

impl Options {
    /// Returns true if any port for clients accepts TLS.
    pub fn serves_tls(&self) -> bool {
        self.tls_listen.is_some()
            || [self.cluster_listener_tls, self.plain_listener_tls, self.sentinel_listener_tls]
                != [PortTls::No; 3]
    }

    /// Returns the address of each listener by its key; `None` if it is off.
    pub fn listeners(&self) -> [(&'static str, Option<&str>); 5] {
        [
            ("listen", Some(self.listen.as_str()).filter(|listen| !listen.is_empty())),
            ("plain_listen", self.plain_listen.as_deref()),
            ("tls_listen", self.tls_listen.as_deref()),
            ("sentinel_listen", self.sentinel_listen.as_deref()),
            ("http_listen", self.http_listen.as_deref()),
        ]
    }

    /// Returns the permissions of the Unix socket, or `None` if the option is not a valid mode.
    pub(crate) fn socket_mode(&self) -> Option<u32> {
        u32::from_str_radix(&self.unixsocketperm, 8).ok().filter(|mode| *mode <= 0o777)
    }

    /// Returns the certificate for clients, or `None` if no port accepts TLS or the options lack it.
    pub(crate) fn client_files(&self) -> Option<Files> {
        let cert = self.tls_cert_file.clone()?;
        let key = self.tls_key_file.clone()?;
        self.serves_tls().then(|| Files { cert, key, ca: self.tls_ca_cert_file.clone() })
    }
}

fn check(options: &Options) -> Vec<(&'static str, String)> {
    let mut problems = meta_client::problems_of(&options.meta);
    problems.extend(meta_client::listen_problems(&options.listeners()));
    problems.extend(options.security().problems());
    problems.extend(client_tls_problems(options));
    problems.extend(options.parameter_problems());
    let further = options.also_listen.iter().map(|addr| ("also_listen", Some(addr.trim_start_matches('-'))));
    problems.extend(meta_client::listen_problems(&further.collect::<Vec<_>>()));
    problems.extend(
        crate::renames::Renames::parse(&options.rename_commands).err().map(|fix| ("rename_commands", fix)),
    );
    if options.listen.is_empty()
        && [&options.plain_listen, &options.tls_listen, &options.unixsocket] == [&None; 3]
    {
        problems.push((
            "listen",
            "clients need a listener: write host:port, or set `plain_listen` or `unixsocket`".to_owned(),
        ));
    }
    if options.requirepass_file.is_some() && !options.requirepass.is_empty() {
        problems.push(("requirepass_file", "conflicts with `requirepass`: set only one of them".to_owned()));
    }
    if options.socket_mode().is_none() {
        problems.push(("unixsocketperm", "write permissions in octal, such as \"770\"".to_owned()));
    }
    if options.sentinel_name.is_empty()
        || options.sentinel_name.contains(|c: char| c.is_whitespace() || c == ',')
    {
        problems.push(("sentinel_name", "write a name without blanks and commas".to_owned()));
    }
    let numbers: Option<Vec<u8>> =
        options.announce_version.split('.').map(|number| number.parse().ok()).collect();
    if numbers.is_none_or(|numbers| numbers.len() != 3) {
        problems.push(("announce_version", "write three numbers, such as \"7.2.6\"".to_owned()));
    }
    if options.workers == Some(0) {
        problems.push(("workers", "must be at least 1".to_owned()));
    }
    if options.maxclients == 0 {
        problems.push(("maxclients", "must be at least 1".to_owned()));
    }
    if options.pipeline_depth == 0 {
        problems.push(("pipeline_depth", "must be at least 1".to_owned()));
    }
    if options.proto_max_bulk_bytes < 1 << 20 {
        problems.push(("proto_max_bulk_bytes", "must be at least 1048576".to_owned()));
    }
    if options.query_buffer_bytes < 1 << 20 || options.query_buffer_bytes > resp::request::BUFFER_BYTES_MAX {
        problems.push(("query_buffer_bytes", "must be 1048576 to 4294967295".to_owned()));
    }
    problems
}

fn client_tls_problems(options: &Options) -> impl Iterator<Item = (&'static str, String)> {
    let serves_tls = options.serves_tls();
    let checks_clients = options.tls_auth_clients != ClientAuth::No;
    let rules = [
        (
            serves_tls && options.tls_cert_file.is_none(),
            "tls_cert_file",
            "is needed for TLS: give the path of a certificate, or make one with `miraft certs`",
        ),
        (
            serves_tls && options.tls_key_file.is_none(),
            "tls_key_file",
            "is needed for TLS: give the path of the certificate's private key",
        ),
        (
            serves_tls && checks_clients && options.tls_ca_cert_file.is_none(),
            "tls_ca_cert_file",
            "is needed to check the certificates of clients: give its path, or set `tls_auth_clients` to no",
        ),
        (
            options.tls_auth_clients_user != UserField::Off && !checks_clients,
            "tls_auth_clients_user",
            "needs the certificates of clients: set `tls_auth_clients` to yes or optional",
        ),
        (
            options.plain_listener_tls != PortTls::No && options.plain_listen.is_none(),
            "plain_listener_tls",
            "applies to the port of `plain_listen`, which is unset: set it too",
        ),
    ];
    rules.into_iter().filter(|(is_broken, ..)| *is_broken).map(|(_, key, text)| (key, text.to_owned()))
}
