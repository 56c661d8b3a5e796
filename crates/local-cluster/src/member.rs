//! The names of the members of a local cluster.

use std::fmt;

use serde::{Deserialize, Serialize};
pub use server::Role;

/// The name of a member, such as `storage-2`: a role and a number that counts from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberId {
    pub role: Role,
    pub number: u32,
}

impl MemberId {
    pub const fn meta(number: u32) -> Self {
        Self { role: Role::Meta, number }
    }

    pub const fn storage(number: u32) -> Self {
        Self { role: Role::Storage, number }
    }

    pub const fn proxy(number: u32) -> Self {
        Self { role: Role::Proxy, number }
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.role.as_str(), self.number)
    }
}
