//! Edits a tree, visiting each affected page once.

use bytes::Bytes;
use smallvec::SmallVec;

use super::page::{
    self, BYTES_MAX, Entry, HEADER_BYTES, Key, LEAF_BYTES_MAX, LONG_BYTES_MAX, NUMBER_BYTES, child_for,
    entries, entries_from, entry_at, level,
};
use super::{Pages, Splices, Tree};
use crate::kv::{Kv, Splice, StoreError, append_spliced, spliced, spliced_len};

/// The size in bytes below which a shrinking page joins its left neighbour.
const BYTES_MIN: usize = BYTES_MAX / if cfg!(test) { 4 } else { 8 };
/// The size in bytes at which a leaf of a new tree is complete. The rest is room for later entries.
const FILLED_BYTES: usize = LEAF_BYTES_MAX / 8 * 7;
/// The most pages that are changed without a copy. Each read looks through them.
const SPLICED_MAX: usize = 10;

/// A key with its new value, or with `None` if it is deleted.
pub type Change<'a> = (Key<'a>, Option<&'a [u8]>);

/// The edit of a page and of those below it.
#[derive(Clone, Copy)]
pub enum Edit<'a> {
    /// Applies changes whose keys are distinct and ascending.
    Changes(&'a [Change<'a>]),
    /// Deletes the entries of [`Tree::Order`] from the first rank to before the second. Whole leaves are dropped unread.
    DeleteRanks(u64, u64),
    /// Deletes the entries with whose key and value the function returns true.
    DeleteIf(&'a dyn Fn(Key<'_>, &[u8]) -> bool),
}

impl Edit<'_> {
    /// Returns the next entry of an inner page, from the offset `start` on, whose child is affected, and the child's part of
    /// the edit. The rest is kept for the later entries.
    fn take_child<'p>(
        &mut self,
        page: &'p [u8],
        start: usize,
    ) -> Result<Option<(Entry<'p>, Self)>, StoreError> {
        match self {
            Self::Changes(changes) => {
                let Some(&(key, _)) = changes.first() else { return Ok(None) };
                let entry = child_for(page, start, key)?;
                let end = entry_at(page, entry.end)
                    .map_or(changes.len(), |next| changes.partition_point(|(key, _)| *key < next.key));
                let own;
                (own, *changes) = changes.split_at(end);
                Ok(Some((entry, Self::Changes(own))))
            }
            Self::DeleteRanks(from, to) => Ok(entries_from(page, start).find_map(|entry| {
                let first = *from;
                let end = entry.count().min(*to);
                (*from, *to) = (from.saturating_sub(entry.count()), *to - end);
                (first < end).then_some((entry, Self::DeleteRanks(first, end)))
            })),
            Self::DeleteIf(_) => Ok(entry_at(page, start).map(|entry| (entry, *self))),
        }
    }
}

/// The change of a page.
enum Changed {
    /// The new page, which may be empty or overfull.
    Whole(Vec<u8>),
    /// A change after which the page is neither split nor joined.
    Spliced(Splices),
}

/// The change of a page, and the number of leaf entries that it has gained.
type Edited = (Changed, i64);

impl Pages {
    pub fn apply(&mut self, kv: &mut dyn Kv, tree: Tree, edit: Edit<'_>) -> Result<(), StoreError> {
        crate::memory::check(BYTES_MAX)?;
        let root = self.read(kv, tree as u64)?;
        let Some((changed, _)) = self.edit(kv, tree, &root, edit)? else { return Ok(()) };
        self.keep_splices(tree as u64, root, changed).map_or(Ok(()), |root| self.set_root(kv, tree, root))
    }

    /// Builds an empty tree from its leaves up. The keys are distinct and ascending.
    pub fn fill<'k, const WIDTH: usize>(
        &mut self,
        kv: &mut dyn Kv,
        tree: Tree,
        entries: impl Iterator<Item = (Key<'k>, [u8; WIDTH])>,
    ) -> Result<(), StoreError> {
        let mut entries = entries.peekable();
        let mut root = page::inner_header(1).to_vec();
        let mut leaf = tree.empty_leaf().to_vec();
        let mut bound = Key::default();
        while let Some((key, value)) = entries.next() {
            page::push(&mut leaf, key, &value);
            if leaf.len() >= FILLED_BYTES || entries.peek().is_none() {
                crate::memory::check(leaf.len())?;
                let id = self.new_id();
                self.attach(tree, &mut root, bound, id, leaf.clone());
                leaf.truncate(HEADER_BYTES);
                bound = entries.peek().map_or(bound, |(next, _)| next.shortest_above(key));
            }
        }
        self.set_root(kv, tree, root)
    }

    /// Stores a root, which may be overfull or have fewer than two children.
    fn set_root(&mut self, kv: &mut dyn Kv, tree: Tree, mut root: Vec<u8>) -> Result<(), StoreError> {
        while page::middle(&root).is_some() {
            let mut above = page::inner_header(level(&root).saturating_add(1)).to_vec();
            let id = self.new_id();
            self.attach(tree, &mut above, Key::default(), id, root);
            root = above;
        }
        while level(&root) > 0 && entries(&root).nth(1).is_none() {
            root = match entry_at(&root, HEADER_BYTES) {
                Some(only) => {
                    let child = self.below(kv, &root, only.child())?;
                    self.changed.insert(only.child(), None);
                    child.into()
                }
                None => tree.empty_leaf().to_vec(),
            };
        }
        self.write(tree as u64, root);
        Ok(())
    }

    /// Edits a page and those below it. Returns `None` if the page itself stays the same.
    fn edit(
        &mut self,
        kv: &mut dyn Kv,
        tree: Tree,
        old: &[u8],
        mut edit: Edit<'_>,
    ) -> Result<Option<Edited>, StoreError> {
        if level(old) == 0 {
            return Ok(match edit {
                Edit::Changes(changes) => Some(edit_leaf(old, changes)),
                Edit::DeleteRanks(from, to) => thin_leaf(old, |rank, _| (from..to).contains(&rank)),
                Edit::DeleteIf(is_deleted) => thin_leaf(old, |_, entry| is_deleted(entry.key, entry.value)),
            });
        }
        let mut new = Vec::new();
        let mut copied = 0;
        let mut searched = HEADER_BYTES;
        let mut growth = 0;
        // These are the new counts in `old[copied..]`.
        let mut counts = Splices::new();
        while let Some((entry, own)) = edit.take_child(old, searched)? {
            searched = entry.end;
            if level(old) == 1 && matches!(own, Edit::DeleteRanks(0, end) if end == entry.count()) {
                copy_recounted(&mut new, &old[copied..entry.start], copied, &mut counts);
                (copied, growth) = (entry.end, growth - entry.count() as i64);
                self.changed.insert(entry.child(), None);
                continue;
            }
            let before = self.below(kv, old, entry.child())?;
            if before.len() > LONG_BYTES_MAX
                && let Edit::Changes(changes) = own
                && let Some(long) =
                    only_key(&before).filter(|&long| changes.iter().all(|(key, _)| *key != long))
            {
                copy_recounted(&mut new, &old[copied..entry.start], copied, &mut counts);
                copied = entry.end;
                growth += self.attach_around(tree, &mut new, entry, long, changes);
                continue;
            }
            let Some((child, gained)) = self.edit(kv, tree, &before, own)? else { continue };
            let gained = if tree == Tree::Order { gained } else { 0 };
            let underfull_below = BYTES_MIN.min(before.len());
            growth += gained;
            match self.keep_splices(entry.child(), before, child) {
                Some(child) if child.len() < underfull_below || page::middle(&child).is_some() => {
                    new.reserve_exact(old.len() - copied);
                    copy_recounted(&mut new, &old[copied..entry.start], copied, &mut counts);
                    copied = entry.end;
                    if child.len() < underfull_below {
                        self.attach_underfull(kv, tree, &mut new, entry, child)?;
                    } else {
                        self.attach(tree, &mut new, entry.key, entry.child(), child);
                    }
                    continue;
                }
                Some(child) => self.write(entry.child(), child),
                None => {}
            }
            if gained != 0 {
                let count = entry.count().saturating_add_signed(gained);
                let bytes = SmallVec::from(page::encode_number(count));
                counts.push(Splice { range: entry.end - NUMBER_BYTES..entry.end, bytes });
            }
        }
        if copied == 0 {
            return Ok((!counts.is_empty()).then_some((Changed::Spliced(counts), growth)));
        }
        copy_recounted(&mut new, &old[copied..], copied, &mut counts);
        Ok(Some((Changed::Whole(new), growth)))
    }

    /// Keeps a change of the page `old` if it is small. Otherwise returns the new page.
    fn keep_splices(&mut self, id: u64, old: Bytes, changed: Changed) -> Option<Vec<u8>> {
        match changed {
            Changed::Whole(page) => return Some(page),
            Changed::Spliced(splices)
                if self.spliced.len() >= SPLICED_MAX
                    || self.changed.contains_key(&id)
                    || self.spliced.iter().any(|(other, ..)| *other == id) =>
            {
                self.changed.insert(id, Some(spliced(old, &splices)));
            }
            Changed::Spliced(splices) => self.spliced.push((id, old, splices)),
        }
        None
    }

    /// Stores a page, in pieces if it is overfull, and appends their entries to `parent`.
    fn attach(&mut self, tree: Tree, parent: &mut Vec<u8>, key: Key<'_>, id: u64, child: Vec<u8>) {
        if let Some((at, separator)) = page::middle(&child) {
            self.attach(tree, parent, key, id, child[..at].to_vec());
            let id = self.new_id();
            self.attach(tree, parent, separator, id, [&child[..HEADER_BYTES], &child[at..]].concat());
        } else {
            page::push_child(parent, key, id, if tree == Tree::Order { page::count(&child) } else { 0 });
            self.write(id, child);
        }
    }

    /// Appends `entry`, whose leaf has only the key `long`, to `parent`. The keys that `changes` add get new leaves before and
    /// after it, so that it is not written again. Returns the number of leaf entries that `parent` has gained.
    fn attach_around(
        &mut self,
        tree: Tree,
        parent: &mut Vec<u8>,
        entry: Entry<'_>,
        long: Key<'_>,
        changes: &[Change<'_>],
    ) -> i64 {
        let added: Vec<_> = changes.iter().filter_map(|&(key, value)| Some((key, value?))).collect();
        let (below, above) = added.split_at(added.partition_point(|(key, _)| *key < long));
        let mut attach_leaf = |parent: &mut Vec<u8>, bound, pairs: &[(Key<'_>, &[u8])]| {
            let mut leaf = tree.empty_leaf().to_vec();
            let id = self.new_id();
            pairs.iter().for_each(|&(key, value)| page::push(&mut leaf, key, value));
            self.attach(tree, parent, bound, id, leaf);
        };
        let mut bound = entry.key;
        if let Some(&(last, _)) = below.last() {
            attach_leaf(parent, bound, below);
            bound = long.shortest_above(last);
        }
        page::push(parent, bound, entry.value);
        if let Some((first, _)) = above.first() {
            attach_leaf(parent, first.shortest_above(long), above);
        }
        if tree == Tree::Order { added.len() as i64 } else { 0 }
    }

    /// Drops the page of `entry` if it is empty, and otherwise joins it with the last child that `parent` has so far.
    fn attach_underfull(
        &mut self,
        kv: &mut dyn Kv,
        tree: Tree,
        parent: &mut Vec<u8>,
        entry: Entry<'_>,
        child: Vec<u8>,
    ) -> Result<(), StoreError> {
        self.changed.insert(entry.child(), None);
        if child.len() == HEADER_BYTES {
            return Ok(());
        }
        let earlier = parent.clone();
        if let Some(last) = entries(&earlier).last()
            && let left = self.below(kv, &earlier, last.child())?
            && left.len() <= LONG_BYTES_MAX
        {
            parent.truncate(last.start);
            self.attach(tree, parent, last.key, last.child(), page::join(&left, entry.key, &child));
        } else {
            self.attach(tree, parent, entry.key, entry.child(), child);
        }
        Ok(())
    }

    fn write(&mut self, id: u64, mut page: Vec<u8>) {
        // No budget counts spare capacity.
        if page.capacity() > page.len() + page.len() / 4 {
            page.shrink_to_fit();
        }
        self.changed.insert(id, Some(page.into()));
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }
}

/// Returns the key of a leaf that has only one.
fn only_key(page: &[u8]) -> Option<Key<'_>> {
    entry_at(page, HEADER_BYTES)
        .filter(|only| level(page) == 0 && only.end == page.len())
        .map(|only| only.key)
}

/// Appends a piece of a page, which begins at the offset `start`, and writes the `counts` into it.
fn copy_recounted(new: &mut Vec<u8>, piece: &[u8], start: usize, counts: &mut Splices) {
    let end = new.len();
    new.extend_from_slice(piece);
    for Splice { range, bytes } in counts.drain(..) {
        new[end + range.start - start..][..NUMBER_BYTES].copy_from_slice(&bytes);
    }
}

fn edit_leaf(old: &[u8], changes: &[Change<'_>]) -> Edited {
    const LENGTHS_BYTES: usize = 12;
    let mut splices = Splices::new();
    let mut searched = HEADER_BYTES;
    let mut growth = 0;
    for &(key, value) in changes {
        let next = page::seek(old, searched, key);
        let at = next.map_or(old.len(), |next| next.start);
        let same = next.filter(|next| next.key == key);
        searched = same.map_or(at, |same| same.end);
        growth += i64::from(value.is_some()) - i64::from(same.is_some());
        let (from, bytes) = match (same, value) {
            (Some(same), Some(value)) => (same.end - same.value.len(), SmallVec::from(value)),
            (None, Some(value)) => {
                let mut entry = Vec::with_capacity(LENGTHS_BYTES + key.name.len() + value.len());
                page::push(&mut entry, key, value);
                (at, entry.into())
            }
            (_, None) => (at, SmallVec::new()),
        };
        splices.push(Splice { range: from..searched, bytes });
    }
    let len = spliced_len(old.len(), &splices);
    if !splices.spilled() && (BYTES_MIN..=LEAF_BYTES_MAX).contains(&len) {
        return (Changed::Spliced(splices), growth);
    }
    let mut new = Vec::with_capacity(len);
    append_spliced(old, 0..old.len(), &splices, |piece| new.extend_from_slice(piece));
    (Changed::Whole(new), growth)
}

/// Deletes the entries of a leaf with whose index `is_deleted` returns true. Returns `None` if there are none.
fn thin_leaf(old: &[u8], is_deleted: impl Fn(u64, Entry<'_>) -> bool) -> Option<Edited> {
    let mut new = Vec::new();
    let mut copied = 0;
    let mut growth = 0;
    for (_, entry) in (0..).zip(entries(old)).filter(|&(at, entry)| is_deleted(at, entry)) {
        new.extend_from_slice(&old[copied..entry.start]);
        (copied, growth) = (entry.end, growth - 1);
    }
    (growth < 0).then(|| (Changed::Whole([&new, &old[copied..]].concat()), growth))
}
