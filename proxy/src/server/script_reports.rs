//! Handles what storage nodes report about scripts in addition to replies: published messages, called
//! commands, ACL denials, long run times and the causes of delays.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use commands::Spec;
use proto::v1::{
    Aside, AuditedCall, CalledCommand, CalledError, DeniedCall, LongScript, Publication, RunningScript,
    ShownCall, denied_call,
};

use super::activity::printable;
use crate::{
    auditing, authorization,
    backend_api::{Delay, RunCounts, ScriptEvents},
    clients::monitor,
    pubsub::{Kind, Topic},
    settings::Number,
    stats::Counters,
    users::{Context, Reason},
    worker::Shared,
};

/// Applies the script reports that arrive on one worker's backend.
pub struct ScriptReports {
    pub shared: Arc<Shared>,
    /// The index of the worker.
    pub number: usize,
}

impl ScriptReports {
    fn publish(&self, Publication { shard, channel, payload, ordinal }: Publication) {
        let kind = if shard { Kind::Shard } else { Kind::Channel };
        let topic = Topic::new(kind, &channel);
        // The script already has its receiver count, so the result is not needed.
        drop(self.shared.pubsub.publish_in_order(self.shared.now_ms(), topic, payload, ordinal));
    }

    fn show(&self, calls: &[ShownCall]) {
        if calls.is_empty() {
            return;
        }
        let time_ms = self.shared.env.clock.now_ms();
        for ShownCall { db, words } in calls {
            let argv: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
            self.shared
                .clients
                .show_to_monitors(monitor::line(time_ms, *db as u8, &"lua", &argv), || self.shared.now_ms());
        }
    }
}

impl ScriptEvents for ScriptReports {
    fn wants_calls(&self) -> bool {
        self.shared.clients.monitors.any()
    }

    fn denied(&self, client: u64, call: &DeniedCall) {
        let Some(client) = self.shared.clients.get(client) else { return };
        let reason = match call.reason() {
            denied_call::Reason::Command => Reason::Command,
            denied_call::Reason::Key => Reason::Key,
            denied_call::Reason::Channel => Reason::Channel,
            denied_call::Reason::Database => Reason::Database,
        };
        let name = client.login.account().name.clone();
        authorization::log_denial(&self.shared, &client, reason, Context::Script, &call.object, name);
    }

    fn audited_keys(&self) -> Bytes {
        let keys = &self.shared.settings.audited_keys;
        if keys.is_any() { keys.text().into() } else { Bytes::new() }
    }

    fn audited(&self, client: u64, call: &AuditedCall) {
        auditing::script_call(&self.shared, self.shared.clients.get(client).as_ref(), call);
    }

    fn called(&self, client: u64, calls: u64) {
        if let Some(client) = self.shared.clients.get(client) {
            client.traffic.script_calls.fetch_add(calls, Relaxed);
        }
    }

    fn side_effects(&self, aside: Aside) {
        // The parts that belong to one client are reported separately.
        let Aside { published, called, errors, shown, denied: _, call_counts: _, audited: _, times: _ } =
            aside;
        self.show(&shown);
        published.into_iter().for_each(|message| self.publish(message));
        let stats = self.shared.stats.commands(self.number);
        for CalledCommand { id, calls, rejected, failed } in called {
            let spec: Option<&Spec> = u16::try_from(id).ok().and_then(commands::by_id);
            if let Some(spec) = spec {
                stats.called(spec, calls, rejected, failed);
            }
        }
        for CalledError { code, count } in errors {
            stats.script_errors(&code, count);
        }
    }

    fn script_running(&self, script: &RunningScript, sender: Option<u64>) {
        let sender = sender.and_then(|client| self.shared.clients.get(client));
        let own = script.own.as_ref().map(|own| LongScript {
            group: script.group,
            name: printable(own.name.as_bytes()),
            is_function: script.function,
            ran_ms: script.ran_ms,
            user: sender.as_ref().map(|client| printable(&client.login.account().name)).unwrap_or_default(),
            client: sender.as_ref().map(|client| client.peer.to_string()).unwrap_or_default(),
        });
        self.shared.busy_scripts.record(self.shared.now_ms(), script, own);
    }

    fn busy_after_ms(&self) -> u64 {
        self.shared.settings.number(Number::BusyReplyMs).try_into().unwrap_or(0)
    }

    fn delayed(&self, client: u64, delay: Delay) {
        if let Some(client) = self.shared.clients.get(client) {
            *client.delay.lock() = Some((self.shared.now_us(), delay));
        }
    }

    fn runs_sent(&self, counts: RunCounts) {
        let counters = self.shared.stats.counters(self.number);
        Counters::add(&counters.across_groups, counts.across_groups);
        Counters::add(&counters.piped_across_groups, counts.piped_across_groups);
        Counters::add(&counters.deferred, counts.deferred);
    }

    fn is_closed(&self, client: u64) -> bool {
        self.shared.clients.get(client).is_none_or(|client| client.is_killed())
    }
}
