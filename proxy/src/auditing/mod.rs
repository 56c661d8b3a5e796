//! Records the logins and commands of clients in the audit trail (ADR 95).
//!
//! Invariants:
//! - A command that was noted gets a record, whatever becomes of its client.
//! - The reply to an administrative command leaves after its record is stored, or after the wait for that has ended.

mod details;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use audit::{Class, Outcome, Record, Via, text_of};
use bytes::Bytes;
use commands::{GroupCommand, Id, Spec};
use proto::v1::AuditedCall;

use crate::{
    clients::ClientInfo,
    requests::args::borrow_args,
    settings::Number,
    stats::{error_in, own_code},
    worker::Shared,
};

/// Returns false if a command surely gets no record.
#[inline]
pub fn may_concern(shared: &Shared, spec: &Spec) -> bool {
    spec.is_administrative() || shared.settings.audited_keys.is_any() && spec.is_write()
}

fn record_of(shared: &Shared, client: Option<&ClientInfo>, class: Class, action: String) -> Record {
    Record {
        user: client.map(|client| text_of(&client.login.account().name)).unwrap_or_default(),
        address: client.map(|client| client.peer.to_string()).unwrap_or_default(),
        ..Record::new(shared.env.clock.now_ms(), class, Via::Resp, action)
    }
}

/// Returns the record of a command that succeeds, if it gets one. `keys` is only called for a write.
fn record_of_command<'a, Keys: Iterator<Item = &'a [u8]>>(
    shared: &Shared,
    client: Option<&ClientInfo>,
    (db, spec, args): (u8, &Spec, &[&[u8]]),
    keys: impl FnOnce() -> Keys,
) -> Option<Record> {
    let (class, details) = match spec.is_administrative() {
        true => (Class::Admin, details::of_administrative(&shared.settings, spec, args)?),
        false if spec.is_write() => (Class::Write, details::of_write(&shared.settings, keys())?),
        false => return None,
    };
    let db = (class == Class::Write || spec.id == Id::Flushdb).then_some(db);
    let record = record_of(shared, client, class, spec.full_name.replace('|', " ").to_uppercase());
    Some(Record { details, db, ..record })
}

/// Returns the record of a client's command that succeeds, if it gets one.
pub fn of_command(
    shared: &Shared,
    client: &ClientInfo,
    db: u8,
    spec: &Spec,
    args: &[&[u8]],
) -> Option<Record> {
    // The writes of a script are recorded one by one.
    let is_script =
        matches!(spec.group_command(), Some(GroupCommand::Script(_))) && !spec.is_administrative();
    let keys = || spec.key_positions(args).map(|at| args[at]);
    (!is_script).then(|| record_of_command(shared, Some(client), (db, spec, args), keys))?
}

/// Records a call of a script, whose client may have gone.
pub fn script_call(shared: &Shared, client: Option<&Arc<ClientInfo>>, call: &AuditedCall) {
    let Some(spec) = u16::try_from(call.id).ok().and_then(commands::by_id) else { return };
    let words = borrow_args(&call.words);
    let command = (call.db as u8, spec, &words[..]);
    if let Some(record) = record_of_command(shared, client.map(|it| &**it), command, || words.iter().copied())
    {
        let error = Some(&call.error[..]).filter(|error| !error.is_empty());
        let class = if error == Some(b"NOPERM") { Class::Denied } else { record.class };
        let record = with_error(Record { class, via: Via::Script, ..record }, error);
        match client {
            Some(client) => submit(shared, client, record),
            None => shared.audit.record(record),
        }
    }
    if call.omitted > 0 {
        let by = record_of(shared, client.map(|it| &**it), Class::Write, String::new());
        let details =
            format!("a script of {} at {} has made more calls than its group reports", by.user, by.address);
        shared.audit.record(Record::dropped(by.time_ms, Class::Write, call.omitted, details));
    }
}

/// Records a command that its user may not run, if it is administrative or could write a chosen key.
pub fn denied(shared: &Shared, client: &ClientInfo, spec: &Spec, args: &[&[u8]]) {
    let keys = || spec.key_positions(args).map(|at| args[at]);
    if let Some(record) = record_of_command(shared, Some(client), (client.selected_db(), spec, args), keys) {
        shared.audit.record(Record { class: Class::Denied, ..record.failed("NOPERM") });
    }
}

/// Records an attempt to log in as `user`, by the command or certificate that `action` names.
pub fn login(shared: &Shared, client: &ClientInfo, action: &[u8], user: &[u8], has_succeeded: bool) {
    // The console logs in to the proxy of its process, and records that itself.
    if client.local == daemon::local::ADDRESS
        || has_succeeded && shared.settings.number(Number::AuditLogins) == 0
    {
        return;
    }
    let class = if has_succeeded { Class::Login } else { Class::FailedLogin };
    let record = Record { user: text_of(user), ..record_of(shared, Some(client), class, text_of(action)) };
    shared.audit.record(if has_succeeded { record } else { record.failed("WRONGPASS") });
}

/// Gives a record the outcome of a command with this error, if it had one.
fn with_error(record: Record, error: Option<&[u8]>) -> Record {
    match error.and_then(|text| text.split(u8::is_ascii_whitespace).next()) {
        None => record,
        Some(b"UNKNOWN") => Record { outcome: Outcome::Unknown, ..record },
        Some(code) => record.failed(own_code(code)),
    }
}

/// Records a client's act. The client gets no further output until an administrative one is stored.
fn submit(shared: &Shared, client: &Arc<ClientInfo>, record: Record) {
    let is_awaited = record.class == Class::Admin && shared.audit.is_started();
    shared.audit.record(record);
    if is_awaited {
        let stored = shared.audit.stored();
        let client = client.clone();
        client.unstored_records.fetch_add(1, Relaxed);
        tokio::spawn(async move {
            stored.await;
            client.unstored_records.fetch_sub(1, Relaxed);
            client.wake();
        });
    }
}

/// The records of a command that has no reply yet. If it never gets one, their outcome is unknown.
pub struct Noted {
    recorder: audit::Recorder,
    /// The records, each with the position of its command if that is in a transaction.
    records: Vec<(Option<usize>, Record)>,
}

impl Noted {
    pub fn new(shared: &Shared, records: Vec<(Option<usize>, Record)>) -> Option<Box<Self>> {
        (!records.is_empty()).then(|| Box::new(Self { recorder: shared.audit.clone(), records }))
    }

    /// Submits the records with the outcomes in an encoded reply.
    pub fn end(mut self, shared: &Shared, client: &Arc<ClientInfo>, reply: &Bytes) {
        let items =
            self.records.iter().any(|(position, _)| position.is_some()).then(|| resp::items(reply)).flatten();
        for (position, record) in self.records.drain(..) {
            let error = match (position, &items) {
                (Some(at), Some(items)) => items.get(at).and_then(|item| error_in(item)),
                // EXEC replies with a null if a watched key has changed.
                (Some(_), None) => error_in(reply).or(Some(b"EXECABORT")),
                (None, _) => error_in(reply),
            };
            submit(shared, client, with_error(record, error));
        }
    }
}

impl Drop for Noted {
    fn drop(&mut self) {
        for (_, record) in self.records.drain(..) {
            self.recorder.record(Record { outcome: Outcome::Unknown, ..record });
        }
    }
}
