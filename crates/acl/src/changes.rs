//! Decides which commands of the change stream a user sees: those with values that it could also read from their keys.

use commands::{Id, Spec, flags::category, journal::key_elsewhere, keyspec::key_flag::ACCESS};

use crate::{Selector, User};

/// The commands that read a whole value, by the categories of the commands that write such values. XREAD is not among them,
/// so that a user with nothing else gets an error instead of a stream that lacks almost everything.
const READERS: [(u32, &[Id]); 10] = [
    (category::STRING | category::BITMAP | category::HYPERLOGLOG, &[Id::Get, Id::Mget]),
    (category::HASH, &[Id::Hgetall, Id::Hscan]),
    (category::LIST, &[Id::Lrange]),
    (category::SET, &[Id::Smembers, Id::Sscan]),
    (category::SORTEDSET | category::GEO, &[Id::Zrange, Id::Zscan]),
    (category::STREAM, &[Id::Xrange]),
    (category::JSON, &[Id::JsonGet]),
    (category::ARRAY, &[Id::Arscan]),
    (category::BLOOM, &[Id::BfScandump]),
    (category::KEYSPACE | category::VECTORSET, &[Id::Dump]),
];

impl User {
    /// Returns true if the change stream shows the user a command that was executed in database `db`.
    pub fn sees_change(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> bool {
        if spec.categories().has(category::SCRIPTING) {
            return self.sees_libraries();
        }
        let sees = |(db, key): (u8, &[u8])| {
            self.selectors.iter().any(|selector| {
                selector.databases.includes(Some(db))
                    && selector.reads_values_of(spec)
                    && selector.allows_key(key, ACCESS)
            })
        };
        let mut keys =
            spec.key_positions(args).map(|at| (db, args[at])).chain(key_elsewhere(spec, args)).peekable();
        if keys.peek().is_some() {
            keys.all(sees)
        } else {
            spec.is_database_wide() && !spec.is_search() || self.sees_all_changes()
        }
    }

    /// Returns true if the user may read values of some type, without which the change stream has nothing to show.
    pub fn sees_any_changes(&self) -> bool {
        self.selectors.iter().any(Selector::reads_any_values)
    }

    /// Returns true if the change stream hides nothing from the user.
    pub fn sees_all_changes(&self) -> bool {
        let reads_everywhere = |ids: &[Id]| {
            self.selectors
                .iter()
                .any(|it| it.allows_any(ids) && it.reads_all_keys() && it.databases.includes(None))
        };
        self.sees_libraries() && READERS.iter().all(|&(_, ids)| reads_everywhere(ids))
    }

    fn sees_libraries(&self) -> bool {
        self.may_read(None, None)
            && self.selectors.iter().any(|selector| selector.allows_any(&[Id::FunctionList]))
    }
}

impl Selector {
    fn allows_any(&self, ids: &[Id]) -> bool {
        ids.iter().any(|id| self.commands.allows(id.spec(), &[]))
    }

    fn reads_any_values(&self) -> bool {
        READERS.iter().any(|&(_, ids)| self.allows_any(ids))
    }

    /// Returns true if the selector allows a command that reads what `spec` writes.
    fn reads_values_of(&self, spec: &Spec) -> bool {
        // These commands name keys of any type, and contain no value.
        if matches!(
            spec.id,
            Id::Del
                | Id::Unlink
                | Id::Pexpireat
                | Id::Persist
                | Id::Rename
                | Id::Renamenx
                | Id::Copy
                | Id::Move
        ) {
            return self.reads_any_values();
        }
        let categories = spec.categories();
        self.allows_any(
            READERS.iter().find(|(bits, _)| categories.has(*bits)).map_or(&[Id::Dump], |&(_, ids)| ids),
        )
    }
}
