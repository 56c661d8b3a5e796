//! Namespaces: hashes whose fields are spread over all groups.
//!
//! A *rule* says which keys are namespaces. A namespace is stored as up to [`SHARDS`] ordinary hashes, its
//! *shards*. The CRC16 of a field's name, or of its `{tag}`, selects the shard. Each shard has a fixed slot,
//! so it is routed like any key.
//!
//! While a rule is being added or removed, commands on its keys are refused until every group has checked for
//! existing keys that the change would hide.
//!
//! The number of shards, their slots and their keys are part of the format on disk, and must never change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use serde::{Deserialize, Serialize};

use crate::{ClusterState, Refused, SLOT_COUNT, Slot, Version, slot_of};

/// The number of shards (ordinary hashes) into which a namespace is split.
pub const SHARDS: u16 = 1024;
/// The distance between the slots of two neighbouring shards.
const STRIDE: u16 = SLOT_COUNT / SHARDS;
/// The maximum number of namespace rules. Every command compares its keys with all of them.
pub const RULES_MAX: usize = 64;
/// The maximum length of a namespace rule in bytes.
pub const RULE_BYTES_MAX: usize = 256;
/// The name of the one client whose commands reach a hash while it becomes a namespace.
pub const CONVERTER: &str = "miraft-convert";
/// The text between the hash tag and the hash's own name in the name that it has meanwhile.
const ASIDE: &str = "}miraft-converting:";
/// The length in bytes of the hash tag at the start of a shard's key.
const TAG_BYTES: usize = 3;
const TAG_LETTERS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The lifecycle phase of a namespace rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The rule is being added: groups refuse its keys and check for existing ordinary keys that match.
    Adding,
    Active,
    /// The rule is being removed: groups refuse its keys and check for remaining namespaces.
    Removing,
}

/// The state of one namespace rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub phase: Phase,
    /// The state version at which the rule entered its phase. Groups' checks from before that version are
    /// ignored.
    #[serde(default)]
    pub since: Version,
    /// True while an ordinary hash of this name is becoming the namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_converting: bool,
}

/// All namespace rules by their text, which is a key name, or a prefix followed by `*`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Namespaces {
    rules: BTreeMap<String, Rule>,
}

impl Namespaces {
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub fn rules(&self) -> impl Iterator<Item = (&str, Rule)> {
        self.rules.iter().map(|(text, rule)| (text.as_str(), *rule))
    }

    pub fn get(&self, text: &str) -> Option<Rule> {
        self.rules.get(text).copied()
    }

    /// Returns the rule that matches `key`, if any, with its text.
    pub fn of(&self, key: &[u8]) -> Option<(&str, Rule)> {
        self.rules().find(|(text, _)| covers(text, key))
    }

    /// Returns the phase of the rule that matches `key`, or `None` for an ordinary key.
    pub fn phase_of(&self, key: &[u8]) -> Option<Phase> {
        self.of(key).map(|(_, rule)| rule.phase)
    }

    /// Returns the rules that match some name with this prefix.
    pub fn under<'a>(&'a self, prefix: &[u8]) -> impl Iterator<Item = (&'a str, Rule)> {
        self.rules().filter(move |(text, _)| {
            covers(text, prefix) || text.trim_end_matches('*').as_bytes().starts_with(prefix)
        })
    }

    /// Returns true if any hash is becoming a namespace.
    pub fn is_converting(&self) -> bool {
        self.rules.values().any(|rule| rule.is_converting)
    }

    /// Returns the rules that are being added or removed.
    pub fn changing(&self) -> impl Iterator<Item = (&str, Rule)> {
        self.rules().filter(|(_, rule)| rule.phase != Phase::Active)
    }
}

fn covers(text: &str, key: &[u8]) -> bool {
    match text.strip_suffix('*') {
        Some(prefix) => key.starts_with(prefix.as_bytes()),
        None => key == text.as_bytes(),
    }
}

/// Returns true if some key would match both rules.
fn overlap(one: &str, other: &str) -> bool {
    match (one.strip_suffix('*'), other.strip_suffix('*')) {
        (Some(one), Some(other)) => one.starts_with(other) || other.starts_with(one),
        (Some(_), None) => covers(one, other.as_bytes()),
        (None, Some(_)) => covers(other, one.as_bytes()),
        (None, None) => one == other,
    }
}

/// Returns the name that a hash has while it becomes a namespace, which is in the same slot.
pub fn aside_name(key: &str) -> String {
    let mut names = (0..).map(|tag| format!("{{{tag}{ASIDE}{key}"));
    names.find(|name| slot_of(name.as_bytes()) == slot_of(key.as_bytes())).expect("every slot has a tag")
}

/// Returns true if `name` has the form of the [`aside_name`] of `key`.
pub fn is_aside_name(name: &[u8], key: &[u8]) -> bool {
    name.strip_suffix(key).is_some_and(|rest| rest.ends_with(ASIDE.as_bytes()))
}

/// Returns the slot of the shard that stores `field`.
pub fn shard_of(field: &[u8]) -> Slot {
    shard_slot(slot_of(field).number() / STRIDE)
}

/// Returns the slot of shard `number`.
fn shard_slot(number: u16) -> Slot {
    Slot::new(number % SHARDS * STRIDE).expect("a shard has a slot")
}

/// Returns the slots of all shards, in ascending order.
pub fn shards() -> impl Iterator<Item = Slot> {
    (0..SHARDS).map(shard_slot)
}

/// Returns the slots of the shards within `first..end`, in ascending order.
pub fn shards_between(first: u16, end: u16) -> impl Iterator<Item = Slot> {
    (first.div_ceil(STRIDE)..end.min(SLOT_COUNT).div_ceil(STRIDE)).map(shard_slot)
}

/// Returns the key of the shard of namespace `name` in `slot`. Its hash tag maps it to that slot.
pub fn shard_key(slot: Slot, name: &[u8]) -> Vec<u8> {
    let tag = &TAGS[usize::from(slot.number() / STRIDE)];
    [b"{", &tag[..], b"}", name].concat()
}

/// Returns the name of the namespace to which a shard's key belongs.
pub fn name_of(shard_key: &[u8]) -> Option<&[u8]> {
    let tagged = shard_key.first() == Some(&b'{') && shard_key.get(TAG_BYTES + 1) == Some(&b'}');
    tagged.then(|| &shard_key[TAG_BYTES + 2..])
}

/// The hash tag of each shard: the alphabetically first three-character tag that hashes to the shard's slot.
static TAGS: LazyLock<Vec<[u8; TAG_BYTES]>> = LazyLock::new(|| {
    let mut tags = vec![[0; TAG_BYTES]; usize::from(SHARDS)];
    let mut missing = tags.len();
    for &a in TAG_LETTERS {
        for &b in TAG_LETTERS {
            for &c in TAG_LETTERS {
                let slot = slot_of(&[a, b, c]).number();
                let tag = &mut tags[usize::from(slot / STRIDE)];
                if slot.is_multiple_of(STRIDE) && tag[0] == 0 {
                    *tag = [a, b, c];
                    missing -= 1;
                }
            }
        }
    }
    assert_eq!(missing, 0, "every shard has a tag");
    tags
});

impl ClusterState {
    /// Starts adding a namespace rule, or cancels its removal. A new rule becomes active once no group has
    /// matching keys.
    pub(crate) fn add_namespace(&mut self, text: &str) -> Result<(), Refused> {
        let prefix = text.strip_suffix('*').unwrap_or(text);
        let plain = |c: char| !c.is_control() && !c.is_whitespace() && c != '*';
        if prefix.is_empty() || text.len() > RULE_BYTES_MAX || !prefix.chars().all(plain) {
            return Err(Refused::NamespaceText);
        }
        let since = Version(self.version.0 + 1);
        if let Some(rule) = self.namespaces.rules.get_mut(text) {
            if rule.phase == Phase::Removing {
                *rule = Rule { phase: Phase::Active, since, ..*rule };
            } else if rule.phase == Phase::Adding && rule.is_converting {
                // The hash has been set aside, so the groups search again.
                rule.since = since;
            }
            return Ok(());
        }
        if let Some((other, _)) = self.namespaces.rules().find(|(other, _)| overlap(text, other)) {
            return Err(Refused::NamespaceOverlaps(other.to_owned()));
        }
        if self.namespaces.rules.len() >= RULES_MAX {
            return Err(Refused::NamespaceCount { max: RULES_MAX });
        }
        self.namespaces
            .rules
            .insert(text.to_owned(), Rule { phase: Phase::Adding, since, is_converting: false });
        Ok(())
    }

    /// Begins the conversion of the hash `key`, which adds its rule, or ends it.
    pub(crate) fn set_converting(&mut self, key: &str, is_converting: bool) -> Result<(), Refused> {
        if is_converting && self.namespaces.get(key).is_none() {
            self.moves.check_none()?;
            self.add_namespace(key)?;
        }
        if let Some(rule) = self.namespaces.rules.get_mut(key) {
            rule.is_converting = is_converting;
        }
        Ok(())
    }

    /// Starts removing a namespace rule, which completes once no group has a matching namespace. A rule that
    /// is not active yet is removed at once.
    pub(crate) fn remove_namespace(&mut self, text: &str) {
        let since = Version(self.version.0 + 1);
        match self.namespaces.rules.get_mut(text) {
            Some(rule) if rule.phase == Phase::Active => {
                *rule = Rule { phase: Phase::Removing, since, ..*rule }
            }
            Some(rule) if rule.phase == Phase::Adding => {
                self.namespaces.rules.remove(text);
            }
            _ => {}
        }
    }

    /// Completes a rule's pending change after all groups have checked, or cancels it if they found
    /// conflicting keys (`in_use`).
    pub(crate) fn settle_namespace(&mut self, text: &str, since: Version, in_use: bool) {
        let now = Version(self.version.0 + 1);
        match self.namespaces.get(text) {
            Some(rule) if rule.since != since || rule.phase == Phase::Active => {}
            Some(rule) if (rule.phase == Phase::Adding) != in_use => {
                let active = Rule { phase: Phase::Active, since: now, ..rule };
                self.namespaces.rules.insert(text.to_owned(), active);
            }
            _ => {
                self.namespaces.rules.remove(text);
            }
        }
    }
}

/// The result of a group leader's check for keys that conflict with pending namespace rule changes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConflictCheck {
    /// The state version of the rules that the leader checked; 0 if it has not checked yet.
    pub version: Version,
    /// The rules being added or removed for which the group has conflicting keys.
    pub in_use: BTreeSet<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_have_keys_of_their_own_slots() {
        let mut seen = BTreeSet::new();
        for slot in shards() {
            let key = shard_key(slot, b"us{er}s");
            assert_eq!(slot_of(&key), slot);
            assert_eq!(name_of(&key), Some(&b"us{er}s"[..]));
            assert!(seen.insert(key));
        }
        assert_eq!(seen.len(), usize::from(SHARDS));
        assert_eq!(shard_key(shard_of(b"alice"), b"users"), b"{0mV}users");
        assert_eq!(name_of(b"users"), None);
        assert_eq!(name_of(b"{a"), None);
    }

    #[test]
    fn fields_with_one_tag_are_in_one_shard() {
        assert_eq!(shard_of(b"{eu}alice"), shard_of(b"{eu}bob"));
        assert_ne!(shard_of(b"alice"), shard_of(b"bob"));
        assert_eq!(shards_between(0, SLOT_COUNT).count(), usize::from(SHARDS));
        let few: Vec<u16> = shards_between(1, 33).map(Slot::number).collect();
        assert_eq!(few, [16, 32]);
        assert_eq!(shards_between(1, 16).count(), 0);
    }

    #[test]
    fn rules_cover_names_or_beginnings() {
        let mut state = ClusterState::default();
        for text in ["users", "session:*"] {
            state.add_namespace(text).unwrap();
        }
        let phase = |key: &str| state.namespaces.phase_of(key.as_bytes());
        assert_eq!(phase("users"), Some(Phase::Adding));
        assert_eq!(phase("session:1"), Some(Phase::Adding));
        assert_eq!((phase("users2"), phase("session")), (None, None));
        for (text, refused) in [
            ("session:1", true),
            ("sess*", true),
            ("users*", true),
            ("user", false),
            ("", true),
            ("*", true),
            ("a*b", true),
            ("a b", true),
        ] {
            assert_eq!(state.clone().add_namespace(text).is_err(), refused, "{text:?}");
        }
        assert!(state.add_namespace(&"x".repeat(RULE_BYTES_MAX + 1)).is_err());
        for number in 2..RULES_MAX {
            state.add_namespace(&format!("n{number}")).unwrap();
        }
        assert_eq!(state.add_namespace("more"), Err(Refused::NamespaceCount { max: RULES_MAX }));
    }

    #[test]
    fn a_rule_is_in_force_when_nothing_is_in_its_way() {
        let mut state = ClusterState { version: Version(4), ..ClusterState::default() };
        let phase = |state: &ClusterState| state.namespaces.get("users").map(|rule| rule.phase);
        state.add_namespace("users").unwrap();
        state.settle_namespace("users", Version(4), false);
        assert_eq!(phase(&state), Some(Phase::Adding), "found before the rule came");
        let mut refused = state.clone();
        refused.settle_namespace("users", Version(5), true);
        assert_eq!(phase(&refused), None);
        state.settle_namespace("users", Version(5), false);
        assert_eq!(phase(&state), Some(Phase::Active));
        state.version = Version(5);
        state.remove_namespace("users");
        let mut kept = state.clone();
        kept.settle_namespace("users", Version(6), true);
        assert_eq!(phase(&kept), Some(Phase::Active));
        state.settle_namespace("users", Version(6), false);
        assert_eq!(phase(&state), None);
        state.settle_namespace("users", Version(6), false);
        assert_eq!(phase(&state), None);
    }
}
