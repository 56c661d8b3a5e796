//! Stores Redis lists.
//!
//! A list is **small** up to Redis's limit `list-max-listpack-size`, and **large** beyond it. Elements are
//! stored in blocks, which are Redis listpacks ([`pack`]), so that sizes are counted as Redis counts them and
//! DUMP can write the blocks unchanged.
//!
//! ```text
//! small   payload of the head record := form:u8 (00)  listpack
//! large   payload of the head record := id:u64be  len:u64be  height:u8  next:u64be  bytes:u64be
//!                                       front_bytes:u32be  front:listpack  back:listpack
//!         leaf    … id:u64be  number:u64be  →  form:u8 (00)  listpack
//!         node    … id:u64be  number:u64be  →  form:u8 (01)  (child  elements  bytes)*     LEB128
//! ```
//!
//! A large list consists of a front block, the leaves of a tree ([`tree`]) from left to right, and a back
//! block. Both end blocks are in the head record, so a push or pop costs one read and one write. When an end
//! block is full, most of it becomes a leaf; when it is empty, it takes in the next leaf. Other operations
//! find their leaf through the tree in logarithmic time, and rewrite that leaf and its ancestors.
//!
//! As in Redis, a large list becomes small again when it fits in half the limit.

pub(crate) mod check;
mod edit;
mod limit;
mod modify;
mod node;
mod pack;
mod read;
#[cfg(test)]
mod tests;
mod tree;

pub use edit::ListEdit;
pub use limit::ListLimit;
pub use pack::{Item, Needle};
pub use read::{List, VisitItem};

/// One end of a list. As a direction, it means moving from that end towards the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Front,
    Back,
}

impl End {
    pub fn other(self) -> Self {
        match self {
            Self::Front => Self::Back,
            Self::Back => Self::Front,
        }
    }
}
