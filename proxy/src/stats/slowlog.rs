//! SLOWLOG: records slow commands. A duration runs from reading the command to having its reply, so it
//! includes network and waiting time inside the cluster.

use std::{collections::VecDeque, net::SocketAddr};

use bytes::{Buf, BufMut, Bytes};
use commands::{Kind, Spec};

use super::redact;

/// The size in bytes of a count or length in the encoding of [`SavedArgs`].
const NUMBER_BYTES: usize = size_of::<u64>();

/// The arguments of a command, truncated and with secrets redacted, in one allocation:
///
/// ```text
/// arguments:u64le  n × ( len:u64le  kept:u64le  bytes )
/// ```
///
/// `arguments` and `len` are the original count and length, although only a prefix is stored.
#[derive(Debug, Clone)]
pub struct SavedArgs(Box<[u8]>);

impl SavedArgs {
    /// Truncates and redacts a command's arguments; `args` exclude the command name.
    pub fn of(spec: &Spec, args: &[&[u8]], words_max: usize, word_bytes_max: usize) -> Self {
        // The limit includes the command name and the final "... (n more arguments)" word.
        let kept = if args.len() < words_max { args.len() } else { words_max - 2 };
        // Only commands that the proxy answers itself can contain secrets.
        if !matches!(spec.kind, Kind::Local) {
            return Self::truncated(args.len(), &args[..kept], word_bytes_max);
        }
        let mut words: Vec<&[u8]> = vec![spec.container().as_bytes()];
        words.extend(&args[..kept]);
        Self::truncated(args.len(), &redact::shown(&words)[1..], word_bytes_max)
    }

    /// Encodes the `kept` arguments of a command that had `count` arguments in total.
    fn truncated(count: usize, kept: &[&[u8]], word_bytes_max: usize) -> Self {
        let bytes: usize = kept.iter().map(|arg| 2 * NUMBER_BYTES + arg.len().min(word_bytes_max)).sum();
        let mut out = Vec::with_capacity(NUMBER_BYTES + bytes);
        out.put_u64_le(count as u64);
        for arg in kept {
            out.put_u64_le(arg.len() as u64);
            let start = &arg[..arg.len().min(word_bytes_max)];
            out.put_u64_le(start.len() as u64);
            out.put_slice(start);
        }
        Self(out.into())
    }

    /// Returns the original number of arguments, and the start of each kept one with the number of its missing bytes.
    fn decode(&self) -> (usize, Vec<(Bytes, usize)>) {
        let mut rest: &[u8] = &self.0;
        let count = rest.get_u64_le() as usize;
        let mut args = Vec::new();
        while rest.has_remaining() {
            let len = rest.get_u64_le() as usize;
            let kept = rest.get_u64_le() as usize;
            args.push((rest.copy_to_bytes(kept), len - kept));
        }
        (count, args)
    }

    fn list(&self) -> Vec<Bytes> {
        let (count, args) = self.decode();
        let shown = |(start, more): (Bytes, usize)| match more {
            0 => start,
            more => [&start[..], format!("... ({more} more bytes)").as_bytes()].concat().into(),
        };
        let mut list: Vec<Bytes> = args.into_iter().map(shown).collect();
        if count > list.len() {
            list.push(format!("... ({} more arguments)", count - list.len()).into());
        }
        list
    }
}

/// One entry of the slow log. Its command is formatted only when it is read, because most entries are evicted
/// unread.
#[derive(Debug)]
pub struct Entry {
    pub id: u64,
    /// The time of logging, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The duration in microseconds, or in the logs of large commands the size in bytes.
    pub amount: u64,
    pub spec: &'static Spec,
    /// True if the client wrote the command name in upper case.
    pub in_capitals: bool,
    /// The command's arguments; `None` if they were no longer available when it turned out to be slow.
    pub args: Option<SavedArgs>,
    pub client: SocketAddr,
    pub client_name: Bytes,
}

impl Entry {
    /// Returns the command's name and arguments. If the arguments were not kept, returns only the name and
    /// the subcommand.
    pub fn words(&self) -> Vec<Bytes> {
        let name = self.spec.container();
        let name = if self.in_capitals { name.to_ascii_uppercase() } else { name.to_owned() };
        let subcommand = || self.spec.full_name.split('|').skip(1).map(Bytes::from).collect();
        let args = self.args.as_ref().map_or_else(subcommand, SavedArgs::list);
        std::iter::once(name.into()).chain(args).collect()
    }

    /// Returns the command's keys, or `None` unless all of them were kept whole.
    pub fn keys(&self) -> Option<Vec<Bytes>> {
        let (count, kept) = self.args.as_ref()?.decode();
        let args: Vec<&[u8]> = kept.iter().map(|(start, _)| &start[..]).collect();
        let whole = |at: usize| kept.get(at).filter(|(_, more)| *more == 0).map(|(key, _)| key.clone());
        (count == kept.len()).then(|| self.spec.key_positions(&args).map(whole).collect())?
    }
}

/// The three logs of COMMANDLOG. SLOWLOG shows the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Log {
    Slow,
    LargeRequests,
    LargeReplies,
}

/// The bounded log of the most recent slow commands.
#[derive(Debug, Default)]
pub struct Slowlog {
    next_id: u64,
    /// The entries, newest first.
    entries: VecDeque<Entry>,
}

impl Slowlog {
    /// Adds an entry, assigns its `id`, and drops the oldest entries beyond `len_max`.
    pub fn push(&mut self, mut entry: Entry, len_max: usize) {
        entry.id = self.next_id;
        self.next_id += 1;
        self.entries.push_front(entry);
        self.entries.truncate(len_max);
    }

    /// Returns the entries, newest first.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(line: &[&[u8]], args: Option<SavedArgs>) -> Entry {
        Entry {
            id: 0,
            time_ms: 1,
            amount: 0,
            spec: commands::named(line).unwrap(),
            in_capitals: line[0][0].is_ascii_uppercase(),
            args,
            client: ([127, 0, 0, 1], 6000).into(),
            client_name: Bytes::new(),
        }
    }

    fn shown(line: &[&[u8]]) -> Vec<String> {
        let args = SavedArgs::of(commands::named(line).unwrap(), &line[1..], 32, 128);
        let words = entry(line, Some(args)).words();
        words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect()
    }

    #[test]
    fn only_the_newest_entries_are_kept() {
        let mut log = Slowlog::default();
        for amount in 0..5 {
            log.push(Entry { amount, ..entry(&[b"get"], None) }, 3);
        }
        let kept: Vec<_> = log.entries().map(|e| (e.id, e.amount)).collect();
        assert_eq!(kept, [(4, 4), (3, 3), (2, 2)]);
    }

    #[test]
    fn an_entry_shows_the_command_as_sent() {
        assert_eq!(shown(&[b"GET", b"k"]), ["GET", "k"]);
        assert_eq!(shown(&[b"client", b"Id"]), ["client", "Id"]);
        assert_eq!(shown(&[b"set", b"", b"auth"]), ["set", "", "auth"]);
    }

    #[test]
    fn secrets_are_not_kept() {
        for line in [
            "auth hush",
            "hello 3 auth me hush",
            "config set requirepass hush",
            "acl setuser me >hush",
            "acl dryrun me auth hush",
            "migrate h 1 k 0 0 auth hush",
        ] {
            let line: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            assert_eq!(shown(&line).last().unwrap(), "(redacted)");
        }
    }

    #[test]
    fn arguments_are_truncated() {
        let long = [b'A'; 129];
        let at_most = [b'A'; 128];
        let expected = format!("{}... (1 more bytes)", "A".repeat(128));
        assert_eq!(shown(&[b"set", &at_most, &long])[1..], ["A".repeat(128), expected]);
        let mut line: Vec<&[u8]> = vec![b"del"; 32];
        assert_eq!(shown(&line).len(), 32);
        assert_eq!(shown(&line)[31], "del");
        line.extend([&b"del"[..]; 3]);
        assert_eq!(shown(&line).len(), 32);
        assert_eq!(shown(&line)[31], "... (4 more arguments)");
    }

    #[test]
    fn an_entry_without_arguments_shows_the_command_name() {
        assert_eq!(entry(&[b"CLIENT", b"id"], None).words(), ["CLIENT", "id"]);
    }
}
