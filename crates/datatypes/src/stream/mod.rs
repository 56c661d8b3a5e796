//! Stores Redis streams: entries ordered by id, and the consumer groups that read them.
//!
//! ```text
//! head record    payload := id:u64be  len:u64be  state            always large; see [`state`]
//! parts          … id:u64be  part
//!   00                                                →           an empty stream has a part too
//!   01 entry:16                                       → form:u8 (00)  text*     names and values
//!   02 !first:16                                      → leaf      see [`leaf`]; not the last one
//!   03 name                                           → group
//!   04 group:u64be 01 name                            → consumer
//!   04 group:u64be 02 entry:16                        → pending   delivery of an entry
//!   04 group:u64be 03 length:u32be consumer entry:16  →           pending, by consumer
//!   04 group:u64be 04 time:u64be serial:u64be entry:16  →           pending, by delivery; see [`order`]
//!   05 …                                              →           see [`producers`]
//! ```
//!
//! Ids in keys are big-endian, `ms` then `seq`. `!` inverts the bits, so that a forward scan from an id finds
//! the leaf that contains the id first. Numbers, ids and string lengths in values are LEB128. A consumer
//! group's parts are keyed by its number, so its name is stored once and XGROUP DESTROY deletes one range.
//!
//! XADD writes the entry and the head record, and also the previous leaf when that leaf is full. Consumer
//! group commands write the changed group, consumer and pending entries, but not the head record. See ADR 14.

mod check;
mod codec;
mod consumers;
mod edit;
mod entries;
mod group;
mod id;
mod leaf;
mod limits;
mod order;
mod parts;
mod pending;
mod producers;
mod references;
mod state;
#[cfg(test)]
mod tests;
mod trim;
mod value;

pub(crate) use check::check;
pub use consumers::GroupEdit;
pub use edit::StreamEdit;
pub use entries::StreamEntry;
pub use group::{Consumer, Group};
pub use id::{NewId, StreamId};
pub use leaf::Leaf;
pub use limits::StreamLimits;
pub use pending::Pending;
pub use producers::{Message, Producers, Retention};
pub use references::{References, Referrers};
pub use state::State;
pub use trim::{Bound, Trim};
pub use value::{ConsumerValue, GroupValue, LeafValue, StreamValue};

use crate::key;
use crate::kv::StoreError;
use crate::record::{Record, Type};
use parts::Parts;

/// A handle to a stream: the metadata from its head record and the key prefix of its parts.
#[derive(Debug, Clone, Copy)]
pub struct Stream {
    state: State,
    parts: Parts,
    id: u64,
}

impl Stream {
    /// Opens the stream in `record`, stored at `key` in database `db`. Returns `None` if the record is not a
    /// stream.
    pub fn of(record: &Record, db: u8, key: &[u8]) -> Result<Option<Self>, StoreError> {
        Self::under(record, &key::head_buf(db, key))
    }

    pub(crate) fn under(record: &Record, head: &[u8]) -> Result<Option<Self>, StoreError> {
        let Some(id) = record.collection_id().filter(|_| record.kind == Type::Stream) else {
            return Ok(None);
        };
        let parts = Parts::new(&record.place_of_parts(head), id);
        Ok(Some(Self { state: State::decode(&record.payload)?, parts, id }))
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Implements XSETID: sets the last id and, if given, the entries-added counter and the maximum deleted
    /// id. `last` must not be less than the id of any entry.
    pub fn set_ids(&mut self, last: StreamId, added: Option<u64>, max_deleted: Option<StreamId>) {
        self.state.last = last;
        // The tail may have ended with a deleted entry, and must not overlap the next leaf.
        self.state.tail.iter_mut().for_each(|tail| tail.last = tail.last.min(last));
        self.state.added = added.unwrap_or(self.state.added);
        self.state.max_deleted = max_deleted.unwrap_or(self.state.max_deleted);
    }
}
