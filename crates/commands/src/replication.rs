//! The conditions that WAIT and WAITAOF wait for, and the replication progress that they are checked against.

use datatypes::number::parse_i64;
use resp::Reply;

use crate::{Args, CommandError, blocking::block_ms};

/// The replication progress of one log entry of a group, as seen by the group's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The index of a log entry at or after the client's last write to the group.
    pub index: u64,
    /// The number of replicas that have stored the entry, excluding the leader.
    pub replicas: u64,
    /// True if the leader has stored the entry with the configured durability.
    pub local: bool,
    /// True if replicas fsync the entries that they store.
    pub durable: bool,
}

impl Progress {
    pub fn to_reply(self) -> Reply {
        let number = |n: u64| Reply::Int(i64::try_from(n).unwrap_or(i64::MAX));
        Reply::Array(vec![
            number(self.index),
            number(self.replicas),
            number(u64::from(self.local)),
            number(u64::from(self.durable)),
        ])
    }

    pub fn from_reply(reply: &Reply) -> Option<Self> {
        let Reply::Array(items) = reply else { return None };
        let number = |at: usize| match items.get(at) {
            Some(&Reply::Int(n)) => u64::try_from(n).ok(),
            _ => None,
        };
        let index = number(0)?;
        let replicas = number(1)?;
        Some(Self { index, replicas, local: number(2)? > 0, durable: number(3)? > 0 })
    }
}

/// The arguments of WAIT or WAITAOF: the condition to wait for, and the timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitRequest {
    pub condition: WaitCondition,
    /// The timeout in milliseconds; 0 waits forever.
    pub timeout_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitCondition {
    /// WAIT requires this many replicas to have stored the client's writes.
    Replicas(i64),
    /// WAITAOF requires an fsync of the client's writes by the leader (if `local` is 1) and by `replicas`
    /// other replicas.
    Synced { local: u64, replicas: u64 },
}

impl WaitRequest {
    /// Parses `WAIT numreplicas timeout`.
    pub fn wait(args: &Args<'_>, now_ms: u64) -> Result<Self, CommandError> {
        Ok(Self {
            condition: WaitCondition::Replicas(args.int(0)?),
            timeout_ms: block_ms(args.at(1)?, now_ms)?,
        })
    }

    /// Parses `WAITAOF numlocal numreplicas timeout`.
    pub fn wait_aof(args: &Args<'_>, now_ms: u64) -> Result<Self, CommandError> {
        let local = u64::try_from(args.int(0)?).ok().filter(|&n| n <= 1);
        let local = local.ok_or(CommandError::NotBetween(0, 1))?;
        let replicas = parse_i64(args.at(1)?).and_then(|n| u64::try_from(n).ok());
        let replicas = replicas.ok_or(CommandError::NotPositive)?;
        let condition = WaitCondition::Synced { local, replicas };
        Ok(Self { condition, timeout_ms: block_ms(args.at(2)?, now_ms)? })
    }

    /// Returns true if the replication progress of every group satisfies the condition.
    pub fn is_met(&self, groups: &[Progress]) -> bool {
        let count = i64::try_from(replicas(groups)).unwrap_or(i64::MAX);
        match self.condition {
            WaitCondition::Replicas(wanted) => count >= wanted,
            WaitCondition::Synced { local, replicas } => {
                let (synced, others) = synced(groups);
                synced >= local && others >= replicas
            }
        }
    }

    /// Builds the reply of WAIT or WAITAOF from the replication progress of the groups.
    pub fn reply(&self, groups: &[Progress]) -> Reply {
        let number = |n: u64| Reply::Int(i64::try_from(n).unwrap_or(i64::MAX));
        match self.condition {
            WaitCondition::Replicas(_) => number(replicas(groups)),
            WaitCondition::Synced { .. } => {
                let (local, replicas) = synced(groups);
                Reply::Array(vec![number(local), number(replicas)])
            }
        }
    }

    /// Returns an error if WAITAOF asks for a local fsync although a group is configured not to fsync.
    pub fn refusal(&self, groups: &[Progress]) -> Option<CommandError> {
        let wants_sync = matches!(self.condition, WaitCondition::Synced { local: 1.., .. });
        let refused = wants_sync && groups.iter().any(|group| !group.durable);
        refused.then_some(CommandError::FsyncDisabled)
    }
}

/// Returns the smallest replica count among the groups, or 0 if there is no group.
fn replicas(groups: &[Progress]) -> u64 {
    groups.iter().map(|group| group.replicas).min().unwrap_or(0)
}

fn synced(groups: &[Progress]) -> (u64, u64) {
    let durable = !groups.is_empty() && groups.iter().all(|group| group.durable);
    let local = durable && groups.iter().all(|group| group.local);
    (u64::from(local), if durable { replicas(groups) } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(replicas: u64, local: bool, durable: bool) -> Progress {
        Progress { index: 7, replicas, local, durable }
    }

    #[test]
    fn the_slowest_group_decides() {
        let request = WaitRequest::wait(&Args::new(&[b"2", b"0"]), 0).unwrap();
        let groups = [at(2, true, true), at(1, true, true)];
        assert!(!request.is_met(&groups) && request.is_met(&groups[..1]) && !request.is_met(&[]));
        assert_eq!(request.reply(&groups), Reply::Int(1));
        let negative = WaitRequest::wait(&Args::new(&[b"-1", b"0"]), 0).unwrap();
        assert!(negative.is_met(&groups));
    }

    #[test]
    fn replicas_without_fsync_do_not_count() {
        let request = WaitRequest::wait_aof(&Args::new(&[b"1", b"1", b"5"]), 0).unwrap();
        assert_eq!(request.timeout_ms, 5);
        assert!(request.is_met(&[at(1, true, true)]) && !request.is_met(&[at(2, false, true)]));
        assert!(request.refusal(&[at(2, true, true)]).is_none());
        let lax = [at(2, true, false)];
        assert!(request.refusal(&lax).is_some() && !request.is_met(&lax));
        assert_eq!(request.reply(&lax), Reply::Array(vec![Reply::Int(0), Reply::Int(0)]));
    }

    #[test]
    fn arguments_are_refused_as_redis_does() {
        let text = |request: Result<WaitRequest, CommandError>| match Reply::from(request.unwrap_err()) {
            Reply::Error(text) => String::from_utf8(text.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        };
        let aof = |args: [&'static str; 3]| WaitRequest::wait_aof(&Args::new(&args.map(str::as_bytes)), 0);
        let wait = |args: [&'static str; 2]| WaitRequest::wait(&Args::new(&args.map(str::as_bytes)), 0);
        assert_eq!(text(aof(["2", "0", "0"])), "ERR value is out of range, value must between 0 and 1");
        assert_eq!(text(aof(["0", "-1", "0"])), "ERR value is out of range, must be positive");
        assert_eq!(text(aof(["0", "0", "-1"])), "ERR timeout is negative");
        assert_eq!(text(wait(["x", "0"])), "ERR value is not an integer or out of range");
        assert_eq!(text(wait(["0", "x"])), "ERR timeout is not an integer or out of range");
    }

    #[test]
    fn progress_survives_the_round_trip() {
        let progress = at(1, false, true);
        assert_eq!(Progress::from_reply(&progress.to_reply()), Some(progress));
        assert_eq!(Progress::from_reply(&Reply::OK), None);
    }
}
