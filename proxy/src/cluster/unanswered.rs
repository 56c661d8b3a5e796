//! Remembers the operation ids of changes that meta did not answer. A client that retries such a change at
//! once gets the same id, so meta returns the outcome of the first attempt.
//!
//! Only an immediate retry by the same client counts. Later, after another change, or from another client,
//! the same command is a new change: reusing the id would return the old outcome and change nothing.
//! Idempotent commands are not remembered.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use proto::v1::ApplyRequest;
use tokio::time::Instant;
use topology::{Change, Command, LibraryChange, RestorePolicy};

/// The time within which a repeated command counts as a retry. It is longer than the timeout of one more
/// unanswered command.
const REPEATED_WITHIN: Duration = Duration::from_secs(10);
/// The maximum number of unanswered commands to remember; when it is reached, all are forgotten.
const COMMANDS_MAX: usize = 1024;
/// Commands longer than this many bytes are not remembered, so the retry of a large FUNCTION LOAD may fail
/// with "already exists".
const COMMAND_BYTES_MAX: usize = 256 << 10;

/// The operation ids of unanswered commands, by client id and encoded command.
#[derive(Debug, Default)]
pub struct Unanswered {
    operations: HashMap<(u64, Bytes), Operation>,
}

#[derive(Debug)]
struct Operation {
    id: String,
    ended: Instant,
}

impl Unanswered {
    /// Forgets a client's unanswered commands after one of its changes succeeded: its later commands refer to
    /// the new state.
    pub fn changed(&mut self, client: u64) {
        self.operations.retain(|(sender, _), _| *sender != client);
    }

    /// Removes and returns the operation id of the client's recent unanswered attempt at `command`.
    pub fn take(&mut self, client: u64, command: &Bytes, now: Instant) -> Option<String> {
        let operation = self.operations.remove(&(client, command.clone()))?;
        operation.is_recent(now).then_some(operation.id)
    }

    /// Records the operation id of a command that meta did not answer. The client has no other change in
    /// progress.
    pub fn remember(&mut self, client: u64, request: ApplyRequest, now: Instant) {
        if request.command.len() > COMMAND_BYTES_MAX {
            return;
        }
        self.operations.retain(|_, operation| operation.is_recent(now));
        if self.operations.len() >= COMMANDS_MAX {
            self.operations.clear();
        }
        let operation = Operation { id: request.operation_id, ended: now };
        self.operations.insert((client, request.command), operation);
    }
}

impl Operation {
    fn is_recent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.ended) < REPEATED_WITHIN
    }
}

/// Returns true if the command is idempotent: executing it a second time does no harm and is not refused.
pub fn is_idempotent(command: &Command) -> bool {
    match command {
        Command::Cluster { changes, .. } => changes.iter().all(is_idempotent_topology_change),
        Command::Libraries { libraries } => is_idempotent_library_change(libraries),
        _ => false,
    }
}

fn is_idempotent_topology_change(change: &Change) -> bool {
    use Change::*;
    match change {
        Meet { .. } | Forget { .. } | FlushSlots | SetSlot { .. } | MoveSlots { .. } | Replicate { .. } => {
            true
        }
        StopReplicating => true,
        Reset { hard } => !hard,
        AddSlots { .. } | DelSlots { .. } | SetConfigEpoch { .. } | BumpEpoch | Failover { .. } => false,
    }
}

fn is_idempotent_library_change(change: &LibraryChange) -> bool {
    match change {
        LibraryChange::Load { replace, joins, .. } => *replace || *joins,
        LibraryChange::Restore { policy, .. } => *policy != RestorePolicy::Append,
        LibraryChange::Delete { joins, .. } => *joins,
        LibraryChange::Flush => true,
    }
}

#[cfg(test)]
mod tests {
    use topology::{ProxyId, SlotSet};

    use super::*;

    const CLIENT: u64 = 7;
    const ADD: Bytes = Bytes::from_static(b"ADD");
    const DEL: Bytes = Bytes::from_static(b"DEL");

    fn request(command: Bytes, id: &str) -> ApplyRequest {
        ApplyRequest { operation_id: id.to_owned(), command, ..ApplyRequest::default() }
    }

    /// Returns the state after the command `ADD` went unanswered.
    fn remembered(now: Instant) -> Unanswered {
        let mut unanswered = Unanswered::default();
        unanswered.remember(CLIENT, request(ADD, "1"), now);
        unanswered
    }

    // covers: T5
    #[test]
    fn an_immediate_retry_is_the_same_operation_once() {
        let now = Instant::now();
        let mut unanswered = remembered(now);
        assert_eq!(unanswered.take(CLIENT, &DEL, now), None);
        assert_eq!(unanswered.take(CLIENT, &ADD, now + Duration::from_secs(6)).as_deref(), Some("1"));
        assert_eq!(unanswered.take(CLIENT, &ADD, now), None, "answered now, or remembered again");
    }

    #[test]
    fn from_another_client_the_same_words_are_another_change() {
        let now = Instant::now();
        let mut unanswered = remembered(now);
        assert_eq!(unanswered.take(8, &ADD, now), None);
        unanswered.changed(8);
        assert_eq!(unanswered.take(CLIENT, &ADD, now).as_deref(), Some("1"));
    }

    #[test]
    fn later_the_same_words_are_another_change() {
        let now = Instant::now();
        assert_eq!(remembered(now).take(CLIENT, &ADD, now + REPEATED_WITHIN), None);
    }

    #[test]
    fn after_another_change_the_same_words_are_another_change() {
        let now = Instant::now();
        let mut unanswered = remembered(now);
        unanswered.changed(CLIENT);
        assert_eq!(unanswered.take(CLIENT, &ADD, now), None);
        unanswered.remember(CLIENT, request(ADD, "2"), now);
        assert_eq!(unanswered.take(CLIENT, &ADD, now).as_deref(), Some("2"));
    }

    #[test]
    fn memory_is_bounded() {
        let now = Instant::now();
        let mut unanswered = Unanswered::default();
        for number in 0..=COMMANDS_MAX {
            unanswered.remember(CLIENT, request(number.to_string().into(), "1"), now);
        }
        assert_eq!(unanswered.operations.len(), 1);
        unanswered.remember(CLIENT, request(ADD, "1"), now + REPEATED_WITHIN);
        assert_eq!(unanswered.operations.len(), 1, "the old one is gone");
        let long = Bytes::from(vec![0; COMMAND_BYTES_MAX + 1]);
        unanswered.remember(CLIENT, request(long, "1"), now);
        assert_eq!(unanswered.operations.len(), 1);
    }

    #[test]
    fn idempotent_changes_are_recognized() {
        let cluster = |change| {
            let at = ProxyId::of_address("h", 1);
            is_idempotent(&Command::Cluster { at, changes: vec![Change::FlushSlots, change] })
        };
        assert!(cluster(Change::Replicate { master: String::new() }));
        assert!(!cluster(Change::AddSlots { slots: SlotSet::default() }));
        assert!(!cluster(Change::BumpEpoch));
        let libraries = |change| is_idempotent(&Command::Libraries { libraries: change });
        assert!(libraries(LibraryChange::Flush));
        assert!(libraries(LibraryChange::Delete { name: String::new(), joins: true }));
        assert!(!libraries(LibraryChange::Delete { name: String::new(), joins: false }));
    }
}
