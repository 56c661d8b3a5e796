//! The single writer of a log store: writes the operations that all groups have queued, syncs them, and runs
//! their callbacks.
//!
//! A write round has three steps, so that a simulation can put a delay or a crash between them:
//! [`LogWriter::write`], [`LogWriter::sync`] and [`LogWriter::complete`].

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering},
};

use topology::GroupId;

use super::{
    disk::{Disk, DiskFile},
    index::Location,
    queue::{Done, GroupShared, Op},
    record::{self, Header, Kind, PAYLOAD_BYTES_MAX},
    recovery::{FORMAT, LoggedState, SegmentEnd, WriterStart},
    segments::{Segment, file_name},
    store::{Durability, Shared},
};
use crate::types::{Entry, IOFlushed, LogId};

/// The size in bytes at which the write buffer is written out. A longer payload is written without a copy.
const BUFFER_BYTES: usize = 8 << 20;
/// The chunk size in bytes for rewriting the possibly unsynced end of the log when it is opened.
const REWRITE_CHUNK_BYTES: u64 = 1 << 20;

/// The segment that is being written. `end` includes the bytes that are still in the write buffer.
struct OpenSegment {
    number: u32,
    file: Arc<dyn DiskFile>,
    bytes: u64,
    salt: u64,
    end: u64,
    durable: u64,
}

enum Callback {
    Flushed(IOFlushed),
    Done(Done),
}

impl Callback {
    fn call(self, result: io::Result<()>) {
        match self {
            Callback::Flushed(flushed) => flushed.io_completed(result),
            // A send error only means that the caller no longer waits for the result.
            Callback::Done(done) => drop(done.send(result)),
        }
    }
}

/// The writer that encodes queued log operations into segment files, syncs them, and acknowledges them.
pub struct LogWriter {
    shared: Arc<Shared>,
    disk: Arc<dyn Disk>,
    current: Option<OpenSegment>,
    next: u32,
    sizes: BTreeMap<u32, u64>,
    logged: BTreeMap<GroupId, LoggedState>,
    ops: Vec<Op>,
    committed: Vec<Arc<GroupShared>>,
    buffer: Vec<u8>,
    scratch: Vec<u8>,
    callbacks: Vec<Callback>,
    /// The memory size in bytes of the entries whose callbacks are pending.
    callback_bytes: u64,
    /// The locations of the entries of this write round. They are added to the groups' indexes once they are
    /// written.
    placed: Vec<PlacedEntries>,
    /// The error of the current write round, if it has failed.
    failure: Option<Failure>,
    /// True if a purge, a group removal or a new segment may have made old segments unnecessary.
    may_free: bool,
    /// Pauses when the disk has no room for the next segment, and returns true if the writer should try again.
    pub(super) wait_for_room: Box<dyn Fn() -> bool + Send>,
}

/// A group and the locations at which its entries were written.
type PlacedEntries = (Arc<GroupShared>, Vec<(LogId, Location)>);

/// A cloneable I/O error, so that one failure can be reported to many callbacks.
#[derive(Clone)]
struct Failure(io::ErrorKind, String);

impl Failure {
    fn to_error(&self) -> io::Error {
        io::Error::new(self.0, self.1.clone())
    }
}

impl LogWriter {
    pub(super) fn start(shared: Arc<Shared>, disk: Arc<dyn Disk>, start: WriterStart) -> io::Result<Self> {
        let mut writer = Self {
            shared,
            disk,
            current: None,
            next: start.next,
            sizes: start.sizes,
            logged: start.logged,
            ops: Vec::new(),
            committed: Vec::new(),
            buffer: Vec::new(),
            scratch: Vec::new(),
            callbacks: Vec::new(),
            callback_bytes: 0,
            placed: Vec::new(),
            failure: None,
            may_free: true,
            wait_for_room: Box::new(|| false),
        };
        match start.last {
            None => writer.rotate()?,
            Some((number, end)) => writer.resume(number, &end)?,
        }
        writer.write_buffer()?;
        writer.sync_current()?;
        writer.free_segments()?;
        writer.shared.make_room(0);
        Ok(writer)
    }

    /// Resumes writing after the last valid record of the newest segment.
    ///
    /// The rest of the segment is zeroed first, so that remains of a torn write cannot reappear between new
    /// records. Records that are not proven durable are written again, because after a failed sync the kernel
    /// treats their pages as clean.
    fn resume(&mut self, number: u32, end: &SegmentEnd) -> io::Result<()> {
        let Segment { file, salt, .. } = self.shared.segments.get(number)?;
        let mut bytes = match end.is_sealed {
            true => end.offset,
            false => self.shared.options.segment_bytes.max(end.offset + record::padded(0) as u64),
        };
        let size = file.size()?;
        if let Err(error) = file.reset_tail(end.offset, bytes) {
            if !is_full(&error) {
                return Err(error);
            }
            bytes = size.max(end.offset + record::padded(0) as u64);
            file.reset_tail(end.offset, bytes)?;
        }
        rewrite(&*file, end.durable, end.offset)?;
        file.sync()?;
        self.sizes.insert(number, bytes);
        self.shared.segments.insert(number, Segment { file: file.clone(), bytes, salt });
        if end.is_sealed {
            return self.rotate();
        }
        self.current = Some(OpenSegment { number, file, bytes, salt, end: end.offset, durable: end.offset });
        self.checkpoint()
    }

    /// Returns true if the queued operations may need a new segment.
    pub(super) fn may_rotate(&self) -> bool {
        // This is generous, because only entries are counted, without their padding, and more may be queued meanwhile.
        let others = (self.logged.len() + 1) * 4 * record::padded(0);
        let queued = 2 * self.shared.unsynced_bytes.load(Ordering::Relaxed) + others as u64;
        self.current.as_ref().is_none_or(|open| open.end + queued > open.bytes - open.bytes / 16)
    }

    /// Writes all queued operations to the log, without syncing them. Returns false if none was queued.
    pub fn write(&mut self) -> bool {
        let mut ops = std::mem::take(&mut self.ops);
        let mut committed = std::mem::take(&mut self.committed);
        let any = self.shared.queue.drain(&mut ops, &mut committed);
        if any {
            self.callback_bytes += ops.iter().map(Op::bytes).sum::<u64>();
            let failed_before = self.shared.is_failed();
            let result = match failed_before {
                true => Err(io::Error::other("the log store failed earlier")),
                false => self.encode_all(&mut ops, &committed).and_then(|()| self.write_buffer()),
            };
            match result {
                Ok(()) => self.publish_locations(),
                Err(error) => self.fail(error, ops.drain(..)),
            }
        }
        ops.clear();
        committed.clear();
        (self.ops, self.committed) = (ops, committed);
        any
    }

    /// Returns true if no operation is queued. The next one then wakes the writer.
    pub fn rest(&self) -> bool {
        self.shared.queue.rest()
    }

    /// Syncs the written records to disk, unless durability is `os` or the store has failed.
    pub fn sync(&mut self) {
        let failed = self.failure.is_some() || self.shared.is_failed();
        if failed || self.shared.options.durability == Durability::Os {
            return;
        }
        if let Err(error) = self.sync_current() {
            self.fail(error, std::iter::empty());
        }
    }

    /// Runs the callbacks of all written operations in order, and then frees segments that are no longer
    /// needed.
    pub fn complete(&mut self) {
        let failure = self.failure.take();
        self.shared.unsynced_bytes.fetch_sub(std::mem::take(&mut self.callback_bytes), Ordering::Relaxed);
        for callback in self.callbacks.drain(..) {
            callback.call(failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_error())));
        }
        if self.may_free
            && failure.is_none()
            && let Err(error) = self.free_segments()
        {
            tracing::warn!(%error, "cannot delete old log segments");
        }
    }

    /// Marks the store as failed. The operations in `rest`, which were not encoded, get the same error as the
    /// others.
    fn fail(&mut self, error: io::Error, rest: impl Iterator<Item = Op>) {
        if !self.shared.failed.swap(true, Ordering::AcqRel) {
            tracing::error!(%error, "the log store failed");
        }
        self.failure = Some(Failure(error.kind(), error.to_string()));
        self.buffer.clear();
        self.placed.clear();
        for op in rest {
            self.callbacks.extend(match op {
                Op::Append { done, .. } => Some(Callback::Flushed(done)),
                Op::Vote { done, .. }
                | Op::Truncate { done, .. }
                | Op::Remove { done, .. }
                | Op::Rotate { done } => Some(Callback::Done(done)),
                Op::Purge { .. } => None,
            });
        }
    }

    /// Encodes all operations into the write buffer. After an error, the operations not yet encoded remain in
    /// `ops`.
    fn encode_all(&mut self, ops: &mut Vec<Op>, committed: &[Arc<GroupShared>]) -> io::Result<()> {
        ops.reverse();
        while let Some(op) = ops.pop() {
            if let Err(error) = self.encode(op) {
                ops.reverse();
                return Err(error);
            }
        }
        for group in committed {
            self.encode_committed(group)?;
        }
        Ok(())
    }

    /// Encodes one operation. Registers its callback first, so that the callback receives any error.
    fn encode(&mut self, op: Op) -> io::Result<()> {
        match op {
            Op::Append { group, entries, done } => {
                self.callbacks.push(Callback::Flushed(done));
                self.encode_entries(group, entries)
            }
            Op::Vote { group, vote, done } => {
                self.callbacks.push(Callback::Done(done));
                self.put(Header::of_vote(group, &vote), &[])?;
                self.logged.entry(group).or_default().vote = Some(vote);
                Ok(())
            }
            Op::Truncate { group, last, done } => {
                self.callbacks.push(Callback::Done(done));
                let header = match &last {
                    Some(last) => Header::with_log_id(Kind::Truncate, group, last),
                    None => Header::new(Kind::TruncateAll, group),
                };
                self.put(header, &[])?;
                self.logged.entry(group).or_default().truncate_after(last);
                Ok(())
            }
            Op::Purge { group, upto } => {
                self.may_free = true;
                self.put(Header::with_log_id(Kind::Purge, group, &upto), &[])?;
                self.logged.entry(group).or_default().purge(upto);
                Ok(())
            }
            Op::Remove { group, done } => {
                self.may_free = true;
                self.callbacks.push(Callback::Done(done));
                self.put(Header::new(Kind::Removed, group), &[])?;
                self.logged.remove(&group);
                Ok(())
            }
            Op::Rotate { done } => {
                self.callbacks.push(Callback::Done(done));
                self.seal()?;
                self.rotate()?;
                self.shared.expired_through.store(self.next - 2, Ordering::Relaxed);
                Ok(())
            }
        }
    }

    fn encode_entries(&mut self, group: Arc<GroupShared>, entries: Vec<Entry>) -> io::Result<()> {
        let mut placed = Vec::with_capacity(entries.len());
        let mut scratch = std::mem::take(&mut self.scratch);
        for Entry { log_id, payload } in &entries {
            let (kind, bytes) = record::payload_of(payload, &mut scratch)?;
            let location = self.put(Header::with_log_id(kind, group.id, log_id), bytes)?;
            self.logged.entry(group.id).or_default().entry(location.segment, log_id.index);
            placed.push((*log_id, location));
        }
        self.scratch = scratch;
        self.placed.push((group, placed));
        Ok(())
    }

    fn encode_committed(&mut self, group: &GroupShared) -> io::Result<()> {
        let committed = {
            let mut state = group.state.lock();
            state.committed_dirty = false;
            state.committed
        };
        let Some(committed) = committed else { return Ok(()) };
        // Skip a group that has been removed meanwhile, because a new record would recreate it at recovery.
        let Some(logged) = self.logged.get_mut(&group.id) else { return Ok(()) };
        logged.committed = Some(committed);
        self.put(Header::with_log_id(Kind::Committed, group.id, &committed), &[]).map(drop)
    }

    /// Appends a record to the write buffer, starting a new segment if the current one is full.
    fn put(&mut self, header: Header, payload: &[u8]) -> io::Result<Location> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "an entry is too large for the log"));
        }
        let needed = record::padded(payload.len()) + record::padded(0);
        if self.current.as_ref().is_none_or(|current| current.end + needed as u64 > current.bytes) {
            self.seal()?;
            self.rotate_for(needed)?;
        }
        if self.buffer.len() + payload.len() > BUFFER_BYTES {
            self.write_buffer()?;
        }
        self.put_here(header, payload)
    }

    fn put_here(&mut self, mut header: Header, payload: &[u8]) -> io::Result<Location> {
        let current = self.current.as_mut().ok_or_else(|| io::Error::other("no open log segment"))?;
        header.durable = match self.shared.options.durability {
            Durability::Fsync => current.durable as u32,
            Durability::Os => 0,
        };
        let location = Location {
            segment: current.number,
            offset: current.end as u32,
            bytes: (record::HEADER_BYTES + payload.len()) as u32,
        };
        if payload.len() > BUFFER_BYTES {
            assert!(self.buffer.is_empty(), "the buffer is written before a long record");
            // The record's end passes through the buffer, whose write marks the record as written.
            let (direct, end) = payload.split_at((payload.len() - 1) / record::ALIGN * record::ALIGN);
            current.file.write_at(current.end, &record::head(current.salt, &header, payload))?;
            current.file.write_at(current.end + record::HEADER_BYTES as u64, direct)?;
            self.buffer.extend_from_slice(end);
            self.buffer.resize(record::ALIGN, 0);
        } else {
            record::encode(&mut self.buffer, current.salt, &header, payload);
        }
        current.end += record::padded(payload.len()) as u64;
        Ok(location)
    }

    /// Closes the current segment with a seal record and syncs it. The next segment may only be created after
    /// that.
    fn seal(&mut self) -> io::Result<()> {
        if self.current.is_none() {
            return Ok(());
        }
        self.put_here(Header::new(Kind::Seal, GroupId(0)), &[])?;
        self.write_buffer()?;
        self.sync_current()?;
        self.current = None;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.rotate_for(0)
    }

    /// Creates a new segment with room for the state of all groups and `needed` more bytes.
    fn rotate_for(&mut self, needed: usize) -> io::Result<()> {
        let checkpoint = (self.logged.len() * 3 + 2) * record::padded(0);
        let bytes = self.shared.segment_bytes.load(Ordering::Relaxed).max((checkpoint + needed) as u64);
        if bytes > u64::from(u32::MAX) {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "log segment would be too large"));
        }
        let number = self.next;
        let file = self.create(&file_name(number), (checkpoint + needed) as u64, bytes)?;
        let bytes = file.size()?;
        self.disk.sync_dir()?;
        self.next += 1;
        self.sizes.insert(number, bytes);
        let salt = self.disk.salt();
        self.shared.segments.insert(number, Segment { file: file.clone(), bytes, salt });
        self.current = Some(OpenSegment { number, file, bytes, salt, end: 0, durable: 0 });
        let mut header = Header::new(Kind::Segment, GroupId(0));
        (header.term, header.node, header.index) = (FORMAT, salt, number.into());
        self.put_here(header, &[])?;
        // Sync the first record before writing others, because they cannot be verified without its salt.
        self.write_buffer()?;
        self.sync_current()?;
        self.may_free = true;
        self.shared.make_room(0);
        self.checkpoint()
    }

    /// Creates a segment's file. For an entry without a reservation, this may have to wait for room.
    fn create(&self, name: &str, needed: u64, bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        let mut created = self.shared.spare.take(name, needed, bytes);
        if created.as_ref().is_err_and(is_full) {
            tracing::error!(bytes, "the disk has no room for the next segment of the log: free some space");
        }
        while created.as_ref().is_err_and(is_full) && (self.wait_for_room)() {
            created = self.shared.spare.take(name, needed, bytes);
        }
        created
    }

    /// Writes the vote, purge and commit state of all groups, so that recovery does not need older segments
    /// for it.
    fn checkpoint(&mut self) -> io::Result<()> {
        let mut headers = Vec::with_capacity(self.logged.len() * 3);
        for (group, logged) in &self.logged {
            headers.extend(logged.vote.map(|vote| Header::of_vote(*group, &vote)));
            headers.extend(logged.purged.map(|id| Header::with_log_id(Kind::Purge, *group, &id)));
            headers.extend(logged.committed.map(|id| Header::with_log_id(Kind::Committed, *group, &id)));
        }
        for header in headers {
            self.put_checkpoint(header)?;
        }
        Ok(())
    }

    /// Appends one checkpoint record. If a resumed segment is too full, starts a new segment with a complete
    /// checkpoint.
    fn put_checkpoint(&mut self, header: Header) -> io::Result<()> {
        let room = 2 * record::padded(0) as u64;
        if self.current.as_ref().is_some_and(|current| current.end + room > current.bytes) {
            self.seal()?;
            return self.rotate();
        }
        self.put_here(header, &[]).map(drop)
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let current = self.current.as_ref().ok_or_else(|| io::Error::other("no open log segment"))?;
        current.file.write_at(current.end - self.buffer.len() as u64, &self.buffer)?;
        *self.shared.written.lock() = (current.number, current.end);
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES);
        Ok(())
    }

    fn sync_current(&mut self) -> io::Result<()> {
        let Some(current) = &mut self.current else { return Ok(()) };
        if current.durable < current.end {
            current.file.sync()?;
            current.durable = current.end;
        }
        Ok(())
    }

    fn publish_locations(&mut self) {
        if self.placed.is_empty() {
            return;
        }
        let groups = self.shared.groups.lock().len();
        let cache_bytes = self.shared.cache_bytes_per_group(groups);
        for (group, placed) in self.placed.drain(..) {
            let mut state = group.state.lock();
            for (id, location) in placed {
                state.written(id, location);
            }
            state.trim_cache(cache_bytes);
        }
    }

    /// Deletes the oldest segments that no group needs. The purge records that allow this must already be
    /// written.
    fn free_segments(&mut self) -> io::Result<()> {
        self.may_free = false;
        let Some(current) = self.current.as_ref().map(|current| current.number) else { return Ok(()) };
        let needed = self.logged.values().filter_map(LoggedState::oldest_segment);
        let keep_from = needed.min().map_or(current, |oldest| oldest.min(current));
        if self.sizes.range(..keep_from).next().is_none() {
            return Ok(());
        }
        // Sync even with durability `os`, or a power loss could lose old votes together with the deleted
        // segments.
        if let Err(error) = self.sync_current() {
            self.fail(error, std::iter::empty());
            return Ok(());
        }
        while let Some(oldest) = self.sizes.first_entry()
            && *oldest.key() < keep_from
        {
            self.disk.remove(&file_name(*oldest.key()))?;
            self.shared.segments.remove(*oldest.key());
            oldest.remove();
        }
        self.disk.sync_dir()
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Reads the bytes of `file` between two offsets and writes them back to the same place.
fn rewrite(file: &dyn DiskFile, mut from: u64, to: u64) -> io::Result<()> {
    while from < to {
        let mut piece = vec![0; (to - from).min(REWRITE_CHUNK_BYTES) as usize];
        file.read_at(from, &mut piece)?;
        file.write_at(from, &piece)?;
        from += piece.len() as u64;
    }
    Ok(())
}
