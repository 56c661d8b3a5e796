//! The ACL LOG: recent denied commands and failed logins, each with a count.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use acl::Denial;
use bytes::Bytes;
use resp::Reply;

/// The number of newest log entries that are searched for one to merge a new denial into.
const MERGE_SEARCH_MAX: usize = 10;
/// Equal denials share one log entry only if they are at most this many milliseconds apart.
const MERGE_WINDOW_MS: u64 = 60_000;
/// Names and the client's CLIENT LIST line are truncated to this many bytes in the ACL log.
const NAME_BYTES_MAX: usize = 4096;

/// Returns a truncated copy of a name, so that the log does not keep the original buffer alive.
fn truncated(name: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)])
}

/// The kind of thing that an ACL check denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    Command,
    Key,
    Channel,
    Database,
    Auth,
    /// A client certificate named a user that does not exist or is disabled.
    TlsCert,
}

impl Reason {
    fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Database => "database",
            Self::Auth => "auth",
            Self::TlsCert => "tls-cert",
        }
    }

    /// Returns the ACL LOG reason for a denial, or `None` for a denial that Redis does not log.
    pub fn of(denial: Denial) -> Option<Self> {
        match denial {
            Denial::Command => Some(Self::Command),
            Denial::Key(_) => Some(Self::Key),
            Denial::Channel(_) => Some(Self::Channel),
            Denial::Database(_) => Some(Self::Database),
            Denial::SortOption(_) => None,
        }
    }
}

/// The context in which a denied command was called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Context {
    Toplevel,
    Multi,
    Script,
}

impl Context {
    fn name(self) -> &'static str {
        match self {
            Self::Toplevel => "toplevel",
            Self::Multi => "multi",
            Self::Script => "lua",
        }
    }
}

/// Counters of ACL denials since the process started, one for each reason.
#[derive(Debug, Default)]
pub struct Denied([AtomicU64; 6]);

impl Denied {
    pub fn count(&self, reason: Reason) {
        self.0[reason as usize].fetch_add(1, Relaxed);
    }

    pub fn get(&self, reason: Reason) -> u64 {
        self.0[reason as usize].load(Relaxed)
    }
}

/// The details of one ACL denial. Equal denials share one entry of the log.
#[derive(Debug)]
pub struct Entry {
    pub reason: Reason,
    pub context: Context,
    /// The name of the command, key or channel that was denied.
    pub object: Bytes,
    pub username: Bytes,
    /// The denied client's line as CLIENT LIST shows it.
    pub client: String,
}

#[derive(Debug)]
struct LoggedDenial {
    id: u64,
    count: u64,
    created_ms: u64,
    updated_ms: u64,
    entry: Entry,
}

/// The bounded list of recent denials that ACL LOG shows.
#[derive(Debug, Default)]
pub struct AclLog {
    next_id: u64,
    /// The log entries, newest first.
    entries: VecDeque<LoggedDenial>,
}

impl AclLog {
    /// Records a denial, merging it into a recent equal entry if there is one, and trims the log to `max`
    /// entries.
    pub fn push(&mut self, mut entry: Entry, now_ms: u64, max: usize) {
        (entry.object, entry.username) = (truncated(&entry.object), truncated(&entry.username));
        entry.client.truncate(entry.client.floor_char_boundary(NAME_BYTES_MAX));
        entry.client.shrink_to_fit();
        let is_equal = |known: &LoggedDenial| {
            known.entry.reason == entry.reason
                && known.entry.context == entry.context
                && known.entry.object == entry.object
                && known.entry.username == entry.username
                && known.updated_ms.abs_diff(now_ms) <= MERGE_WINDOW_MS
        };
        let known = self.entries.iter().take(MERGE_SEARCH_MAX).position(is_equal);
        let logged = match known.and_then(|at| self.entries.remove(at)) {
            Some(known) => LoggedDenial { count: known.count + 1, updated_ms: now_ms, entry, ..known },
            None => {
                self.next_id += 1;
                LoggedDenial { id: self.next_id - 1, count: 1, created_ms: now_ms, updated_ms: now_ms, entry }
            }
        };
        self.entries.push_front(logged);
        self.entries.truncate(max);
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// Returns the reply of ACL LOG with the newest `count` entries.
    pub fn show(&self, count: usize, now_ms: u64) -> Reply {
        Reply::Array(self.entries.iter().take(count).map(|entry| entry.show(now_ms)).collect())
    }
}

impl LoggedDenial {
    fn show(&self, now_ms: u64) -> Reply {
        let age_s = now_ms.saturating_sub(self.updated_ms) as f64 / 1000.0;
        let int = |number: u64| Reply::Int(number as i64);
        let fields = [
            ("count", int(self.count)),
            ("reason", Reply::bulk(self.entry.reason.name())),
            ("context", Reply::bulk(self.entry.context.name())),
            ("object", Reply::Bulk(self.entry.object.clone())),
            ("username", Reply::Bulk(self.entry.username.clone())),
            ("age-seconds", Reply::Double(age_s)),
            ("client-info", Reply::bulk(&self.entry.client)),
            ("entry-id", int(self.id)),
            ("timestamp-created", int(self.created_ms)),
            ("timestamp-last-updated", int(self.updated_ms)),
        ];
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(object: &'static str) -> Entry {
        let (object, username) = (Bytes::from_static(object.as_bytes()), Bytes::from_static(b"u"));
        Entry { reason: Reason::Key, context: Context::Toplevel, object, username, client: String::new() }
    }

    #[test]
    fn equal_denials_are_merged_and_moved_to_the_front() {
        let mut log = AclLog::default();
        for (object, now_ms) in [("a", 1), ("b", 2), ("a", 3), ("a", 60_004)] {
            log.push(entry(object), now_ms, 5);
        }
        let ids: Vec<_> = log.entries.iter().map(|entry| (entry.id, entry.count, entry.created_ms)).collect();
        assert_eq!(ids, [(2, 1, 60_004), (0, 2, 1), (1, 1, 2)]);
        for number in 0..20 {
            log.push(entry("c"), number * 100_000, 5);
        }
        assert_eq!(log.entries.len(), 5);
        log.clear();
        assert_eq!(log.show(10, 0), Reply::Array(Vec::new()));
    }

    #[test]
    fn long_names_are_cut_off() {
        let mut log = AclLog::default();
        let client = format!("name={}", "\u{e4}".repeat(NAME_BYTES_MAX));
        let object = Bytes::from(vec![b'k'; 2 * NAME_BYTES_MAX]);
        log.push(Entry { client, object, ..entry("") }, 0, 5);
        let Entry { client, object, .. } = &log.entries[0].entry;
        // The client's line is truncated at a character boundary, hence one byte shorter.
        assert_eq!((object.len(), client.len()), (NAME_BYTES_MAX, NAME_BYTES_MAX - 1));
    }
}
