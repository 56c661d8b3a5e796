//! The numbers under which a group stores the databases, which SWAPDB exchanges (ADR 75).
//!
//! ```text
//! FF 0D  →  stored:u8*        by the number that clients select; later databases are stored under their own
//! ```

use crate::{
    System,
    database::{self, DATABASES_MAX},
};

/// A permutation of the database numbers. The default changes none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DatabaseMap<'a>(pub &'a [u8]);

impl DatabaseMap<'_> {
    pub const KEY: &'static [u8] = &System::Databases.prefix();

    /// Returns the number under which a client's database, or its database of shards, is stored.
    #[inline]
    pub fn stored(self, db: u8) -> u8 {
        renumber(db, |selected| self.0.get(usize::from(selected)).copied())
    }

    /// Reverses [`Self::stored`].
    #[inline]
    pub fn selected(self, db: u8) -> u8 {
        renumber(db, |stored| self.0.iter().position(|&it| it == stored).map(|at| at as u8))
    }

    /// Returns the encoded map in which two databases have changed places.
    pub fn swapped(self, a: u8, b: u8) -> Vec<u8> {
        let mut map: Vec<u8> = (0..DATABASES_MAX).map(|db| self.stored(db)).collect();
        map.swap(a.into(), b.into());
        let changed = (0..DATABASES_MAX).rposition(|db| map[usize::from(db)] != db);
        map.truncate(changed.map_or(0, |last| last + 1));
        map
    }
}

/// Replaces the bits that clients select. The number of staged parts is no database, and stays.
#[inline]
fn renumber(db: u8, new: impl Fn(u8) -> Option<u8>) -> u8 {
    let number = db % DATABASES_MAX;
    new(number).filter(|_| !database::is_expiring(db)).map_or(db, |new| db - number + new % DATABASES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swaps_compose_and_undo_each_other() {
        let once = DatabaseMap::default().swapped(0, 63);
        let twice = DatabaseMap(&once).swapped(0, 1);
        let map = DatabaseMap(&twice);
        assert_eq!([0, 1, 2, 63, 0x80, 0x7F].map(|db| map.stored(db)), [1, 63, 2, 0, 0x81, 0x7F]);
        assert!((0..=u8::MAX).all(|db| map.selected(map.stored(db)) == db));
        assert!(DatabaseMap(&once).swapped(63, 0).is_empty());
    }
}
