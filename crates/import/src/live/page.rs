//! The changes in a page of the change stream, and the keys that are wrong after a client has applied them. It does no I/O.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use commands::{Id, Spec, StreamId, journal};

type Name = (u64, Bytes);

/// Returns true for a flush or a swap. A change of an index goes to all masters too, but makes no key wrong.
fn changes_all_keys(spec: &Spec) -> bool {
    spec.is_database_wide() && !spec.is_search()
}

/// One command, or the commands that together give a key its value.
pub(super) struct Change {
    /// The id and the row of the first command.
    pub id: StreamId,
    pub spec: &'static Spec,
    pub db: u64,
    pub keys: Vec<Name>,
    pub commands: Vec<(Id, Vec<Bytes>)>,
}

impl Change {
    /// Returns the change of one entry, or `None` if its words are no command that a server takes.
    pub fn of(id: StreamId, db: u64, words: Vec<Bytes>) -> Option<Self> {
        let argv = Vec::from_iter(words.iter().map(|word| &word[..]));
        let spec = commands::resolve(&argv).ok()?;
        let args = &argv[1..];
        if changes_all_keys(spec) && args.iter().any(|word| *word == b"SLOTS") {
            return None;
        }
        let mut keys = Vec::from_iter(spec.key_positions(args).map(|at| (db, words[at + 1].clone())));
        keys.extend(
            journal::key_elsewhere(spec, args).map(|(db, name)| (db.into(), Bytes::copy_from_slice(name))),
        );
        Some(Self { id, spec, db, keys, commands: vec![(spec.id, words)] })
    }

    /// Appends the change to a page, as a part of the last one if it continues that one's value.
    pub fn append_to(self, page: &mut Vec<Self>) {
        use Id::*;
        let adds =
            matches!(self.spec.id, Rpush | Sadd | Zadd | Hset | Vadd | Hpexpireat | Restore | Pexpireat);
        match page.last_mut() {
            Some(last)
                if adds && last.spec.id == Del && last.keys == self.keys && last.expiry_ms().is_none() =>
            {
                last.commands.extend(self.commands);
            }
            _ => page.push(self),
        }
    }

    /// Returns true if the result does not depend on the earlier values of the keys.
    pub fn replaces(&self) -> bool {
        matches!(self.spec.id, Id::Del | Id::Set)
    }

    /// Returns the time of the PEXPIREAT with which the change ends.
    pub fn expiry_ms(&self) -> Option<u64> {
        let (_, words) = self.commands.last().filter(|(id, _)| *id == Id::Pexpireat)?;
        resp::number::parse_i64(words.get(2)?)?.try_into().ok()
    }
}

/// Returns the keys that may be wrong after these changes, each given with true if it has failed. `origin_ms` is a time of the
/// origin's clock after the last one. Returns `None` if any key may be wrong.
pub(super) fn wrong_keys<'a>(
    applied: impl Iterator<Item = (&'a Change, bool)>,
    origin_ms: u64,
) -> Option<BTreeSet<Name>> {
    let mut wrong = BTreeSet::new();
    let mut expiries = HashMap::<&Name, u64>::new();
    for (change, has_failed) in applied {
        if changes_all_keys(change.spec) && has_failed || change.spec.id == Id::Swapdb && !wrong.is_empty() {
            return None;
        }
        if change.replaces() {
            for key in &change.keys {
                wrong.remove(key);
                expiries.remove(key);
            }
        }
        let may_have_expired = |key: &Name| expiries.get(key).is_some_and(|&when_ms| when_ms <= origin_ms);
        if has_failed || change.keys.iter().any(|key| wrong.contains(key) || may_have_expired(key)) {
            wrong.extend(change.keys.iter().cloned());
        }
        expiries.extend(change.keys.first().zip(change.expiry_ms()));
    }
    Some(wrong)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns the page of commands that have semicolons between them.
    pub(in crate::live) fn changes(journal: &str) -> Vec<Change> {
        let mut page = Vec::new();
        for command in journal.split("; ") {
            let words = command.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
            Change::of(StreamId::MIN, 0, words).unwrap().append_to(&mut page);
        }
        page
    }

    /// Returns the names of the wrong keys at the origin's time 100, if the command `failing` fails.
    fn wrong(journal: &str, failing: Id) -> Option<String> {
        let page = changes(journal);
        let keys = wrong_keys(page.iter().map(|change| (change, change.spec.id == failing)), 100)?;
        Some(keys.iter().map(|(_, name)| str::from_utf8(name).unwrap()).collect())
    }

    #[test]
    fn a_command_after_the_expiry_of_its_key_makes_the_key_wrong() {
        for (journal, keys) in [
            ("PEXPIREAT a 101; SADD a x; PEXPIREAT a 900", ""),
            ("PEXPIREAT a 100; PEXPIREAT a 900", "a"),
            ("PEXPIREAT a 99; SUNIONSTORE b a; RENAME b c; SADD d x", "abc"),
            ("PEXPIREAT a 99; SADD a x; DEL a; SADD a x; PEXPIREAT a 99", ""),
            ("DEL a; SADD a x; PEXPIREAT a 99; SADD a y", "a"),
        ] {
            assert_eq!(wrong(journal, Id::Ping).unwrap(), keys, "{journal}");
        }
    }

    #[test]
    fn a_failure_makes_only_the_keys_wrong_that_depend_on_it() {
        assert_eq!(wrong("INCR c; LPOP a 2; RPOPLPUSH a b; INCR c", Id::Lpop).unwrap(), "ab");
        assert_eq!(wrong("DEL a; SADD a x", Id::Del).unwrap(), "a");
        assert_eq!(wrong("LPOP a 2; SWAPDB 0 1", Id::Lpop), None);
        assert_eq!(wrong("FLUSHDB", Id::Flushdb), None);
    }
}
