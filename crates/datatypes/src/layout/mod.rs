//! Defines how collections of named elements are stored, the basis of hashes, sets and sorted sets.
//!
//! An element has a unique name (a field or member) and a value (empty for a set member). A collection is
//! **small** while it is within the limits of Redis's listpack encoding, or has longer elements but few bytes in all.
//! Otherwise it is **large**, and becomes small again only if it is recreated.
//!
//! ```text
//! small   payload of the head record := form:u8  element*
//!         form 00: elements in order of insertion; 01: members that are integers, ascending; +80: long elements
//!         element := length name  length value                            length := LEB128, u32
//! large   payload of the head record := id:u64be  packs:u8  len:u56be            packs: 0, or their bits + 1
//!         part    := … id:u64be  position:u32be  name  →  form:u8 (00)  value
//!                  | … id:u64be  first:u24be  →  elements     a pack
//!                  | … id:u64be  FFFFFFFF  kind:u8  …     type-specific parts
//! ```
//!
//! Any operation on a small collection costs one read and one write. In a large collection each element is
//! one part or lies in a [pack](packs), and the head record is written only when the number of elements changes. Hash fields can expire
//! individually; see [`field_expiry`].
//!
//! `position` is a hash of the name ([`position`]), so the parts are in a pseudo-random order that depends
//! only on their names. The cursor of HSCAN is a position, so concurrent inserts and deletes do not shift
//! other elements. A random position gives a nearly uniform random element.
//!
//! When a collection becomes large, `id` is drawn at random until nothing is stored under it in that slot and
//! database. A recreated key therefore never sees old elements, and parts do not contain their key: RENAME
//! moves only the head record, and DEL deletes the head record and one key range. A type that can be both
//! large and empty must keep at least one part, or its id could be drawn again.
//!
//! Other types add their own parts under `id` (sorted sets have only the pages of two [`tree`]s)
//! and their own fields after the length in the head record. [`drop_parts`] and RENAME need not know about
//! those additions, and COPY copies them.

mod chunked;
mod field_expiry;
mod large;
mod packs;
mod small;
pub(crate) mod tree;

pub use chunked::{CHUNK_BYTES, Chunked, VisitChunk};
pub(crate) use field_expiry::{WRITTEN_BYTES_MAX, check as check_field_expiry};
pub use field_expiry::{
    all_fields_expired, expire_fields, expired_names, has_expiring_field, next_field_expiry,
};
pub use large::{Large, Part, VisitPart, drop_parts, position};
pub(crate) use large::{OTHER_PARTS, member_key, mixed};
pub(crate) use packs::{ELEMENT_OVERHEAD_BYTES, POSITIONS, Packer, packed_bytes};
pub(crate) use small::{Cursor, Small, has_long, next_expiry as next_small_expiry};
pub use small::{is_expiring, is_intset};
