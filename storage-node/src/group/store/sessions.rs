//! The session table, which makes retried writes take effect only once. For each proxy session it holds the
//! last executed batch and the replies that the proxy has not acknowledged.
//!
//! The table is part of the replicated state: it is equal on all replicas at the same applied index.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use commands::wire::{Outcome, put_bytes};

use super::effects::{Malformed, SessionRecord, take_string, take_u64};

/// The state of one proxy session in one group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Session {
    /// The highest sequence number of a batch that took effect.
    pub last_seq: u64,
    /// The group time of the session's last batch, in milliseconds.
    pub active_ms: u64,
    /// The unacknowledged replies, in ascending order of sequence number.
    replies: VecDeque<(u64, Bytes)>,
    dirty: bool,
}

impl Session {
    /// Returns the stored replies of the batch `seq`, or `None` if the proxy has already acknowledged them.
    pub fn replies_of(&self, seq: u64) -> Option<Bytes> {
        self.replies.iter().find(|(s, _)| *s == seq).map(|(_, r)| r.clone())
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.extend_from_slice(&self.last_seq.to_le_bytes());
        out.extend_from_slice(&self.active_ms.to_le_bytes());
        for (seq, replies) in &self.replies {
            out.extend_from_slice(&seq.to_le_bytes());
            put_bytes(&mut out, replies);
        }
        Bytes::from(out)
    }

    fn decode(mut rest: Bytes) -> Result<Self, Malformed> {
        let last_seq = take_u64(&mut rest)?;
        let active_ms = take_u64(&mut rest)?;
        let mut replies = VecDeque::new();
        while !rest.is_empty() {
            replies.push_back((take_u64(&mut rest)?, take_string(&mut rest)?));
        }
        Ok(Self { last_seq, active_ms, replies, dirty: false })
    }
}

/// The table of all proxy sessions of a group.
#[derive(Debug, Default)]
pub struct Sessions {
    table: BTreeMap<u64, Session>,
    dropped: Vec<u64>,
}

impl Sessions {
    pub fn get(&self, id: u64) -> Option<&Session> {
        self.table.get(&id)
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Applies the session record of one batch. A record with an old sequence number is ignored; that is only
    /// a safeguard, because the evaluator admits each batch once.
    pub fn apply(&mut self, record: SessionRecord, time_ms: u64) {
        if record.seq == 0 && record.acked > 0 {
            if let Some(session) = self.table.get_mut(&record.id) {
                session.replies.retain(|(seq, _)| *seq > record.acked);
                session.dirty = true;
            }
            return;
        }
        if record.seq == 0 {
            if self.table.remove(&record.id).is_some() {
                self.dropped.push(record.id);
            }
            return;
        }
        let session = self.table.entry(record.id).or_default();
        if record.seq <= session.last_seq {
            return;
        }
        session.last_seq = record.seq;
        session.active_ms = time_ms;
        session.dirty = true;
        while session.replies.front().is_some_and(|(seq, _)| *seq <= record.acked) {
            session.replies.pop_front();
        }
        // Copy the replies, because a slice would keep the whole entry's buffer alive.
        session.replies.push_back((record.seq, Bytes::copy_from_slice(&record.replies)));
    }

    /// Returns the id and the last sequence number of each session that has stored replies.
    pub fn with_replies(&self) -> Vec<(u64, u64)> {
        let sessions = self.table.iter().filter(|(_, session)| !session.replies.is_empty());
        sessions.map(|(id, session)| (*id, session.last_seq)).collect()
    }

    /// Returns the session and the sequence number of each unacknowledged batch that was cut.
    pub fn cut_batches(&self) -> impl Iterator<Item = (u64, u64)> {
        self.table.iter().flat_map(|(&id, session)| {
            session
                .replies
                .iter()
                .filter(|(_, replies)| Outcome::are_cut(replies))
                .map(move |(seq, _)| (id, *seq))
        })
    }

    /// Lowers every session's last activity to at most `time_ms`, after group time was set back.
    pub fn set_time_back(&mut self, time_ms: u64) {
        for session in self.table.values_mut().filter(|session| session.active_ms > time_ms) {
            (session.active_ms, session.dirty) = (time_ms, true);
        }
    }

    /// Returns the ids of the sessions that were last active before the group time `horizon_ms`.
    pub fn idle_since(&self, horizon_ms: u64) -> impl Iterator<Item = u64> + '_ {
        self.table.iter().filter(move |(_, s)| s.active_ms < horizon_ms).map(|(&id, _)| id)
    }

    /// Returns the encoded sessions that changed since the last call, for writing to RocksDB. `None` marks a
    /// dropped session.
    pub fn take_changes(&mut self) -> Vec<(u64, Option<Bytes>)> {
        let mut changes: Vec<_> = self.dropped.drain(..).map(|id| (id, None)).collect();
        for (&id, session) in self.table.iter_mut().filter(|(_, s)| s.dirty) {
            session.dirty = false;
            changes.push((id, Some(session.encode())));
        }
        changes
    }

    /// Decodes a session that was read from RocksDB and adds it to the table.
    pub fn load(&mut self, id: u64, stored: Bytes) -> Result<(), Malformed> {
        self.table.insert(id, Session::decode(stored)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(seq: u64, acked: u64) -> SessionRecord {
        SessionRecord { id: 1, seq, acked, replies: Bytes::from(format!("+{seq}\r\n")) }
    }

    #[test]
    fn replies_stay_until_acknowledged() {
        let mut sessions = Sessions::default();
        for seq in 1..=4 {
            sessions.apply(record(seq, seq.saturating_sub(3)), 10);
        }
        let session = sessions.get(1).unwrap();
        assert_eq!(session.replies_of(1), None);
        assert_eq!(session.replies_of(2).unwrap(), "+2\r\n");
        sessions.apply(record(3, 3), 11);
        assert_eq!(sessions.get(1).unwrap().last_seq, 4, "an old number changes nothing");
    }

    #[test]
    fn forgotten_replies_leave_the_session_and_its_later_replies() {
        let mut sessions = Sessions::default();
        (1..=2).for_each(|seq| sessions.apply(record(seq, 0), 10));
        sessions.apply(record(0, 1), 11);
        let session = sessions.get(1).unwrap();
        assert_eq!(
            (session.last_seq, session.replies_of(1), session.replies_of(2).is_some()),
            (2, None, true)
        );
    }

    #[test]
    fn stored_sessions_come_back_equal() {
        let mut sessions = Sessions::default();
        sessions.apply(record(1, 0), 10);
        sessions.apply(record(2, 0), 11);
        let changes = sessions.take_changes();
        assert!(sessions.take_changes().is_empty());
        let mut again = Sessions::default();
        again.load(changes[0].0, changes[0].1.clone().unwrap()).unwrap();
        assert_eq!(again.get(1), sessions.get(1));
    }

    #[test]
    fn idle_sessions_are_found_and_dropped() {
        let mut sessions = Sessions::default();
        sessions.apply(record(1, 0), 10);
        assert_eq!(sessions.idle_since(11).collect::<Vec<_>>(), [1]);
        sessions.apply(SessionRecord { id: 1, seq: 0, acked: 0, replies: Bytes::new() }, 20);
        assert!(sessions.get(1).is_none());
        assert_eq!(sessions.take_changes(), [(1, None)]);
    }
}
