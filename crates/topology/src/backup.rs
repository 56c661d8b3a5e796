//! The part of the cluster state that controls backups: the policy, the copy that was asked for, and how the
//! last one ended. The archive itself says which backups exist.
//!
//! At most one copy is requested at a time. The request stays until a coordinator reports its end, so it
//! survives the failure of any process.

use serde::{Deserialize, Serialize};

use crate::{ClusterState, Feature, Group, GroupId, Refused};

const NAME_BYTES_MAX: usize = 64;
/// The longest archive location or error text, in bytes.
const TEXT_BYTES_MAX: usize = 4096;
const DAY_S: u64 = 86_400;

/// The replicated state of backups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Backups {
    /// The archive that the coordinator writes to; empty if none is configured.
    pub archive: String,
    /// The schedule. Without one, copies are only made on request, and nothing is deleted.
    pub policy: Option<BackupPolicy>,
    pub requested: Option<BackupRequest>,
    pub last: Option<BackupEnd>,
    /// The number of copies that were completed.
    pub completed: u64,
    /// The time at which the last complete copy ended, in Unix milliseconds; 0 if there is none.
    pub completed_ms: u64,
}

/// The schedule of backups, and the times for which they are kept. All values are seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPolicy {
    pub copy_every_s: u64,
    /// The time for which copies are kept.
    pub keep_s: u64,
    /// The time for which every moment can be restored. With 0, no moments are recorded between copies.
    pub log_s: u64,
    pub moment_every_s: u64,
}

impl Default for BackupPolicy {
    fn default() -> Self {
        Self { copy_every_s: DAY_S, keep_s: 30 * DAY_S, log_s: 7 * DAY_S, moment_every_s: 10 }
    }
}

/// A request for a copy of the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRequest {
    /// A random number by which the requester recognises the end.
    pub id: u64,
    /// The name of the copy, or empty.
    pub name: String,
    /// The time of the request, in Unix milliseconds.
    pub time_ms: u64,
}

/// The end of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupEnd {
    /// The id of the request.
    pub request: u64,
    /// The times at which the copy began and ended, in Unix milliseconds.
    pub began_ms: u64,
    pub ended_ms: u64,
    /// The complete copy, or else the cause and the next step.
    pub outcome: Result<CopySummary, String>,
}

/// The facts about a complete copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySummary {
    /// The id of its moment in the archive.
    pub moment: String,
    pub keys: u64,
    /// The bytes that it takes in the archive.
    pub bytes: u64,
    /// The time for which writes waited, in microseconds.
    pub held_us: u64,
}

impl Backups {
    /// Returns true if the policy records moments between the copies.
    pub fn records_moments(&self) -> bool {
        self.policy.is_some_and(|policy| policy.log_s > 0)
    }

    /// Returns true if the policy `new` deletes no backup that is kept now.
    pub fn are_kept_by(&self, new: &BackupPolicy) -> bool {
        self.completed == 0
            || self.policy.is_some_and(|old| new.keep_s >= old.keep_s && new.log_s >= old.log_s)
    }

    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl ClusterState {
    /// Returns the group whose leader coordinates the backups: the first one with slots.
    pub fn coordinating_group(&self) -> Option<(&GroupId, &Group)> {
        self.groups.iter().find(|(_, group)| !group.slots.is_empty())
    }

    fn backups_mut(&mut self) -> Result<&mut Backups, Refused> {
        if !self.allows(Feature::Backups) { Err(Refused::EarlierFormat) } else { Ok(&mut self.backups) }
    }

    pub(crate) fn set_archive(&mut self, archive: &str) -> Result<(), Refused> {
        self.backups_mut()?.archive = shortened(archive);
        Ok(())
    }

    pub(crate) fn set_backup_policy(&mut self, policy: Option<BackupPolicy>) -> Result<(), Refused> {
        let backups = self.backups_mut()?;
        match policy {
            Some(_) if backups.archive.is_empty() => return Err(Refused::NoArchive),
            Some(new) if [new.copy_every_s, new.keep_s, new.moment_every_s].contains(&0) => {
                return Err(Refused::BackupInterval);
            }
            _ => backups.policy = policy,
        }
        Ok(())
    }

    pub(crate) fn request_backup(&mut self, request: &BackupRequest) -> Result<(), Refused> {
        let backups = self.backups_mut()?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if request.name.len() > NAME_BYTES_MAX || !request.name.bytes().all(is_plain) {
            return Err(Refused::BackupName { max: NAME_BYTES_MAX });
        }
        match &backups.requested {
            _ if backups.archive.is_empty() => return Err(Refused::NoArchive),
            _ if backups.last.as_ref().is_some_and(|last| last.request == request.id) => {}
            Some(running) if running.id != request.id => return Err(Refused::BackupRunning),
            _ => backups.requested = Some(request.clone()),
        }
        Ok(())
    }

    pub(crate) fn end_backup(&mut self, end: &BackupEnd) -> Result<(), Refused> {
        let backups = self.backups_mut()?;
        if backups.requested.take_if(|request| request.id == end.request).is_none() {
            return Ok(());
        }
        let mut end = end.clone();
        match &mut end.outcome {
            Ok(copy) => {
                copy.moment = shortened(&copy.moment);
                (backups.completed, backups.completed_ms) = (backups.completed + 1, end.ended_ms);
            }
            Err(cause) => *cause = shortened(cause),
        }
        backups.last = Some(end);
        Ok(())
    }
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;

    fn request(id: u64) -> Command {
        Command::RequestBackup(BackupRequest { id, name: String::new(), time_ms: 0 })
    }

    fn end(request: u64) -> Command {
        let outcome = Ok(CopySummary { moment: "m".to_owned(), keys: 1, bytes: 1, held_us: 1 });
        Command::BackupEnded(BackupEnd { request, began_ms: 1, ended_ms: 2, outcome })
    }

    #[test]
    fn one_copy_runs_at_a_time_and_repeated_commands_change_nothing() {
        let mut state =
            ClusterState { cluster_id: "c".to_owned(), replication: 1, ..ClusterState::default() };
        let mut changes = |command: Command| state.apply(&command).map(|outcome| outcome.changed);
        assert_eq!(changes(request(1)), Err(Refused::NoArchive));
        assert_eq!(changes(Command::SetArchive { archive: "/backups".to_owned() }), Ok(true));
        assert_eq!([request(1), request(1), end(2)].map(&mut changes), [Ok(true), Ok(false), Ok(false)]);
        assert_eq!(changes(request(2)), Err(Refused::BackupRunning));
        assert_eq!([end(1), end(1), request(1)].map(&mut changes), [Ok(true), Ok(false), Ok(false)]);
        assert_eq!((state.backups.completed, state.backups.completed_ms), (1, 2));
        state.format = 2;
        assert_eq!(state.apply(&request(3)), Err(Refused::EarlierFormat));
    }
}
