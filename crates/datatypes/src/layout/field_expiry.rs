//! Implements the expiry of individual hash fields.
//!
//! ```text
//! small   payload := 02  next:u64be  (length name  length value  expiry_ms:LEB128)*     0: does not expire
//! large   payload := id:u64be  packs:u8  len:u56be  next:u64be  expiring:u64be    both once a field has had an expiry
//!         part    := … id:u64be  position:u32be  name  →  01  expiry_ms:u64be  value
//!                  | … id:u64be  FFFFFFFF 02  expiry_ms:u64be  name              (no value)
//! ```
//!
//! The parts without a value form an index of the fields by expiry time, so that finding expired fields needs
//! no scan of the others. `next` is a lower bound of all field expiry times, or FF… if no field has one. The
//! key is in the global expiry index under `next`, unless the key itself expires earlier. `next` is not
//! raised when a field loses its expiry; active expiry corrects it. `expiring` is the number of fields that
//! have an expiry.
//!
//! Reads hide expired fields, and hide a hash whose fields have all expired. Millions of fields may expire at
//! once and stay stored until active expiry reaches them, so only commands that need the number of fields
//! count the expired ones.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};

use super::large::{Large, OTHER_PARTS};
use super::small::{self, Cursor, Small};
use crate::key::{KeyBuf, PART_PREFIX};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::{Record, Type, corrupt};

/// The approximate number of bytes that one round of active expiry may write, exceeded by at most one long
/// name. Counts the names of deleted keys and fields, and rewritten small hashes. A round must fit in one log
/// entry.
pub(crate) const WRITTEN_BYTES_MAX: usize = 8 << 20;
/// The key byte that distinguishes the field expiry index from a collection's other non-element parts.
const KIND: u8 = 0x02;
const PREFIX: usize = PART_PREFIX + OTHER_PARTS.len() + 1;
/// The earliest expiry time stored for a hash in which no field has an expiry any more.
pub(super) const NEVER: u64 = u64::MAX;
/// The initial limit when counting expired and unexpired fields. The limit grows until one of the counts is
/// below it.
const COUNT_LIMIT_FIRST: usize = 256;

/// The field expiry metadata in the head record of a large hash: the earliest expiry time and the number of
/// fields that have one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldExpiry {
    next_ms: u64,
    fields: u64,
}

impl FieldExpiry {
    const NONE: Self = Self { next_ms: NEVER, fields: 0 };

    fn of(large_hash: &Record) -> Option<Self> {
        Self::read(large_hash.payload.get(16..)?)
    }

    /// Decodes the field expiry metadata from the bytes that follow the id and length in the head record.
    pub(super) fn read(rest: &[u8]) -> Option<Self> {
        let (next, rest) = rest.split_first_chunk()?;
        // If the count is missing, use 0, so that the hash is never assumed to consist only of expiring
        // fields.
        let fields = rest.first_chunk().map_or(0, |fields| u64::from_be_bytes(*fields));
        Some(Self { next_ms: u64::from_be_bytes(*next), fields })
    }

    pub(super) fn write(self, payload: &mut BytesMut) {
        payload.put_u64(self.next_ms);
        payload.put_u64(self.fields);
    }
}

impl Record {
    /// Returns the earliest time at which the key or one of its fields may expire. The expiry index lists the
    /// key under this time.
    #[inline]
    pub fn next_expiry(&self) -> Option<u64> {
        [self.expiry_ms, next_field_expiry(self)].into_iter().flatten().min()
    }

    /// Encodes the record without its value, which suffices to find, delete or replace the key. Returns `None` if the
    /// payload names parts or is unreadable.
    pub fn outline(&self) -> Option<Bytes> {
        if self.large {
            return None;
        }
        let payload = match next_field_expiry(self) {
            Some(_) => small::outline_of_expiring(&self.payload).ok()?,
            None => Bytes::new(),
        };
        Some(Self { payload, ..*self }.encode())
    }
}

/// Returns the earliest time at which a field of the hash `record` may expire.
pub fn next_field_expiry(record: &Record) -> Option<u64> {
    if record.kind != Type::Hash {
        return None;
    }
    let next = match record.large {
        true => FieldExpiry::of(record).map(|expiring| expiring.next_ms),
        false => small::next_expiry(&record.payload),
    };
    next.filter(|&when| when != NEVER)
}

/// Returns true if `record` is a hash in which a field has an expiry.
pub fn has_expiring_field(record: &Record) -> Result<bool, StoreError> {
    if next_field_expiry(record).is_none() {
        return Ok(false);
    }
    if record.large {
        return Ok(FieldExpiry::of(record).is_some_and(|expiring| expiring.fields > 0));
    }
    any_small_field(record, |expiry_ms| expiry_ms.is_some())
}

/// Returns true if all fields of the hash stored under `head` have expired.
pub fn all_fields_expired(
    kv: &mut dyn Kv,
    record: &Record,
    head: &[u8],
    now_ms: u64,
) -> Result<bool, StoreError> {
    if next_field_expiry(record).is_none_or(|when| when > now_ms) {
        return Ok(false);
    }
    if let Some(large) = Large::of(record, head)? {
        return large.all_fields_expired(kv, now_ms);
    }
    Ok(!any_small_field(record, |expiry_ms| expiry_ms.is_none_or(|when| when > now_ms))?)
}

/// Returns true if the expiry of some field of a small hash `matches`.
fn any_small_field(record: &Record, matches: impl Fn(Option<u64>) -> bool) -> Result<bool, StoreError> {
    let mut cursor = Cursor::new(&record.payload)?;
    while let Some(found) = cursor.next()? {
        if matches(found.expiry_ms) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes expired fields from a hash. In a large hash deletes at most `limit` fields (fewer if names are
/// long), unless all have expired. Returns the updated record (`None` if no field is left), the number of
/// deleted fields, and the bytes of field names that were written.
pub fn expire_fields(
    kv: &mut dyn KvMut,
    record: &Record,
    head: &[u8],
    now_ms: u64,
    limit: usize,
) -> Result<(Option<Record>, usize, usize), StoreError> {
    let (left, payload, (removed, names)) = match Large::of(record, head)? {
        Some(large) if large.all_fields_expired(kv, now_ms)? => {
            Large::drop_id(kv, &large.parts().from, large.id());
            return Ok((None, usize::try_from(large.len()).unwrap_or(usize::MAX), 0));
        }
        Some(mut large) => {
            let removed = large.remove_expired(kv, now_ms, limit)?;
            (large.len(), large.payload(), removed)
        }
        None => {
            let mut small = Small::decode(&record.payload)?;
            let removed = small.remove_expired(now_ms)?;
            (small.len(), small.into_payload(), (removed, 0))
        }
    };
    Ok(((left > 0).then(|| Record { payload, ..record.clone() }), removed, names))
}

/// Returns the names of the fields that [`expire_fields`] deletes. If it deletes a whole large hash, that may be
/// only the first of them.
pub fn expired_names(
    kv: &mut dyn Kv,
    record: &Record,
    head: &[u8],
    now_ms: u64,
    limit: usize,
) -> Result<Vec<Bytes>, StoreError> {
    if let Some(large) = Large::of(record, head)? {
        let found = large.fields_expiring_until(kv, now_ms, limit, WRITTEN_BYTES_MAX)?;
        return Ok(found.into_iter().map(|(_, name)| name).collect());
    }
    let mut cursor = Cursor::new(&record.payload)?;
    let mut names = Vec::new();
    while let Some(found) = cursor.next()? {
        if found.expiry_ms.is_some_and(|when| when <= now_ms) {
            names.push(Bytes::copy_from_slice(found.name));
        }
    }
    Ok(names)
}

/// Panics unless the field expiry index of a large hash matches its fields. Returns the number of index
/// entries. Only tests call this function.
pub fn check(kv: &mut dyn Kv, record: &Record, head: &[u8]) -> u64 {
    let large = Large::of(record, head).expect("a readable head record");
    let Some(large) = large else { return 0 };
    let Some(expiring) = large.expiring else { return 0 };
    let mut expected = Vec::new();
    large
        .scan_parts(kv, 0, &mut |part| {
            expected.extend(part.expiry_ms.map(|when| (when, Bytes::copy_from_slice(part.name))));
            ControlFlow::Continue(())
        })
        .expect("readable parts");
    expected.sort();
    let stored = large.fields_expiring_until(kv, NEVER, usize::MAX, usize::MAX).expect("readable parts");
    assert_eq!(stored, expected, "the field expiry index differs from the fields");
    assert_eq!(stored.len() as u64, expiring.fields, "the count of expiring fields is wrong");
    let first = stored.first().map_or(NEVER, |(when, _)| *when);
    assert!(
        next_field_expiry(record).unwrap_or(NEVER) <= first,
        "a field expires before the recorded earliest expiry"
    );
    stored.len() as u64
}

impl Large {
    /// Updates the field expiry index and its metadata when the expiry time of field `name` changes from
    /// `old` to `new`.
    pub(super) fn reindex(&mut self, kv: &mut dyn KvMut, name: &[u8], old: Option<u64>, new: Option<u64>) {
        if old == new {
            return;
        }
        if let Some(when) = old {
            kv.delete(self.expiry_index_key(when, name));
        }
        if let Some(when) = new {
            kv.put(self.expiry_index_key(when, name), Bytes::new());
        }
        let FieldExpiry { next_ms, fields } = self.expiring.unwrap_or(FieldExpiry::NONE);
        let fields = (fields + u64::from(new.is_some())).saturating_sub(u64::from(old.is_some()));
        self.expiring = Some(FieldExpiry { next_ms: next_ms.min(new.unwrap_or(NEVER)), fields });
    }

    /// Returns true if all fields of this hash have expired at `now_ms`.
    fn all_fields_expired(&self, kv: &mut dyn Kv, now_ms: u64) -> Result<bool, StoreError> {
        let all_expire = self.expiring.is_some_and(|expiring| expiring.fields >= self.len());
        Ok(all_expire && self.count_between(kv, now_ms.saturating_add(1), NEVER, 1)? == 0)
    }

    /// Returns the number of fields that have expired at `now_ms` and are still stored.
    pub(super) fn count_expired(&self, kv: &mut dyn Kv, now_ms: u64) -> Result<u64, StoreError> {
        let Some(expiring) = self.expiring.filter(|expiring| expiring.next_ms <= now_ms) else {
            return Ok(0);
        };
        let mut limit = COUNT_LIMIT_FIRST;
        loop {
            let past = self.count_between(kv, 0, now_ms, limit)?;
            if past < limit {
                return Ok(past as u64);
            }
            let left = self.count_between(kv, now_ms.saturating_add(1), NEVER, limit)?;
            if left < limit {
                return Ok(expiring.fields.saturating_sub(left as u64));
            }
            limit = limit.saturating_mul(4);
        }
    }

    /// Counts the fields whose expiry time is in `from_ms..=until_ms`, stopping at `limit`.
    fn count_between(
        &self,
        kv: &mut dyn Kv,
        from_ms: u64,
        until_ms: u64,
        limit: usize,
    ) -> Result<usize, StoreError> {
        let mut count = 0;
        self.scan_expiry_index(kv, from_ms, until_ms, &mut |_, _| {
            count += 1;
            if count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(count)
    }

    /// Deletes up to `limit` expired fields. Returns their number and the total bytes of their names.
    fn remove_expired(
        &mut self,
        kv: &mut dyn KvMut,
        now_ms: u64,
        limit: usize,
    ) -> Result<(usize, usize), StoreError> {
        let found = self.fields_expiring_until(kv, now_ms, limit, WRITTEN_BYTES_MAX)?;
        for (when, name) in &found {
            self.remove_existing(kv, name);
            kv.delete(self.expiry_index_key(*when, name));
        }
        let next = self.fields_expiring_until(kv, NEVER, 1, usize::MAX)?;
        let fields = self.expiring.map_or(0, |expiring| expiring.fields).saturating_sub(found.len() as u64);
        self.expiring = Some(FieldExpiry { next_ms: next.first().map_or(NEVER, |(when, _)| *when), fields });
        Ok((found.len(), found.iter().map(|(_, name)| name.len()).sum()))
    }

    /// Returns up to `limit` fields that expire at or before `until_ms`, earliest first. Stops early once
    /// their names total `bytes` bytes.
    fn fields_expiring_until(
        &self,
        kv: &mut dyn Kv,
        until_ms: u64,
        limit: usize,
        bytes: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let mut found = Vec::new();
        let mut names = 0;
        if limit == 0 {
            return Ok(found);
        }
        self.scan_expiry_index(kv, 0, until_ms, &mut |when, name| {
            found.push((when, Bytes::copy_from_slice(name)));
            names += name.len();
            let is_enough = found.len() >= limit || names >= bytes;
            if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found)
    }

    fn scan_expiry_index(
        &self,
        kv: &mut dyn Kv,
        from_ms: u64,
        until_ms: u64,
        visit: &mut dyn FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let from = self.expiry_index_prefix(from_ms);
        let mut to = self.expiry_index_prefix(until_ms.saturating_add(1));
        if until_ms == NEVER {
            to.truncate(PREFIX);
            to[PREFIX - 1] += 1;
        }
        let mut failed = false;
        kv.scan(
            &from,
            &to,
            &mut |stored, _| match stored.get(PREFIX..).and_then(<[u8]>::split_first_chunk) {
                Some((when, name)) => visit(u64::from_be_bytes(*when), name),
                None => {
                    failed = true;
                    ControlFlow::Break(())
                }
            },
        )?;
        if failed { Err(corrupt()) } else { Ok(()) }
    }

    fn expiry_index_key(&self, when_ms: u64, name: &[u8]) -> Bytes {
        Bytes::from([&self.expiry_index_prefix(when_ms), name].concat())
    }

    fn expiry_index_prefix(&self, when_ms: u64) -> KeyBuf {
        let mut prefix = KeyBuf::from(&self.range.from[..]);
        prefix.extend_from_slice_copy(&OTHER_PARTS);
        prefix.push(KIND);
        prefix.extend_from_slice_copy(&when_ms.to_be_bytes());
        prefix
    }
}
