//! The handlers of LMOVE and RPOPLPUSH, which move an element from one list to another.

use bytes::Bytes;
use datatypes::list::End;
use datatypes::{Keyspace, WriteView};

use super::super::{Outcome, bulk_or_null, keyspace};
use super::{edit, end, entry, popped, pushed};
use crate::{Args, CommandError, Cx};

/// Executes `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`.
pub fn lmove(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let transfer = Transfer::parse(args)?;
    Ok(bulk_or_null(transfer.execute(kv, cx)?))
}

/// Executes `RPOPLPUSH source destination`.
pub fn rpoplpush(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let transfer = Transfer::right_to_left(args)?;
    Ok(bulk_or_null(transfer.execute(kv, cx)?))
}

/// A move of one element from an end of the source list to an end of the destination list, which may be the
/// same list.
pub(super) struct Transfer<'a> {
    source: &'a [u8],
    destination: &'a [u8],
    from: End,
    to: End,
}

impl<'a> Transfer<'a> {
    /// Parses `source destination LEFT|RIGHT LEFT|RIGHT`.
    pub fn parse(args: &Args<'a>) -> Result<Self, CommandError> {
        let from = end(args.at(2)?)?;
        let to = end(args.at(3)?)?;
        Ok(Self { from, to, ..Self::right_to_left(args)? })
    }

    pub fn right_to_left(args: &Args<'a>) -> Result<Self, CommandError> {
        Ok(Self { source: args.at(0)?, destination: args.at(1)?, from: End::Back, to: End::Front })
    }

    /// Moves the element and returns it, or returns `None` if the source key is missing.
    pub fn execute(&self, kv: &mut dyn WriteView, cx: &Cx) -> Result<Option<Bytes>, CommandError> {
        let mut keyspace = keyspace(kv, cx);
        if entry(&mut keyspace, self.source)?.live().is_none() {
            return Ok(None);
        }
        if self.source == self.destination {
            return self.rotate(&mut keyspace, cx);
        }
        // Check the destination's type before popping from the source.
        entry(&mut keyspace, self.destination)?;
        let mut source = edit(&mut keyspace, self.source, cx)?;
        let Some(element) = source.pop(self.from)? else { return Ok(None) };
        source.save()?;
        let mut destination = edit(&mut keyspace, self.destination, cx)?;
        destination.push(self.to, &[&element])?;
        destination.save()?;
        self.notify(&mut keyspace)?;
        Ok(Some(element))
    }

    fn rotate(&self, keyspace: &mut Keyspace<'_>, cx: &Cx) -> Result<Option<Bytes>, CommandError> {
        let mut list = edit(keyspace, self.source, cx)?;
        let Some(element) = list.pop(self.from)? else { return Ok(None) };
        list.push(self.to, &[&element])?;
        list.save()?;
        self.notify(keyspace)?;
        Ok(Some(element))
    }

    /// Emits the keyspace events of the move in Redis's order: the push, then the pop.
    fn notify(&self, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
        keyspace.notify(self.destination, pushed(self.to));
        Ok(keyspace.notify_removed(self.source, popped(self.from))?)
    }
}
