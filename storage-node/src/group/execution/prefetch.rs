//! Finds the records that a batch will read, without executing it.

use commands::{
    Args, GroupCommand, Handler,
    wire::{self, WireCommand},
};
use datatypes::{Kv, Record, database::DATABASES_MAX, key};

use super::Execution;
use crate::engine::Miss;

/// The most commands of a batch whose records are brought into the processor's cache, which would not keep more.
const COMMANDS_MAX: usize = 1024;
/// The longest argument, in bytes, that is worth hashing for that.
const KEY_BYTES_MAX: usize = 128;

impl Execution<'_> {
    /// Returns what the batch's remaining commands miss in memory, as far as that can be known before it is read.
    /// For a script, these are only the head records of its declared keys.
    /// Also returns, for each of these commands, whether it is a plain read that misses nothing.
    pub fn misses(mut self) -> (Vec<Miss>, Vec<bool>) {
        let mut misses = Vec::new();
        let mut are_warm = Vec::new();
        let incoming = self.incoming;
        let commands = wire::commands(&incoming.batch.commands).map_while(Result::ok);
        for (at, command) in commands.enumerate().skip(incoming.done as usize) {
            let spec = commands::by_id(command.id);
            let before = misses.len();
            let group_command = spec.and_then(|spec| spec.group_command());
            match &*command.args {
                _ if incoming.reply_ahead(at).is_some() => {}
                [_, queued] if matches!(group_command, Some(GroupCommand::Transaction)) => {
                    wire::commands(queued)
                        .map_while(Result::ok)
                        .for_each(|inner| self.dry_run(&inner, &mut misses));
                }
                _ => self.dry_run(&command, &mut misses),
            }
            let reads = spec
                .is_some_and(|spec| matches!(spec.handler(), Some(Handler::Read(_))) && !spec.is_search());
            are_warm.push(reads && group_command.is_none() && !command.blocks() && misses.len() == before);
        }
        (misses, are_warm)
    }

    /// Brings the head record of each command's first argument, which is mostly its key, into the processor's cache.
    pub(super) fn prefetch_heads(&self) {
        let commands = wire::commands(&self.incoming.batch.commands).map_while(Result::ok);
        let mut prefetch = self.state.prefetch();
        for command in commands.take(COMMANDS_MAX).skip(self.incoming.done as usize) {
            if let Some(first) = command.args.first().filter(|first| first.len() <= KEY_BYTES_MAX) {
                prefetch.add(&key::head_buf(command.db, first));
            }
        }
    }

    fn dry_run(&mut self, command: &WireCommand<'_>, misses: &mut Vec<Miss>) {
        // A search that has to wait for the disk becomes a job.
        let spec = commands::by_id(command.id).filter(|spec| command.db < DATABASES_MAX && !spec.is_search());
        let Some(spec) = spec.filter(|_| !self.defers_long() || !self.is_long_at_sight(command)) else {
            return;
        };
        let cx = self.context(command);
        let mut view = self.pending.dry_run(self.state, self.view_limits.command_bytes);
        let cx = cx.for_store(&view);
        view.begin(command.args.len());
        let mut has_keys = false;
        let mut has_parts = false;
        for at in spec.key_positions(&command.args) {
            let head = view.get(&key::head_buf(cx.db, command.args[at]));
            has_parts |=
                head.ok().flatten().is_some_and(|head| Record::decode(head).is_ok_and(|head| head.large));
            has_keys = true;
        }
        // Only the handler knows which parts it reads, and it needs the head records to tell.
        if view.misses.is_empty() && (has_parts || !has_keys) {
            let args = Args::new(&command.args);
            match spec.handler() {
                Some(Handler::Read(run)) => drop(run(&mut view, &args, &cx)),
                Some(Handler::Write(run)) => drop(run(&mut view, &args, &cx)),
                None => {}
            }
        }
        misses.append(&mut view.misses);
    }
}
