//! Sends the steps of an import to the groups, each as a transaction that begins with the change of the position.

use std::rc::Rc;

use bytes::Bytes;
use commands::{
    Handler, Id, Merge,
    wire::{self, WireCommand},
};
use resp::{Protocol, Reply};
use topology::slot_of;

use crate::{
    backend_api::{ReplyTarget, RouteError, Sink, Target},
    connection::ClientContext,
    local::{journal::Groups, syntax_error},
    requests::{
        gather::{Gather, Positions},
        internal::{Caller, Request, submit_request},
    },
    worker::Call,
};

/// Decodes the commands of a step, which may only write.
fn decode(commands: &[u8]) -> impl Iterator<Item = Result<WireCommand<'_>, Reply>> {
    let writes = |command: &WireCommand<'_>| {
        commands::by_id(command.id).is_some_and(|spec| matches!(spec.handler(), Some(Handler::Write(_))))
    };
    wire::commands(commands).map(move |command| command.ok().filter(writes).ok_or_else(syntax_error))
}

/// Returns the first command of a step.
fn opening(request: &[u8]) -> Vec<u8> {
    let mut commands = Vec::new();
    wire::put_command(&mut commands, Id::Marker as u16, wire::FLAG_IMPORT, 0, &[request]);
    commands
}

fn submit(groups: &Groups, target: Target, commands: Vec<u8>, sink: Sink) {
    let request =
        Request::new(groups.caller, target, Id::Transaction.spec(), vec![Bytes::new(), commands.into()]);
    submit_request(&*groups.worker.backend, &Request { writes: true, ..request }, wire::FLAG_IMPORT, sink);
}

fn reserve(ctx: &ClientContext, call: Call) -> Sink {
    Sink::new(ctx.conn.clone(), ctx.reserve_reply(call), ctx.conn.info.id)
}

/// Executes a step at one instant in the group of slot 0, which borrows the keys that it lacks.
pub fn apply(
    ctx: &ClientContext,
    groups: &Groups,
    request: &[u8],
    commands: &[u8],
    call: Call,
) -> Result<(), Reply> {
    decode(commands).try_for_each(|command| command.map(drop))?;
    submit(groups, Target::Slot(slot_of(b"")), [&opening(request), commands].concat(), reserve(ctx, call));
    Ok(())
}

/// Executes a step whose commands have one key each. Every group gets its part, and keeps a position of its own.
pub fn load(
    ctx: &ClientContext,
    groups: &Groups,
    request: &[u8],
    commands: &[u8],
    call: Call,
) -> Result<(), Reply> {
    let ids = groups.ids()?;
    let backend = &groups.worker.backend;
    let mut parts = vec![(opening(request), Vec::new()); ids.len()];
    for (index, command) in decode(commands).enumerate() {
        let command = command?;
        let mut group = None;
        command.each_key(&mut |_, key| group = backend.group_of(slot_of(key)));
        let (part, indexes) =
            &mut parts[ids.iter().position(|&id| Some(id) == group).ok_or(RouteError::Scattered)?];
        wire::put_command(part, command.id, command.flags, command.db, &command.args);
        indexes.push(index);
    }
    let Sink { to, token, client, .. } = reserve(ctx, call);
    let gather =
        Gather::new(to, token, Merge::AllOk, Protocol::Resp2, ids.iter().map(|_| Positions::new()), 0, false);
    for ((group, (commands, indexes)), sink) in ids.into_iter().zip(parts).zip(gather.sinks(client)) {
        submit(
            groups,
            Target::Group(group),
            commands,
            Sink { to: Rc::new(Part { to: sink.to, indexes }), ..sink },
        );
    }
    Ok(())
}

/// Takes the reply to a part of a step, and makes an error name its command by the index in the whole step.
struct Part {
    to: Rc<dyn ReplyTarget>,
    indexes: Vec<usize>,
}

impl ReplyTarget for Part {
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
        let renumbered = |reply: &[u8]| {
            let (at, cause) = str::from_utf8(reply).ok()?.strip_prefix("-FAILED ")?.split_once(' ')?;
            Some(format!("-FAILED {} {cause}", self.indexes.get(at.parse::<usize>().ok()?)?).into())
        };
        self.to.reply(token, result.map(|reply| renumbered(&reply).unwrap_or(reply)))
    }

    fn flush(self: Rc<Self>) {
        self.to.clone().flush();
    }
}

/// Appends the value of a key to the journal.
pub fn rewrite(ctx: &ClientContext, groups: &Groups, key: &[u8], call: Call) {
    let caller = Caller { db: ctx.session.db, ..groups.caller };
    let request = Request::new(
        caller,
        Target::Slot(slot_of(key)),
        Id::Rewrite.spec(),
        vec![Bytes::copy_from_slice(key)],
    );
    submit_request(&*groups.worker.backend, &request, 0, reserve(ctx, call));
}
