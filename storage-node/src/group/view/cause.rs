//! The causes for which a group writes keys, and the rules that each cause gives to its view (ADR 92).

/// The limits of a client's command, in bytes. The number 0 means no limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    /// The most memory that the command may allocate.
    pub command_bytes: u64,
    /// The most memory that the writes and replies of its batch may hold.
    pub batch_bytes: usize,
    /// The largest entry that fits on the disk.
    pub entry_bytes: usize,
}

/// The reason for which a view writes.
#[derive(Debug, Clone, Copy)]
pub enum Cause {
    /// A command, script or transaction of a client or of a live import. With `no_touch`, it leaves the idle times alone.
    Command {
        limits: Limits,
        no_touch: bool,
    },
    Expiry,
    Eviction,
    /// The changes that another group has made to lent keys. That group has journalled its command.
    Return,
    /// A step of a restore or a move, whose keys are not served yet.
    Load,
    /// The function libraries that meta has assigned.
    Libraries,
    /// The conversion of older values, which changes nothing for clients.
    Conversion,
    /// The work on the backlog of the search indexes.
    Indexing,
}

/// The rules of one view. The default suits a view that only reads.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rules {
    /// The limits besides the size of a log entry. The group's own writes have none, because they must end on any budget.
    pub limits: Limits,
    pub no_touch: bool,
    /// True if the view is rolled back when it lacks a key of a loan.
    pub may_miss_keys: bool,
    /// True if subscribers, watchers, client caches and blocked commands learn of the changes.
    pub is_observed: bool,
    /// True if the keys had expired before, so that clients have already seen them as gone.
    pub is_expiry: bool,
    pub is_journalled: bool,
    /// True if writes are repeated on the copy of a renamed value that a move is making.
    pub follows_move: bool,
    /// True if the search indexes are updated for the written keys.
    pub is_indexed: bool,
}

impl Cause {
    #[inline]
    pub(super) fn rules(self) -> Rules {
        let all = Rules {
            is_observed: true,
            is_journalled: true,
            follows_move: true,
            is_indexed: true,
            ..Rules::default()
        };
        match self {
            Self::Command { limits, no_touch } => Rules { limits, no_touch, may_miss_keys: true, ..all },
            Self::Expiry => Rules { is_expiry: true, ..all },
            Self::Eviction => all,
            Self::Return => Rules { is_journalled: false, ..all },
            Self::Load | Self::Indexing => Rules::default(),
            Self::Libraries => Rules { is_observed: false, ..all },
            Self::Conversion => Rules { is_observed: false, is_journalled: false, is_indexed: false, ..all },
        }
    }
}
