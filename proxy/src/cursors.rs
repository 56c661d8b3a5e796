//! The open cursors of FT.AGGREGATE, each with the rows that its client has not read. Only this proxy knows them.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use resp::{Protocol, Reply};
use search::Table;

const CURSORS_MAX: usize = 1024;
const COUNT_DEFAULT: usize = 1000;
/// The longest and the default time for which an unused cursor stays, in milliseconds.
const IDLE_MS_MAX: u64 = 300_000;

const NOT_FOUND: &str = "Cursor not found";
const TOO_MANY: &str =
    "ERR too many rows wait in open cursors: read them to their end, or close them with FT.CURSOR DEL";

struct Open {
    /// The name of the only user that may read the rows.
    user: Bytes,
    /// The prefixes of the index, which that user must still be allowed to read.
    prefixes: Vec<Bytes>,
    rows: Table,
    bytes: usize,
    count: usize,
    idle_ms_max: u64,
    used_ms: u64,
}

/// The client that uses a cursor, and the monotonic time in milliseconds.
pub struct Use<'a> {
    pub user: &'a Bytes,
    pub protocol: Protocol,
    pub now_ms: u64,
}

pub struct Cursors {
    open: Mutex<BTreeMap<u64, Open>>,
    pub bytes_max: usize,
}

fn page(rows: Reply, id: u64) -> Reply {
    Reply::Array(vec![rows, Reply::Int(id.cast_signed())])
}

impl Cursors {
    pub fn new(bytes_max: usize) -> Self {
        Self { open: Mutex::default(), bytes_max }
    }

    /// Returns the number of cursors that hold rows.
    pub fn count(&self) -> usize {
        self.open.lock().len()
    }

    /// Returns the first rows, and keeps the others under an id that is made of `random`.
    pub fn open(
        &self,
        by: &Use<'_>,
        (mut rows, prefixes): (Table, Vec<Bytes>),
        options: search::Cursor,
        random: u64,
    ) -> Reply {
        let count = options.count.filter(|count| *count > 0).unwrap_or(COUNT_DEFAULT);
        let first = rows.take_reply(count, by.protocol);
        if rows.is_empty() {
            return page(first, 0);
        }
        // Many clients store numbers as doubles.
        let id = random >> 11 | 1;
        let bytes = rows.bytes();
        let mut open = self.open.lock();
        open.retain(|_, cursor| by.now_ms <= cursor.used_ms + cursor.idle_ms_max);
        if open.len() >= CURSORS_MAX
            || open.values().map(|it| it.bytes).sum::<usize>() + bytes > self.bytes_max
        {
            return Reply::error(TOO_MANY);
        }
        let idle_ms_max = options.idle_ms_max.filter(|ms| *ms > 0).unwrap_or(u64::MAX).min(IDLE_MS_MAX);
        open.insert(
            id,
            Open { user: by.user.clone(), prefixes, rows, bytes, count, idle_ms_max, used_ms: by.now_ms },
        );
        page(first, id)
    }

    fn take(&self, by: &Use<'_>, id: u64) -> Result<Open, Reply> {
        let mut open = self.open.lock();
        open.retain(|_, cursor| by.now_ms <= cursor.used_ms + cursor.idle_ms_max);
        let is_own = open.get(&id).is_some_and(|cursor| cursor.user == by.user);
        is_own.then(|| open.remove(&id)).flatten().ok_or(Reply::error(NOT_FOUND))
    }

    /// Returns the next rows. A `count` also holds for later reads. The cursor is closed unless `may_read` holds for its prefixes.
    pub fn read(
        &self,
        by: &Use<'_>,
        id: u64,
        count: Option<usize>,
        may_read: impl FnOnce(&[Bytes]) -> bool,
    ) -> Result<Reply, Reply> {
        let mut cursor =
            Some(self.take(by, id)?).filter(|it| may_read(&it.prefixes)).ok_or(Reply::error(NOT_FOUND))?;
        (cursor.count, cursor.used_ms) = (count.unwrap_or(cursor.count), by.now_ms);
        let rows = cursor.rows.take_reply(cursor.count, by.protocol);
        if cursor.rows.is_empty() {
            return Ok(page(rows, 0));
        }
        self.open.lock().insert(id, cursor);
        Ok(page(rows, id))
    }

    pub fn close(&self, by: &Use<'_>, id: u64) -> Result<Reply, Reply> {
        self.take(by, id).map(|_| Reply::OK)
    }
}
