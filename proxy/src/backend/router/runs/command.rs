//! A command that waits for its run or for its result, with what decides its way.

use bytes::Bytes;
use commands::{
    GroupCommand, Id, Kind, Merge, ScriptCommand, Spec,
    keyspec::key_flag,
    wire::{self, Flags},
};
use smallvec::SmallVec;
use topology::{SLOT_COUNT, Slot, SlotSet, slot_of};

use super::Numbered;
use crate::{
    backend::router::{
        Recipient,
        batch::{Entry, Mark, Pace, Payload},
    },
    backend_api::{Outgoing, Target},
};

/// The most bytes of a bundled command, which is logged twice, and of a reply that does not pause the bundles.
pub const BUNDLED_BYTES_MAX: usize = 64 << 10;

/// The progress of a command.
#[derive(Debug, Default)]
pub enum Stage {
    /// The command has not been executed, and waits for a run.
    #[default]
    Ready,
    /// The command is long, has missed a key or has followed one that has, and waits for a run in a wait queue.
    Deferred,
    Sent,
    /// The stages of a double read, each with the reply to its first half.
    Stamped(u64, Bytes),
    Confirming(Bytes),
    Confirmed(Bytes),
    Done,
}

/// The ways that are open to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The command belongs to the group of its route, and has no order with such commands of other routes.
    Pinned,
    /// The command only reads the keys that it names, so it can be part of a double read.
    Read,
    /// The command names keys, and may use others.
    Keyed,
    /// The command names no key, or works on a whole database.
    Wide,
}

pub struct Command<S> {
    /// The bookkeeping for the router. It has no sink while the router has the command.
    pub entry: Entry<S>,
    pub encoded: Vec<u8>,
    /// The slots of the keys that the command names or watches, and those that it names itself.
    pub slots: SmallVec<Slot, 8>,
    pub class: Class,
    /// True if the command is a further part of the same divided read as the one before.
    pub is_joined: bool,
    /// True if the command needs what only the group of its target is known to store: a script, or the position of an import.
    pub needs_target: bool,
    /// True if the command can be in a bundle, provided that its keys are in one group.
    pub is_bookable: bool,
    pub stage: Stage,
    /// The named slots that are left for later while the command is in flight for the others.
    rest: SlotSet,
    /// The approximate memory use in bytes, which counts towards the queue limits.
    pub weight: usize,
}

impl<S> Command<S> {
    pub fn new(entry: Entry<S>, encoded: Vec<u8>) -> Self {
        let mut slots = SmallVec::new();
        let mut class = Class::Pinned;
        let mut is_joined = false;
        let mut needs_target = false;
        let mut is_bookable = false;
        if let Some(Ok(command)) = wire::commands(&encoded).next() {
            command.each_key(&mut |_, name| slots.push(slot_of(name)));
            if !command.slots.is_empty() {
                slots.extend(SlotSet::from_bytes(command.slots).iter());
            }
            let mut is_wide = slots.is_empty();
            let mut is_read = command.id != Id::Transaction as u16;
            command.each_inner(&mut |spec, _| {
                is_wide |= matches!(spec.kind, Kind::Broadcast { .. });
                is_read &=
                    matches!(spec.kind, Kind::Read(_)) && spec.timeout.is_none() && spec.id != Id::SortRo;
                needs_target |= matches!(
                    spec.group_command(),
                    Some(GroupCommand::Script(ScriptCommand::EvalSha) | GroupCommand::Marker)
                );
            });
            let is_free = command.may_borrow();
            class = match entry.target {
                Target::Slot(_) if is_free && is_wide => Class::Wide,
                Target::Slot(_) if is_free && is_read && !entry.write => Class::Read,
                Target::Slot(_) if is_free => Class::Keyed,
                _ => Class::Pinned,
            };
            is_joined = command.flags & wire::FLAG_JOINED != 0;
            is_bookable = matches!(class, Class::Read | Class::Keyed)
                && encoded.len() <= BUNDLED_BYTES_MAX
                && command.is_bookable();
        }
        let rest = SlotSet::default();
        let weight = encoded.len() + size_of::<Self>();
        Self {
            entry,
            encoded,
            slots,
            class,
            is_joined,
            needs_target,
            is_bookable,
            stage: Stage::Ready,
            rest,
            weight,
        }
    }

    /// Returns the entry with which the command is sent as the `number` of its client. That entry gets the sink.
    pub fn take_entry(&mut self, number: u64, mark: Mark) -> Entry<Numbered<S>>
    where
        S: Recipient,
    {
        if let Pace::Job { takes_pieces } = &mut self.entry.pace {
            *takes_pieces = self.rest.is_empty() && self.entry.sink.as_ref().is_some_and(S::takes_pieces);
        }
        let sink = self.entry.sink.take().map(|sink| Numbered { sink, number: Some(number) });
        Entry { mark, ..self.entry.with(sink) }
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Ready | Stage::Deferred)
    }

    fn spec(&self) -> Option<&'static Spec> {
        wire::first_id(&self.encoded).and_then(commands::by_id)
    }

    /// Returns the slot of the last key that the command overwrites.
    pub fn destination(&self) -> Option<Slot> {
        let mut last = None;
        wire::commands(&self.encoded).next()?.ok()?.each_inner(&mut |spec, inner| {
            let overwritten = spec.keys.iter().filter(|keys| keys.flags & key_flag::OW != 0);
            last = overwritten
                .flat_map(|keys| keys.indices(&inner.args))
                .last()
                .map(|at| slot_of(inner.args[at]))
                .or(last);
        });
        last
    }

    /// Returns true if the command works on the whole database in the slots that it names, and can do so in several parts.
    pub fn is_divisible(&self) -> bool {
        matches!(self.spec().map(|spec| &spec.kind), Some(Kind::Broadcast { merge, .. }) if *merge != Merge::Scan)
    }

    /// Lets a pinned command borrow its keys if it takes keys of any slots on every listener, as MGET and MSET do. Returns
    /// false for any other command.
    pub fn unpin(&mut self) -> bool {
        let takes_any_keys = self.spec().is_some_and(|spec| spec.split.is_some());
        if takes_any_keys {
            (self.class, self.encoded) = (Class::Keyed, self.encode_with(wire::FLAG_ANY_SLOTS, None));
        }
        takes_any_keys
    }

    /// Limits the command to one part of its slots, until `end_part`.
    pub fn begin_part(&mut self, is_in_part: impl Fn(&Slot) -> bool) {
        let (part, rest): (Vec<_>, Vec<_>) = self.slots.iter().copied().partition(is_in_part);
        self.rest = SlotSet::from_slots(rest);
        self.name_slots(&SlotSet::from_slots(part));
    }

    /// Returns true if the command has further slots after those that it names now.
    pub fn has_rest(&self) -> bool {
        !self.rest.is_empty()
    }

    /// Makes the command name the rest of its slots, and those of the part unless that `is_done`.
    pub fn end_part(&mut self, is_done: bool) {
        if self.has_rest() {
            let left = SlotSet::from_slots(self.slots.iter().copied().filter(|_| !is_done));
            let left = left.union(&std::mem::take(&mut self.rest));
            self.name_slots(&left);
        }
    }

    /// Turns a write to all slots into one that borrows the keys of all groups, and so stays atomic. Returns false for
    /// any other command.
    pub fn widen(&mut self) -> bool {
        let may_borrow = || wire::commands(&self.encoded).flatten().any(|command| command.has_any_slots());
        let is_wide = self.entry.write && self.slots.len() == usize::from(SLOT_COUNT) && may_borrow();
        if is_wide {
            self.name_slots(&SlotSet::default());
            (self.class, self.entry.target) = (Class::Wide, Target::Slot(slot_of(b"")));
        }
        is_wide
    }

    /// Replaces the slots that a command without keys names.
    fn name_slots(&mut self, slots: &SlotSet) {
        let mut out = Vec::new();
        if let Some(Ok(command)) = wire::commands(&self.encoded).next() {
            let wire::WireCommand { id, flags, db, writer, ref args, .. } = command;
            let target = self.entry.target;
            let flags = flags & !(wire::FLAG_SLOTS | wire::FLAG_WRITER);
            let Entry { write, announced, promise, .. } = self.entry;
            let slots = Some(slots).filter(|slots| !slots.is_empty());
            Payload::Command(&Outgoing {
                target,
                id,
                flags,
                db,
                args,
                write,
                writer,
                announced,
                slots,
                promise,
            })
            .put(&mut out);
        }
        (self.encoded, self.slots) = (out, slots.iter().collect());
    }

    /// Returns the command with one more flag, and with the `stamp` of a double read in the place of the writer if there is one.
    pub fn encode_with(&self, flag: Flags, stamp: Option<u64>) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.encoded.len() + 16);
        if let Some(Ok(command)) = wire::commands(&self.encoded).next() {
            let dropped = wire::FLAG_WRITER | if stamp.is_some() { wire::FLAG_TRACKED } else { 0 };
            let writer = stamp.unwrap_or(command.writer);
            let flags = command.flags & !dropped | flag;
            wire::put_command_with_writer(writer, &mut out, command.id, flags, command.db, &command.args);
        }
        out
    }
}
