//! The long replies of jobs. Each lies in a *spool*, which is a file without a name, until its proxy has fetched it.
//!
//! A job thus ends and frees its snapshot however slowly its client reads, and a reply is only begun if it is complete. The spools of
//! a process take at most half of the free disk space. The long reply of a write is in the group's [records](super::records)
//! instead, because the next leader must have it too.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs::File,
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use resp::{Aggregate, Protocol, Reply, encode::put_aggregate_head};
use tokio::time::Instant;

/// The bytes that are collected before they are written to a spool.
const BUFFER_BYTES: usize = 256 << 10;
/// The time after which a spool is deleted if its proxy has not asked for it, nor said that it is still needed.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// The time without reading after which a spool is deleted if the disk is short of room.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The bytes in the files of all spools.
static FILE_BYTES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The spool of the job on this thread.
    static CURRENT: RefCell<Option<Spool>> = const { RefCell::new(None) };
}

/// A sequence of bytes that is in memory while it is short.
pub struct Spool {
    dir: PathBuf,
    /// Returns true if the disk has room for spools with this many bytes.
    has_room: Box<dyn Fn(u64) -> bool + Send + Sync>,
    memory_bytes_max: usize,
    memory: Vec<u8>,
    file: Option<File>,
    file_bytes: u64,
    has_failed: bool,
}

impl Spool {
    pub fn new(
        dir: PathBuf,
        memory_bytes_max: usize,
        has_room: impl Fn(u64) -> bool + Send + Sync + 'static,
    ) -> Self {
        let (memory, file, file_bytes, has_failed) = Default::default();
        Self { dir, has_room: Box::new(has_room), memory_bytes_max, memory, file, file_bytes, has_failed }
    }

    /// Lets [`Self::append_to_current`] use this spool while `work` runs.
    pub fn lend<T>(self, work: impl FnOnce() -> T) -> (Self, T) {
        CURRENT.set(Some(self));
        let result = work();
        (CURRENT.take().expect("the spool is still lent"), result)
    }

    /// Appends bytes to the spool of this thread's job, and returns their offset.
    pub fn append_to_current(bytes: &[u8]) -> Option<u64> {
        CURRENT.with_borrow_mut(|spool| spool.as_mut()?.append(bytes).ok().map(|range| range.start))
    }

    fn len(&self) -> u64 {
        self.file_bytes + self.memory.len() as u64
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<Range<u64>> {
        let start = self.len();
        if self.file.is_none() && self.memory.len() + bytes.len() <= self.memory_bytes_max {
            self.memory.extend_from_slice(bytes);
        } else {
            self.write(bytes).inspect_err(|_| self.has_failed = true)?;
        }
        Ok(start..self.len())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let added = (self.memory.len() + bytes.len()) as u64;
        if self.has_failed || !(self.has_room)(FILE_BYTES.load(Relaxed) + added) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(&self.dir)?),
        };
        file.write_all(&self.memory)?;
        file.write_all(bytes)?;
        self.memory = Vec::new();
        self.file_bytes += added;
        FILE_BYTES.fetch_add(added, Relaxed);
        Ok(())
    }

    /// Appends a range of the spool's bytes to `out`.
    fn read(&self, range: Range<u64>, out: &mut Vec<u8>) -> io::Result<()> {
        match self.file.as_ref().filter(|_| self.file_bytes > 0) {
            None => out.extend_from_slice(&self.memory[range.start as usize..range.end as usize]),
            Some(file) => {
                let start = out.len();
                out.resize(start + (range.end - range.start) as usize, 0);
                file.read_exact_at(&mut out[start..], range.start)?;
            }
        }
        Ok(())
    }

    /// Encodes a reply, of which this spool may have parts. One of more than `whole_bytes_max` stays in the spool if that has
    /// room. Any other is returned whole, unless it exceeds `bytes_max`.
    pub fn encode(
        mut self,
        reply: &Reply,
        protocol: Protocol,
        whole_bytes_max: usize,
        bytes_max: u64,
    ) -> io::Result<Encoded> {
        let bytes = self.len() + reply.weight() as u64;
        if bytes > whole_bytes_max as u64 {
            self.memory_bytes_max = 0;
            if let Ok(ranges) = self.add(reply, protocol) {
                return Ok(Encoded::Long(LongReply { spool: self, ranges }));
            }
        }
        if bytes > bytes_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut whole = Vec::new();
        put(reply, protocol, &mut whole, &mut |out, body| body.map_or(Ok(()), |body| self.read(body, out)))?;
        Ok(Encoded::Whole(whole))
    }

    /// Adds what the spool lacks of a reply, and returns the ranges of the reply in their order.
    fn add(&mut self, reply: &Reply, protocol: Protocol) -> io::Result<Vec<Range<u64>>> {
        let mut ranges = Vec::new();
        let mut buffer = Vec::new();
        put(reply, protocol, &mut buffer, &mut |buffer, body| {
            if body.is_some() || buffer.len() >= BUFFER_BYTES {
                ranges.push(self.append(buffer)?);
                ranges.extend(body);
                buffer.clear();
            }
            Ok(())
        })?;
        ranges.push(self.append(&buffer)?);
        Ok(ranges)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        FILE_BYTES.fetch_sub(self.file_bytes, Relaxed);
    }
}

/// The receiver of an encoding in progress, and of the range of the spool that follows it, if one does.
type Drain<'a> = dyn FnMut(&mut Vec<u8>, Option<Range<u64>>) -> io::Result<()> + 'a;

/// Encodes a reply into `out`, which `drain` may empty between two elements.
fn put(reply: &Reply, protocol: Protocol, out: &mut Vec<u8>, drain: &mut Drain<'_>) -> io::Result<()> {
    match reply {
        Reply::Array(items) => {
            put_aggregate_head(out, Aggregate::Array, items.len(), protocol);
            items.iter().try_for_each(|item| put(item, protocol, out, drain))?;
        }
        Reply::Map(pairs) => {
            put_aggregate_head(out, Aggregate::Map, 2 * pairs.len(), protocol);
            pairs
                .iter()
                .flat_map(|(key, value)| [key, value])
                .try_for_each(|item| put(item, protocol, out, drain))?;
        }
        Reply::Spooled(spooled) => {
            out.extend_from_slice(&spooled.head);
            drain(out, Some(spooled.body.clone()).filter(|body| !body.is_empty()))?;
            out.extend_from_slice(&spooled.tail);
        }
        reply => resp::encode(reply, protocol, out),
    }
    drain(out, None)
}

/// The encoded reply of a job.
pub enum Encoded {
    Whole(Vec<u8>),
    Long(LongReply),
}

/// A reply that consists of ranges of a spool.
pub struct LongReply {
    spool: Spool,
    ranges: Vec<Range<u64>>,
}

impl LongReply {
    pub fn len(&self) -> u64 {
        self.ranges.iter().map(|range| range.end - range.start).sum()
    }

    /// Returns up to `bytes_max` from `offset` on. Blocks the thread.
    pub fn read(&self, mut offset: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut piece = Vec::with_capacity(bytes_max);
        for range in &self.ranges {
            let start = range.start.saturating_add(offset).min(range.end);
            offset -= start - range.start;
            let end = range.end.min(start + (bytes_max - piece.len()) as u64);
            if start < end {
                self.spool.read(start..end, &mut piece)?;
            }
        }
        Ok(piece)
    }
}

struct Offered {
    /// The reply; `None` if it is in the group's records.
    spooled: Option<Arc<LongReply>>,
    read_at: Instant,
    /// The last time at which the proxy has shown that it needs the reply; `None` once it does not.
    needed_at: Option<Instant>,
}

/// The long replies of one replica that their proxies have yet to fetch, by the ids of their jobs.
#[derive(Default)]
pub struct Replies(Mutex<BTreeMap<u64, Offered>>);

impl Replies {
    /// Adds a reply, which is in the group's records unless it is `spooled`.
    pub fn offer(&self, job: u64, spooled: Option<LongReply>) {
        let now = Instant::now();
        self.0
            .lock()
            .insert(job, Offered { spooled: spooled.map(Arc::new), read_at: now, needed_at: Some(now) });
    }

    /// Notes that a proxy needs a reply, and whether it `reads` it now. Returns the reply if it is spooled.
    pub fn keep(&self, job: u64, reads: bool) -> Option<Arc<LongReply>> {
        let mut all = self.0.lock();
        let offered = all.get_mut(&job)?;
        let now = *offered.needed_at.insert(Instant::now());
        if reads {
            offered.read_at = now;
        }
        offered.spooled.clone()
    }

    /// Notes that a reply is no longer needed. Returns it if it is spooled, because closing a long file takes time.
    pub fn release(&self, job: u64) -> Option<Arc<LongReply>> {
        let mut all = self.0.lock();
        let offered = all.get_mut(&job)?;
        offered.needed_at = None;
        offered.spooled.is_some().then(|| all.remove(&job)?.spooled)?
    }

    /// Removes and returns the spools that nobody needs and, if the disk `is_short` of room, those that nobody reads.
    pub fn take_unused_spools(&self, is_short: bool) -> Vec<Arc<LongReply>> {
        let is_unused = |offered: &Offered| {
            offered.needed_at.is_none_or(|at| at.elapsed() >= FORGOTTEN_AFTER)
                || is_short && offered.read_at.elapsed() >= STALLED_AFTER
        };
        let mut all = self.0.lock();
        all.extract_if(.., |_, it| it.spooled.is_some() && is_unused(it))
            .filter_map(|(_, it)| it.spooled)
            .collect()
    }

    /// Removes the replies in the group's records that nobody has needed for this time, and returns their jobs.
    pub fn take_stored(&self, unneeded_for: Duration) -> Vec<u64> {
        let is_due = |it: &Offered| it.needed_at.is_none_or(|at| at.elapsed() >= unneeded_for);
        self.0.lock().extract_if(.., |_, it| it.spooled.is_none() && is_due(it)).map(|(job, _)| job).collect()
    }
}
