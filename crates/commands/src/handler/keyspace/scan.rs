//! The handler of SCAN, whose cursor alone is enough to resume an iteration.
//!
//! A cursor is `slot << 39 | position`. It has 53 bits, so clients can hold it in a floating-point number. A
//! small slot is returned in one step. In a large slot, `position` is a hash of the next key, or 0 at the
//! start. The storage node caches that key for a while and otherwise searches the slot for it. So a step
//! costs as much as it returns, and a key that exists during the entire iteration is returned, even if other
//! keys change or the slot moves.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{ReadView, Slot, Type, collection::Page, glob, key::HeadKey, slots};
use resp::Reply;

use super::super::Outcome;
use crate::args::{cursor, int, is};
use crate::{Args, CommandError, Cx};

/// The number of keys up to which SCAN returns a slot in one step, whatever COUNT says, unless they are long.
const SMALL_SLOT_KEYS: usize = 64;
const POSITION_BITS: u32 = 39;
const COUNT_DEFAULT: usize = 10;
/// The options that leave out the values, each with the type that has it and the error for other types.
const NAMES_ONLY: [(&str, Type, &str); 2] = [
    ("NOVALUES", Type::Hash, "ERR NOVALUES option can only be used in HSCAN"),
    ("NOSCORES", Type::SortedSet, "ERR NOSCORES option can only be used in ZSCAN"),
];

/// A decoded SCAN cursor. The default (0) starts an iteration and, in a reply, ends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cursor {
    pub slot: u16,
    /// The hash of the next key to return from `slot`, or 0 at the start of the slot.
    pub position: u64,
}

impl Cursor {
    /// Parses a SCAN cursor. Its slot may be beyond the last slot, in which case the iteration is complete.
    pub fn parse(text: &[u8]) -> Result<Self, CommandError> {
        let number = cursor(text)?;
        let position = number & ((1 << POSITION_BITS) - 1);
        Ok(Self { slot: u16::try_from(number >> POSITION_BITS).unwrap_or(u16::MAX), position })
    }

    pub fn number(self) -> u64 {
        u64::from(self.slot) << POSITION_BITS | self.position
    }
}

/// The options of SCAN, HSCAN, SSCAN and ZSCAN.
#[derive(Debug)]
pub struct Options<'a> {
    pattern: Option<&'a [u8]>,
    pub(crate) count: usize,
    kind: Option<&'a [u8]>,
    /// True if NOVALUES or NOSCORES was given, so only the names of elements are returned.
    pub(crate) names_only: bool,
}

impl<'a> Options<'a> {
    /// Parses the SCAN options `[MATCH pattern] [COUNT n] [TYPE name]`.
    pub fn parse(words: &[&'a [u8]]) -> Result<Self, CommandError> {
        Self::parse_some(words, None)
    }

    /// Parses the options for scanning a collection: `[MATCH pattern] [COUNT n]` and, for a hash,
    /// `[NOVALUES]`.
    pub(crate) fn of_elements(words: &[&'a [u8]], collection: Type) -> Result<Self, CommandError> {
        Self::parse_some(words, Some(collection))
    }

    fn parse_some(words: &[&'a [u8]], collection: Option<Type>) -> Result<Self, CommandError> {
        let mut options = Self { pattern: None, count: COUNT_DEFAULT, kind: None, names_only: false };
        let mut words = words.iter().copied();
        // Validate the options in order, so that the first invalid one is reported.
        while let Some(word) = words.next() {
            if let Some((_, kind, error)) = NAMES_ONLY.into_iter().find(|(name, ..)| is(word, name)) {
                if collection != Some(kind) {
                    return Err(CommandError::Specific(error));
                }
                options.names_only = true;
                continue;
            }
            let value = words.next().ok_or(CommandError::Syntax)?;
            if is(word, "COUNT") {
                let count = int(value)?;
                options.count = usize::try_from(count).ok().filter(|&n| n > 0).ok_or(CommandError::Syntax)?;
            } else if is(word, "MATCH") {
                options.pattern = Some(value);
            } else if is(word, "TYPE") && collection.is_none() {
                options.kind = Some(value);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    fn accepts(&self, key: &[u8], kind: Type) -> bool {
        self.kind.is_none_or(|wanted| is(wanted, kind.name())) && self.matches(key)
    }

    pub(in crate::handler) fn matches(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name))
    }
}

/// Executes one SCAN step with the arguments `cursor end-slot [options]`. The returned cursor is 0 once all
/// slots before `end-slot` are exhausted.
pub fn scan(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let cursor = Cursor::parse(args.at(0)?)?;
    let end = u16::try_from(args.int(1)?).map_err(|_| CommandError::InvalidSlot)?;
    let options = Options::parse(args.from(2))?;
    let scope = kv.scope();
    let first = key_at(kv, cursor, cx)?;
    let mut found = Vec::new();
    let mut next = 0;
    let mut bookmark = None;
    // The slot that is being read, and the number of keys seen at which it is left unfinished.
    let mut seen = 0usize;
    let mut current = None;
    let mut bytes = 0;
    let bytes_max = Page::bytes_max(options.count);
    slots::walk(
        kv,
        &scope,
        (cursor.slot..end, &first),
        cx.db,
        cx.now_ms,
        &mut |HeadKey { slot, key, .. }, kind| {
            match current {
                Some((at, until)) if at == slot && seen < until && bytes <= bytes_max => {}
                Some((at, _)) if at == slot => {
                    next = Cursor { slot: slot.number(), position: position(key) }.number();
                    bookmark = Some(Bytes::copy_from_slice(key));
                    return ControlFlow::Break(());
                }
                _ if seen >= options.count || bytes > bytes_max => {
                    next = Cursor { slot: slot.number(), position: 0 }.number();
                    return ControlFlow::Break(());
                }
                _ => current = Some((slot, options.count.max(seen + SMALL_SLOT_KEYS))),
            }
            seen += 1;
            if kind.is_some_and(|kind| options.accepts(key, kind)) {
                bytes += key.len();
                found.push(Reply::bulk(key));
            }
            ControlFlow::Continue(())
        },
    )?;
    bookmark.into_iter().for_each(|key| kv.save_bookmark(next, &key));
    let next = Reply::bulk(itoa::Buffer::new().format(next));
    Ok(Reply::Array(vec![next, Reply::Array(found)]))
}

/// Returns the key at which `cursor` resumes. If that key is neither cached nor stored any more, the slot is
/// scanned from its start again: keys may be returned twice, but none is skipped.
fn key_at(kv: &mut dyn ReadView, cursor: Cursor, cx: &Cx) -> Result<Bytes, CommandError> {
    let Some(slot) = Slot::new(cursor.slot).filter(|_| cursor.position != 0) else { return Ok(Bytes::new()) };
    if let Some(key) = kv.load_bookmark(cursor.number()) {
        return Ok(key);
    }
    let mut found = Bytes::new();
    slots::keys_of_slot(kv, slot, cx.db, cx.now_ms, &mut |key, _| {
        if position(key) != cursor.position {
            return ControlFlow::Continue(());
        }
        found = Bytes::copy_from_slice(key);
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Returns the cursor position of a key: its FNV-1a hash folded to 39 bits. Clients hold such cursors, so
/// this function must never change.
fn position(key: &[u8]) -> u64 {
    let hash = key
        .iter()
        .fold(0xcbf2_9ce4_8422_2325u64, |hash, &b| (hash ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
    ((hash ^ hash >> POSITION_BITS) & ((1 << POSITION_BITS) - 1)).max(1)
}
