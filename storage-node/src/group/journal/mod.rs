//! The journal of a group: the commands that have changed its data, for replicas, standbys, the way back and the change
//! stream (ADR 77).
//!
//! Each entry with such commands also stores them as one record. Miraft never executes them. Invariants:
//! - A record is committed with its commands' effects, and readers see only committed records.
//! - Stamps ascend. A group that gets a key from another, by a loan, a return or a move, goes on after that group's last stamp.
//! - The bytes after a replication offset stay the same for as long as the replication id does.

mod head;
mod messages;
pub mod read;
mod record;
mod skipped;
mod standby;

use commands::{Id, journal::cursor::stamp_at};
use planted::Planted;
use proto::v1::{ChangeStream, JournalPart, Publication, SkippedData, WayBack};
use resp::encode::{put_bulk, put_head};
use topology::GroupId;

pub use self::head::{HEAD_KEY, Head};
use self::{
    head::{EARLIER_HEADS, REPLICAS_MS, STANDBY_MS, Track, record_key},
    record::{Place, Record},
};
use super::store::{effects::EffectsBuilder, state::GroupState};

/// The bytes from which on the commands of an entry go on in a further record.
const RECORD_BYTES: usize = 256 << 10;
/// The bytes from which on a record goes on in a further part, so that a reader never loads a whole transaction.
const PART_BYTES: usize = 16 << 10;
/// An upper bound of the bytes that an entry needs for the key and the header of a part.
const PART_OVERHEAD_BYTES: usize = 64;

/// A command that is not in a record yet.
#[derive(Debug, Clone, Copy)]
struct Mark {
    /// The end of its encoding.
    end: usize,
    db: u8,
    /// True if it is the last of a script or transaction, or is in none.
    is_last: bool,
    /// True if it changes whole databases in only some slots, which no replica can repeat.
    is_partial: bool,
}

/// The journal as of the end of the leader's log.
#[derive(Default)]
pub struct Journal {
    group: GroupId,
    pub head: Head,
    /// True if the head differs from the stored one.
    is_changed: bool,
    /// The commands of the pending entry, in RESP.
    commands: Vec<u8>,
    marks: Vec<Mark>,
    /// The group time at which a standby has last continued its copy with this leader.
    pub standby_read_ms: Option<u64>,
    pub planted: Planted,
}

fn put_command(out: &mut Vec<u8>, words: &[&[u8]]) {
    put_head(out, b'*', words.len());
    words.iter().for_each(|word| put_bulk(out, word));
}

/// A record that is being written.
#[derive(Default)]
struct Draft {
    /// The commands of its last part, and the place of that part.
    commands: Vec<u8>,
    place: Place,
    /// The number of the commands in all its parts.
    count: u32,
    /// The bytes of its earlier parts.
    stored_bytes: usize,
    db: Option<u8>,
}

impl Draft {
    fn put(&mut self, words: &[&[u8]]) {
        put_command(&mut self.commands, words);
        self.count += 1;
    }

    /// Begins a further part, and returns the commands and the place of the one that ends.
    fn divide(&mut self, is_in_multi: bool) -> (Vec<u8>, Place) {
        let ended = Place { next_index: self.count, ..self.place };
        self.place = Place { first_index: self.count, next_index: 0, db: self.db.unwrap_or(0), is_in_multi };
        self.stored_bytes += self.commands.len();
        (std::mem::take(&mut self.commands), ended)
    }
}

impl Journal {
    pub fn new(group: GroupId, head: Head, planted: Planted) -> Self {
        Self { group, head, planted, ..Self::default() }
    }

    /// Returns the head for a change, which the next entry stores.
    pub fn edit(&mut self) -> &mut Head {
        self.is_changed = true;
        &mut self.head
    }

    /// Returns the number of the pending commands.
    #[inline]
    pub fn len(&self) -> usize {
        self.marks.len()
    }

    /// Returns the bytes that the pending commands add to their entry.
    pub fn bytes(&self) -> usize {
        self.commands.len() + self.commands.len() / PART_BYTES * PART_OVERHEAD_BYTES
    }

    pub fn push(&mut self, db: u8, words: &[&[u8]], is_partial: bool) {
        put_command(&mut self.commands, words);
        self.marks.push(Mark { end: self.commands.len(), db, is_last: false, is_partial });
    }

    /// Appends a published message, which only replicas get.
    pub fn push_message(&mut self, message: &Publication) {
        let (id, name) = if message.shard { (Id::Spublish, "SPUBLISH") } else { (Id::Publish, "PUBLISH") };
        if !self.head.refuses(id as u16) {
            let db = self.marks.last().map_or(0, |mark| mark.db);
            self.push(db, &[name.as_bytes(), &message.channel, &message.payload], false);
            self.end_unit();
        }
    }

    /// Returns an empty journal with the same rules, for a job.
    pub fn for_job(&self) -> Self {
        Self::new(self.group, self.head.clone(), self.planted)
    }

    /// Appends the commands of a job.
    pub fn append(&mut self, job: &Self) {
        let start = self.commands.len();
        self.commands.extend_from_slice(&job.commands);
        self.marks.extend(job.marks.iter().map(|mark| Mark { end: start + mark.end, ..*mark }));
    }

    /// Ends the commands that take effect together.
    #[inline]
    pub fn end_unit(&mut self) {
        self.marks.last_mut().into_iter().for_each(|mark| mark.is_last = true);
    }

    /// Keeps only the first `len` pending commands.
    pub fn truncate(&mut self, len: usize) {
        self.marks.truncate(len);
        self.commands.truncate(self.marks.last().map_or(0, |mark| mark.end));
    }

    /// Makes all further records follow a stamp of another group or of a reader.
    pub fn raise(&mut self, stamp: u64) {
        if stamp > self.head.clock {
            self.edit().clock = stamp;
        }
    }

    /// Adds the first `count` pending commands and the head to an entry that is being sealed.
    pub fn seal(&mut self, count: usize, time_ms: u64, effects: &mut EffectsBuilder) {
        if count == 0 && !self.is_changed {
            return;
        }
        let marked_bytes = self.marks.last().map_or(0, |mark| mark.end);
        assert_eq!(marked_bytes, self.commands.len(), "each pending byte belongs to a command");
        let marks = Vec::from_iter(self.marks.drain(..count));
        let mut draft = Draft::default();
        let mut start = 0;
        let mut units = marks.split_inclusive(|mark| mark.is_last).peekable();
        while let Some(unit) = units.next() {
            for (at, mark) in unit.iter().enumerate() {
                if draft.commands.len() >= PART_BYTES {
                    let (commands, place) = draft.divide(at > 0);
                    self.store(commands, place, time_ms, effects);
                }
                if draft.db.replace(mark.db) != Some(mark.db) {
                    draft.put(&[b"SELECT", mark.db.to_string().as_bytes()]);
                }
                if at == 0 && unit.len() > 1 {
                    draft.put(&[b"MULTI"]);
                }
                draft.commands.extend_from_slice(&self.commands[start..mark.end]);
                draft.count += 1;
                start = mark.end;
            }
            if unit.len() > 1 {
                draft.put(&[b"EXEC"]);
            }
            if units.peek().is_none() || draft.stored_bytes + draft.commands.len() >= RECORD_BYTES {
                let Draft { commands, place, .. } = std::mem::take(&mut draft);
                self.store(commands, place, time_ms, effects);
            }
        }
        assert!(draft.commands.is_empty(), "a record ends in the entry in which it begins");
        if marks.iter().any(|mark| mark.is_partial) {
            self.head.begin_history();
        }
        self.commands.drain(..start);
        self.commands.shrink_to(2 * RECORD_BYTES);
        self.marks.iter_mut().for_each(|mark| mark.end -= start);
        effects.put(HEAD_KEY, &self.head.encode());
        self.is_changed = false;
    }

    fn store(&mut self, commands: Vec<u8>, place: Place, time_ms: u64, effects: &mut EffectsBuilder) {
        assert!(!commands.is_empty(), "each part has a command, so that offsets ascend");
        assert!(place.next_index == 0 || place.first_index < place.next_index, "parts ascend: {place:?}");
        assert!(place.first_index > 0 || !place.is_in_multi, "no record begins within a transaction");
        let head = &mut self.head;
        if !head.is_on() {
            return;
        }
        if place.first_index == 0 {
            head.clock = (head.clock + 1).max(stamp_at(time_ms));
        }
        let place = (place != Place::default()).then_some(place);
        let record = Record { stamp: head.clock, start: head.end_byte, place, commands: commands.into() };
        effects.put_shared(&record_key(self.group.0, head.own.end), &record.encode());
        head.own.end += 1;
        head.end_byte += record.commands.len() as u64;
    }

    /// Lets `change` decide for whom the journal is kept, and begins or deletes it accordingly. A new one begins after `since`.
    fn keep(&mut self, since: u64, seed: u64, effects: &mut EffectsBuilder, change: impl FnOnce(&mut Head)) {
        let was_on = self.head.is_on();
        change(self.edit());
        if was_on != self.head.is_on() {
            self.head.history = seed;
            self.forget(if was_on { self.head.clock + 1 } else { since }, effects);
        }
    }

    /// Deletes all records, because changes up to the stamp `through` are missing from them.
    pub fn forget(&mut self, through: u64, effects: &mut EffectsBuilder) {
        let head = &self.head;
        let may_have_earlier = head.standby_seen_ms > 0 || !head.is_on();
        if may_have_earlier || head.own.first < head.own.end || !head.inherited.is_empty() {
            effects.delete_range(&record_key(0, 0), &record_key(u64::MAX, u64::MAX));
            effects.delete_range(&EARLIER_HEADS[0], &EARLIER_HEADS[1]);
        }
        self.begin_after(through);
    }

    /// Begins a new history after the stamp `through`, whose readers get none of the records so far.
    fn begin_after(&mut self, through: u64) {
        self.truncate(0);
        let head = self.edit();
        (head.own.first, head.first_byte, head.inherited) = (head.own.end, head.end_byte, Default::default());
        (head.lost_through, head.clock) = (head.lost_through.max(through), head.clock.max(through));
        head.begin_history();
    }

    pub fn set_change_stream(
        &mut self,
        ChangeStream { bytes_max, since }: ChangeStream,
        seed: u64,
        effects: &mut EffectsBuilder,
    ) {
        self.keep(since, seed, effects, |head| head.change_stream_bytes = bytes_max);
    }

    pub fn keep_for_replicas(&mut self, time_ms: u64, seed: u64, effects: &mut EffectsBuilder) {
        self.keep(stamp_at(time_ms), seed, effects, |head| head.replicas_until_ms = time_ms + REPLICAS_MS);
        self.push(0, &[b"PING"], false);
        self.end_unit();
    }

    /// Opens or closes the way back. An origin that is a replica continues at the present end of the journal.
    pub fn set_way_back(
        &mut self,
        way_back: Option<&WayBack>,
        time_ms: u64,
        seed: u64,
        effects: &mut EffectsBuilder,
    ) {
        let since = way_back.map_or(0, |it| it.since);
        self.keep(since, seed, effects, |head| head.way_back = way_back.map(Into::into));
        self.raise(since);
        if let Some(WayBack { replication_id, offset, .. }) =
            way_back.filter(|it| !it.replication_id.is_empty())
        {
            self.save_head(effects);
            // The origin's subscribers also need the messages from before it has connected.
            self.head.replicas_until_ms = time_ms + REPLICAS_MS;
            self.head.begin_history();
            (self.head.previous_id, self.head.shift) =
                (replication_id.clone(), offset.wrapping_sub(self.head.end_byte));
        }
    }

    /// Sets the number of databases at the end of a way back that is open.
    pub fn limit_databases(&mut self, count: u32) {
        if let Some(way_back) = &mut self.edit().way_back {
            way_back.databases = count.try_into().unwrap_or(0);
        }
    }

    /// Makes a way back that is open leave this data alone.
    pub fn spare(&mut self, skipped: &SkippedData) {
        if let Some(way_back) = &mut self.edit().way_back {
            way_back.skipped = Some(skipped.into());
        }
    }

    /// Deletes the oldest records once there are an eighth too many, and all once nobody needs them.
    pub fn trim(
        &mut self,
        state: &GroupState,
        time_ms: u64,
        effects: &mut EffectsBuilder,
    ) -> Result<(), read::Error> {
        if (1..time_ms).contains(&self.head.replicas_until_ms) {
            self.keep(0, 0, effects, |head| head.replicas_until_ms = 0);
            effects.force_entry();
        }
        if (1..time_ms.saturating_sub(STANDBY_MS)).contains(&self.head.standby_seen_ms) {
            self.keep(0, 0, effects, |head| head.standby_seen_ms = 0);
            effects.force_entry();
        }
        let bytes_max = self.head.bytes_max();
        if self.head.end_byte - self.head.first_byte <= bytes_max + bytes_max / 8 {
            return Ok(());
        }
        let group = self.group.0;
        let stored = Head::applied(state)?;
        let committed = Track { first: self.head.own.first, end: stored.own.end };
        let kept_from = self.head.end_byte - bytes_max;
        let first = read::search(state, group, committed, |record| record.end() > kept_from)?;
        if first <= committed.first {
            return Ok(());
        }
        let last = read::record(state, group, first - 1)?;
        for (&of, track) in &mut self.head.inherited {
            // A track that has just arrived is not applied yet.
            let Some(&Track { end, .. }) = stored.inherited.get(&of) else { continue };
            track.first =
                read::search(state, of, Track { end, ..*track }, |record| record.stamp > last.stamp)?;
            effects.delete_range(&record_key(of, 0), &record_key(of, track.first));
        }
        effects.delete_range(&record_key(group, 0), &record_key(group, first));
        let head = self.edit();
        head.inherited.retain(|_, track| track.first < track.end);
        (head.own.first, head.first_byte) = (first, last.end());
        head.lost_through = head.lost_through.max(last.stamp);
        Ok(())
    }

    /// Keeps the records of a group that is about to be removed, unless they are known.
    pub fn inherit(&mut self, part: &JournalPart, effects: &mut EffectsBuilder) {
        if !self.head.is_on() || part.group == self.group.0 {
            return;
        }
        let head = self.edit();
        head.lost_through = head.lost_through.max(part.lost_through);
        let track = head.inherited.entry(part.group).or_default();
        if part.first > track.end {
            *track = Track { first: part.first, end: part.first };
        }
        for record in part.records.iter().skip((track.end - part.first) as usize) {
            effects.put_shared(&record_key(part.group, track.end), record);
            track.end += 1;
        }
        effects.force_entry();
    }
}

/// A change of the journal that a step of a move asks for.
pub enum MoveEvent {
    /// The group has taken slots from one with this last stamp and this setting of the change stream.
    Taken {
        stamp: u64,
        change_stream_bytes: u64,
    },
    Inherited(JournalPart),
}

impl Journal {
    pub fn follow(&mut self, event: MoveEvent, seed: u64, effects: &mut EffectsBuilder) {
        match event {
            MoveEvent::Taken { stamp, change_stream_bytes: bytes_max } => {
                if bytes_max > 0 || self.head.change_stream_bytes > 0 {
                    self.set_change_stream(ChangeStream { bytes_max, since: 0 }, seed, effects);
                }
                self.raise(stamp);
            }
            MoveEvent::Inherited(part) => self.inherit(&part, effects),
        }
    }
}
