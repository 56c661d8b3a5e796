//! The scripts that a group has stored by digest, from SCRIPT LOAD and EVAL. They form a replicated cache
//! that survives leader changes; a script of EVAL makes way for newer ones, and a loaded one only when loaded scripts fill
//! the cache.
//!
//! ```text
//! FF 04 01  digest in hexadecimal  →  number:u64be  the script
//! FF 04 02  number:u64be           →  digest                        in order of eviction
//! FF 04 03                         →  scripts:u64be  bytes:u64be  next number:u64be
//! ```

use std::{
    collections::{HashSet, VecDeque},
    ops::ControlFlow,
};

use bytes::Bytes;
use datatypes::{
    System,
    kv::{Kv, KvMut, StoreError},
};

const PREFIX: [u8; 2] = System::Script.prefix();
const PREFIX_END: [u8; 2] = System::Script.range().to;
const BODY: u8 = 0x01;
const ORDER: u8 = 0x02;
const TOTALS: u8 = 0x03;
const NUMBER_BYTES: usize = 8;

/// The most scripts that a group stores.
const SCRIPTS_MAX: u64 = 1 << 16;
/// The number of newer scripts at which one of EVAL is evicted.
const NEWER_MAX: u64 = 4096;
/// The bit that is set in the number of a loaded script.
const LOADED: u64 = 1 << 63;
/// The most bytes of scripts that a group stores.
const SCRIPTS_BYTES_MAX: u64 = 32 << 20;

/// The digests of scripts that are known to be stored, or that an entry of this leader will store.
#[derive(Default)]
pub struct StoredDigests(HashSet<String>);

/// The last scripts of EVAL with their digests, which cost more to compute than to look up.
#[derive(Default)]
pub struct RecentDigests(VecDeque<(Box<[u8]>, String)>);

impl RecentDigests {
    const SCRIPTS_MAX: usize = 8;
    const SCRIPT_BYTES_MAX: usize = 16 << 10;

    pub fn of(&mut self, body: &[u8]) -> String {
        if let Some((_, digest)) = self.0.iter().find(|(known, _)| **known == *body) {
            return digest.clone();
        }
        let digest = scripting::sha1_hex(body);
        if body.len() <= Self::SCRIPT_BYTES_MAX {
            self.0.truncate(Self::SCRIPTS_MAX - 1);
            self.0.push_front((body.into(), digest.clone()));
        }
        digest
    }
}

/// The number and the bytes of the stored scripts, and the number that the next script gets.
#[derive(Default)]
struct Totals {
    scripts: u64,
    bytes: u64,
    next: u64,
}

impl StoredDigests {
    /// Stores a script of EVAL, unless it is already stored or is larger than the whole cache.
    pub fn store(&mut self, view: &mut dyn KvMut, digest: &str, body: &[u8]) -> Result<(), StoreError> {
        if self.0.contains(digest) { Ok(()) } else { self.insert(view, digest, body, 0) }
    }

    /// Stores a script of SCRIPT LOAD.
    pub fn load(&mut self, view: &mut dyn KvMut, digest: &str, body: &[u8]) -> Result<(), StoreError> {
        self.insert(view, digest, body, LOADED)
    }

    /// Stores a script whose `class` is [`LOADED`] or 0. It evicts none of a higher class, and rather exceeds the limits.
    fn insert(
        &mut self,
        view: &mut dyn KvMut,
        digest: &str,
        body: &[u8],
        class: u64,
    ) -> Result<(), StoreError> {
        let length = body.len() as u64;
        if length > SCRIPTS_BYTES_MAX {
            return Ok(());
        }
        let known = view
            .get(&body_key(digest.as_bytes()))?
            .and_then(|stored| stored.first_chunk().copied())
            .map(u64::from_be_bytes);
        if known.is_none_or(|number| number & LOADED < class) {
            let mut totals = totals(view)?;
            if let Some(number) = known {
                self.evict(view, number, digest.as_bytes(), &mut totals)?;
            }
            while let Some((number, oldest)) = oldest(view)? {
                let is_full = totals.scripts >= SCRIPTS_MAX || totals.bytes + length > SCRIPTS_BYTES_MAX;
                if number + NEWER_MAX > totals.next && (!is_full || number & LOADED > class) {
                    break;
                }
                self.evict(view, number, &oldest, &mut totals)?;
            }
            let number = (totals.next | class).to_be_bytes();
            view.put(body_key(digest.as_bytes()), [&number, body].concat().into());
            view.put(order_key(number), Bytes::copy_from_slice(digest.as_bytes()));
            put_totals(
                view,
                &Totals { scripts: totals.scripts + 1, bytes: totals.bytes + length, next: totals.next + 1 },
            );
        }
        self.0.insert(digest.to_owned());
        Ok(())
    }

    fn evict(
        &mut self,
        view: &mut dyn KvMut,
        number: u64,
        digest: &[u8],
        totals: &mut Totals,
    ) -> Result<(), StoreError> {
        let length = script(view, digest)?.map_or(0, |body| body.len() as u64);
        self.0.remove(&*String::from_utf8_lossy(digest));
        view.delete(order_key(number.to_be_bytes()));
        view.delete(body_key(digest));
        totals.scripts = totals.scripts.saturating_sub(1);
        totals.bytes = totals.bytes.saturating_sub(length);
        Ok(())
    }

    pub fn contains(&self, digest: &str) -> bool {
        self.0.contains(digest)
    }

    /// Removes a digest from the set because the write that stored its script was rolled back.
    pub fn forget(&mut self, digest: &str) {
        self.0.remove(digest);
    }

    /// Deletes all stored scripts, for SCRIPT FLUSH.
    pub fn drop_all(&mut self, view: &mut dyn KvMut) {
        self.0.clear();
        view.delete_range(Bytes::from_static(&PREFIX), Bytes::from_static(&PREFIX_END));
    }
}

/// Returns the stored script with this digest, which may be in upper or lower case.
pub fn script(view: &mut dyn Kv, digest: &[u8]) -> Result<Option<Bytes>, StoreError> {
    let stored = view.get(&body_key(&digest.to_ascii_lowercase()))?;
    Ok(stored.filter(|stored| stored.len() >= NUMBER_BYTES).map(|stored| stored.slice(NUMBER_BYTES..)))
}

/// Returns the source code in a record, if that is of a script.
pub fn body_in<'a>(stored: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    value.get(NUMBER_BYTES..).filter(|_| stored.starts_with(&[PREFIX[0], PREFIX[1], BODY]))
}

/// Returns the source code of all stored scripts.
pub fn all(view: &mut dyn Kv) -> Result<Vec<Bytes>, StoreError> {
    let mut bodies = Vec::new();
    view.scan(&body_key(b""), &[PREFIX[0], PREFIX[1], ORDER], &mut |_, stored| {
        bodies.extend(stored.get(NUMBER_BYTES..).map(Bytes::copy_from_slice));
        ControlFlow::Continue(())
    })?;
    Ok(bodies)
}

/// Returns a bound on the numbers of all scripts that EVAL has stored so far.
pub fn next_number(view: &mut dyn Kv) -> Result<u64, StoreError> {
    totals(view).map(|totals| totals.next)
}

/// Deletes some of the scripts of EVAL whose numbers are below `end`. Returns false if there was none. The leader must have
/// forgotten its [`StoredDigests`].
pub fn drop_evaluated(view: &mut dyn KvMut, end: u64) -> Result<bool, StoreError> {
    const SCRIPTS_PER_STEP: usize = 64;
    let mut found = Vec::new();
    view.scan(&order_key([0; NUMBER_BYTES]), &order_key(end.to_be_bytes()), &mut |key, digest| {
        found.extend(ordered(key, digest));
        if found.len() < SCRIPTS_PER_STEP { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if found.is_empty() {
        return Ok(false);
    }
    let mut totals = totals(view)?;
    for (number, digest) in found {
        StoredDigests::default().evict(view, number, &digest, &mut totals)?;
    }
    put_totals(view, &totals);
    Ok(true)
}

/// Returns true if a script of SCRIPT LOAD is stored. One that was copied from another group or a backup counts as such.
pub fn has_loaded(view: &mut dyn Kv) -> Result<bool, StoreError> {
    let mut found = false;
    view.scan(&order_key(LOADED.to_be_bytes()), &totals_key(), &mut |_, _| {
        found = true;
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Returns the number of stored scripts.
pub fn count(view: &mut dyn Kv) -> Result<u64, StoreError> {
    totals(view).map(|totals| totals.scripts)
}

/// Returns the number and the digest of the script that is evicted next.
fn oldest(view: &mut dyn Kv) -> Result<Option<(u64, Bytes)>, StoreError> {
    let mut oldest = None;
    view.scan(&[PREFIX[0], PREFIX[1], ORDER], &totals_key(), &mut |key, digest| {
        oldest = ordered(key, digest);
        ControlFlow::Break(())
    })?;
    Ok(oldest)
}

/// Decodes a record of the order of eviction into the script's number and digest.
fn ordered(key: &[u8], digest: &[u8]) -> Option<(u64, Bytes)> {
    key.last_chunk().map(|number| (u64::from_be_bytes(*number), Bytes::copy_from_slice(digest)))
}

fn totals(view: &mut dyn Kv) -> Result<Totals, StoreError> {
    let stored = view.get(&totals_key())?.unwrap_or_default();
    let number = |at: usize| {
        let bytes = stored.get(at * NUMBER_BYTES..(at + 1) * NUMBER_BYTES);
        bytes.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
    };
    Ok(Totals { scripts: number(0), bytes: number(1), next: number(2) })
}

fn put_totals(view: &mut dyn KvMut, totals: &Totals) {
    let numbers = [totals.scripts, totals.bytes, totals.next].map(u64::to_be_bytes);
    view.put(totals_key(), numbers.concat().into());
}

fn body_key(digest: &[u8]) -> Bytes {
    [&PREFIX[..], &[BODY], digest].concat().into()
}

fn order_key(number: [u8; NUMBER_BYTES]) -> Bytes {
    [&PREFIX[..], &[ORDER], &number].concat().into()
}

fn totals_key() -> Bytes {
    [&PREFIX[..], &[TOTALS]].concat().into()
}

#[cfg(test)]
mod tests {
    use datatypes::mem::MemKv;

    use super::*;

    fn digest(number: u64) -> String {
        format!("{number:040x}")
    }

    #[test]
    fn the_oldest_scripts_are_evicted_when_the_cache_is_full() {
        let (mut kv, mut known) = (MemKv::default(), StoredDigests::default());
        for number in 0..NEWER_MAX + 10 {
            known.store(&mut kv, &digest(number), b"return 1").unwrap();
            known.store(&mut kv, &digest(number), b"return 1").unwrap();
        }
        for (number, there) in [(0, false), (9, false), (10, true), (NEWER_MAX + 9, true)] {
            assert_eq!(script(&mut kv, digest(number).as_bytes()).unwrap().is_some(), there, "{number}");
        }
        assert_eq!(totals(&mut kv).unwrap().scripts, NEWER_MAX);
        let large = vec![b' '; SCRIPTS_BYTES_MAX as usize];
        known.store(&mut kv, "large", &large).unwrap();
        assert_eq!(totals(&mut kv).unwrap().scripts, 1, "all other scripts were evicted");
        known.store(&mut kv, "larger", &[large, vec![b' ']].concat()).unwrap();
        assert!(script(&mut kv, b"larger").unwrap().is_none());
        known.drop_all(&mut kv);
        assert!(script(&mut kv, b"large").unwrap().is_none());
        known.store(&mut kv, "large", b"return 2").unwrap();
        assert_eq!(script(&mut kv, b"LARGE").unwrap().unwrap(), "return 2");
    }
}
