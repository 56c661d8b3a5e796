//! Command flags and ACL categories as bit sets, which the rows of the command table combine from constants.

/// The bits of [`Flags`], which table rows combine with `|`.
pub mod flag {
    pub const WRITE: u32 = 1 << 0;
    pub const READONLY: u32 = 1 << 1;
    pub const DENYOOM: u32 = 1 << 2;
    pub const ADMIN: u32 = 1 << 3;
    pub const PUBSUB: u32 = 1 << 4;
    pub const NOSCRIPT: u32 = 1 << 5;
    pub const BLOCKING: u32 = 1 << 6;
    pub const LOADING: u32 = 1 << 7;
    pub const STALE: u32 = 1 << 8;
    pub const SKIP_MONITOR: u32 = 1 << 9;
    pub const SKIP_SLOWLOG: u32 = 1 << 10;
    pub const ASKING: u32 = 1 << 11;
    pub const FAST: u32 = 1 << 12;
    pub const NO_AUTH: u32 = 1 << 13;
    pub const NO_MANDATORY_KEYS: u32 = 1 << 14;
    pub const NO_ASYNC_LOADING: u32 = 1 << 15;
    pub const NO_MULTI: u32 = 1 << 16;
    pub const MOVABLE_KEYS: u32 = 1 << 17;
    pub const ALLOW_BUSY: u32 = 1 << 18;
}

/// The bits of [`Categories`], which table rows combine with `|`.
pub mod category {
    pub const KEYSPACE: u32 = 1 << 0;
    pub const READ: u32 = 1 << 1;
    pub const WRITE: u32 = 1 << 2;
    pub const SET: u32 = 1 << 3;
    pub const SORTEDSET: u32 = 1 << 4;
    pub const LIST: u32 = 1 << 5;
    pub const HASH: u32 = 1 << 6;
    pub const STRING: u32 = 1 << 7;
    pub const BITMAP: u32 = 1 << 8;
    pub const HYPERLOGLOG: u32 = 1 << 9;
    pub const GEO: u32 = 1 << 10;
    pub const STREAM: u32 = 1 << 11;
    pub const PUBSUB: u32 = 1 << 12;
    pub const ADMIN: u32 = 1 << 13;
    pub const FAST: u32 = 1 << 14;
    pub const SLOW: u32 = 1 << 15;
    pub const BLOCKING: u32 = 1 << 16;
    pub const DANGEROUS: u32 = 1 << 17;
    pub const CONNECTION: u32 = 1 << 18;
    pub const TRANSACTION: u32 = 1 << 19;
    pub const SCRIPTING: u32 = 1 << 20;
    pub const JSON: u32 = 1 << 21;
    pub const ARRAY: u32 = 1 << 22;
    pub const BLOOM: u32 = 1 << 23;
    pub const SEARCH: u32 = 1 << 24;
    pub const VECTORSET: u32 = 1 << 25;
}

/// The names of the command flags, in the order in which COMMAND INFO lists them.
const FLAG_NAMES: [(u32, &str); 19] = [
    (flag::WRITE, "write"),
    (flag::READONLY, "readonly"),
    (flag::DENYOOM, "denyoom"),
    (flag::ADMIN, "admin"),
    (flag::PUBSUB, "pubsub"),
    (flag::NOSCRIPT, "noscript"),
    (flag::BLOCKING, "blocking"),
    (flag::LOADING, "loading"),
    (flag::STALE, "stale"),
    (flag::SKIP_MONITOR, "skip_monitor"),
    (flag::SKIP_SLOWLOG, "skip_slowlog"),
    (flag::ASKING, "asking"),
    (flag::FAST, "fast"),
    (flag::NO_AUTH, "no_auth"),
    (flag::NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (flag::NO_ASYNC_LOADING, "no_async_loading"),
    (flag::NO_MULTI, "no_multi"),
    (flag::MOVABLE_KEYS, "movablekeys"),
    (flag::ALLOW_BUSY, "allow_busy"),
];

/// The names of the ACL categories, in the order in which ACL CAT lists them.
const CATEGORY_NAMES: [(u32, &str); 26] = [
    (category::KEYSPACE, "keyspace"),
    (category::READ, "read"),
    (category::WRITE, "write"),
    (category::SET, "set"),
    (category::SORTEDSET, "sortedset"),
    (category::LIST, "list"),
    (category::HASH, "hash"),
    (category::STRING, "string"),
    (category::ARRAY, "array"),
    (category::BITMAP, "bitmap"),
    (category::HYPERLOGLOG, "hyperloglog"),
    (category::GEO, "geo"),
    (category::STREAM, "stream"),
    (category::PUBSUB, "pubsub"),
    (category::ADMIN, "admin"),
    (category::FAST, "fast"),
    (category::SLOW, "slow"),
    (category::BLOCKING, "blocking"),
    (category::DANGEROUS, "dangerous"),
    (category::CONNECTION, "connection"),
    (category::TRANSACTION, "transaction"),
    (category::SCRIPTING, "scripting"),
    (category::JSON, "json"),
    (category::BLOOM, "bloom"),
    (category::SEARCH, "search"),
    (category::VECTORSET, "vectorset"),
];

/// A set of command flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags(pub(crate) u32);

impl Flags {
    /// Returns true if any of the [`flag`] bits in `bits` is set.
    pub const fn has(self, bits: u32) -> bool {
        self.0 & bits != 0
    }

    /// Returns this set of flags with `bits` added.
    pub(crate) const fn with(self, bits: u32) -> Self {
        Self(self.0 | bits)
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        FLAG_NAMES.into_iter().filter(move |&(bit, _)| self.has(bit)).map(|(_, name)| name)
    }
}

/// A set of ACL categories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Categories(pub(crate) u32);

impl Categories {
    /// Returns the `explicit` ACL categories plus those that a command's flags imply.
    pub(crate) fn implied(flags: Flags, explicit: u32) -> Self {
        let mut bits = explicit;
        let mut imply = |flag: u32, categories: u32| bits |= if flags.has(flag) { categories } else { 0 };
        imply(flag::WRITE, category::WRITE);
        if explicit & category::SCRIPTING == 0 {
            imply(flag::READONLY, category::READ);
        }
        imply(flag::ADMIN, category::ADMIN | category::DANGEROUS);
        imply(flag::PUBSUB, category::PUBSUB);
        imply(flag::FAST, category::FAST);
        imply(flag::BLOCKING, category::BLOCKING);
        if bits & category::FAST == 0 {
            bits |= category::SLOW;
        }
        Self(bits)
    }

    /// Returns true if any of the [`category`] bits in `bits` is set.
    pub const fn has(self, bits: u32) -> bool {
        self.0 & bits != 0
    }

    /// Returns true if the two sets have an ACL category in common.
    pub const fn intersects(self, other: Self) -> bool {
        self.has(other.0)
    }

    /// Returns the names of all ACL categories.
    pub fn all() -> impl Iterator<Item = &'static str> {
        CATEGORY_NAMES.into_iter().map(|(_, name)| name)
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        CATEGORY_NAMES.into_iter().filter(move |&(bit, _)| self.has(bit)).map(|(_, name)| name)
    }

    /// Returns the ACL category called `name`, ignoring case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        let found = CATEGORY_NAMES.iter().find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name));
        found.map(|&(bit, _)| Self(bit))
    }
}
