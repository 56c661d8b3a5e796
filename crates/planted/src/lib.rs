//! Deliberate bugs, which prove that the tests would catch real ones.
//!
//! Only a test that starts a node or an import through the library can plant one. Without the cargo feature `planted-bugs`, as in
//! every program that ships, [`Planted::has`] is constantly false, and the compiler removes the bugs.

/// A deliberate bug. Each one breaks one guarantee of the storage node or of a live import, and has a test that finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// Answers reads without checking that the replica still leads.
    StaleRead,
    /// Executes a resent batch a second time.
    LostSession,
    /// Answers a resent batch that changes nothing without logging it, so that its first attempt can still take effect.
    UnloggedRetry,
    /// Sends replies before their log entry is committed.
    EarlyReply,
    /// Reports log writes as durable without syncing them.
    FsyncLie,
    /// Lets a leader read under acknowledgements that are so old that its followers may have elected another.
    OldLeases,
    /// Lets a node use a data directory that meta has rejected as an older copy.
    OlderCopy,
    /// Makes a group adopt meta's slots even after it has given or taken some.
    MetaDecidesSlots,
    /// Executes a batch without checking its slots during a move.
    UncheckedSlots,
    /// Sends the take of a move before the give.
    EarlyTake,
    /// Lets the source of a cancelled move serve the given slots again before the target has aborted.
    EarlyReopen,
    /// Leaves the changes of some log entries out of the pieces of a move.
    SkippedEntry,
    /// Leaves the deleted ranges out of the pieces of a move.
    SkippedRange,
    /// Makes the target of a move apply each piece twice.
    RepeatedPiece,
    /// Lets a group expire keys in slots that it does not serve.
    HiddenExpiry,
    /// Executes commands such as FLUSHALL although the group does not serve all slots that they name.
    MissedSlots,
    /// Lets commands use a key that the group has lent.
    LentKeyIsUsed,
    /// Executes the rest of a run after one of its commands was deferred.
    FollowerNotDeferred,
    /// Makes a new leader forget the stored returns.
    ReturnOnlyInMemory,
    /// Reports the booking of a leg without logging it.
    BookingOnlyInMemory,
    /// Executes the commands of a leg although another group has cut their run before them.
    CutOnlyInOwnGroup,
    /// Accepts the steps of a proxy whose import another has taken over.
    ReplacedImporter,
    /// Stores the position of an import in a later step than its commands.
    LatePosition,
    /// Resumes an import in database 0, whichever the origin had selected.
    PositionWithoutDatabase,
    /// Acknowledges to the origin what has arrived, and not what is committed.
    EarlyAcknowledgement,
    /// Lets a group delete expired keys while it follows an origin.
    ImportedKeyExpires,
    /// Goes on after an imported command has failed.
    SkippedFailure,
    /// Finishes an import while the origin is only paused, and not yet a replica.
    EarlyFinish,
    /// Lets a scan catch up without copying the streams that have consumer groups.
    UnscannedStreams,
    /// Lets a scan forget the names that change while it copies.
    ForgottenChange,
    /// Leaves the deliveries of XREADGROUP out of the journal.
    UnjournalledDelivery,
    /// Leaves blocked commands out of the journal when they are served.
    UnjournalledPop,
    /// Leaves evictions out of the journal.
    UnjournalledEviction,
    /// Keeps the commands of a rolled-back script in the journal.
    JournalledRollback,
    /// Lets a search read an index while a covered key is lent.
    SearchPassesLoan,
    /// Leaves the changes of a return out of the indexes.
    UnindexedReturn,
    /// Changes the parts of an indexed value without its head record, so that the target of a move misses the key.
    UnnamedParts,
    /// Lets a search count the keys of slots that are moving in both groups.
    SearchInHiddenSlots,
    /// Keeps the indexes as they are when database 0 is swapped.
    UnindexedSwap,
    /// Takes the snapshot of a job before the earlier entries are applied.
    EarlySnapshot,
    /// Lets a job hold only its first key, so that others can change its sources.
    UnheldSource,
    /// Stages the parts of a new value without the record by which the next leader deletes them.
    ForgottenStaging,
    /// Starts a read job without checking that the replica still leads.
    SnapshotWithoutLease,
    /// Lets a read at one instant miss the changes that other groups have made to lent keys.
    InstantWithoutReturns,
    /// Lets writes pass a barrier.
    OpenBarrier,
}

/// The bug that a node runs with. By default there is none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Planted(Option<Bug>);

impl Planted {
    /// True if this build contains the bugs.
    pub const IS_POSSIBLE: bool = cfg!(feature = "planted-bugs");

    #[cfg(feature = "planted-bugs")]
    pub fn new(bug: Bug) -> Self {
        Self(Some(bug))
    }

    #[inline(always)]
    pub fn has(self, bug: Bug) -> bool {
        Self::IS_POSSIBLE && self.0 == Some(bug)
    }
}
