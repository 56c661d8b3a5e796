//! Writes meta's namespace rules into the replicated state, and searches for keys that conflict with a
//! changing rule.
//!
//! A key conflicts if adding or removing the rule would hide it. No such key can be created during the
//! search, because commands on the names of a changing rule are refused.

use std::{collections::BTreeSet, ops::ControlFlow};

use bytes::Bytes;
use datatypes::{
    key,
    kv::{Kv, SHARDS, StoreError, databases},
    slots,
};
use proto::v1::Refusal;
use topology::{
    Namespaces, SLOT_COUNT, Version,
    namespace::{Found, Phase, name_of},
};

use super::{Evaluator, slots::in_force};
use crate::group::{Desired, view::View};

/// The number of keys that the search visits before it yields. A slot is always finished first.
const LOOK_AT_ONCE: usize = 20_000;

/// The position and findings of an incremental search through all keys of the group.
pub(super) struct Search {
    version: u64,
    /// The databases that remain to be searched, the current one first.
    databases: Vec<u8>,
    slot: u16,
    in_use: BTreeSet<String>,
}

impl Search {
    fn new(version: u64) -> Self {
        Self { version, databases: databases().collect(), slot: 0, in_use: BTreeSet::new() }
    }

    /// Searches the next part of the keys. Returns true if the search is complete.
    fn go_on(&mut self, kv: &mut dyn Kv, rules: &Namespaces, now_ms: u64) -> Result<bool, StoreError> {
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
                in_use.extend(in_the_way(rules, db, key).map(str::to_owned));
                ControlFlow::Continue(())
            })?;
            self.slot = slot.number() + 1;
            if seen >= LOOK_AT_ONCE {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the rule being added or removed that would hide this key, if there is one.
fn in_the_way<'a>(rules: &'a Namespaces, db: u8, key: &[u8]) -> Option<&'a str> {
    let (name, phase) = match db & SHARDS {
        0 => (key, Phase::Adding),
        _ => (name_of(key)?, Phase::Removing),
    };
    rules.of(name).filter(|(_, rule)| rule.phase == phase).map(|(text, _)| text)
}

impl Evaluator {
    /// Adds new namespace rules to the pending entry. Commands evaluated afterwards use them, because they
    /// follow in the log.
    pub(super) fn adopt_namespaces(&mut self, desired: &Desired) {
        let is_new = {
            let applied = &self.shared.state.lock().applied;
            let applied = (applied.namespaces_version, &applied.namespaces);
            let (version, namespaces) = in_force(&self.namespaces_proposed, applied);
            desired.version > version && desired.namespaces != *namespaces
        };
        if !is_new {
            return;
        }
        self.effects.namespaces(desired.version, &desired.namespaces);
        self.namespaces_proposed = Some((desired.version, desired.namespaces.clone()));
        // Refuse commands blocked on names that a rule covers: when served, they would write without being
        // checked against the rules.
        let is_named =
            |head: &Bytes| key::parse_head(head).is_some_and(|at| desired.namespaces.of(at.key).is_some());
        let refusal = self.as_leader(Refusal::WrongGroup);
        let named = |heads: &[Bytes]| heads.iter().any(is_named).then_some(refusal);
        self.clients.waiters.refuse_where(named, 0, desired.version);
    }

    pub(super) fn look_for_keys_in_the_way(&mut self, desired: &Desired) {
        let newest = desired.namespaces.changing().map(|(_, rule)| rule.since.0).max();
        let Some(newest) = newest.filter(|&newest| self.shared.namespaces.lock().version.0 < newest) else {
            return;
        };
        let shared = self.shared.clone();
        let state = shared.state.lock();
        if state.applied.namespaces != desired.namespaces || self.namespaces_proposed.is_some() {
            return;
        }
        let mut search = match self.search.take() {
            Some(search) if search.version == newest => search,
            _ => Search::new(newest),
        };
        let mut view = View::new(&state, &mut self.overlay, &mut self.effects, &mut self.written, self.eid);
        let is_done = search.go_on(&mut view, &desired.namespaces, self.time_ms);
        view.discard();
        match is_done {
            Ok(true) => {
                *shared.namespaces.lock() = Found { version: Version(newest), in_use: search.in_use };
                shared.report.notify_one();
            }
            Ok(false) => {
                self.search = Some(search);
                // Schedule the next part of the search, after the evaluator's other work.
                shared.assigned.notify_one();
            }
            Err(error) => {
                tracing::error!(group = shared.group, %error, "cannot search for keys that conflict with a namespace rule; retrying")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use topology::{ClusterState, Command};

    use super::*;

    #[test]
    fn what_would_be_lost_from_sight_is_in_the_way() {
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
        assert_eq!(in_the_way(rules, 3, b"users"), Some("users"));
        assert_eq!(in_the_way(rules, 3, b"old:1"), None, "keys can come back to it");
        assert_eq!(in_the_way(rules, 3 | SHARDS, b"{abc}old:1"), Some("old:*"));
        assert_eq!(in_the_way(rules, 3 | SHARDS, b"{abc}calm"), None);
        assert_eq!(in_the_way(rules, 3, b"other"), None);
    }
}
