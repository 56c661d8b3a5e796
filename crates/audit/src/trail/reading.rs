//! Reads the files of a trail, and skips those that cannot have what is wanted.

use std::{cmp::Reverse, fs, io, sync::Arc};

use super::{Positions, Segment};
use crate::{AuditMatches, Query, Record, matches, query::keep_newest};

/// The most records that one read returns.
const READ_MAX: usize = 8192;

/// The files of a trail at one moment: class by class, the oldest first.
pub struct Segments(pub(super) Vec<Arc<Segment>>);

/// Parses lines, and skips those that are damaged.
pub(super) fn records_in(lines: &[u8]) -> impl Iterator<Item = Record> {
    lines.split(|byte| *byte == b'\n').filter_map(|line| Record::parse(str::from_utf8(line).ok()?))
}

impl Segment {
    /// Returns the stored records; none if the file has been deleted since.
    fn records(&self) -> io::Result<Vec<Record>> {
        match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            content => content.map(|it| records_in(&it[..it.len().min(self.bytes as usize)]).collect()),
        }
    }
}

impl Segments {
    /// Returns the first records that follow these positions.
    pub fn read(&self, after: &Positions) -> io::Result<Vec<Record>> {
        let is_new = |sequence: &String, number: u64| after.get(sequence).is_none_or(|last| number > *last);
        let mut found = Vec::new();
        for segment in &self.0 {
            if found.len() < READ_MAX
                && segment.positions.iter().any(|(sequence, last)| is_new(sequence, *last))
            {
                found.extend(segment.records()?.into_iter().filter(|it| is_new(&it.sequence, it.number)));
            }
        }
        found.truncate(READ_MAX);
        Ok(found)
    }

    pub fn search(&self, query: &Query) -> io::Result<AuditMatches> {
        let since_ms = query.since_ms.unwrap_or(0);
        let may_match = |segment: &&Arc<Segment>| {
            segment.times_ms.1 >= since_ms
                && (query.classes.is_empty()
                    || query.classes.iter().any(|class| class == segment.class.name()))
        };
        let mut segments = Vec::from_iter(self.0.iter().filter(may_match));
        segments.sort_by_key(|segment| Reverse(segment.times_ms.1));
        let mut found = Vec::<Record>::new();
        let mut dropped = Vec::<&Record>::new();
        for segment in segments {
            let is_first = |new: &&Record| dropped.iter().all(|known| known.class != new.class);
            dropped.extend(segment.dropped.as_ref().filter(|it| it.time_ms >= since_ms).filter(is_first));
            let is_too_old = found.len() >= query.limit as usize
                && found.first().is_none_or(|oldest| oldest.time_ms > segment.times_ms.1);
            if !is_too_old && query.until_ms.is_none_or(|until_ms| segment.times_ms.0 <= until_ms) {
                found.extend(segment.records()?.into_iter().filter(|record| matches(query, record)));
                keep_newest(&mut found, query);
            }
        }
        let lines = found.iter().map(Record::line).collect();
        Ok(AuditMatches { lines, dropped: dropped.into_iter().map(Record::line).collect() })
    }
}
