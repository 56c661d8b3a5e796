//! The inner nodes of a large list's tree, and their encoding.

use bytes::Bytes;

use super::End;
use super::pack::Pack;
use crate::kv::StoreError;
use crate::record::corrupt;
use crate::varint;

/// The number of children above which a changed node is split. Small in this crate's tests, so that trees get tall.
const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 48 };

/// The first byte of a stored leaf.
pub const FORM_LEAF: u8 = 0;
/// The first byte of a stored inner node.
pub const FORM_NODE: u8 = 1;

/// The number of elements and bytes in a subtree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Weight {
    pub elements: u64,
    /// The total size in bytes of the listpack entries in the subtree.
    pub bytes: u64,
}

impl Weight {
    pub fn of(pack: &Pack) -> Self {
        Self { elements: pack.len(), bytes: pack.entries_bytes() as u64 }
    }

    /// Adds two weights, saturating. An overflow can only come from corrupt data, which later reads detect.
    pub fn plus(self, other: Self) -> Self {
        Self {
            elements: self.elements.saturating_add(other.elements),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    pub fn minus(self, other: Self) -> Self {
        Self {
            elements: self.elements.saturating_sub(other.elements),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Child {
    pub number: u64,
    pub weight: Weight,
}

pub type Node = Vec<Child>;

pub fn sum(node: &Node) -> Weight {
    node.iter().fold(Weight::default(), |sum, child| sum.plus(child.weight))
}

/// Splits a node that has too many children and returns the new right sibling. If the node grows at one end,
/// as most do, the half away from that end stays full.
pub fn overflow(node: &mut Node, grows: Option<End>) -> Option<Node> {
    let at = match grows {
        Some(End::Back) => CHILDREN_MAX,
        Some(End::Front) => node.len().saturating_sub(CHILDREN_MAX),
        None => node.len() / 2,
    };
    (node.len() > CHILDREN_MAX).then(|| node.split_off(at))
}

/// Encodes a tree node as `form:u8 (01)  (number  elements  bytes)*`, with the numbers in LEB128.
pub fn encode(node: &Node) -> Bytes {
    let mut out = Vec::with_capacity(1 + 8 * node.len());
    out.push(FORM_NODE);
    for child in node {
        for number in [child.number, child.weight.elements, child.weight.bytes] {
            varint::put(&mut out, number);
        }
    }
    out.into()
}

/// Decodes a tree node from the bytes that follow its format byte.
pub fn decode(mut stored: &[u8]) -> Result<Node, StoreError> {
    let mut node = Node::with_capacity(stored.len() / 3 + 1);
    while !stored.is_empty() {
        let mut next = || varint::take(&mut stored).ok_or_else(corrupt);
        let number = next()?;
        let weight = Weight { elements: next()?, bytes: next()? };
        node.push(Child { number, weight });
    }
    Ok(node)
}
