//! Reads the committed records of a journal. It only looks up single records, because a scan would sort the leader's delta.

use bytes::Bytes;
use commands::{StreamId, journal::cursor};
use datatypes::StoreError;
use proto::v1::{JournalPart, JournalRecord, JournalWindow, ReplicationPosition};

use super::{
    head::{Head, Track, record_key},
    record::Record,
};
use crate::group::store::state::GroupState;

pub type Error = StoreError;

/// The bytes after which a reply takes no further record of a track.
const PAGE_BYTES: usize = 512 << 10;

fn stored(state: &GroupState, group: u64, number: u64) -> Result<Bytes, Error> {
    let stored =
        state.get(&record_key(group, number)).map_err(|error| StoreError::Engine(Box::new(error)))?;
    stored.filter(|stored| stored.len() >= 16).ok_or(StoreError::Corrupt("record of the journal"))
}

pub(super) fn record(state: &GroupState, group: u64, number: u64) -> Result<Record, Error> {
    Record::decode(stored(state, group, number)?).map_err(|_| StoreError::Corrupt("record of the journal"))
}

/// Returns the number of the first record from which on all are `is_wanted`. It searches from the end, where most readers are.
pub(super) fn search(
    state: &GroupState,
    group: u64,
    track: Track,
    is_wanted: impl Fn(&Record) -> bool,
) -> Result<u64, Error> {
    let mut low = track.first;
    let mut high = track.end;
    let mut stride = 1u64;
    while low < high {
        let middle = high.saturating_sub(stride).max(low.midpoint(high));
        if is_wanted(&record(state, group, middle)?) {
            high = middle
        } else {
            low = middle + 1
        }
        stride = stride.saturating_mul(2);
    }
    Ok(low)
}

impl Head {
    fn tracks(&self, own: u64) -> impl Iterator<Item = (u64, Track)> {
        self.inherited.iter().map(|(&group, &track)| (group, track)).chain([(own, self.own)])
    }

    /// Returns the first records with the stamp `from` or a later one, and the stamp up to which they are complete,
    /// except for the further parts of the last one.
    pub fn records_from(
        &self,
        state: &GroupState,
        own: u64,
        from: u64,
        window: Option<JournalWindow>,
    ) -> Result<(Vec<JournalRecord>, u64), Error> {
        let mut records = Vec::new();
        let mut horizon = self.clock;
        if from > self.clock {
            return Ok((records, horizon));
        }
        let after = window.map_or(StreamId::MIN, |it| StreamId { ms: it.after_ms, seq: it.after_seq });
        let bytes_max = window.map_or(PAGE_BYTES, |it| it.bytes.clamp(1, PAGE_BYTES as u64) as usize);
        for (group, track) in self.tracks(own) {
            let first = search(state, group, track, |record| {
                record.stamp >= from && cursor::id_of(record.stamp, group, record.last_index()) > after
            })?;
            let mut bytes = 0;
            for number in first..track.end {
                let Record { stamp, place, commands, .. } = record(state, group, number)?;
                // The reader may have all of the first record at `from` already.
                bytes += if stamp > from || number > first { commands.len() } else { 0 };
                records.push(JournalRecord { group, stamp, commands, place: place.map(Into::into) });
                if bytes >= bytes_max && number + 1 < track.end {
                    horizon = horizon.min(stamp);
                    break;
                }
            }
        }
        Ok((records, horizon))
    }

    /// Returns the first bytes after a replica's position, or `None` if the journal does not have that position.
    pub fn bytes_after(
        &self,
        state: &GroupState,
        own: u64,
        position: &ReplicationPosition,
    ) -> Result<Option<Bytes>, Error> {
        let Some(byte) = self.byte_after(position) else { return Ok(None) };
        if byte == self.end_byte {
            return Ok(Some(Bytes::new()));
        }
        let mut bytes = Vec::new();
        let mut numbers = search(state, own, self.own, |record| record.end() > byte)?..self.own.end;
        while let Some(number) = numbers.next().filter(|_| bytes.len() < PAGE_BYTES) {
            let Record { start, commands, .. } = record(state, own, number)?;
            bytes.extend_from_slice(&commands[byte.saturating_sub(start) as usize..]);
        }
        Ok(Some(bytes.into()))
    }

    /// Returns the part of the records that follows `earlier`, for the group that takes over; `None` after the last.
    pub fn part_after(
        &self,
        state: &GroupState,
        own: u64,
        earlier: Option<&JournalPart>,
    ) -> Result<Option<JournalPart>, Error> {
        let mut tracks =
            self.tracks(own).skip_while(|(group, _)| earlier.is_some_and(|part| part.group != *group));
        let unsent = tracks.find_map(|(group, track)| {
            let sent =
                earlier.filter(|part| part.group == group).map(|part| part.first + part.records.len() as u64);
            let numbers = sent.unwrap_or(track.first)..track.end;
            (!numbers.is_empty() || group == own && sent.is_none()).then_some((group, numbers))
        });
        let Some((group, mut numbers)) = unsent.filter(|_| self.change_stream_bytes > 0) else {
            return Ok(None);
        };
        let mut part =
            JournalPart { group, first: numbers.start, records: Vec::new(), lost_through: self.lost_through };
        let mut bytes = 0;
        while let Some(number) = numbers.next().filter(|_| bytes < PAGE_BYTES) {
            let record = stored(state, group, number)?;
            bytes += record.len();
            part.records.push(record);
        }
        Ok(Some(part))
    }
}
