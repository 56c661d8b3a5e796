//! Makes the bounds in inner pages anew from the present members. A bound is a score and the beginning of a member, and
//! otherwise outlasts that member.

use super::{
    Pages, Tree,
    page::{self, HEADER_BYTES, Key, child_for, corrupt, entries, entry_at, level},
};
use crate::kv::{Kv, StoreError};

/// A [`Key`] that owns its name.
pub type Bound = (u64, Vec<u8>);

fn key((number, name): &Bound) -> Key<'_> {
    Key { number: *number, name }
}

impl Pages {
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Renews the bounds in the lowest inner page on the way to `from`, and the one that follows this page. Returns that
    /// bound, unless the page is the last.
    pub fn renew_bounds(
        &mut self,
        kv: &mut dyn Kv,
        tree: Tree,
        from: &Bound,
    ) -> Result<Option<Bound>, StoreError> {
        let mut id = tree as u64;
        let mut page = self.read(kv, tree as u64)?;
        let mut following = None;
        while level(&page) > 1 {
            let entry = child_for(&page, HEADER_BYTES, key(from))?;
            let next = entry_at(&page, entry.end).map(|next| next.child());
            following = self.renew_page(kv, id, &page, &|child| Some(child) == next)?.or(following);
            (id, page) = (entry.child(), self.below(kv, &page, entry.child())?);
        }
        if level(&page) == 1 {
            self.renew_page(kv, id, &page, &|_| true)?;
        }
        Ok(following)
    }

    /// Clears the first bound of an inner page, and renews those of the chosen children. Returns the last that it has renewed.
    fn renew_page(
        &mut self,
        kv: &mut dyn Kv,
        id: u64,
        old: &[u8],
        is_chosen: &dyn Fn(u64) -> bool,
    ) -> Result<Option<Bound>, StoreError> {
        let mut new = old[..HEADER_BYTES].to_vec();
        let mut left = None;
        let mut renewed = None;
        for entry in entries(old) {
            match left.replace(entry.child()) {
                None => page::push(&mut new, Key::default(), entry.value),
                Some(left) if is_chosen(entry.child()) => {
                    let below = self.edge(kv, old, left, true)?;
                    let above = self.edge(kv, old, entry.child(), false)?;
                    // No other bound between these two is shorter, so the page does not grow.
                    let bound = key(&above).shortest_above(key(&below));
                    page::push(&mut new, bound, entry.value);
                    renewed = Some((bound.number, bound.name.to_vec()));
                }
                Some(_) => page::push(&mut new, entry.key, entry.value),
            }
        }
        if new != old {
            self.changed.insert(id, Some(new.into()));
        }
        Ok(renewed)
    }

    /// Returns the first or the last key of the leaves at or below a child of `parent`.
    fn edge(&self, kv: &mut dyn Kv, parent: &[u8], child: u64, is_last: bool) -> Result<Bound, StoreError> {
        let page = self.below(kv, parent, child)?;
        let entry =
            if is_last { entries(&page).last() } else { entries(&page).next() }.ok_or_else(corrupt)?;
        match level(&page) {
            0 => Ok((entry.key.number, entry.key.name.to_vec())),
            _ => self.edge(kv, &page, entry.child(), is_last),
        }
    }
}
