//! The index of the blocked commands, whose batches wait in the [`Table`] under their sessions. It is kept in the leader's
//! memory for one leadership.
//!
//! A blocking command is alone in its batch, which has its own session and the sequence number 1, or 0 if it
//! only reads. Nothing is logged for it until a write serves it; its reply is then part of that write's
//! entry. When leadership ends, the batch is refused and the proxy resends it to the next leader under the
//! same session, so a command that was already served gets its reply from the session table.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use daemon::memory::{Holder, Purpose, Quota};
use proto::v1::Refusal;

use crate::group::{
    queues::Incoming,
    schedule::{Table, Wait},
};

/// The most commands that may be blocked in one group.
const BLOCKED_MAX: usize = 100_000;
/// The number of blocked commands that one tick checks for a closed stream.
const CHECKS_PER_TICK: usize = 1000;

/// The position of a command in the order in which commands blocked.
pub type Position = u64;

/// The event for which a batch waits.
pub enum Reason {
    /// A blocking command waits until one of the keys with these head records changes.
    Key(Vec<Bytes>),
    /// XREADGROUP with CLAIM waits for its keys, or until an entry has been idle for long enough at this group time.
    Claim(Vec<Bytes>, u64),
}

pub struct BlockedCommand {
    session: u64,
    pub encoded: Bytes,
    /// The storage keys of the head records that the command is blocked on.
    heads: Vec<Bytes>,
    /// The group time at which XREADGROUP with CLAIM is tried again.
    pub claim_ms: Option<u64>,
}

impl BlockedCommand {
    fn awaits_value(&self, head: &[u8]) -> bool {
        let Some(Ok(command)) = commands::wire::commands(&self.encoded).next() else { return false };
        let Some(spec) = commands::by_id(command.id) else { return false };
        let mut awaited = spec.blocking_key_positions(&command.args);
        awaited.any(|at| datatypes::key::head(command.db, command.args[at]) == head)
    }

    /// Returns true if the command is XREADGROUP, which must also be woken when its stream is deleted.
    fn is_xreadgroup(&self) -> bool {
        let id = commands::wire::first_id(&self.encoded);
        id.and_then(commands::by_id).is_some_and(|spec| spec.on_nokey)
    }
}

/// The commands that are blocked on one key.
#[derive(Default)]
struct Queue {
    positions: BTreeSet<Position>,
    /// The XREADGROUP commands among `positions`.
    readers: BTreeSet<Position>,
    /// The number of readers with the option CLAIM.
    claimers: usize,
}

/// All blocked commands of a group, indexed by key and by session.
pub struct Blocked {
    /// The memory of the batches.
    memory: Holder,
    next_position: Position,
    waiting: BTreeMap<Position, BlockedCommand>,
    by_head: HashMap<Bytes, Queue>,
    by_session: HashMap<u64, Position>,
    by_claim_ms: BTreeSet<(u64, Position)>,
    /// The position at which the next check for closed streams continues.
    next_check: Position,
}

impl Blocked {
    pub fn new(quota: &Quota) -> Self {
        Self {
            memory: quota.holder(Purpose::Blocked, usize::MAX),
            next_position: 0,
            waiting: BTreeMap::new(),
            by_head: HashMap::new(),
            by_session: HashMap::new(),
            by_claim_ms: BTreeSet::new(),
            next_check: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Lets a batch wait. A batch that is resent keeps its position.
    pub fn add(&mut self, mut incoming: Incoming, reason: Reason, table: &mut Table) {
        let (heads, claim_ms) = match reason {
            Reason::Key(heads) => (heads, None),
            Reason::Claim(heads, at_ms) => (heads, Some(at_ms)),
        };
        let session = incoming.batch.session;
        let is_full = self.waiting.len() >= BLOCKED_MAX || self.memory.is_full();
        // A slice would keep the whole message in memory, for as long as the command is blocked.
        incoming.batch.commands = Bytes::copy_from_slice(&incoming.batch.commands);
        incoming.charge(&self.memory);
        if self.has_session(session) {
            return table.put(Wait::Write, session, incoming);
        }
        if is_full {
            return incoming.refuse(Refusal::Overloaded, 0, 0);
        }
        let position = self.next_position;
        self.next_position += 1;
        self.by_session.insert(session, position);
        self.by_claim_ms.extend(claim_ms.map(|at_ms| (at_ms, position)));
        let command = BlockedCommand { session, encoded: incoming.batch.commands.clone(), heads, claim_ms };
        table.put(Wait::Write, session, incoming);
        for head in &command.heads {
            let queue = self.by_head.entry(head.clone()).or_default();
            queue.positions.insert(position);
            queue.claimers += usize::from(claim_ms.is_some());
            queue.readers.extend(command.is_xreadgroup().then_some(position));
        }
        self.waiting.insert(position, command);
    }

    pub fn has_session(&self, session: u64) -> bool {
        self.by_session.contains_key(&session)
    }

    pub fn is_blocked_on(&self, head: &[u8]) -> bool {
        self.by_head.contains_key(head)
    }

    /// Returns true if a command waits for a value of the key, and does not only name it as its target.
    pub fn awaits_value(&self, head: &[u8]) -> bool {
        let queue = self.by_head.get(head);
        queue.is_some_and(|queue| queue.positions.iter().any(|at| self.waiting[at].awaits_value(head)))
    }

    /// Returns true if a command with CLAIM is blocked on the key, so that a change of its pending entries matters.
    pub fn has_claimers(&self, head: &[u8]) -> bool {
        self.by_head.get(head).is_some_and(|queue| queue.claimers > 0)
    }

    /// Returns the keys of the commands with CLAIM whose time has come, without duplicates.
    pub fn due(&self, now_ms: u64) -> BTreeSet<Bytes> {
        let due = self.by_claim_ms.range(..=(now_ms, Position::MAX)).take(CHECKS_PER_TICK);
        due.flat_map(|(_, position)| self.waiting[position].heads.iter().cloned()).collect()
    }

    /// Sets the time at which the command with CLAIM at `position` is tried again.
    pub fn retry_at(&mut self, position: Position, at_ms: u64) {
        if let Some(claim_ms) = self.waiting.get_mut(&position).and_then(|command| command.claim_ms.as_mut())
        {
            self.by_claim_ms.remove(&(std::mem::replace(claim_ms, at_ms), position));
            self.by_claim_ms.insert((at_ms, position));
        }
    }

    /// Returns the head keys of all keys that commands are blocked on.
    pub fn heads(&self) -> Vec<Bytes> {
        self.by_head.keys().cloned().collect()
    }

    /// Returns the first command at or after position `from` that is blocked on a key. If the key `is_gone`,
    /// only XREADGROUP commands are considered.
    pub fn next(&self, head: &[u8], from: Position, is_gone: bool) -> Option<Position> {
        let queue = self.by_head.get(head)?;
        let positions = if is_gone { &queue.readers } else { &queue.positions };
        positions.range(from..).next().copied()
    }

    /// Returns the blocked command at `position`. If its stream is closed, removes it and returns `None`.
    pub fn get(&mut self, position: Position, table: &mut Table) -> Option<&BlockedCommand> {
        let incoming = table.get(Wait::Write, self.waiting.get(&position)?.session);
        if incoming.expect("a blocked command is in the table").sink.is_closed() {
            self.remove(position, table);
            return None;
        }
        self.waiting.get(&position)
    }

    /// Unblocks a command, and returns its batch.
    pub fn remove(&mut self, position: Position, table: &mut Table) -> Option<Incoming> {
        let command = self.waiting.remove(&position)?;
        self.by_session.remove(&command.session);
        if let Some(at_ms) = command.claim_ms {
            self.by_claim_ms.remove(&(at_ms, position));
        }
        for head in &command.heads {
            if let Some(queue) = self.by_head.get_mut(head) {
                queue.readers.remove(&position);
                queue.positions.remove(&position);
                queue.claimers -= usize::from(command.claim_ms.is_some());
                if queue.positions.is_empty() {
                    self.by_head.remove(head);
                }
            }
        }
        table.take(Wait::Write, command.session)
    }

    /// Removes the blocked command of a session without replying to it. The batch that cancelled it gets the
    /// reply.
    pub fn remove_session(&mut self, session: u64, table: &mut Table) {
        if let Some(&position) = self.by_session.get(&session) {
            self.remove(position, table);
        }
    }

    /// Removes the commands that are blocked on an affected key, and returns their batches.
    pub fn remove_where(&mut self, is_affected: impl Fn(&Bytes) -> bool, table: &mut Table) -> Vec<Incoming> {
        let affected = self.waiting.iter().filter(|(_, command)| command.heads.iter().any(&is_affected));
        let positions = Vec::from_iter(affected.map(|(&position, _)| position));
        positions.into_iter().filter_map(|position| self.remove(position, table)).collect()
    }

    /// Refuses all blocked commands, so that their proxies send them again.
    pub fn refuse_all(&mut self, table: &mut Table) {
        table.refuse(&[Wait::Write], 0, 0);
        // An execution may be serving commands by their positions, so `next_position` stays.
        self.waiting = BTreeMap::new();
        self.by_head = HashMap::new();
        self.by_session = HashMap::new();
        self.by_claim_ms = BTreeSet::new();
    }

    /// Removes blocked commands whose stream is closed, checking a limited number in each call.
    pub fn remove_closed(&mut self, table: &mut Table) {
        let positions: Vec<Position> =
            self.waiting.range(self.next_check..).take(CHECKS_PER_TICK).map(|(&at, _)| at).collect();
        self.next_check =
            positions.last().filter(|_| positions.len() == CHECKS_PER_TICK).map_or(0, |last| last + 1);
        for position in positions {
            self.get(position, table);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::v1::Batch;

    use super::*;

    fn incoming(session: u64, id: u64) -> Incoming {
        let batch = Batch { session, id, seq: 1, ..Batch::default() };
        Incoming::new(batch, Arc::default())
    }

    fn heads(names: &[&'static str]) -> Reason {
        Reason::Key(names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect())
    }

    #[test]
    fn a_resent_command_keeps_its_position() {
        let mut blocked = Blocked::new(&Quota::default());
        let table = &mut Table::default();
        blocked.add(incoming(1, 10), heads(&["a", "b"]), table);
        blocked.add(incoming(2, 20), heads(&["a"]), table);
        blocked.add(incoming(1, 11), heads(&["a", "b"]), table);
        let ids = [1, 2].map(|session| table.get(Wait::Write, session).unwrap().batch.id);
        assert_eq!(ids, [11, 20]);
        let next = |from, is_gone| blocked.next(b"a", from, is_gone);
        assert_eq!(
            (next(0, false), next(1, false), next(2, false), next(0, true)),
            (Some(0), Some(1), None, None)
        );
        blocked.remove(0, table);
        assert!(!blocked.is_blocked_on(b"b") && blocked.is_blocked_on(b"a"));
        blocked.remove_session(2, table);
        assert!(blocked.is_empty() && blocked.by_head.is_empty() && blocked.by_session.is_empty());
    }

    #[test]
    fn commands_of_closed_streams_are_removed() {
        let mut blocked = Blocked::new(&Quota::default());
        let table = &mut Table::default();
        let (gone, here) = (incoming(1, 1), incoming(2, 2));
        let sink = gone.sink.clone();
        blocked.add(here, heads(&["b"]), table);
        for session in 3..2500 {
            blocked.add(Incoming { sink: sink.clone(), ..incoming(session, 1) }, heads(&["c"]), table);
        }
        blocked.add(gone, heads(&["a"]), table);
        sink.close();
        assert!(blocked.get(1, table).is_none());
        (0..3).for_each(|_| blocked.remove_closed(table));
        assert_eq!((blocked.len(), table.all(&Wait::ALL).count()), (1, 1));
        blocked.remove_closed(table);
        assert!(blocked.is_blocked_on(b"b"));
    }

    #[test]
    fn refused_commands_are_removed() {
        let mut blocked = Blocked::new(&Quota::default());
        let table = &mut Table::default();
        blocked.add(incoming(1, 1), heads(&["a"]), table);
        blocked.add(incoming(2, 2), heads(&["b"]), table);
        assert_eq!(blocked.remove_where(|head| head == "a", table)[0].batch.session, 1);
        assert_eq!(blocked.len(), 1);
        blocked.refuse_all(table);
        assert!(blocked.is_empty() && table.all(&Wait::ALL).next().is_none());
    }

    #[test]
    fn a_full_table_takes_only_resent_commands() {
        let quota = Quota::of(&daemon::memory::Budget::of(512 << 20));
        let mut blocked = Blocked::new(&quota);
        let table = &mut Table::default();
        let commands = Bytes::from(vec![0; quota.bytes_max(Purpose::Blocked)]);
        let refusals = [1, 2, 1].map(|session| {
            let mut incoming = incoming(session, 1);
            incoming.batch.commands = commands.clone();
            let sink = incoming.sink.clone();
            blocked.add(incoming, heads(&["a"]), table);
            sink.take().len()
        });
        assert_eq!(refusals, [0, 1, 0]);
        blocked.refuse_all(table);
        assert_eq!(quota.bytes(Purpose::Blocked), 0);
    }
}
