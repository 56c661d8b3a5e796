//! Keeps the parameters that CONFIG SET has changed equal on all proxies (ADR 69).
//!
//! A change applies here at once, and is unsent until meta has stored it. The cluster's value of a parameter applies unless
//! there is an unsent one.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::Notify;
use topology::{ClusterState, Configuration};

use super::{Kind, Number, Parameter, Settings, parameters};
use crate::options::Options;

type Values = BTreeMap<String, String>;

/// The parameter whose default is another in a cluster that was created in format 14 or later, and that default.
const NEW_DEFAULT: (&str, &str) = ("cluster-wide-clients", "yes");

#[derive(Debug, Default)]
pub(super) struct Sharing {
    known: Mutex<Known>,
    /// The lock under which one change at a time is sent, so that they keep their order.
    sending: tokio::sync::Mutex<()>,
    has_unsent: Notify,
}

#[derive(Debug, Default)]
struct Known {
    /// The values in the cluster state; `None` until that has arrived.
    stored: Option<Values>,
    unsent: Values,
}

/// Returns the parameter under whose name the cluster stores `name`, or `None` if it belongs to one machine.
fn shared_as(name: &str) -> Option<Parameter> {
    let own = parameters().find(|parameter| parameter.name == name)?;
    match own.kind {
        Kind::Flag(Number::ProtectedMode) | Kind::OriginPassword => None,
        Kind::Number(number, ..) => {
            parameters().find(|first| matches!(first.kind, Kind::Number(other, ..) if other == number))
        }
        Kind::EncodingLimit(at) => {
            parameters().find(|first| matches!(first.kind, Kind::EncodingLimit(other) if other == at))
        }
        Kind::Flag(_)
        | Kind::Enum(..)
        | Kind::OutputLimits
        | Kind::Percentiles
        | Kind::FastUsers
        | Kind::AuditedKeys => Some(own),
        kind => kind.is_ignored().then_some(own),
    }
}

impl Settings {
    /// Marks the present values of these parameters as unsent. Returns true if any of them holds for all proxies.
    pub fn mark_unsent<'a>(&self, names: impl Iterator<Item = &'a str>) -> bool {
        let text =
            |it: Parameter| (it.name.to_owned(), String::from_utf8_lossy(&self.value(&it)).into_owned());
        let mut values = names.filter_map(shared_as).map(text).peekable();
        let is_any = values.peek().is_some();
        self.sharing.known.lock().unsent.extend(values);
        self.sharing.has_unsent.notify_one();
        is_any
    }

    /// Waits for the next call of [`Self::mark_unsent`].
    pub async fn marked(&self) {
        self.sharing.has_unsent.notified().await;
    }

    /// Sends the unsent values through `store`, which returns once this proxy has the cluster state with them.
    pub async fn share<E>(
        &self,
        store: impl AsyncFnOnce(BTreeMap<String, Option<String>>) -> Result<(), E>,
    ) -> Result<(), E> {
        let _lock = self.sharing.sending.lock().await;
        let sent = self.sharing.known.lock().unsent.clone();
        if sent.is_empty() {
            return Ok(());
        }
        store(sent.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect()).await?;
        let mut known = self.sharing.known.lock();
        known.unsent.retain(|name, value| sent.get(name) != Some(value));
        // Another proxy's later change may have arrived meanwhile.
        sent.keys().for_each(|name| self.apply_stored(&known, name));
        Ok(())
    }

    /// Returns the values that a cluster gives to the parameters of this proxy.
    pub fn values_in(&self, state: &ClusterState) -> Values {
        let (name, value) = NEW_DEFAULT;
        let mut values = state.parameters.clone();
        if state.created_in.is_some() && self.written_shared().all(|written| written != name) {
            values.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
        values
    }

    /// Applies the values of a new cluster state. Returns true if any has changed.
    pub fn follow(&self, stored: &Values) -> bool {
        let mut known = self.sharing.known.lock();
        let before = known.stored.replace(stored.clone()).unwrap_or_default();
        for (name, value) in stored.iter().filter(|(name, value)| before.get(*name) != Some(*value)) {
            self.log_override(name, value);
        }
        let changed =
            before.keys().chain(stored.keys()).filter(|name| before.get(*name) != stored.get(*name));
        changed.for_each(|name| self.apply_stored(&known, name));
        before != *stored
    }

    /// Logs that the cluster's value of a parameter replaces the one with which this proxy started.
    fn log_override(&self, name: &str, stored: &str) {
        if self.initial.iter().any(|(own, value)| *own == name && value[..] == *stored.as_bytes()) {
            return;
        }
        let cause = format!("CONFIG SET has stored {stored:?} for the cluster");
        let remedy = format!("`miraft cluster settings --reset {name}` undoes that");
        if self.written_shared().any(|written| written == name) {
            tracing::warn!("the configured `{name}` is not in force, because {cause}: {remedy}");
        } else if (name, stored) != NEW_DEFAULT {
            tracing::info!("`{name}` does not have its default, because {cause}: {remedy}");
        }
    }

    /// Returns the stored names of the shared parameters for which the configuration has a line.
    fn written_shared(&self) -> impl Iterator<Item = &'static str> {
        self.written.iter().filter_map(|name| Some(shared_as(name)?.name))
    }

    /// Gives a parameter the cluster's value or else the configured one, unless it has an unsent one.
    fn apply_stored(&self, known: &Known, name: &str) {
        let stored = known.stored.as_ref().and_then(|stored| stored.get(name)).map(String::as_bytes);
        let value = stored.or_else(|| self.initial.iter().find(|it| it.0 == name).map(|it| &it.1[..]));
        if let Some(value) = value.filter(|_| shared_as(name).is_some() && !known.unsent.contains_key(name))
            && let Err(error) = self.set(name, value)
        {
            tracing::warn!(?error, "this version does not take the cluster's value of `{name}`");
        }
    }

    /// Returns the shared parameters of the configuration, in the form of [`Configuration::parameters`].
    pub fn configured(&self) -> impl Iterator<Item = (String, String)> {
        let both = self.initial.iter().zip(Self::new(&Options::default()).initial);
        let differing = both.filter(|(own, default)| *own != default).map(|(own, _)| own);
        let mut values: Values = differing
            .filter_map(|(name, value)| {
                Some((shared_as(name)?.name.to_owned(), String::from_utf8_lossy(value).into_owned()))
            })
            .collect();
        let at_default: BTreeSet<_> =
            self.written_shared().filter(|name| !values.contains_key(*name)).collect();
        values.insert(Configuration::AT_DEFAULT.to_owned(), Vec::from_iter(at_default).join(" "));
        values.into_iter()
    }
}
