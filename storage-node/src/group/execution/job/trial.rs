//! Tries the commands of a bundle's leg before they are booked, because a booked one could not come back as a job.

use commands::{
    flags::flag,
    wire::{self, WireCommand},
};
use datatypes::{Record, key};
use topology::{Feature, slot_of};

use crate::group::{
    execution::Execution,
    loans::{Use, is_blind},
};

impl Execution<'_> {
    /// Returns the places of the long commands of the batch, which is a leg. Changes nothing.
    pub fn long_places(mut self) -> Vec<u32> {
        let batch = &self.incoming.batch;
        let Some(leg) = batch.leg.as_ref().filter(|_| self.facts.format.allows(Feature::Jobs)) else {
            return Vec::new();
        };
        let commands = wire::commands(&batch.commands).map_while(Result::ok).zip(&leg.places);
        let long = commands.filter(|(command, _)| self.may_be_long(command) && self.proves_long(command));
        long.map(|(_, place)| *place).collect()
    }

    /// Returns true if the command's time may depend on the size of a large value.
    fn may_be_long(&mut self, command: &WireCommand<'_>) -> bool {
        let mut may_be_long = false;
        command.each_inner(&mut |spec, inner| {
            let is_constant = spec.flags.has(flag::FAST) || is_blind(spec.id, &inner.args);
            may_be_long = may_be_long
                || !is_constant
                    && spec
                        .key_positions(&inner.args)
                        .any(|at| self.is_large(inner.database(), inner.args[at]));
        });
        may_be_long && command.is_bookable() && self.are_whole(command)
    }

    /// Returns false if a value of the command may be partly written, or is of another group. Such a command is cut anyway.
    fn are_whole(&mut self, command: &WireCommand<'_>) -> bool {
        let loans = self.pending.loans();
        let mut are_whole = true;
        command.each_key(&mut |db, name| {
            let head = key::head(db, name);
            are_whole &= loans.served().contains(slot_of(name))
                && !loans.lender().is_changing(&head)
                && !loans.holds().forbid_name(&head, Use::Read);
        });
        are_whole
    }

    fn is_large(&mut self, db: u8, name: &[u8]) -> bool {
        let (head, _) =
            self.pending.read(self.state, |view| view.get(&key::head(view.databases().stored(db), name)));
        head.ok().flatten().is_some_and(|head| Record::decode(head).is_ok_and(|record| record.large))
    }

    fn proves_long(&mut self, command: &WireCommand<'_>) -> bool {
        let lookups = self.pending.lookups();
        self.begin_batch();
        self.pending.begin_transaction(self.state, self.cause(command));
        self.begin_meter(command);
        command.each_inner(&mut |spec, inner| _ = self.call(spec, inner));
        let is_long = self.pending.meter().end().is_some();
        self.pending.end_transaction(self.state).discard();
        self.pending.restore_lookups(lookups);
        is_long
    }
}
