//! INFO for scripts. It has the fields that a group knows; the others are known only to proxies.

use commands::{REDIS_VERSION, args::is};
use resp::Reply;

/// The state of the server that a script can ask for.
#[derive(Debug, Default)]
pub struct ServerInfo {
    /// The cluster's id. It stands in `run_id`, which scripts compare to notice that data may have been lost.
    pub cluster_id: String,
    /// The stored bytes of the script's group.
    pub used_memory: u64,
    /// The group's share of `maxmemory`, in bytes.
    pub maxmemory: u64,
    pub maxmemory_policy: &'static str,
}

impl ServerInfo {
    /// Returns the reply to INFO with the arguments `sections`.
    pub(crate) fn reply(&self, sections: &[&[u8]], now_ms: u64) -> Reply {
        let Self { cluster_id, used_memory, maxmemory, maxmemory_policy: policy } = self;
        let time_us = now_ms * 1000;
        let all = [
            (
                "Server",
                format!(
                    "redis_version:{REDIS_VERSION}\r\nrun_id:{cluster_id:0<40}\r\nserver_time_usec:{time_us}"
                ),
            ),
            (
                "Memory",
                format!("used_memory:{used_memory}\r\nmaxmemory:{maxmemory}\r\nmaxmemory_policy:{policy}"),
            ),
            ("Replication", "role:master".to_owned()),
        ];
        let is_wanted = |title: &str| {
            let names = [title, "default", "all", "everything"];
            sections.is_empty() || sections.iter().any(|section| names.iter().any(|name| is(section, name)))
        };
        let wanted = all.iter().filter(|(title, _)| is_wanted(title));
        let shown: Vec<String> = wanted.map(|(title, fields)| format!("# {title}\r\n{fields}\r\n")).collect();
        Reply::Verbatim(*b"txt", shown.join("\r\n").into())
    }
}
