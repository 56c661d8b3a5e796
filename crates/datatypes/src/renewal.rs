//! Renews the records that a live value has derived from elements that it has since lost (ADR 97): the bounds of a large sorted
//! set, the centres of a vector set, and the messages that a stream has forgotten. It works in slices, and changes nothing that a client can read.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::{
    Kv, KvMut, Record, StoreError, System, Type, key,
    layout::{
        Large,
        tree::{Bound, Tree},
    },
    stream::Stream,
    vector_set::VectorSet,
};

/// The work of one search for a value, in records read, and the work that a seek counts as.
const SEARCH_WORK: usize = 2048;
const SEEK_WORK: usize = 16;
const BYTES_PER_RECORD: usize = 1 << 10;

/// The place at which a pass over a store goes on.
#[derive(Debug, Clone, Default)]
pub struct Cursor {
    /// The store key of the value that is being renewed, or from which on the next is sought.
    head: Bytes,
    /// The id of that value, because another may take its name; `None` during the search.
    collection: Option<u64>,
    /// The next bound in each tree of a sorted set; `None` after the last.
    bounds: [Option<Bound>; 2],
    /// The last renewed page of a vector set.
    page: Vec<u8>,
}

impl Cursor {
    fn at(head: impl Into<Bytes>) -> Self {
        Self { head: head.into(), ..Self::default() }
    }

    pub fn is_at_end(&self) -> bool {
        self.head.first() >= Some(&System::MARK)
    }

    /// Does one slice of the work, and returns the next cursor. Returns `None` if the slice would write, and `may_write` is false.
    pub fn advance(
        mut self,
        kv: &mut dyn KvMut,
        now_ms: u64,
        may_write: bool,
    ) -> Result<Option<Self>, StoreError> {
        let Some(collection) = self.collection else { return self.search(kv).map(Some) };
        let record = kv.get(&self.head)?.map(Record::decode).transpose()?;
        let Some(record) = record.filter(|record| record.collection_id() == Some(collection)) else {
            return Ok(Some(Self::at(self.head)));
        };
        let goes_on = if record.kind == Type::VectorSet {
            if !may_write {
                return Ok(None);
            }
            let set = VectorSet::under(&record, &self.head)?;
            let (partitions, fetch) = (set.partitions(), |kv: &mut dyn Kv, id: &[u8]| set.direction(kv, id));
            let mut editor = partitions.edit(kv, &fetch)?;
            let page = editor.renew_centre(&self.page)?;
            editor.finish().save(kv);
            page.map(|page| self.page = page).is_some()
        } else if record.kind == Type::Stream {
            if !may_write {
                return Ok(None);
            }
            Stream::sweep_stored(kv, record, &self.head, now_ms)?
        } else if let Some(mut pages) = Large::of(&record, &self.head)?.and_then(|large| large.pages()) {
            for (tree, bound) in [Tree::Members, Tree::Order].into_iter().zip(&mut self.bounds) {
                *bound = bound.take().map_or(Ok(None), |from| pages.renew_bounds(kv, tree, &from))?;
            }
            if pages.has_changes() && !may_write {
                return Ok(None);
            }
            pages.save(kv);
            self.bounds.iter().any(Option::is_some)
        } else {
            false
        };
        Ok(Some(if goes_on { self } else { Self::at([&self.head[..], &[0]].concat()) }))
    }

    /// Returns the cursor of the next value that may have such records, or else that at which the search goes on.
    fn search(mut self, kv: &mut dyn Kv) -> Result<Self, StoreError> {
        let mut work = 0;
        while work < SEARCH_WORK && self.collection.is_none() && !self.is_at_end() {
            let from = std::mem::replace(&mut self, Self::at(vec![System::MARK])).head;
            work += SEEK_WORK;
            kv.scan(&from, &[System::MARK], &mut |stored, value| {
                work += 1 + (stored.len() + value.len()) / BYTES_PER_RECORD;
                if let Some(part) = key::parse_part(stored) {
                    self = Self::at(key::database_in_slot(part.slot, part.db).to.to_vec());
                    return ControlFlow::Break(());
                }
                let record = Record::decode(Bytes::copy_from_slice(value)).ok();
                let due = record.filter(|record| match record.kind {
                    Type::Stream => Stream::has_messages(record, stored),
                    kind => matches!(kind, Type::SortedSet | Type::VectorSet),
                });
                self = match due.and_then(|record| record.collection_id()) {
                    Some(id) => Self {
                        collection: Some(id),
                        bounds: [(); 2].map(|()| Some(Bound::default())),
                        ..Self::at(stored.to_vec())
                    },
                    None if work >= SEARCH_WORK => Self::at([stored, &[0]].concat()),
                    None => return ControlFlow::Continue(()),
                };
                ControlFlow::Break(())
            })?;
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EncodingLimits, Keyspace, Random, check::check_invariants, mem::MemKv};

    const NAME: &[u8] = b"board";

    fn has_secret(kv: &mut MemKv) -> bool {
        let mut found = false;
        kv.scan(&[], &[System::MARK], &mut |_, value| {
            found |= value.windows(4).any(|bytes| bytes == b"hush");
            ControlFlow::Continue(())
        })
        .unwrap();
        found
    }

    /// Adds or removes members of one score, so that bounds have the beginnings of their names.
    fn edit(kv: &mut MemKv, members: impl IntoIterator<Item = String>, adds: bool) {
        let exists = kv.key_count(0) > 0;
        let (mut keyspace, limits) = (Keyspace::new(kv, 0, 1000, 1), EncodingLimits::DEFAULT.sorted_set);
        let entry = keyspace.entry(NAME).unwrap();
        let mut set = match exists {
            true => keyspace.edit_sorted(entry, limits).unwrap(),
            false => keyspace.create_sorted(entry, limits, None),
        };
        for member in members {
            match adds {
                true => drop(set.put(member.as_bytes(), 0.0).unwrap()),
                false => drop(set.remove(member.as_bytes()).unwrap()),
            }
        }
        set.save();
    }

    #[test]
    fn no_bound_has_a_removed_member_after_a_pass_beside_writes() {
        for seed in 0..5 {
            let (mut kv, mut random) = (MemKv::default(), Random::new(seed));
            let secrets = || (0..1200).map(|at| format!("{:03}hush{}", at / 7, at % 7));
            edit(&mut kv, secrets().chain((0..1200).map(|at| format!("{:03}a{at}", at / 7))), true);
            edit(&mut kv, secrets(), false);
            assert!(has_secret(&mut kv));
            let mut cursor = Cursor::default();
            while !cursor.is_at_end() {
                cursor = cursor.advance(&mut kv, 0, true).unwrap().unwrap();
                let (at, adds) = (random.next_u64() % 1200, random.next_u64() % 2 == 0);
                edit(&mut kv, (at..at + 9).map(|at| format!("{:03}a{at}", at / 7)), adds);
            }
            check_invariants(&kv);
            assert!(!has_secret(&mut kv), "seed {seed}");
        }
    }
}
