//! Limits the memory of a process, as a container does.

use std::process::Command;

use crate::control_group::ControlGroup;

pub struct MemoryLimit(ControlGroup);

impl MemoryLimit {
    /// Returns `None` if this process may not make such a limit.
    pub fn new(bytes: u64) -> Option<Self> {
        ControlGroup::with_memory(bytes).map(Self)
    }

    /// Returns a command that runs `inner` under this limit.
    pub fn around(&self, inner: &Command) -> Command {
        self.0.around(inner)
    }
}
