//! The commands and ACL categories of Redis and Valkey that Miraft leaves out. ACL rules may name them.

/// The ACL categories of the types that are left out.
pub const CATEGORIES: [&str; 5] = ["timeseries", "cuckoo", "cms", "topk", "tdigest"];

/// The beginnings of the names of those types' commands.
const PREFIXES: [&str; 9] =
    ["ft.", "_ft.", "search.", "ts.", "timeseries.", "cf.", "cms.", "topk.", "tdigest."];
/// The commands that only the servers' own nodes and developers send.
const INTERNAL: [&str; 6] =
    ["trimslots", "sflush", "cluster|syncslots", "client|import-source", "bf.debug", "bf.load"];

/// Returns true if the lower-case `name` is a command of search, or of a type that is left out.
pub fn is_of_type(name: &[u8]) -> bool {
    PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// Returns true if the lower-case `name` is a command, or with a leading `@` a category, that is left out.
pub fn contains(name: &[u8]) -> bool {
    match name {
        [b'@', category @ ..] => CATEGORIES.iter().any(|known| known.as_bytes() == category),
        _ if is_of_type(name) => {
            let mut names = name.splitn(2, |byte| *byte == b'|');
            let command = names.next().and_then(crate::lookup);
            names.fold(command, |command, name| command?.subcommand(name)).is_none()
        }
        _ => INTERNAL.iter().any(|known| known.as_bytes() == name),
    }
}
