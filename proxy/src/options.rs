//! The configuration options of a proxy process.

use daemon::meta_client;
use serde::{Deserialize, Serialize};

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

daemon::server_options! {
    /// Configuration of `miraft-proxy`.
    pub struct Options("miraft-proxy", "proxy", check = check) {
        /// host:port of the cluster listener, on which this proxy acts as a Redis Cluster node. Port 0 picks
        /// a free port.
        pub listen: String = "127.0.0.1:6379".to_owned(),
        /// host:port of the plain listener, on which this proxy acts as one standalone Redis with 16
        /// databases. Off if unset. Non-cluster clients receive all keyspace events only on this listener.
        pub plain_listen: Option<String> = None,
        /// Host announced to cluster clients. Empty: the address that `listen` is bound to.
        pub announce_host: String = String::new(),
        /// Port announced to cluster clients. 0: the port that `listen` is bound to.
        pub announce_port: u16 = 0,
        /// Host name announced to cluster clients in addition to the address. May be empty.
        pub announce_hostname: String = String::new(),
        /// Redirection of cluster clients to the announced master of a slot: never (every proxy serves all
        /// slots) or always (as in Redis).
        pub moved: Moved = Moved::Never,
        /// Addresses of the meta nodes, each as host:port.
        pub meta: Vec<String> = vec!["127.0.0.1:7300".to_owned()],
        /// host:port of the HTTP server for health checks and metrics. Off if unset.
        pub http_listen: Option<String> = None,
        /// Number of threads that serve clients.
        pub workers: usize = 1,
        /// Password of the default user, until the cluster stores its own users. Empty: no password is
        /// required.
        pub requirepass: String = String::new(),
        /// Path of an ACL file in Redis's format. It provides the cluster's first users; ACL LOAD reads it
        /// and ACL SAVE writes it. If unset, both commands are refused.
        pub aclfile: Option<String> = None,
        /// Refuse clients from other machines while the default user has no password.
        pub protected_mode: bool = true,
        /// Maximum number of connected clients.
        pub maxclients: u32 = 10_000,
        /// Close a client after this many idle seconds. 0: never.
        pub timeout_s: u32 = 0,
        /// Maximum length of a command argument, in bytes.
        pub proto_max_bulk_bytes: usize = resp::request::BULK_BYTES_MAX,
        /// Maximum number of bytes that a client may send without completing a command.
        pub query_buffer_bytes: usize = 1 << 30,
        /// Maximum number of unsent reply bytes per client. A client that exceeds it is closed.
        pub output_buffer_bytes: usize = 1 << 30,
        /// Maximum number of commands in flight per client. Further commands stay unread until replies
        /// arrive.
        pub pipeline_depth: usize = 4096,
        /// Maximum time that a command waits for the leader of its group, in milliseconds.
        pub deadline_ms: u64 = 10_000,
        /// Commands slower than this many microseconds enter the slow log. Negative: the slow log is off.
        pub slowlog_slower_us: i64 = 10_000,
        /// Maximum number of entries in the slow log.
        pub slowlog_len: usize = 128,
        /// Path of the file in which CONFIG REWRITE saves the changes made by CONFIG SET. It is read at
        /// start-up and overrides all other configuration. If unset, CONFIG REWRITE is refused once a setting
        /// with an effect has been changed.
        pub settings_file: Option<String> = None,
    }
}

fn check(options: &Options) -> Vec<(&'static str, String)> {
    let mut problems = meta_client::problems_of(&options.meta);
    problems.extend(meta_client::listen_problems(&[
        ("listen", Some(&options.listen)),
        ("plain_listen", options.plain_listen.as_deref()),
        ("http_listen", options.http_listen.as_deref()),
    ]));
    problems.extend(options.security().problems());
    if options.workers == 0 {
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
