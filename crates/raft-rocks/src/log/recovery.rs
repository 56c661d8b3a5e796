//! Rebuilds the log state of all groups from the segment files when the log is opened.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

use topology::GroupId;

use super::{
    disk::Disk,
    index::{GroupState, Location},
    record::{Header, Kind},
    scan::{Corruption, Scanner},
    segments::{Segment, Segments, file_name, parse_file_name},
};
use crate::types::{LogId, Vote};

pub(super) const FORMAT: u64 = 1;

/// The state of a group according to the records written so far. Only the log writer uses it.
#[derive(Debug, Default)]
pub(super) struct LoggedState {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    /// The number of each segment that holds live entries of the group, with the last index in it, oldest
    /// first.
    pub runs: VecDeque<(u32, u64)>,
}

impl LoggedState {
    pub fn entry(&mut self, segment: u32, index: u64) {
        match self.runs.back_mut() {
            Some((last, upto)) if *last == segment => *upto = index,
            _ => self.runs.push_back((segment, index)),
        }
    }

    pub fn truncate_after(&mut self, last: Option<LogId>) {
        let Some(last) = last else { return self.runs.clear() };
        while let Some(before) = self.runs.len().checked_sub(2) {
            if self.runs[before].1 < last.index {
                break;
            }
            self.runs.pop_back();
        }
        if let Some((_, upto)) = self.runs.back_mut() {
            *upto = (*upto).min(last.index);
        }
    }

    pub fn purge(&mut self, upto: LogId) {
        // The index ignores such a purge, so the segments of its entries must stay.
        if self.purged > Some(upto) {
            return;
        }
        self.purged = Some(upto);
        while self.runs.front().is_some_and(|(_, last)| *last <= upto.index) {
            self.runs.pop_front();
        }
    }

    /// Returns the oldest segment that holds an entry of the group that is neither purged nor truncated.
    pub fn oldest_segment(&self) -> Option<u32> {
        self.runs.front().map(|(segment, _)| *segment)
    }
}

/// The recovered state from which the log writer resumes.
pub(super) struct WriterStart {
    pub logged: BTreeMap<GroupId, LoggedState>,
    /// The file size of each segment in bytes, by segment number.
    pub sizes: BTreeMap<u32, u64>,
    /// The number that the next new segment gets.
    pub next: u32,
    /// The number of the newest segment and the position at which its records end.
    pub last: Option<(u32, SegmentEnd)>,
}

pub(super) struct Recovered {
    pub groups: BTreeMap<GroupId, GroupState>,
    pub segments: Segments,
    pub writer: WriterStart,
}

pub(super) fn recover(disk: &dyn Disk) -> io::Result<Recovered> {
    let mut numbers: Vec<u32> = disk.list()?.iter().filter_map(|name| parse_file_name(name)).collect();
    numbers.sort_unstable();
    let mut replay = Replay::default();
    let segments = Segments::default();
    let mut sizes = BTreeMap::new();
    let mut last = None;
    let mut expected = numbers.first().copied().unwrap_or(1);
    let newest = numbers.last().copied();
    for number in numbers {
        if number != expected {
            return Err(corrupt(expected, 0, "segment is missing").into());
        }
        expected += 1;
        let file = disk.open(&file_name(number))?;
        let mut scanner = Scanner::new(file.clone())?;
        let end = replay.segment(number, &mut scanner, Some(number) == newest)?;
        if end.offset == 0 {
            // A crash interrupted the creation of this segment. The previous segment is sealed, so nothing is
            // lost.
            disk.remove(&file_name(number))?;
            disk.sync_dir()?;
            expected -= 1;
            continue;
        }
        let bytes = file.size()?;
        sizes.insert(number, bytes);
        segments.insert(number, Segment { file, bytes, salt: scanner.salt() });
        last = Some((number, end));
    }
    replay.clamp_committed();
    let Replay { groups, logged } = replay;
    Ok(Recovered { groups, segments, writer: WriterStart { logged, sizes, next: expected, last } })
}

fn corrupt(segment: u32, offset: u64, reason: &'static str) -> Corruption {
    Corruption { file: file_name(segment), offset, reason }
}

/// The end of the valid records in a segment.
#[derive(Default)]
pub(super) struct SegmentEnd {
    /// The offset just after the last valid record.
    pub offset: u64,
    /// The offset up to which the records prove the segment durable. Later bytes may only be in the page
    /// cache.
    pub durable: u64,
    pub is_sealed: bool,
}

#[derive(Default)]
struct Replay {
    groups: BTreeMap<GroupId, GroupState>,
    logged: BTreeMap<GroupId, LoggedState>,
}

impl Replay {
    fn segment(&mut self, number: u32, scanner: &mut Scanner, is_last: bool) -> io::Result<SegmentEnd> {
        let mut end = SegmentEnd::default();
        while let Some(header) = scanner.record(end.offset)? {
            let offset = end.offset;
            if (offset == 0) != (header.kind == Kind::Segment) {
                return Err(corrupt(number, offset, "misplaced segment header").into());
            }
            match header.kind {
                Kind::Segment if header.index != u64::from(number) || header.term != FORMAT => {
                    return Err(corrupt(number, offset, "segment header of another file or format").into());
                }
                Kind::Segment => {}
                Kind::Seal => end.is_sealed = true,
                _ => self.record(number, offset, &header)?,
            }
            end.offset += header.padded_bytes() as u64;
            end.durable = end.durable.max(header.durable.into());
            if end.is_sealed {
                return Ok(end);
            }
        }
        if !is_last {
            return Err(corrupt(number, end.offset, "ends without a seal").into());
        }
        if scanner.was_durable_beyond(end.offset)? {
            return Err(corrupt(number, end.offset, "a record that had been synced is damaged").into());
        }
        if end.offset > 0 && scanner.is_cut_at(end.offset)? {
            return Err(corrupt(number, end.offset, "the file was cut").into());
        }
        Ok(end)
    }

    fn record(&mut self, segment: u32, offset: u64, header: &Header) -> io::Result<()> {
        if header.kind == Kind::Removed {
            self.groups.remove(&header.group);
            self.logged.remove(&header.group);
            return Ok(());
        }
        let group = self.groups.entry(header.group).or_default();
        let logged = self.logged.entry(header.group).or_default();
        let id = header.log_id();
        match header.kind {
            Kind::Blank | Kind::Normal | Kind::Membership => {
                let location =
                    Location { segment, offset: offset as u32, bytes: header.record_bytes() as u32 };
                let is_in_order = group.last().is_none_or(|last| last < id)
                    && group.recover(id, location, header.kind == Kind::Normal).is_ok();
                if !is_in_order {
                    return Err(corrupt(segment, offset, "entry out of order").into());
                }
                logged.entry(segment, id.index);
            }
            Kind::Vote | Kind::LeaderVote => {
                group.vote = Some(header.vote());
                logged.vote = group.vote;
            }
            Kind::Committed => {
                group.committed = Some(id);
                logged.committed = group.committed;
            }
            Kind::Truncate | Kind::TruncateAll => {
                let last = (header.kind == Kind::Truncate).then_some(id);
                group.truncate_after(last);
                logged.truncate_after(last);
            }
            Kind::Purge => {
                group.purge(id);
                if !group.follows_purged() {
                    return Err(corrupt(segment, offset, "purge out of order").into());
                }
                logged.purge(id);
            }
            Kind::Segment | Kind::Seal | Kind::Removed => {}
        }
        Ok(())
    }

    /// Limits each group's commit position to its last entry, because a torn tail may have removed committed
    /// entries.
    fn clamp_committed(&mut self) {
        for (id, group) in &mut self.groups {
            let last = group.last();
            group.committed = group.committed.min(last);
            if let Some(logged) = self.logged.get_mut(id) {
                logged.committed = group.committed;
            }
        }
    }
}
