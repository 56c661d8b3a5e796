//! Backups.

pub(crate) mod tail;
