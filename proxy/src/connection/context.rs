//! The context in which a command runs, and the ways in which a command can reply.
//!
//! A handler replies in exactly one way:
//!
//! - immediately, with [`ClientContext::reply`] or [`ClientContext::reject`];
//! - from the backend, through a place reserved with [`ClientContext::reserve_reply`]; later commands are
//!   pipelined behind it;
//! - from a background task, with [`ClientContext::reply_async`] or [`ClientContext::reply_after`]; later
//!   commands wait for it.

use std::{cell::Cell, rc::Rc};

use commands::{GroupCommand, Id, Kind, Spec, flags::flag, wire};
use resp::{Protocol, Reply};
use tokio::sync::oneshot;

use super::{ClientSession, Connection, Continuation, KnownMasters};
use crate::{
    auditing,
    backend_api::Sink,
    clients::{Keyspace, ListenerKind, Subscriber, monitor},
    gates::Pass,
    readings::ClientKey,
    requests::{instant::InstantReader, internal::Caller, scope::Scope},
    stats::{error_of, hot_keys::Sample, slowlog::Log},
    worker::{Call, Worker},
};

/// The progress of the command that is being dispatched.
#[derive(Debug, Clone, Copy, Default)]
enum Progress {
    /// No command is being dispatched, or there is nothing left to record about it.
    #[default]
    Idle,
    /// The command has neither a reply nor a place in the reply queue yet.
    Running(Call),
    /// The command has reserved the place `token` in the reply queue.
    Reserved { token: u64 },
    /// The command was answered immediately, and took long enough for the slow log.
    Slow { duration_us: u64 },
}

/// The context that command handlers run in: one client's worker, connection, session and current command.
pub struct ClientContext {
    pub worker: Rc<Worker>,
    pub conn: Rc<Connection>,
    pub session: ClientSession,
    /// The most recent command that passed admission, for CLIENT LIST.
    pub last_command: Option<&'static Spec>,
    progress: Cell<Progress>,
    /// The keys of the current command for HOTKEYS, until it has a place in the reply queue.
    sample: Cell<Option<Box<Sample>>>,
    /// The work of the current command at its gate, until it has a place in the reply queue.
    pub(super) pass: Cell<Option<Pass>>,
    /// The bytes of the current request and of all that was read behind it.
    pub(super) unread_bytes: usize,
    /// The sizes in bytes of the current request, and of its immediate reply.
    pub request_bytes: usize,
    reply_bytes: usize,
    /// True if the current request is all that was read from the client.
    pub is_lone_request: bool,
}

impl ClientContext {
    pub(super) fn new(conn: Rc<Connection>, session: ClientSession) -> Self {
        Self {
            worker: conn.worker.clone(),
            conn,
            session,
            last_command: None,
            progress: Cell::default(),
            sample: Cell::default(),
            pass: Cell::default(),
            unread_bytes: 0,
            request_bytes: 0,
            reply_bytes: 0,
            is_lone_request: false,
        }
    }

    /// Runs a command's handler, and records the command in the statistics and the slow log.
    pub fn run_handler(&mut self, call: Call, args: &[&[u8]], handler: impl FnOnce(&mut Self)) {
        self.progress.set(Progress::Running(call));
        self.session.track(call.spec);
        let is_tracked = self.session.wire_flags & wire::FLAG_TRACKED != 0;
        self.sample.set(self.worker.shared.stats.hot_keys.sample(call.spec, args));
        self.reply_bytes = 0;
        if auditing::may_concern(&self.worker.shared, call.spec) {
            self.note_for_audit(call.spec, args);
        }
        handler(self);
        self.conn.end_noted(&Reply::OK);
        self.session.wire_flags &= !wire::FLAG_TRACKED;
        self.record(None);
        for (log, bytes) in [(Log::LargeRequests, self.request_bytes), (Log::LargeReplies, self.reply_bytes)]
        {
            if bytes > 0 && self.worker.recorder.is_large(log, bytes) {
                self.worker.recorder.log(log, &self.conn.info, call, bytes as u64, || {
                    Some(self.worker.recorder.save(call.spec, args))
                });
            }
        }
        match self.progress.take() {
            Progress::Reserved { token } => {
                if is_tracked {
                    // The reply may take further steps before it is complete; invalidations must not overtake
                    // it.
                    self.conn.hold_messages(token);
                }
                self.conn.save_args(token, args);
            }
            Progress::Slow { duration_us } => {
                let args = || Some(self.worker.recorder.save(call.spec, args));
                self.worker.recorder.log_slow(&self.conn.info, call, duration_us, args);
            }
            Progress::Idle | Progress::Running(_) => {}
        }
    }

    /// Records the current command in the statistics, unless that is done already, and counts `error` if
    /// there is one.
    fn record(&self, error: Option<&[u8]>) {
        let recorder = &self.worker.recorder;
        if let Progress::Running(call) = self.progress.get() {
            let duration_us = self.worker.shared.now_us().saturating_sub(call.started_us);
            recorder.executed(call.spec, duration_us, error);
            self.progress.set(if recorder.is_slow(duration_us) {
                Progress::Slow { duration_us }
            } else {
                Progress::Idle
            });
        } else if let Some(text) = error {
            recorder.commands().error(text);
        }
    }

    /// Queues an immediate reply to the current command and records it in the statistics.
    pub fn reply(&mut self, reply: &Reply) {
        self.record(error_of(reply));
        self.conn.end_noted(reply);
        if !self.session.is_silent() {
            let before = self.conn.output.borrow().bytes();
            self.conn.push(reply, self.session.protocol);
            self.reply_bytes = self.conn.output.borrow().bytes() - before;
        }
    }

    /// Replies with an error and counts the current command as rejected rather than executed.
    pub fn reject(&mut self, reply: &Reply) {
        if let Progress::Running(call) = self.progress.take() {
            self.worker.recorder.commands().rejected(call.spec);
        }
        self.reply(reply);
    }

    /// Queues a reply and closes the connection once the reply is written.
    pub fn reply_and_close(&mut self, reply: &Reply) {
        self.reply(reply);
        self.session.closing = true;
    }

    /// Reserves a place in the reply queue for a reply that arrives later, and returns its token.
    pub fn reserve_reply(&self, call: Call) -> u64 {
        self.reserve(call, self.session.is_silent())
    }

    /// Reserves a place in the reply queue for a reply that is sent even under CLIENT REPLY OFF or SKIP.
    pub fn reserve_unsuppressed_reply(&self, call: Call) -> u64 {
        self.reserve(call, false)
    }

    /// Reserves a place in the reply queue for a command that is forwarded unchanged, and returns its sink.
    /// The arguments are not copied for the slow log, because the backend's batch keeps them.
    pub fn reserve_forwarded_reply(&self, call: Call) -> Option<Sink> {
        let token = self.reserve_reply(call);
        self.progress.set(Progress::Idle);
        self.conn.sink(token)
    }

    fn reserve(&self, call: Call, silent: bool) -> u64 {
        let token = self.conn.reserve(call, silent, self.pass.take());
        if let Some(sample) = self.sample.take() {
            self.conn.output.borrow_mut().save_sample(token, sample);
        }
        self.progress.set(Progress::Reserved { token });
        // BCAST invalidations arrive on a different stream than replies, so they must be held until this
        // reply is there.
        let broadcasts = self.session.tracking.as_ref().is_some_and(|options| options.broadcast);
        // The same goes for the messages that a subscriber publishes itself, also in a script or transaction.
        let may_publish = || {
            matches!(call.spec.kind, Kind::Group { .. })
                || matches!(call.spec.id, Id::Exec | Id::Publish | Id::Spublish)
        };
        if broadcasts || self.session.subscriber.is_some() && may_publish() {
            self.conn.hold_messages(token);
        }
        token
    }

    /// Replies with the result of `work`, which runs in a background task while the client's later commands
    /// wait. Returns the reply's token.
    pub fn reply_async(&self, call: Call, work: impl Future<Output = Reply> + 'static) -> u64 {
        let token = self.reserve_reply(call);
        self.conn.spawn_reply(token, self.session.protocol, work);
        token
    }

    /// Replies like [`Self::reply_async`], but begins `work` only when the client's earlier commands have their replies.
    pub fn reply_in_turn(&self, call: Call, work: impl Future<Output = Reply> + 'static) -> u64 {
        let (begin, turn) = oneshot::channel();
        let token = self.reply_async(call, async move {
            _ = turn.await;
            work.await
        });
        self.conn.defer(token, 0, move || _ = begin.send(()));
        token
    }

    /// Returns the reader for the client's reads of many keys, if those must see one instant.
    pub fn instant_reader(&self) -> Option<InstantReader> {
        InstantReader::of(&self.worker.backend, self.caller(), self.conn.clone())
    }

    /// Runs `work` in a background task while the client's later commands wait, then replies with what
    /// `finish` makes of the result. Unlike `work`, `finish` can use the session. Returns the reply's token.
    pub fn reply_after<T: 'static>(
        &self,
        call: Call,
        work: impl Future<Output = T> + 'static,
        finish: impl FnOnce(&mut Self, T) -> Reply + 'static,
    ) -> u64 {
        let token = self.reserve_reply(call);
        self.conn.spawn_with_continuation(token, async move {
            let result = work.await;
            Box::new(move |ctx: &mut Self| finish(ctx, result)) as Continuation
        });
        token
    }

    /// Makes invalidation messages for a tracking client wait for the reply of `token`, which is produced in
    /// several steps.
    pub fn hold_invalidations(&self, token: u64) {
        if self.session.tracking.is_some() {
            self.conn.hold_messages(token);
        }
    }

    /// Adopts the keyspace that the cluster listener has in the current topology.
    #[inline]
    pub fn follow_announcement(&mut self) {
        if self.conn.info.listener == ListenerKind::Cluster {
            self.worker.backend.with_announced(&mut |announced| {
                if matches!(self.session.known_masters, KnownMasters::Unknown) {
                    self.session.known_masters = KnownMasters::Presumed(announced.masters().clone());
                }
                self.session.has_seen_one_master |= announced.has_one_master();
                self.session.keyspace =
                    if announced.has_one_master() { Keyspace::Whole } else { Keyspace::Announced };
            });
        }
    }

    /// Remembers that the connection closes with outdated masters, if it does, so that the one that replaces it is refused instead.
    pub fn leave_outdated_masters(&self) {
        let (KnownMasters::Presumed(known) | KnownMasters::Confirmed(known)) = &self.session.known_masters
        else {
            return;
        };
        self.worker.backend.with_announced(&mut |announced| {
            if !announced.has_one_master() && !announced.suits(known) {
                self.worker.shared.readings.lose_outdated(ClientKey::of(&self.conn.info));
            }
        });
    }

    /// Returns the caller identity for commands that the proxy sends on behalf of this client.
    pub fn caller(&self) -> Caller {
        let ClientSession { protocol, db, wire_flags: flags, writer, keyspace, promise, .. } = self.session;
        Caller {
            client: self.conn.info.id,
            protocol,
            db,
            flags,
            writer,
            keyspace,
            promise,
            outwaits_scripts: false,
        }
    }

    /// Returns the slots that this client's whole-database commands cover.
    pub fn scope(&self, writes: bool) -> Scope {
        Scope::seen_in(self.session.keyspace, &*self.worker.backend, writes)
    }

    /// Returns true if the client is in RESP2 subscriber mode, where messages cannot be told apart from
    /// replies.
    pub fn is_in_subscriber_mode(&self) -> bool {
        self.session.subscriber.is_some()
            && self.session.protocol == Protocol::Resp2
            && self.conn.info.is_subscribed()
    }

    /// Publishes the name of the most recent command for CLIENT LIST.
    pub fn publish_last_command(&self) {
        if let Some(spec) = self.last_command {
            *self.conn.info.last_command.lock() = spec.full_name;
        }
    }

    /// Publishes a command to MONITOR clients under its canonical name; `args` exclude the name.
    pub fn show_to_monitors(&self, spec: &Spec, db: u8, args: &[&[u8]]) {
        let name = spec.container().as_bytes();
        let argv: Vec<&[u8]> = std::iter::once(name).chain(args.iter().copied()).collect();
        self.show_request_to_monitors(spec, db, &argv);
    }

    /// Publishes a request to MONITOR clients as the client wrote it, unless MONITOR hides that command.
    pub fn show_request_to_monitors(&self, spec: &Spec, db: u8, argv: &[&[u8]]) {
        let shared = &self.worker.shared;
        // EVAL has the flag SKIP_MONITOR, but Redis shows it anyway, before the commands that the script
        // calls.
        let is_script = matches!(spec.kind, Kind::Group { command: GroupCommand::Script(_), .. });
        if !spec.flags.has(flag::SKIP_MONITOR | flag::ADMIN) || is_script {
            let time_ms = shared.env.clock.now_ms();
            shared
                .clients
                .show_to_monitors(monitor::line(time_ms, db, &self.conn.info.peer, argv), || shared.now_ms());
        }
    }

    /// Ends MONITOR for this client, if it is monitoring.
    pub fn stop_monitoring(&mut self) {
        if let Some(monitor) = self.session.monitor.take() {
            self.worker.shared.clients.monitors.leave(&monitor);
        }
    }

    /// Turns client tracking off for this client, if it is on.
    pub fn stop_tracking(&mut self) {
        if self.session.tracking.take().is_some() {
            self.session.writer = 0;
            self.conn.info.tracking.turn_off();
            self.worker.shared.tracking.disable(self.conn.info.id);
        }
    }

    /// Removes all subscriptions of the client. No message is delivered to it afterwards.
    pub fn unsubscribe_all(&mut self) {
        self.session.subscriber = None;
        let info = &self.conn.info;
        let shared = &self.worker.shared;
        if info.has_message_queue() {
            let subscriber = Subscriber::new(info.clone());
            shared.pubsub.leave(shared.now_ms(), &subscriber);
            shared.tracking.discard_messages(&subscriber);
        }
    }
}
