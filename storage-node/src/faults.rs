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
    /// Makes a group adopt meta's slots even after it has given or taken some.
    pub meta_decides_slots: bool,
    /// Executes a batch without checking its slots during a move.
    pub unchecked_slots: bool,
    /// Sends the take of a move before the give.
    pub early_take: bool,
    /// Lets the source of a cancelled move serve the given slots again before the target has aborted.
    pub early_reopen: bool,
    /// Leaves the changes of some log entries out of the pieces of a move.
    pub skipped_entry: bool,
    /// Leaves the deleted ranges out of the pieces of a move.
    pub skipped_range: bool,
    /// Makes the target of a move apply each piece twice.
    pub repeated_piece: bool,
    /// Lets a group expire keys in slots that it does not serve.
    pub hidden_expiry: bool,
    /// Executes commands such as FLUSHALL although the group does not serve all slots that they name.
    pub missed_slots: bool,
}
