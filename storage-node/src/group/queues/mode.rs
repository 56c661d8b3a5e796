//! The ways in which a batch comes to be executed, and the rules of each.

/// The way in which a batch has come to its execution. Every batch arrives as an ordinary one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// The batch runs in the order of arrival, on the group's own keys.
    #[default]
    Ordinary,
    /// The batch has its turn in the wait queue, and may use borrowed keys.
    Run,
    /// The batch is the leg of a bundle, and has its verdict.
    Leg,
}

/// The differences between the modes.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// True if the batch has just arrived. The commit delay then counts it, and it needs no log entry if it changes nothing.
    pub is_fresh: bool,
    /// True if the batch's keys were checked when it was booked.
    pub is_booked: bool,
    /// True if the batch waits when its first command misses keys. Otherwise that command is deferred, unless it blocks.
    pub waits_for_keys: bool,
    /// True if a read batch may be answered in parts. Otherwise the commands after its first time slice are deferred.
    pub answers_in_parts: bool,
}

impl Mode {
    #[inline]
    pub const fn rules(self) -> Rules {
        match self {
            Self::Ordinary => {
                Rules { is_fresh: true, is_booked: false, waits_for_keys: false, answers_in_parts: true }
            }
            Self::Run => {
                Rules { is_fresh: false, is_booked: false, waits_for_keys: true, answers_in_parts: false }
            }
            Self::Leg => {
                Rules { is_fresh: false, is_booked: true, waits_for_keys: false, answers_in_parts: false }
            }
        }
    }
}
