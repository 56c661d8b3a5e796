//! Adds many elements to a hash or set at once. One that becomes large by this is written in packs, without a lookup.

use std::ops::ControlFlow;

use topology::Feature;

use super::algebra::{Combination, WINDOW_BYTES_MAX};
use super::edit::{Body, Dirty, Edit};
use crate::kv::StoreError;
use crate::layout::{Large, POSITIONS, Packer, Small, packed_bytes, position};
use crate::number::parse_i64;

/// The members of a result from which its size is estimated.
const SAMPLE_MEMBERS: usize = if cfg!(test) { 8 } else { 1 << 10 };

impl Edit<'_, '_> {
    /// Sets fields of a hash in their order, and returns the number of new ones.
    pub fn put_all<'e>(
        &mut self,
        fields: impl ExactSizeIterator<Item = (&'e [u8], &'e [u8])>,
    ) -> Result<usize, StoreError> {
        // Like Redis, choose the large encoding up front, assuming that all given fields are distinct.
        if fields.len() as u64 > self.limits.entries {
            return self.put_many(fields);
        }
        fields.map(|(name, value)| self.put(name, value).map(usize::from)).sum()
    }

    /// Makes the collection large, and sets these elements in their order. Returns the number of new ones.
    pub(crate) fn put_many<'e>(
        &mut self,
        elements: impl ExactSizeIterator<Item = (&'e [u8], &'e [u8])>,
    ) -> Result<usize, StoreError> {
        let small = match &mut self.body {
            Body::Small(small)
                if small.next_expiry().is_none() && self.keyspace.format().allows(Feature::Packs) =>
            {
                std::mem::replace(small, Small::new())
            }
            _ => {
                self.convert_to_large()?;
                return elements.map(|(name, value)| self.put(name, value).map(usize::from)).sum();
            }
        };
        crate::memory::check_for::<(u32, &[u8], &[u8])>(2 * elements.len())?;
        let mut all = Vec::with_capacity(small.len() as usize + elements.len());
        let mut cursor = small.cursor();
        while let Some(found) = cursor.next()? {
            all.push((position(found.name), found.name, found.value));
        }
        all.extend(elements.map(|(name, value)| (position(name), name, value)));
        all.sort_by_key(|&(position, name, _)| (position, name));
        let latest = || all.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)).filter_map(<[_]>::last);
        let mut packer = self.packer(latest().map(|(_, name, value)| packed_bytes(name, value)).sum())?;
        for &(position, name, value) in latest() {
            packer.push(position, name, value);
            packer.write(self.keyspace.kv);
        }
        self.finish_packing(packer);
        Ok((self.len() - small.len()) as usize)
    }

    /// Adds members to a set, and returns the number of new ones. A set of integers keeps up to `integers_max` in order.
    pub fn add_all(&mut self, members: &[&[u8]], integers_max: u64) -> Result<usize, StoreError> {
        let is_integer = |member: &&[u8]| parse_i64(member).is_some();
        // Like Redis, choose the large encoding up front, assuming that all given members are distinct.
        let has_integers = self.is_intset() && (!self.is_empty() || members.first().is_some_and(is_integer));
        if members.len() as u64 > if has_integers { integers_max } else { self.limits.entries } {
            return self.put_many(members.iter().map(|member| (*member, &b""[..])));
        }
        if has_integers && members.iter().all(is_integer) {
            return self.add_integers(&mut members.to_vec(), integers_max);
        }
        members.iter().map(|member| self.add(member, integers_max).map(usize::from)).sum()
    }

    /// Fills a new set with the result of a combination, of which it holds only a window at a time.
    pub fn fill(&mut self, mut result: Combination<'_>, integers_max: u64) -> Result<(), StoreError> {
        let is_packed = self.keyspace.format().allows(Feature::Packs);
        let small_max = usize::try_from(integers_max.max(self.limits.entries)).unwrap_or(usize::MAX);
        let mut names = Vec::new();
        let mut sample = Vec::new();
        let suffices = |members, bytes| members > SAMPLE_MEMBERS.max(small_max) || bytes > WINDOW_BYTES_MAX;
        while !(result.is_done() || is_packed && suffices(sample.len(), names.len())) {
            _ = result.advance(self.keyspace.kv, &mut |member| {
                sample.push((member.position, names.len()..names.len() + member.name.len()));
                names.extend_from_slice(member.name);
                ControlFlow::Continue(())
            })?;
        }
        let sample = sample.into_iter().map(|(position, name)| (position, &names[name]));
        if result.is_done() {
            return self.add_all(&Vec::from_iter(sample.map(|(_, name)| name)), integers_max).map(drop);
        }
        let bytes: u64 = sample.clone().map(|(_, name)| packed_bytes(name, b"")).sum();
        let mut packer = self.packer(bytes.saturating_mul(POSITIONS) / result.covered())?;
        sample.for_each(|(position, name)| packer.push(position, name, b""));
        while !result.is_done() {
            packer.write(self.keyspace.kv);
            _ = result.advance(self.keyspace.kv, &mut |member| {
                packer.push(member.position, member.name, b"");
                ControlFlow::Continue(())
            })?;
        }
        self.finish_packing(packer);
        Ok(())
    }

    fn packer(&mut self, bytes: u64) -> Result<Packer, StoreError> {
        let id = self.keyspace.fresh_id(&self.entry)?;
        Ok(Packer::new(Large::new(self.entry.head(), id), bytes))
    }

    fn finish_packing(&mut self, packer: Packer) {
        self.body = Body::Large(packer.finish(self.keyspace.kv));
        self.dirty = Dirty::Head;
    }
}
