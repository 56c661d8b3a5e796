//! The layout of a large JSON document: a tree of parts, in which a member is found without reading its siblings.
//!
//! ```text
//! payload := id:u64be  bytes:u64be  parsed  next  value         in the head record; other numbers are LEB128
//! value   := 00 length text                   a short value, as compact text
//!          | 01 node length                   a longer value, in one text part
//!          | 02 node width len                an array in runs; 03: an object
//!          | 04 node width len first          an array that has lost its first elements; its first run keeps blanks for them
//! run     … node:u64be 00 number:u64be  →  ( length name  value )*      32 members; names are quoted, or empty
//! name    … node:u64be 01 name          →  position                     of each field of an object
//! text    … node:u64be 02               →  text
//! ```
//!
//! `bytes` is the length of the document's text and `parsed` its [memory](super::parsed_bytes). `next` is the
//! highest node number so far. This module only handles text, which must be valid and compact.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::DEPTH_MAX;
use crate::key::{self, KeyBuf, PART_PREFIX};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::{Record, Type};
use crate::varint;

/// The members in one run. It is part of the stored format.
const RUN: u64 = 32;
/// The longest text, in bytes, that is stored within its parent's run.
const SHORT_BYTES_MAX: usize = 512;
/// The longest array or object, in bytes, that is stored as one text.
const WHOLE_BYTES_MAX: usize = 8 << 10;
/// The number of members that are collected before they are written.
const PENDING_MAX: usize = 32 * RUN as usize;

const RUNS: u8 = 0;
const NAMES: u8 = 1;
const TEXT: u8 = 2;

/// A stored JSON value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stored {
    Short(Bytes),
    Long { node: u64, bytes: u64 },
    Split(Container),
}

/// An array or object whose members are stored in runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Container {
    node: u64,
    pub is_object: bool,
    /// The sum of the members' [widths](Member::width).
    width: u64,
    pub len: u64,
    /// The stored position of the first member.
    first: u64,
}

impl Container {
    /// Returns the number of the run for a position, and the index within that run.
    fn place(&self, at: u64) -> (u64, usize) {
        let stored = self.first.saturating_add(at);
        (stored / RUN, (stored % RUN) as usize)
    }

    /// Returns the numbers of the runs that have these positions, each with their indices in it.
    fn runs(self, positions: Range<u64>) -> impl Iterator<Item = (u64, Range<usize>)> {
        let ((first, from), (last, to)) = (self.place(positions.start), self.place(positions.end));
        let indices =
            move |run| (if run == first { from } else { 0 })..if run == last { to } else { RUN as usize };
        (first..=last).map(move |run| (run, indices(run))).filter(|(_, indices)| !indices.is_empty())
    }
}

/// An element of an array, or a field of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    /// The name as a JSON string; empty in an array.
    pub name: Bytes,
    pub value: Stored,
}

impl Stored {
    /// Returns the length of the value's text.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Short(text) => text.len() as u64,
            Self::Long { bytes, .. } => *bytes,
            Self::Split(container) => container.width.max(1).saturating_add(1),
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        let mut put = |numbers: &[u64]| numbers.iter().for_each(|&number| varint::put(out, number));
        match *self {
            Self::Short(ref text) => {
                put(&[0, text.len() as u64]);
                out.extend_from_slice(text);
            }
            Self::Long { node, bytes } => put(&[1, node, bytes]),
            Self::Split(Container { node, width, len, first: first @ 1.., .. }) => {
                put(&[4, node, width, len, first])
            }
            Self::Split(Container { node, is_object, width, len, .. }) => {
                put(&[2 + u64::from(is_object), node, width, len]);
            }
        }
    }

    /// Decodes a value from `rest`, which is the end of `all`.
    fn decode(all: &Bytes, rest: &mut &[u8]) -> Option<Self> {
        let kind = varint::take(rest)?;
        if kind == 0 {
            return take_bytes(all, rest).map(Self::Short);
        }
        let node = varint::take(rest)?;
        let width = varint::take(rest)?;
        match kind {
            1 => Some(Self::Long { node, bytes: width }),
            2..=4 => {
                let len = varint::take(rest)?;
                let first = if kind == 4 { varint::take(rest)? } else { 0 };
                Some(Self::Split(Container { node, is_object: kind == 3, width, len, first }))
            }
            _ => None,
        }
    }
}

fn take_bytes(all: &Bytes, rest: &mut &[u8]) -> Option<Bytes> {
    let length = usize::try_from(varint::take(rest)?).ok()?;
    Some(all.slice_ref(rest.split_off(..length)?))
}

impl Member {
    /// Returns the bytes that the member takes in its container's text, with the comma or bracket after it.
    fn width(&self) -> u64 {
        (self.name.len() as u64 + u64::from(!self.name.is_empty()) + 1).saturating_add(self.value.bytes())
    }
}

/// A handle to a large document. After a change, the caller must store [`Self::record`].
#[derive(Debug, Clone)]
pub(super) struct Tree {
    prefix: [u8; PART_PREFIX],
    next: u64,
    /// The estimated memory of the parsed document, in bytes.
    pub parsed: u64,
    pub root: Stored,
}

pub(super) fn corrupt() -> StoreError {
    StoreError::Corrupt("JSON document")
}

impl Tree {
    /// Creates a handle to a new document `id` in the slot and database of `head`.
    pub fn new(head: &[u8], id: u64) -> Self {
        Self { prefix: key::parts(head, id).from, next: 0, parsed: 0, root: Stored::Short(Bytes::new()) }
    }

    /// Decodes the handle from `record`, stored under `head`. Returns `None` unless the document is large.
    pub fn of(record: &Record, head: &[u8]) -> Result<Option<Self>, StoreError> {
        let decode = |parts: key::Parts| {
            let rest = &mut record.payload.get(16..)?;
            let parsed = varint::take(rest)?;
            let next = varint::take(rest)?;
            Some(Self { prefix: parts.from, next, parsed, root: Stored::decode(&record.payload, rest)? })
        };
        record.parts(head).map(|parts| decode(parts).ok_or_else(corrupt)).transpose()
    }

    pub fn record(&self, expiry_ms: Option<u64>) -> Record {
        let mut payload = BytesMut::from(&self.prefix[PART_PREFIX - 8..]);
        payload.extend_from_slice(&self.root.bytes().to_be_bytes());
        [self.parsed, self.next].into_iter().for_each(|number| varint::put(&mut payload, number));
        self.root.encode(&mut payload);
        Record { kind: Type::Json, large: true, expiry_ms, ..Record::string(payload.freeze()) }
    }

    /// Returns the text of a value.
    pub fn text(&self, kv: &mut dyn Kv, value: &Stored) -> Result<Vec<u8>, StoreError> {
        let mut text = Vec::with_capacity(value.bytes().min(super::DOCUMENT_BYTES_MAX as u64) as usize);
        self.put_text(kv, value, &mut text, 0)?;
        Ok(text)
    }

    fn put_text(
        &self,
        kv: &mut dyn Kv,
        value: &Stored,
        out: &mut Vec<u8>,
        depth: usize,
    ) -> Result<(), StoreError> {
        match value {
            Stored::Short(text) => out.extend_from_slice(text),
            Stored::Long { node, .. } => {
                out.extend_from_slice(&kv.get(&self.key(*node, TEXT, b""))?.ok_or_else(corrupt)?)
            }
            Stored::Split(_) if depth >= DEPTH_MAX => return Err(corrupt()),
            Stored::Split(container) => self.put_members(kv, container, 0..container.len, out, depth)?,
        }
        Ok(())
    }

    /// Appends the text of an array or object with only the members at these positions.
    pub fn put_members(
        &self,
        kv: &mut dyn Kv,
        container: &Container,
        positions: Range<u64>,
        out: &mut Vec<u8>,
        depth: usize,
    ) -> Result<(), StoreError> {
        let [open, close] = if container.is_object { *b"{}" } else { *b"[]" };
        out.push(open);
        for (run, indices) in container.runs(positions.clone()) {
            for Member { name, value } in &self.run(kv, container, run)?[indices] {
                out.extend_from_slice(name);
                out.extend(container.is_object.then_some(b':'));
                self.put_text(kv, value, out, depth + 1)?;
                out.push(b',');
            }
        }
        out.truncate(out.len() - usize::from(!positions.is_empty()));
        out.push(close);
        Ok(())
    }

    /// Writes the parts of a new value.
    pub fn store(&mut self, kv: &mut dyn KvMut, text: &[u8]) -> Result<Stored, StoreError> {
        let split = if text.len() > WHOLE_BYTES_MAX { self.split(kv, text, &mut 0)? } else { None };
        Ok(split.map_or_else(|| self.store_whole(kv, text), Stored::Split))
    }

    fn store_whole(&mut self, kv: &mut dyn KvMut, text: &[u8]) -> Stored {
        if text.len() <= SHORT_BYTES_MAX {
            return Stored::Short(Bytes::copy_from_slice(text));
        }
        let node = self.new_node();
        kv.put(Bytes::copy_from_slice(&self.key(node, TEXT, b"")), Bytes::copy_from_slice(text));
        Stored::Long { node, bytes: text.len() as u64 }
    }

    /// Moves `at` past the value that begins there. If that is a long array or object, writes it in runs.
    fn split(
        &mut self,
        kv: &mut dyn KvMut,
        text: &[u8],
        at: &mut usize,
    ) -> Result<Option<Container>, StoreError> {
        let start = *at;
        let is_object = text[*at] == b'{';
        if !is_object && text[start] != b'[' {
            *at = scalar_end(text, start);
            return Ok(None);
        }
        let mut container = None;
        let mut pending = Vec::new();
        // Each member follows a bracket or a comma, and the closing bracket follows the last one.
        *at += usize::from(matches!(text[start + 1], b']' | b'}'));
        while !matches!(text[*at], b']' | b'}') {
            *at += 1;
            let name = &text[*at..if is_object { scalar_end(text, *at) } else { *at }];
            *at += name.len() + usize::from(is_object);
            let begin = *at;
            let child = self.split(kv, text, at)?;
            pending.push((name, &text[begin..*at], child));
            let is_last = text[*at] != b',';
            if *at - start > WHOLE_BYTES_MAX && (is_last || pending.len() >= PENDING_MAX) {
                let container = container.get_or_insert_with(|| Container {
                    node: self.new_node(),
                    is_object,
                    width: 0,
                    len: 0,
                    first: 0,
                });
                let members =
                    pending.drain(..).map(|(name, text, child): (&[u8], &[u8], Option<Container>)| {
                        let value = child.map_or_else(|| self.store_whole(kv, text), Stored::Split);
                        Member { name: Bytes::copy_from_slice(name), value }
                    });
                let members = members.collect();
                self.append(kv, container, members)?;
            }
        }
        *at += 1;
        Ok(container)
    }

    /// Deletes the parts of a value.
    pub fn delete(&self, kv: &mut dyn KvMut, value: &Stored) -> Result<(), StoreError> {
        let mut left = vec![value.clone()];
        while let Some(value) = left.pop() {
            match value {
                Stored::Short(_) => {}
                Stored::Long { node, .. } => kv.delete(Bytes::copy_from_slice(&self.key(node, TEXT, b""))),
                Stored::Split(container) => {
                    for (run, _) in container.runs(0..container.len) {
                        let values = self.run(kv, &container, run)?.into_iter().map(|member| member.value);
                        left.extend(values.filter(|value| !matches!(value, Stored::Short(_))));
                    }
                    let [from, to] = [RUNS, TEXT].map(|kind| self.key(container.node, kind, b""));
                    kv.delete_range(Bytes::copy_from_slice(&from), Bytes::copy_from_slice(&to));
                }
            }
        }
        Ok(())
    }

    /// Returns the position of the field whose quoted name is `name`.
    pub fn position(
        &self,
        kv: &mut dyn Kv,
        object: &Container,
        name: &[u8],
    ) -> Result<Option<u64>, StoreError> {
        let stored = kv.get(&self.key(object.node, NAMES, name))?;
        stored
            .map(|stored| varint::take(&mut &stored[..]).filter(|&at| at < object.len).ok_or_else(corrupt))
            .transpose()
    }

    /// Returns the member at a position, which must exist.
    pub fn member(&self, kv: &mut dyn Kv, container: &Container, at: u64) -> Result<Member, StoreError> {
        let (number, index) = container.place(at);
        Ok(self.run(kv, container, number)?.swap_remove(index))
    }

    /// Replaces the member at a position. The parts of its old value stay.
    pub fn set(
        &self,
        kv: &mut dyn KvMut,
        container: &mut Container,
        at: u64,
        new: Member,
    ) -> Result<(), StoreError> {
        let (number, index) = container.place(at);
        let mut run = self.run(kv, container, number)?;
        let old = &mut run[index];
        if *old == new {
            return Ok(());
        }
        if old.name != new.name {
            self.put_name(kv, container, &old.name, None);
            self.put_name(kv, container, &new.name, Some(at));
        }
        container.width = container.width.saturating_sub(old.width()).saturating_add(new.width());
        *old = new;
        self.put_run(kv, container, number, &run);
        Ok(())
    }

    /// Adds members at the end.
    pub fn append(
        &self,
        kv: &mut dyn KvMut,
        container: &mut Container,
        new: Vec<Member>,
    ) -> Result<(), StoreError> {
        let (first, index) = container.place(container.len);
        let mut members = if index == 0 { Vec::new() } else { self.run(kv, container, first)? };
        for member in &new {
            self.put_name(kv, container, &member.name, Some(container.len));
            container.width = container.width.saturating_add(member.width());
            container.len += 1;
        }
        members.extend(new);
        for (number, run) in (first..).zip(members.chunks(RUN as usize)) {
            self.put_run(kv, container, number, run);
        }
        Ok(())
    }

    /// Removes and returns the members from a position on. The parts of their values stay.
    pub fn split_off(
        &self,
        kv: &mut dyn KvMut,
        container: &mut Container,
        at: u64,
    ) -> Result<Vec<Member>, StoreError> {
        let mut removed = Vec::new();
        for (number, indices) in container.runs(at..container.len) {
            let mut run = self.run(kv, container, number)?;
            removed.extend(run.drain(indices));
            self.put_run(kv, container, number, if at == 0 { &[] } else { &run });
        }
        for member in &removed {
            self.put_name(kv, container, &member.name, None);
            container.width = container.width.saturating_sub(member.width());
        }
        (container.len, container.first) = (at, if at == 0 { 0 } else { container.first });
        Ok(removed)
    }

    /// Removes and returns the elements of an array at these positions. The parts of their values stay. The later elements are
    /// rewritten, unless the positions are the first ones.
    pub fn remove(
        &self,
        kv: &mut dyn KvMut,
        array: &mut Container,
        positions: Range<u64>,
    ) -> Result<Vec<Member>, StoreError> {
        let mut removed = Vec::new();
        if positions.is_empty() {
            return Ok(removed);
        }
        if positions.start > 0 || positions.end == array.len {
            removed = self.split_off(kv, array, positions.start)?;
            self.append(kv, array, removed.split_off((positions.end - positions.start) as usize))?;
            return Ok(removed);
        }
        let blank = Member { name: Bytes::new(), value: Stored::Short(Bytes::new()) };
        for (number, indices) in array.runs(positions.clone()) {
            let mut run = self.run(kv, array, number)?;
            let is_used_up = indices.end == RUN as usize;
            removed.extend(run[indices].iter_mut().map(|member| std::mem::replace(member, blank.clone())));
            self.put_run(kv, array, number, if is_used_up { &[] } else { &run });
        }
        array.width = array.width.saturating_sub(removed.iter().map(Member::width).sum());
        (array.first, array.len) = (array.first + positions.end, array.len - positions.end);
        Ok(removed)
    }

    /// Panics unless the stored names and lengths agree with the members. Returns the number of parts of `value`.
    pub fn check(&self, kv: &mut dyn Kv, value: &Stored) -> u64 {
        assert_eq!(self.text(kv, value).expect("a readable value").len() as u64, value.bytes());
        let Stored::Split(container) = value else { return u64::from(matches!(value, Stored::Long { .. })) };
        let mut parts = container.runs(0..container.len).count() as u64;
        for at in 0..container.len {
            let member = self.member(kv, container, at).expect("a readable member");
            if container.is_object {
                assert_eq!(self.position(kv, container, &member.name).expect("a readable name"), Some(at));
            }
            parts += u64::from(container.is_object) + self.check(kv, &member.value);
        }
        parts
    }

    fn run(&self, kv: &mut dyn Kv, container: &Container, number: u64) -> Result<Vec<Member>, StoreError> {
        let stored = kv.get(&self.key(container.node, RUNS, &number.to_be_bytes()))?.ok_or_else(corrupt)?;
        let rest = &mut &stored[..];
        let mut take =
            || Some(Member { name: take_bytes(&stored, rest)?, value: Stored::decode(&stored, rest)? });
        (0..RUN.min(container.first.saturating_add(container.len) - number * RUN))
            .map(|_| take().ok_or_else(corrupt))
            .collect()
    }

    /// Stores a run, or deletes it if it has no members.
    fn put_run(&self, kv: &mut dyn KvMut, container: &Container, number: u64, members: &[Member]) {
        let key = self.key(container.node, RUNS, &number.to_be_bytes());
        let mut run = BytesMut::new();
        for Member { name, value } in members {
            varint::put(&mut run, name.len() as u64);
            run.extend_from_slice(name);
            value.encode(&mut run);
        }
        put_or_delete(kv, &key, run);
    }

    /// Stores or deletes the position of a field. Does nothing for an array.
    fn put_name(&self, kv: &mut dyn KvMut, container: &Container, name: &[u8], position: Option<u64>) {
        if container.is_object {
            let mut value = BytesMut::new();
            position.into_iter().for_each(|position| varint::put(&mut value, position));
            put_or_delete(kv, &self.key(container.node, NAMES, name), value);
        }
    }

    fn new_node(&mut self) -> u64 {
        self.next = self.next.wrapping_add(1);
        self.next
    }

    fn key(&self, node: u64, kind: u8, rest: &[u8]) -> KeyBuf {
        let mut key = KeyBuf::from(&self.prefix[..]);
        [&node.to_be_bytes()[..], &[kind], rest]
            .into_iter()
            .for_each(|piece| key.extend_from_slice_copy(piece));
        key
    }
}

fn put_or_delete(kv: &mut dyn KvMut, key: &[u8], value: BytesMut) {
    let key = Bytes::copy_from_slice(key);
    if value.is_empty() { kv.delete(key) } else { kv.amend(key, value.freeze()) }
}

/// Returns the offset after the string, number or literal that begins at `start`.
fn scalar_end(text: &[u8], start: usize) -> usize {
    if text[start] != b'"' {
        return text[start..]
            .iter()
            .position(|byte| b",]}".contains(byte))
            .map_or(text.len(), |len| start + len);
    }
    let mut at = start + 1;
    while text[at] != b'"' {
        at += 1 + usize::from(text[at] == b'\\');
    }
    at + 1
}
