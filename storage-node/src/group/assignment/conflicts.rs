//! The search for keys that conflict with a namespace rule that is being added or removed.
//!
//! A key conflicts if adding or removing the rule would hide it. No such key can be created during the
//! search, because commands on the names of a changing rule are refused. A new rule also conflicts with a search index
//! that covers one of its names.

use std::{collections::BTreeSet, ops::ControlFlow};

use datatypes::{
    database,
    kv::{Kv, StoreError},
    slots,
};
use search::Catalog;
use topology::{
    Namespaces, SLOT_COUNT, SlotSet, Version,
    namespace::{ConflictCheck, Phase, name_of},
};

/// The most keys, expired ones too, and the most slots that one step of the search visits.
const KEYS_PER_STEP: usize = 4096;
const SLOTS_PER_STEP: u16 = 512;

/// The position and findings of an incremental search through all keys of the group.
pub(super) struct Search {
    version: u64,
    /// The databases that remain to be searched, the current one first.
    databases: Vec<u8>,
    /// The slot and the key at which the next step begins.
    next: (u16, Vec<u8>),
    in_use: BTreeSet<String>,
}

impl Search {
    pub fn new(version: u64) -> Self {
        Self { version, databases: database::all().collect(), next: (0, Vec::new()), in_use: BTreeSet::new() }
    }

    /// Returns the topology version of the newest rule that the search covers.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the rules with which the keys visited so far conflict.
    pub fn into_found(self) -> ConflictCheck {
        ConflictCheck { version: Version(self.version), in_use: self.in_use }
    }

    /// Makes all rules that are being added conflict, because another server writes keys of any name.
    pub fn refuse_additions(&mut self, rules: &Namespaces) {
        let added = rules.rules().filter(|(_, rule)| rule.phase == Phase::Adding);
        self.in_use.extend(added.map(|(text, _)| text.to_owned()));
    }

    /// Searches the next part of the keys. Returns true if the search is complete.
    pub fn resume(&mut self, kv: &mut dyn Kv, rules: &Namespaces, now_ms: u64) -> Result<bool, StoreError> {
        while let Some(&db) = self.databases.first() {
            let (slot, first) = std::mem::take(&mut self.next);
            if slot >= SLOT_COUNT || kv.key_count(db) == 0 {
                self.databases.remove(0);
                continue;
            }
            let range = slot..slot + SLOTS_PER_STEP;
            let mut seen = 0;
            self.next.0 = range.end;
            slots::walk(kv, &SlotSet::all(), (range, &first), db, now_ms, &mut |head, live| {
                if seen == KEYS_PER_STEP {
                    self.next = (head.slot.number(), head.key.to_vec());
                    return ControlFlow::Break(());
                }
                seen += 1;
                self.in_use.extend(live.and(conflicting_rule(rules, db, head.key)).map(str::to_owned));
                ControlFlow::Continue(())
            })?;
            return Ok(false);
        }
        for prefix in Catalog::read(kv)?.indexes().iter().flat_map(|index| &index.definition.prefixes) {
            let added = rules.under(prefix).filter(|(_, rule)| rule.phase == Phase::Adding);
            self.in_use.extend(added.map(|(text, _)| text.to_owned()));
        }
        Ok(true)
    }
}

/// Returns the rule being added or removed that would hide this key, if there is one.
fn conflicting_rule<'a>(rules: &'a Namespaces, db: u8, key: &[u8]) -> Option<&'a str> {
    let (name, phase) = match database::is_shards(db) {
        false => (key, Phase::Adding),
        true => (name_of(key)?, Phase::Removing),
    };
    rules.of(name).filter(|(_, rule)| rule.phase == phase).map(|(text, _)| text)
}

#[cfg(test)]
mod tests {
    use datatypes::{Keyspace, mem::MemKv};
    use topology::{ClusterState, Command};

    use super::*;

    type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> std::ops::ControlFlow<()> + 'a;

    /// A store that counts its scans and the pairs that they visit.
    struct Metered(MemKv, usize);

    impl Kv for Metered {
        fn get(&mut self, key: &[u8]) -> Result<Option<bytes::Bytes>, StoreError> {
            self.0.get(key)
        }

        fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
            self.1 += 1;
            self.0.scan(from, to, &mut |key, value| {
                self.1 += 1;
                visit(key, value)
            })
        }

        fn scan_back(&mut self, _: &[u8], _: &[u8], _: &mut Visit<'_>) -> Result<(), StoreError> {
            unreachable!("the search goes forward")
        }

        fn key_count(&self, db: u8) -> u64 {
            self.0.key_count(db)
        }

        fn key_counts_in(&self, db: u8, slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
            self.0.key_counts_in(db, slots)
        }
    }

    #[test]
    fn each_step_of_the_search_does_little_work() {
        let (mut kv, mut state) = (Metered(MemKv::default(), 0), ClusterState::default());
        state
            .apply(&Command::Init { cluster_id: "c".into(), replication: 1, format: topology::FORMAT })
            .unwrap();
        state.apply(&Command::AddNamespace { rule: "users".into() }).unwrap();
        // The keys with the tag have expired, and come before `users` in its slot.
        let spread = (0..10_000).map(|n| (format!("key:{n}"), None));
        let tagged = (0..20_000).map(|n| (format!("a{{users}}{n}"), Some(5)));
        for (key, expiry_ms) in spread.chain(tagged).chain([("users".to_owned(), None)]) {
            let mut keyspace = Keyspace::new(&mut kv.0, 0, 0, 0);
            let entry = keyspace.entry(key.as_bytes()).unwrap();
            keyspace.put_string(entry, b"v", expiry_ms);
        }
        let (mut search, mut before) = (Search::new(1), 0);
        while !search.resume(&mut kv, &state.namespaces, 10).unwrap() {
            assert!(kv.1 - std::mem::replace(&mut before, kv.1) < 2 * KEYS_PER_STEP);
        }
        assert!(kv.1 < 40_000, "{}", kv.1);
        assert_eq!(search.into_found().in_use, ["users".to_owned()].into());
    }

    #[test]
    fn a_key_conflicts_with_a_rule_that_would_hide_it() {
        let mut state = ClusterState::default();
        let mut apply = |command| drop(state.apply(&command).unwrap());
        apply(Command::Init { cluster_id: "c".into(), replication: 1, format: topology::FORMAT });
        for rule in ["users", "old:*", "calm"] {
            apply(Command::AddNamespace { rule: rule.into() });
        }
        let settled = [("old:*", 3), ("calm", 4)];
        for (rule, since) in settled {
            apply(Command::SettleNamespace { rule: rule.into(), since: Version(since), in_use: false });
        }
        apply(Command::RemoveNamespace { rule: "old:*".into() });
        let rules = &state.namespaces;
        assert_eq!(conflicting_rule(rules, 3, b"users"), Some("users"));
        assert_eq!(conflicting_rule(rules, 3, b"old:1"), None, "keys can come back to it");
        assert_eq!(conflicting_rule(rules, database::shards_of(3), b"{abc}old:1"), Some("old:*"));
        assert_eq!(conflicting_rule(rules, database::shards_of(3), b"{abc}calm"), None);
        assert_eq!(conflicting_rule(rules, 3, b"other"), None);
    }
}
