//! Deliberate bugs that prove that the simulation would catch real ones. No configuration can enable them;
//! only a test that starts a node through the library can.

/// The switches for deliberate bugs. Each one breaks one guarantee of the storage node.
#[derive(Debug, Clone, Copy, Default)]
pub struct Faults {
    /// Answers reads without checking that the replica still leads.
    pub stale_read: bool,
    /// Executes a resent batch a second time.
    pub lost_session: bool,
    /// Sends replies before their log entry is committed.
    pub early_reply: bool,
    /// Reports log writes as durable without syncing them.
    pub fsync_lie: bool,
    /// Lets an old acknowledgement renew the leader's lease, as if it answered a much later request.
    pub old_leases: bool,
    /// Lets a node use a data directory that meta has rejected as an older copy.
    pub older_copy: bool,
}
