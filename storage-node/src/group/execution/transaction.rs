//! WATCH and MULTI … EXEC. The proxy queues the commands of a transaction and sends them as one command.

use commands::{
    CommandError, GroupCommand, Id, Spec,
    error::NamespaceError,
    wire::{self, WireCommand},
};
use datatypes::{Reader, key};
use planted::Bug;
use proto::v1::Publication;
use resp::Reply;
use tokio::time::Instant;

use super::{
    Evaluated, Execution, Interrupted, SLICE, Step,
    importing::REPEATED,
    messages::message,
    reply_of,
    runs::{VOID_MAX, is_script},
    scripts,
};
use crate::group::{EntrySeq, loans::Access, view::Stop};

/// The replies and messages of the commands of a transaction that have been executed so far.
#[derive(Default)]
pub struct TransactionProgress {
    replies: Vec<Reply>,
    /// The bytes of the commands that have their replies.
    offset: usize,
    /// True if a script has missed keys, so that the transaction only goes on to find more.
    is_scouted: bool,
    latest: EntrySeq,
    /// True if the transaction is a step of a live import, which any error rolls back.
    is_imported: bool,
    /// The messages, each with the index of its reply if it is from a PUBLISH and not from a script.
    messages: Vec<(Publication, Option<usize>)>,
}

impl Execution<'_> {
    /// Starts watching the keys of WATCH, and replies with one token for each.
    pub(super) fn watch(&mut self, command: &WireCommand<'_>) -> Evaluated {
        self.pending.set_observed(true);
        let mut tokens = Vec::with_capacity(command.args.len());
        for name in &command.args {
            match self.exists(command.db, name).0 {
                _ if self.pending.loans().has_missed() => break,
                Ok(exists) => {
                    let token = self.observers.watches.watch(key::head(command.db, name), exists);
                    tokens.push(Reply::bulk(token));
                }
                Err(error) => return (Err(error), 0),
            }
        }
        (Ok(Reply::Array(tokens)), 0)
    }

    /// Returns the result of a transaction that must not run, because a watched key has changed or is not at hand.
    pub(super) fn check_watches(&mut self, watched: &[u8]) -> Option<Evaluated> {
        for watched in wire::watched(watched) {
            let Ok(watched) = watched else { return Some((Err(CommandError::Syntax), 0)) };
            match self.exists(watched.db, watched.key) {
                (Ok(exists), seen) => {
                    let head = key::head(watched.db, watched.key);
                    let loans = self.pending.loans();
                    let is_current = match loans.served().contains(key::slot_of_head(&head)) {
                        true => self.observers.watches.is_current(&head, watched.token, exists),
                        false => loans.home().is_current(&head, watched.token, exists),
                    };
                    if !is_current {
                        return Some((Ok(Reply::NullArray), seen));
                    }
                }
                (Err(error), seen) => return Some((Err(error), seen)),
            }
        }
        self.pending.loans().has_missed().then_some((Ok(Reply::NullArray), 0))
    }

    /// Executes MULTI … EXEC: no other command runs in between, and all effects go into one entry. As in
    /// Redis, a command that fails gets an error reply and the other commands still run. But a
    /// [refusal](CommandError::is_refusal) or a stopped script rolls the whole transaction back.
    pub(super) fn transact(&mut self, command: &WireCommand<'_>) -> Step {
        let [watched, commands] = &*command.args else { return Step::Done((Err(CommandError::Syntax), 0)) };
        // The evaluator has checked the watched keys of a job, and holds them.
        if self.pending.job().is_none()
            && let Some(failed) = self.check_watches(watched)
        {
            return Step::Done(failed);
        }
        let any = |check: fn(&Self, &Spec, &WireCommand<'_>) -> bool| {
            let is_match = |command: WireCommand<'_>| {
                commands::by_id(command.id).is_some_and(|spec| check(self, spec, &command))
            };
            wire::commands(commands).filter_map(Result::ok).any(is_match)
        };
        if !self.routing.namespaces().is_empty()
            && any(|this, spec, command| this.routing.violates_namespaces(spec, command))
        {
            return Step::Done((Err(NamespaceError::Changing.into()), 0));
        }
        if self.disk.is_tight() && any(|this, spec, command| this.disk.refuses(spec, command, this.pending)) {
            return Step::Done((Err(CommandError::DiskFull), 0));
        }
        if self.is_out_of_memory && any(|this, spec, _| this.lacks_memory(spec)) {
            let text = [b"EXECABORT Transaction discarded because of: ", &*CommandError::OutOfMemory.text()]
                .concat();
            return Step::Done((Ok(Reply::Error(text.into())), 0));
        }
        // Refuse whole-database commands that span several groups. Outside a transaction the proxy merges the
        // replies of all groups, but inside one it cannot.
        for command in wire::commands(commands).filter_map(Result::ok) {
            let Some(spec) = commands::by_id(command.id).filter(|spec| spec.is_database_wide()) else {
                continue;
            };
            if !self.routing.scope(&command).is_here() {
                return Step::Done((Err(CommandError::SeveralGroups(spec.full_name)), 0));
            }
        }
        self.pending.begin_transaction(self.state, self.cause(command));
        let is_imported = command.flags & wire::FLAG_IMPORT != 0
            && wire::first_id(commands) == Some(Id::Marker as u16)
            && !self.shared.settings.planted.has(Bug::SkippedFailure);
        self.run_queued(commands, TransactionProgress { is_imported, ..TransactionProgress::default() }, None)
    }

    /// Executes the remaining commands of a transaction, the first of which may be a paused script. Stops
    /// between two commands when the time slice is over.
    ///
    /// In the wait queue, a script that misses keys is scouted with all that follows it, each command on top of the writes of the
    /// earlier ones. So one attempt finds the keys that many scripts derive from a counter.
    pub(super) fn run_queued(
        &mut self,
        commands: &[u8],
        progress: TransactionProgress,
        paused: Option<scripts::Paused>,
    ) -> Step {
        let access = self.pending.loans().access();
        if progress.is_scouted {
            self.pending.loans().set_access(Access::Scout);
        }
        let step = self.run_rest(commands, progress, paused);
        // The batch learns of the misses only when the scouting has ended.
        if !matches!(step, Step::Interrupted(_)) {
            self.pending.loans().set_access(access);
        }
        step
    }

    fn run_rest(
        &mut self,
        commands: &[u8],
        mut progress: TransactionProgress,
        mut paused: Option<scripts::Paused>,
    ) -> Step {
        let begun = progress.replies.len();
        let begun_at = Instant::now();
        while progress.offset < commands.len() {
            let mut rest = &commands[progress.offset..];
            let Ok(command) = wire::take_command(&mut rest) else { break };
            if progress.replies.len() > begun && begun_at.elapsed() >= SLICE {
                return Step::Interrupted(Box::new(Interrupted::Transaction(progress, None)));
            }
            let what = commands::by_id(command.id).and_then(Spec::group_command);
            let chance = (self.seeds.clone(), self.kept_time);
            let step = match (paused.take(), what) {
                (Some(script), _) => self.resume_script(&command, script),
                (None, None) if command.id == Id::Publish as u16 => {
                    self.queue_message(&command, &mut progress)
                }
                (None, Some(GroupCommand::Script(_) | GroupCommand::Marker) | None) => {
                    self.run_one(0, &command)
                }
                (None, Some(_)) => Step::Done((Err(CommandError::Syntax), 0)),
            };
            match step {
                _ if self.pending.loans().has_missed() => {
                    if rest.is_empty() || !is_script(command.id) || self.pending.loans().turn().is_none() {
                        self.look_ahead(commands, progress.replies.len() + 1, Instant::now() + VOID_MAX);
                        return self.abort_transaction(Reply::Null, 0);
                    }
                    (self.seeds, self.kept_time) = chance;
                    self.pending.loans().set_access(Access::Scout);
                    progress.is_scouted = true;
                }
                Step::Done((Err(error), seen)) if error.is_refusal() => {
                    return self.abort_transaction(error.into(), progress.latest.max(seen));
                }
                Step::Done((result @ (Err(_) | Ok(Reply::Error(_))), seen)) if progress.is_imported => {
                    let error = match (reply_of(result), progress.replies.len().checked_sub(1)) {
                        (Reply::Error(text), None) if text == REPEATED => Reply::OK,
                        (Reply::Error(text), Some(at)) => {
                            Reply::Error([format!("FAILED {at} ").as_bytes(), &text].concat().into())
                        }
                        (refusal, _) => refusal,
                    };
                    return self.abort_transaction(error, progress.latest.max(seen));
                }
                Step::Aborted(reply, seen) => {
                    return self.abort_transaction(reply, progress.latest.max(seen));
                }
                Step::Declined(outcome, seen) => {
                    return self.abort_transaction(outcome.into_reply(), progress.latest.max(seen));
                }
                Step::Done((result, seen)) => {
                    progress.latest = progress.latest.max(seen);
                    progress.offset = commands.len() - rest.len();
                    progress.replies.push(reply_of(result));
                    progress.messages.extend(self.messages.drain(..).map(|message| (message, None)));
                }
                Step::Interrupted(inner) => {
                    let script = inner.into_script();
                    return Step::Interrupted(Box::new(Interrupted::Transaction(progress, script)));
                }
            }
        }
        if progress.is_scouted {
            assert!(self.pending.loans().misses().any(), "a scouted transaction is tried again");
            return self.abort_transaction(Reply::Null, 0);
        }
        self.commit_transaction(progress)
    }

    /// Keeps the message of a PUBLISH until the transaction ends, and reserves space for its reply.
    fn queue_message(&mut self, command: &WireCommand<'_>, progress: &mut TransactionProgress) -> Step {
        let [channel, payload, rest @ ..] = &*command.args else {
            return Step::Done((Err(CommandError::Syntax), 0));
        };
        let is_shard = rest == [wire::SHARD_CHANNEL];
        if self.pending.job().is_some() && !self.routing.slots().contains(topology::slot_of(channel)) {
            // The reply has the message's ordinal.
            self.pending.meter().stop(Stop::NeedsLeader);
        }
        progress.messages.push((message(is_shard, channel, payload), Some(progress.replies.len())));
        let longest_reply = Reply::Array(vec![Reply::Int(0); 2]);
        Step::Done(self.pending.view(self.state, self.cause(command)).finish(Ok(longest_reply)))
    }

    fn commit_transaction(&mut self, progress: TransactionProgress) -> Step {
        let TransactionProgress { mut replies, latest, is_imported, messages, .. } = progress;
        if let (Err(error), _) = self.pending.end_transaction(self.state).end::<_, CommandError>(Ok(()), None)
        {
            self.scripts.forget_stored();
            return Step::Aborted(error.into(), latest);
        }
        for (message, reply) in messages {
            match reply {
                Some(at) => replies[at] = self.publish_for_transaction(message),
                None => self.publish_for_script(message),
            }
        }
        Step::Done((Ok(if is_imported { Reply::OK } else { Reply::Array(replies) }), latest))
    }

    /// Rolls back all commands of the transaction, and makes `error` its reply.
    pub(super) fn abort_transaction(&mut self, error: Reply, seen: EntrySeq) -> Step {
        self.pending.end_transaction(self.state).discard();
        self.scripts.forget_stored();
        Step::Aborted(error, seen)
    }

    /// Returns whether a key exists, and the latest unsettled entry that the answer depends on.
    pub(super) fn exists(&mut self, db: u8, key: &[u8]) -> (Result<bool, CommandError>, EntrySeq) {
        self.pending.read(self.state, |view| {
            let db = view.databases().stored(db);
            Ok(Reader::new(view, db, self.time_ms).peek(key)?.is_some())
        })
    }
}
