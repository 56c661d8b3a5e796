//! Tests that commands of format 0 change the state exactly as they did in the version that wrote them.
//!
//! Commit `0c22d61` wrote `first_format.json`: sequences of random commands, each with a short hash of the
//! state after it.

use serde_json::Value;
use sha1::{Digest, Sha1};
use topology::{ClusterState, Command, FORMAT, ProxyId, SlotSet, check};

#[derive(serde::Deserialize)]
struct Sequence {
    commands: Vec<Command>,
    states: Vec<String>,
}

/// Strips fields with default values from a JSON value, because only one of the two versions writes some of
/// them.
fn significant(value: Value) -> Option<Value> {
    match value {
        Value::Null | Value::Bool(false) => None,
        Value::Number(number) if number.as_u64() == Some(0) => None,
        Value::String(text) if text.is_empty() => None,
        Value::Array(items) if items.is_empty() => None,
        Value::Object(fields) => {
            let kept: serde_json::Map<String, Value> = fields
                .into_iter()
                .filter_map(|(name, value)| significant(value).map(|value| (name, value)))
                .collect();
            (!kept.is_empty()).then_some(Value::Object(kept))
        }
        other => Some(other),
    }
}

fn digest(state: &ClusterState) -> String {
    let value = significant(serde_json::to_value(state).unwrap()).unwrap_or_default();
    Sha1::digest(value.to_string()).iter().take(4).map(|byte| format!("{byte:02x}")).collect()
}

fn sequences() -> Vec<Sequence> {
    serde_json::from_str(include_str!("first_format.json")).unwrap()
}

#[test]
fn old_commands_lead_to_the_same_states() {
    for (number, Sequence { commands, states }) in sequences().into_iter().enumerate() {
        let mut state = ClusterState::default();
        for (command, expected) in commands.iter().zip(states) {
            let before = state.clone();
            let _ = state.apply(command);
            assert_eq!(
                digest(&state),
                expected,
                "sequence {number}, {command:?}\nbefore: {before:#?}\nafter: {state:#?}"
            );
        }
    }
}

/// Checks that raising the format from any old state gives every slot a group and moves no keys.
#[test]
fn every_old_state_can_be_raised_to_the_present_format() {
    for Sequence { commands, .. } in sequences() {
        let mut state = ClusterState::default();
        for command in commands {
            let _ = state.apply(&command);
            let mut raised = state.clone();
            raised.apply(&Command::RaiseFormat { format: FORMAT }).unwrap();
            assert_eq!(check(&raised), Ok(()));
            assert_eq!(raised.format, FORMAT);
            if !raised.groups.is_empty() {
                let homes = SlotSet::union_of(raised.groups.values().map(|group| &group.slots));
                assert_eq!(homes, SlotSet::all());
            }
            for (id, group) in &state.groups {
                assert!(group.slots.is_subset(&raised.groups[id].slots), "keys stay where they are");
            }
        }
    }
}

#[test]
fn a_proxy_registered_apart_turns_automatic_slots_off() {
    for apart in [false, true] {
        let mut state = ClusterState { cluster_id: "a".to_owned(), format: 0, ..ClusterState::default() };
        let proxy = ProxyId::of_address("127.0.0.1", 7000);
        let registered = Command::RegisterProxy {
            proxy: proxy.clone(),
            announce_host: "127.0.0.1".to_owned(),
            announce_port: 7000,
            announce_hostname: String::new(),
            incarnation: 1,
            apart,
        };
        state.apply(&registered).unwrap();
        state.apply(&Command::RaiseFormat { format: FORMAT }).unwrap();
        assert_eq!(state.slots_by_hand, apart);
    }
}
