//! Puts the requests of `MetaAdmin` into words for the audit trail. No function here may be given a secret.

use std::fmt::Display;

use ::admin::names;
use proto::v1::{self, change_proxy_request::Change, place_leaders_request::Place};
use serde_json::Value;
use tonic::Code;
use topology::{ClusterState, Command, ProxyId, StoreId};

/// The words of an act's details.
#[derive(Default)]
pub(super) struct Words(Vec<String>);

/// Begins the details with a text, unless that is empty.
pub(super) fn words(first: impl Display) -> Words {
    let first = first.to_string();
    Words::default().with_if(!first.is_empty(), first)
}

impl Words {
    pub fn with_if(mut self, applies: bool, text: impl Into<String>) -> Self {
        self.0.extend(applies.then(|| text.into()));
        self
    }

    fn with_value(mut self, name: &str, value: Option<impl Display>) -> Self {
        self.0.extend(value.map(|value| format!("{name} {value}")));
        self
    }

    pub fn text(self) -> String {
        self.0.join(", ")
    }

    /// Ends the details of a request for moves. Returns `None` if it only asks for their plan.
    pub fn unless_dry(self, options: Option<&v1::PlanOptions>) -> Option<Self> {
        let Some(options) = options else { return Some(self) };
        let all = self.with_if(options.force, "forced").with_if(options.drop_replicas, DROPS_REPLICAS);
        (!options.dry_run).then_some(all)
    }
}

pub(super) const DROPS_REPLICAS: &str = "cutting off Redis replicas";

pub(super) fn slots(ranges: &[v1::SlotRange]) -> String {
    let range = |&v1::SlotRange { first, last }: &_| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    };
    names::list(ranges.iter().map(range))
}

pub(super) fn ids(ids: &[u64]) -> Words {
    words(names::list(ids.iter().map(u64::to_string)))
}

pub(super) fn group_count(groups: u32) -> Words {
    Words::default().with_if(groups > 0, format!("to {}", names::count(groups as usize, "group")))
}

pub(super) fn masters(one_master: bool, near_keys: bool) -> &'static str {
    match (one_master, near_keys) {
        (_, true) => "near-keys",
        (true, false) => "one-master",
        (false, false) => "all-masters",
    }
}

pub(super) fn settings(it: &v1::ClusterSettings) -> Words {
    Words::default()
        .with_value("maxmemory", it.maxmemory)
        .with_value("maxmemory-policy", it.maxmemory_policy.as_ref())
        .with_value("maxmemory-samples", it.maxmemory_samples)
        .with_value("lfu-log-factor", it.lfu_log_factor)
        .with_value("lfu-decay-time", it.lfu_decay_time)
        .with_value("databases", it.databases)
        .with_value("notify-keyspace-events", it.notify_keyspace_events.as_ref())
        .with_value("across-groups", it.across_groups.as_ref())
}

pub(super) fn backup_policy(it: &v1::SetBackupPolicyRequest) -> Words {
    let policy = it.policy.unwrap_or_default();
    let time = |seconds: Option<u64>| seconds.map(|seconds| names::duration(seconds.saturating_mul(1000)));
    Words::default()
        .with_if(it.off, "off")
        .with_value("a copy every", time(policy.copy_every_s))
        .with_value("a moment every", time(policy.moment_every_s))
        .with_value("copies kept for", time(policy.keep_s))
        .with_value("the log kept for", time(policy.log_s))
        .with_if(it.delete_backups, "deleting backups")
}

pub(super) fn leaders(it: &v1::PlaceLeadersRequest) -> Words {
    words(match &it.place {
        Some(Place::Zone(zone)) if zone.is_empty() => "in any zone".to_owned(),
        Some(Place::Zone(zone)) => format!("in the zone {zone}"),
        Some(Place::To(node)) => format!("on {node}"),
        Some(Place::From(node)) => format!("away from {node}"),
        None => String::new(),
    })
}

pub(super) fn proxy_change(it: &v1::ChangeProxyRequest) -> Words {
    let change = match &it.change {
        Some(Change::Meet(other)) => format!("meets {other}"),
        Some(Change::Forget(other)) => format!("forgets {other}"),
        Some(Change::AddSlots(list)) => format!("gets the slots {}", slots(&list.ranges)),
        Some(Change::Replicate(master)) => format!("replicates {master}"),
        Some(Change::Failover(_)) => "takes over from its master".to_owned(),
        Some(Change::BumpEpoch(_)) => "gets a new epoch".to_owned(),
        None => String::new(),
    };
    words(format!("{} {change}", it.proxy))
}

/// Returns the action and the details of a command in JSON.
pub(super) fn command(state: &ClusterState, json: &[u8]) -> (String, String) {
    let known = |action: &str, details: &str| (action.to_owned(), details.to_owned());
    let fields = match serde_json::from_slice(json) {
        Ok(Command::ChangeUsers(_)) => return known("change users", ""),
        Ok(Command::Libraries { .. }) => return known("change function libraries", ""),
        Ok(Command::Announce { one_master }) => return known("announce", masters(one_master, false)),
        Ok(Command::AnnounceNearKeys {}) => return known("announce", masters(false, true)),
        Ok(Command::RequestBackup(request)) => return known("start backup", &request.name),
        Ok(Command::SetBackupPolicy { policy }) => {
            let policy = policy.map(|it| v1::BackupSchedule {
                copy_every_s: Some(it.copy_every_s),
                keep_s: Some(it.keep_s),
                log_s: Some(it.log_s),
                moment_every_s: Some(it.moment_every_s),
            });
            let request = v1::SetBackupPolicyRequest { policy, off: policy.is_none(), ..Default::default() };
            return known("set backup policy", &backup_policy(&request).text());
        }
        Ok(command) => serde_json::to_value(command).ok(),
        Err(_) => None,
    };
    let Some(Value::Object(mut fields)) = fields else { return known("apply a malformed command", "") };
    let action = fields.remove("do").as_ref().and_then(Value::as_str).unwrap_or_default().replace('_', " ");
    (action.replace("store", "storage node"), described(state, &Value::Object(fields)))
}

/// Returns the names and values in a JSON value, without its punctuation, and with the names of nodes for their ids.
fn described(state: &ClusterState, value: &Value) -> String {
    let field = |(name, value): (&String, &Value)| {
        let name = name.replace('_', " ");
        match (name.as_str(), value) {
            ("do", Value::String(action)) => action.replace('_', " "),
            ("store", Value::Number(id)) => names::store(state, StoreId(id.as_u64().unwrap_or_default())),
            ("settings" | "changes" | "values" | "policy" | "proxy", _) => described(state, value),
            (_, Value::Bool(true)) => name,
            _ => match described(state, value) {
                text if text.is_empty() => text,
                text => format!("{name} {text}"),
            },
        }
    };
    let joined =
        |parts: Vec<String>| Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(", ");
    match value {
        Value::Null => "none".to_owned(),
        Value::Bool(is_set) => if *is_set { "yes" } else { "no" }.to_owned(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => {
            ProxyId::parse(text).map_or_else(|| text.clone(), |id| names::proxy(state, &id))
        }
        Value::Array(items) => joined(items.iter().map(|item| described(state, item)).collect()),
        Value::Object(fields) => joined(fields.iter().map(field).collect()),
    }
}

/// Returns the name of a gRPC code in lower-case words, such as "failed precondition".
pub(super) fn code(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push(' ');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use topology::{Setting, StorageNode};

    use super::*;

    #[test]
    fn a_command_is_recorded_in_words_and_with_the_names_of_its_nodes() {
        let mut state = ClusterState::default();
        state.stores.insert(StoreId(77), StorageNode { name: "east".to_owned(), ..StorageNode::default() });
        for (given, expected) in [
            (
                Command::Configure { settings: vec![Setting::Maxmemory(5), Setting::Databases(2)] },
                "configure maxmemory 5, databases 2",
            ),
            (Command::SetBackupPolicy { policy: None }, "set backup policy off"),
            (Command::GiveUpStore { store: StoreId(77) }, "give up storage node east"),
            (Command::Announce { one_master: false }, "announce all-masters"),
        ] {
            let (action, details) = command(&state, &serde_json::to_vec(&given).unwrap());
            assert_eq!(format!("{action} {details}"), expected);
        }
    }

    #[test]
    fn the_code_of_a_refusal_is_recorded_in_words() {
        assert_eq!(code(Code::FailedPrecondition), "failed precondition");
        assert_eq!(code(Code::OutOfRange), "out of range");
        assert_eq!(code(Code::Internal), "internal");
    }

    #[test]
    fn only_the_given_settings_are_named() {
        let given = v1::ClusterSettings { maxmemory: Some(5), databases: Some(2), ..Default::default() };
        assert_eq!(settings(&given).text(), "maxmemory 5, databases 2");
    }
}
