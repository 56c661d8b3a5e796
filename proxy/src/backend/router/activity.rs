//! Records when a group last showed one worker that it is alive.

/// The time in milliseconds for which deadlines are suspended after a group reports a running script. It is
/// long enough for a new leader to restart the script and report it again.
pub(super) const SCRIPT_GRACE_MS: u64 = 5000;

/// The times, in milliseconds, at which a group was last heard from.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The time of the group's last successful reply.
    replied_at_ms: Option<u64>,
    /// The time until which deadlines are suspended because the group runs a script.
    script_until_ms: u64,
}

impl Activity {
    /// Records a successful reply from the group.
    pub fn replied(&mut self, now_ms: u64) {
        self.replied_at_ms = Some(now_ms);
    }

    /// Records that the group has reported a running script.
    pub fn script_running(&mut self, now_ms: u64) {
        self.script_until_ms = now_ms + SCRIPT_GRACE_MS;
    }

    pub fn replied_within(&self, now_ms: u64, span_ms: u64) -> bool {
        self.replied_at_ms.is_some_and(|at| now_ms < at + span_ms)
    }

    /// Returns true if the group recently reported a running script.
    pub fn runs_script(&self, now_ms: u64) -> bool {
        now_ms < self.script_until_ms
    }
}
