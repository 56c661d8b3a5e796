//! The measures of a leader's work on which proxies and storage nodes agree (ADR 110).

/// The work, in microseconds, that all users together may have in flight to a full leader, beside what covers its commits.
pub const LIMIT_US: u32 = 15_000;
/// The time of execution, in microseconds, from which on a reply names the time of a command.
pub const NAMED_US: u32 = 20;
