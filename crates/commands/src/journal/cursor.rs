//! The ids of the change stream's entries, which are also its cursors. They ascend in an order that every key's changes keep.
//!
//! ```text
//! stamp := milliseconds:54  counter:10          id := milliseconds - (counter:10  group:22  index:30)
//! ```

use datatypes::stream::StreamId;

/// The name under which XREAD reads the change stream.
pub const STREAM: &str = "__miraft__:changes";
/// The number of low bits of a stamp that count within a millisecond.
const COUNTER_BITS: u32 = 10;
const GROUP_BITS: u32 = 22;
const INDEX_BITS: u32 = 30;

/// Returns the first stamp of a Unix time in milliseconds.
pub const fn stamp_at(time_ms: u64) -> u64 {
    time_ms << COUNTER_BITS
}

/// Returns the id of a command, by its index in a group's record.
pub fn id_of(stamp: u64, group: u64, index: u64) -> StreamId {
    let low = |number: u64, bits: u32| number & ((1 << bits) - 1);
    let seq = (low(stamp, COUNTER_BITS) << GROUP_BITS | low(group, GROUP_BITS)) << INDEX_BITS
        | low(index, INDEX_BITS);
    StreamId { ms: stamp >> COUNTER_BITS, seq }
}

/// Returns the cursor after all commands with this stamp.
pub fn after(stamp: u64) -> StreamId {
    id_of(stamp, u64::MAX, u64::MAX)
}

/// Returns the first stamp that can have a command after this cursor.
pub fn first_stamp_after(cursor: StreamId) -> u64 {
    let counter = (cursor.seq >> (GROUP_BITS + INDEX_BITS)).min((1 << COUNTER_BITS) - 1);
    let stamp = stamp_at(cursor.ms.min(u64::MAX >> (COUNTER_BITS + 1))) | counter;
    stamp + u64::from(cursor >= after(stamp))
}
