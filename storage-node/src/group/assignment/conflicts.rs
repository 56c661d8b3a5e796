//! The search for keys that conflict with a namespace rule that is being added or removed.
//!
//! A key conflicts if adding or removing the rule would hide it. No such key can be created during the
//! search, because commands on the names of a changing rule are refused.

use std::{collections::BTreeSet, ops::ControlFlow};

use datatypes::{
    database,
    kv::{Kv, StoreError},
    slots,
};
use topology::{
    Namespaces, SLOT_COUNT, Version,
    namespace::{ConflictCheck, Phase, name_of},
};

/// The number of keys that the search visits before it yields. A slot is always finished first.
const KEYS_PER_STEP: usize = 20_000;

/// The position and findings of an incremental search through all keys of the group.
pub(super) struct Search {
    version: u64,
    /// The databases that remain to be searched, the current one first.
    databases: Vec<u8>,
    slot: u16,
    in_use: BTreeSet<String>,
}

impl Search {
    pub fn new(version: u64) -> Self {
        Self { version, databases: database::all().collect(), slot: 0, in_use: BTreeSet::new() }
    }

    /// Returns the topology version of the newest rule that the search covers.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the rules with which the keys visited so far conflict.
    pub fn into_found(self) -> ConflictCheck {
        ConflictCheck { version: Version(self.version), in_use: self.in_use }
    }

    /// Searches the next part of the keys. Returns true if the search is complete.
    pub fn resume(&mut self, kv: &mut dyn Kv, rules: &Namespaces, now_ms: u64) -> Result<bool, StoreError> {
        let mut seen = 0;
        while let Some(&db) = self.databases.first() {
            let Some(slot) = slots::next_used_slot(kv, self.slot, SLOT_COUNT, db)? else {
                self.databases.remove(0);
                self.slot = 0;
                continue;
            };
            let in_use = &mut self.in_use;
            slots::keys_of_slot(kv, slot, db, now_ms, &mut |key, _| {
                seen += 1;
                in_use.extend(conflicting_rule(rules, db, key).map(str::to_owned));
                ControlFlow::Continue(())
            })?;
            self.slot = slot.number() + 1;
            if seen >= KEYS_PER_STEP {
                return Ok(false);
            }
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
    use topology::{ClusterState, Command};

    use super::*;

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
