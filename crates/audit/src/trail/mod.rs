//! The files in which a meta node keeps the records. All functions wait for the disk.
//!
//! ```text
//! admin.000007.jsonl      the seventh segment of a class, with one record on each line
//! ```
//!
//! Invariants:
//! - The records of one sequence are stored in the order of their numbers, each once.
//! - A record is synced before it counts as stored, and a torn last line is cut off at the next start.

mod reading;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use self::reading::Segments;
use crate::{Class, Record, record::time_text};

/// The most segments of a class.
const SEGMENTS_MAX: usize = 8;

/// The highest number of each sequence.
pub type Positions = BTreeMap<String, u64>;

/// The treatment of a record that does not follow the last one of its sequence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Gaps {
    /// The sender has deleted the records between.
    Accepted,
    Refused,
}

/// One file, with what a reader needs in order to skip it.
#[derive(Clone)]
struct Segment {
    path: PathBuf,
    class: Class,
    number: u64,
    bytes: u64,
    records: u64,
    /// The earliest and the latest time of a record, in Unix milliseconds.
    times_ms: (u64, u64),
    positions: Positions,
    /// The last record that tells of dropped ones.
    dropped: Option<Record>,
}

impl Segment {
    fn new(dir: &Path, class: Class, number: u64) -> Self {
        let path = dir.join(format!("{}.{number:06}.jsonl", class.name()));
        let times_ms = (u64::MAX, 0);
        let positions = Positions::new();
        Self { path, class, number, bytes: 0, records: 0, times_ms, positions, dropped: None }
    }

    fn note(&mut self, record: &Record) {
        self.records += 1;
        self.times_ms = (self.times_ms.0.min(record.time_ms), self.times_ms.1.max(record.time_ms));
        self.positions.insert(record.sequence.clone(), record.number);
        if record.is_of_dropped() {
            self.dropped = Some(record.clone());
        }
    }

    /// Reads the file. Its bytes end with the last whole line.
    fn load(mut self) -> io::Result<Self> {
        let content = fs::read(&self.path)?;
        let whole = content.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        self.bytes = whole as u64;
        reading::records_in(&content[..whole]).for_each(|record| self.note(&record));
        Ok(self)
    }

    /// Appends lines and syncs them. The rest of an earlier attempt that has failed is cut off.
    fn write(&mut self, lines: &str) -> io::Result<()> {
        let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(&self.path)?;
        if file.metadata()?.len() > self.bytes {
            file.set_len(self.bytes)?;
        }
        file.write_all(lines.as_bytes())?;
        file.sync_data()?;
        if let Some(dir) = self.path.parent().filter(|_| self.bytes == 0) {
            File::open(dir)?.sync_all()?;
        }
        self.bytes += lines.len() as u64;
        Ok(())
    }
}

/// The trail of one meta node.
pub struct Trail {
    dir: PathBuf,
    segment_bytes: u64,
    /// The random id of this run, from which its sequences have their names.
    run: u64,
    /// The segments of each class, the oldest first.
    segments: [VecDeque<Arc<Segment>>; Class::ALL.len()],
    positions: Positions,
}

impl Trail {
    /// Reads the files in `dir`, which is only created for the first record. Each class may take `class_bytes`.
    pub fn open(dir: PathBuf, class_bytes: u64, run: u64) -> io::Result<Self> {
        let mut found = Vec::new();
        match fs::read_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            entries => {
                for entry in entries? {
                    found.extend(entry?.file_name().to_str().and_then(class_and_number));
                }
            }
        }
        found.sort_unstable();
        let segment_bytes = class_bytes / SEGMENTS_MAX as u64;
        let mut trail =
            Self { dir, segment_bytes, run, segments: Default::default(), positions: Positions::new() };
        for (class, number) in found {
            let segment = Segment::new(&trail.dir, class, number).load()?;
            trail.positions.extend(segment.positions.clone());
            trail.segments[class as usize].push_back(Arc::new(segment));
        }
        Ok(trail)
    }

    pub fn positions(&self) -> &Positions {
        &self.positions
    }

    /// Returns the present files, which can be read while further records are stored.
    pub fn segments(&self) -> Segments {
        Segments(self.segments.iter().flatten().cloned().collect())
    }

    /// Numbers new records and stores them. Returns all that this has added to this node's sequences.
    pub fn append(&mut self, mut records: Vec<Record>, now_ms: u64) -> io::Result<Vec<Record>> {
        records.sort_by_key(|record| record.class);
        let mut stored = Vec::new();
        for of_class in records.chunk_by(|one, next| one.class == next.class) {
            stored.extend(self.append_to(of_class[0].class, of_class.to_vec())?);
            stored.extend(self.trim(of_class[0].class, now_ms)?);
        }
        Ok(stored)
    }

    fn append_to(&mut self, class: Class, records: Vec<Record>) -> io::Result<Vec<Record>> {
        let sequence = format!("{:016x}{}", self.run, class as usize);
        let numbers = self.positions.get(&sequence).map_or(1, |last| last + 1)..;
        let numbered = records.into_iter().zip(numbers).map(|(record, number)| {
            let id = if record.id.is_empty() { format!("{sequence}-{number}") } else { record.id };
            Record { id, sequence: sequence.clone(), number, ..record }.bounded()
        });
        let records = Vec::from_iter(numbered);
        self.write(class, &records)?;
        Ok(records)
    }

    /// Stores those of another node's records that this one lacks. Returns false if it has refused one for a gap.
    pub fn copy(&mut self, records: Vec<Record>, gaps: Gaps, now_ms: u64) -> io::Result<bool> {
        let mut positions = self.positions.clone();
        let mut is_whole = true;
        let mut new = Vec::new();
        for record in records.into_iter().map(Record::bounded) {
            let last = positions.entry(record.sequence.clone()).or_default();
            if record.number > *last + 1 && gaps == Gaps::Refused {
                is_whole = false;
            } else if record.number > *last {
                *last = record.number;
                // The sender may still have records that this node has deleted before its last start.
                let oldest = self.segments[record.class as usize].front().filter(|it| it.number > 1);
                let is_deleted = oldest.is_some_and(|oldest| record.time_ms < oldest.times_ms.0);
                new.extend((gaps == Gaps::Refused || !is_deleted).then_some(record));
            }
        }
        new.sort_by_key(|record| record.class);
        for of_class in new.chunk_by(|one, next| one.class == next.class) {
            self.write(of_class[0].class, of_class)?;
            self.trim(of_class[0].class, now_ms)?;
        }
        for (sequence, number) in positions.into_iter().filter(|(_, number)| *number > 0) {
            let known = self.positions.entry(sequence).or_default();
            *known = number.max(*known);
        }
        Ok(is_whole)
    }

    fn write(&mut self, class: Class, mut records: &[Record]) -> io::Result<()> {
        let segments = &mut self.segments[class as usize];
        if segments.is_empty() {
            daemon::files::create_private_dir(&self.dir)?;
        }
        while !records.is_empty() {
            if segments.back().is_none_or(|last| last.bytes >= self.segment_bytes) {
                let number = segments.back().map_or(1, |last| last.number + 1);
                segments.push_back(Arc::new(Segment::new(&self.dir, class, number)));
            }
            let segment = Arc::make_mut(segments.back_mut().expect("there is a segment"));
            let mut lines = String::new();
            let mut count = 0;
            while count == 0
                || count < records.len() && segment.bytes + (lines.len() as u64) < self.segment_bytes
            {
                lines += &(records[count].line() + "\n");
                count += 1;
            }
            segment.write(&lines)?;
            for record in records.split_off(..count).unwrap_or_default() {
                segment.note(record);
                self.positions.insert(record.sequence.clone(), record.number);
            }
        }
        Ok(())
    }

    /// Deletes the oldest segments of a class that has too many, after it has stored a record of that. Returns that record.
    fn trim(&mut self, class: Class, now_ms: u64) -> io::Result<Vec<Record>> {
        let segments = &self.segments[class as usize];
        let oldest =
            Vec::from_iter(segments.iter().take(segments.len().saturating_sub(SEGMENTS_MAX)).cloned());
        let Some(last_ms) = oldest.iter().map(|segment| segment.times_ms.1).max() else {
            return Ok(Vec::new());
        };
        let details = format!("records up to {} were deleted to stay within audit_bytes", time_text(last_ms));
        let count = oldest.iter().map(|segment| segment.records).sum();
        let stored = self.append_to(class, vec![Record::dropped(now_ms, class, count, details)])?;
        for segment in oldest {
            fs::remove_file(&segment.path).or_else(|error| match error.kind() {
                io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            })?;
            self.segments[class as usize].pop_front();
        }
        Ok(stored)
    }
}

/// Parses the name of a segment's file.
fn class_and_number(name: &str) -> Option<(Class, u64)> {
    let (class, number) = name.strip_suffix(".jsonl")?.split_once('.')?;
    Some((Class::ALL.into_iter().find(|known| known.name() == class)?, number.parse().ok()?))
}
