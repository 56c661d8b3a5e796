//! Identifier types. Each is a newtype, so that one kind of id cannot be passed for another.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number_id!(
    /// The id of a Raft group that stores a set of slots. Meta allocates it and never reuses it.
    GroupId
);
number_id!(
    /// The id of one replica of a group, used as openraft's node id. Meta never reuses it, because an empty
    /// disk under an old id could elect itself.
    ReplicaId
);
number_id!(
    /// The id of a storage node's data directory, chosen at random when the directory is created.
    StoreId
);
number_id!(
    /// The id of a move of slots. Meta allocates it like the id of a group, so no group has the same number.
    MoveId
);
number_id!(
    /// The id of a meta node in meta's Raft group.
    MetaId
);
number_id!(
    /// The version of a `ClusterState`, incremented by each change.
    Version
);

/// A proxy's node id as cluster clients see it: 40 lower-case hex digits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProxyId(String);

impl ProxyId {
    /// Returns the id of the proxy that announces `host:port`. It is a hash of the address, so a stateless
    /// proxy keeps it across restarts.
    pub fn of_address(host: &str, port: u16) -> Self {
        Self::digest(&format!("miraft-proxy/{host}:{port}"))
    }

    /// Returns a new id for the proxy at `host:port`, different for each `number` (for CLUSTER RESET HARD).
    pub fn renewed(host: &str, port: u16, number: u64) -> Self {
        Self::digest(&format!("miraft-proxy/{host}:{port}#{number}"))
    }

    fn digest(text: &str) -> Self {
        use sha1::{Digest, Sha1};
        Self(Sha1::digest(text).iter().map(|b| format!("{b:02x}")).collect())
    }

    /// Parses a proxy id, which must be exactly 40 lower-case hex digits.
    pub fn parse(text: &str) -> Option<Self> {
        let valid = text.len() == 40 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        valid.then(|| Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ProxyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
