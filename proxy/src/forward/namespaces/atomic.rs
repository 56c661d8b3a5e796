//! Sends the parts of a write on a namespace as one transaction, so that they take effect at one instant.

use std::rc::Rc;

use bytes::Bytes;
use commands::{Id, Spec, wire, wire::Flags};
use topology::{AcrossGroups, Slot, slot_of};

use crate::{
    backend_api::{Outgoing, ReplyTarget, RouteError, Sink, Target},
    connection::ClientContext,
    forward::{across_groups, outgoing},
};

/// The beginning of the error with which a group refuses a whole transaction.
const DISCARDED: &[u8] = b"-EXECABORT Transaction discarded because of: ";

/// Returns true if the parts of the client's commands must take effect together.
pub fn is_required(ctx: &ClientContext) -> bool {
    let has_one_group =
        || ctx.worker.backend.across_groups().is_none() && ctx.worker.backend.groups().len() == 1;
    across_groups(ctx).map_or_else(has_one_group, |promise| promise == AcrossGroups::Strict)
}

/// The parts of one command, each with the destination of its reply.
#[derive(Default)]
pub struct Parts {
    commands: Vec<u8>,
    slots: Vec<Slot>,
    sinks: Vec<Sink>,
}

impl Parts {
    pub fn add(&mut self, ctx: &ClientContext, args: &[&[u8]], spec: &Spec, flags: Flags, sink: Sink) {
        let first = self.slots.len();
        self.slots.extend(spec.key_positions(args).map(|at| slot_of(args[at])));
        self.slots[first..].iter().for_each(|&slot| ctx.session.written.record(Target::Slot(slot)));
        let part = outgoing(ctx, Target::Slot(self.slots[first]), args, spec, flags);
        wire::put_command_with_writer(part.writer, &mut self.commands, part.id, part.flags, part.db, args);
        self.sinks.push(sink);
    }

    pub fn send(self, ctx: &ClientContext) {
        let home = Target::Slot(ctx.worker.backend.home_slot(&self.slots).unwrap_or(self.slots[0]));
        let args = [&b""[..], &self.commands];
        let transaction = Outgoing { write: true, ..outgoing(ctx, home, &args, Id::Transaction.spec(), 0) };
        let sink = Sink::new(Rc::new(Unpack(self.sinks)), 0, ctx.conn.info.id);
        ctx.worker.backend.submit(transaction, sink);
    }
}

/// A reply target that gives each part its element of the transaction's reply, or all of them its error.
struct Unpack(Vec<Sink>);

impl ReplyTarget for Unpack {
    fn reply(&self, _: u64, result: Result<Bytes, RouteError>) -> bool {
        let mut items = result.as_ref().ok().and_then(resp::items).unwrap_or_default().into_iter();
        let failure = result.map(|reply| {
            reply.strip_prefix(DISCARDED).map_or(reply.clone(), |cause| [b"-", cause].concat().into())
        });
        let pass = |sink: &Sink| sink.to.reply(sink.token, items.next().map_or_else(|| failure.clone(), Ok));
        self.0.iter().map(pass).fold(false, |any, wants_flush| any | wants_flush)
    }

    fn takes_busy(&self) -> bool {
        true
    }

    fn flush(self: Rc<Self>) {
        self.0.iter().take(1).for_each(|sink| sink.to.clone().flush());
    }
}
