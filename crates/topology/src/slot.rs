//! Redis Cluster hash slots, and sets of slots.

use std::{array, sync::LazyLock};

use serde::{Deserialize, Serialize};

/// The number of hash slots of a Redis Cluster.
pub const SLOT_COUNT: u16 = 16384;

/// A hash slot, `0..SLOT_COUNT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(u16);

impl Slot {
    #[inline]
    pub fn new(number: u16) -> Option<Self> {
        (number < SLOT_COUNT).then_some(Self(number))
    }

    #[inline]
    pub fn number(self) -> u16 {
        self.0
    }
}

/// Returns the slot of a key: the CRC16 (XMODEM) of its hash tag, or of the whole key, modulo 16384. The tag
/// is a non-empty part between the first `{` and the next `}` (Redis Cluster specification, "Hash tags").
#[inline]
pub fn slot_of(key: &[u8]) -> Slot {
    Slot(checksum(hash_tag(key)) % SLOT_COUNT)
}

/// The CRC16 of each byte that is followed by 0 to 7 zeros.
static CHECKSUMS: LazyLock<[[u16; 256]; 8]> = LazyLock::new(|| {
    let of = |byte: usize, zeros: usize| {
        crc16::State::<crc16::XMODEM>::calculate(&(byte as u64).to_le_bytes()[..=zeros])
    };
    array::from_fn(|zeros| array::from_fn(|byte| of(byte, zeros)))
});

/// Computes the CRC16 eight bytes at a time, whose lookups do not wait for each other ("slicing by 8"). Every command hashes its keys
/// in the proxy and again in the storage node.
fn checksum(bytes: &[u8]) -> u16 {
    let tables = &*CHECKSUMS;
    let (words, rest) = bytes.as_chunks();
    let crc = words.iter().fold(0, |crc, word| {
        let word = (u64::from_be_bytes(*word) ^ u64::from(crc) << 48).to_le_bytes();
        tables.iter().zip(word).fold(0u16, |sum, (table, byte)| sum ^ table[usize::from(byte)])
    });
    rest.iter().fold(crc, |crc, byte| crc << 8 ^ tables[0][usize::from((crc >> 8) as u8 ^ byte)])
}

fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&b| b == b'{') else { return key };
    let rest = &key[open + 1..];
    match rest.iter().position(|&b| b == b'}') {
        Some(len) if len > 0 => &rest[..len],
        _ => key,
    }
}

/// A set of slots, stored as maximal, ascending, inclusive ranges. The form is canonical, so equal sets
/// serialise equally on every node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SlotSet {
    ranges: Vec<(u16, u16)>,
}

/// Shows the ranges, as in `0-99,4711-4711`.
impl std::fmt::Display for SlotSet {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(
            &Vec::from_iter(self.ranges().iter().map(|(first, last)| format!("{first}-{last}"))).join(","),
        )
    }
}

impl SlotSet {
    /// Returns a hash by which two processes tell whether they mean the same slots (FNV-1a over the ranges' bounds).
    pub fn fingerprint(&self) -> u64 {
        let bounds = self.ranges().iter().flat_map(|&(first, last)| [first, last]);
        bounds.fold(0xCBF2_9CE4_8422_2325, |hash, bound| {
            (hash ^ u64::from(bound)).wrapping_mul(0x100_0000_01B3)
        })
    }

    pub fn all() -> Self {
        Self { ranges: vec![(0, SLOT_COUNT - 1)] }
    }

    /// Returns the `index`-th range when all slots are split into `parts` contiguous ranges of nearly equal
    /// size.
    pub fn share(index: usize, parts: usize) -> Self {
        let bound = |i: usize| (i * usize::from(SLOT_COUNT) / parts) as u16;
        let first = bound(index);
        let end = bound(index + 1);
        if first == end { Self::default() } else { Self { ranges: vec![(first, end - 1)] } }
    }

    pub fn from_slots(slots: impl IntoIterator<Item = Slot>) -> Self {
        Self::from_ranges(slots.into_iter().map(|slot| (slot.0, slot.0)))
    }

    /// Builds a slot set from inclusive ranges, which may be unordered and may overlap.
    pub fn from_ranges(parts: impl IntoIterator<Item = (u16, u16)>) -> Self {
        let mut parts: Vec<(u16, u16)> = parts.into_iter().collect();
        parts.sort_unstable();
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for (first, last) in parts {
            match ranges.last_mut() {
                Some((_, end)) if first <= *end + 1 => *end = last.max(*end),
                _ => ranges.push((first, last)),
            }
        }
        Self { ranges }
    }

    /// Returns the union of all `sets`.
    pub fn union_of<'a>(sets: impl IntoIterator<Item = &'a Self>) -> Self {
        Self::from_ranges(sets.into_iter().flat_map(|set| set.ranges.iter().copied()))
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        let n = slot.number();
        let at = self.ranges.partition_point(|&(_, last)| last < n);
        self.ranges.get(at).is_some_and(|&(first, _)| first <= n)
    }

    /// Returns the slots as maximal inclusive ranges, in ascending order.
    pub fn ranges(&self) -> &[(u16, u16)] {
        &self.ranges
    }

    /// Returns the first of the ranges that remain without the slots below `from`.
    pub fn range_from(&self, from: u16) -> Option<(u16, u16)> {
        let &(first, last) = self.ranges.get(self.ranges.partition_point(|&(_, last)| last < from))?;
        Some((first.max(from), last))
    }

    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        self.ranges.iter().flat_map(|&(first, last)| (first..=last).map(Slot))
    }

    pub fn len(&self) -> usize {
        self.ranges.iter().map(|&(first, last)| usize::from(last - first) + 1).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub fn union(&self, other: &Self) -> Self {
        Self::union_of([self, other])
    }

    pub fn intersection(&self, other: &Self) -> Self {
        self.difference(&Self::all().difference(other))
    }

    /// Returns true if the two sets have a slot in common.
    pub fn intersects(&self, other: &Self) -> bool {
        let mut others = other.ranges.iter().peekable();
        self.ranges.iter().any(|&(first, last)| {
            while others.next_if(|&&(_, end)| end < first).is_some() {}
            others.peek().is_some_and(|&&(begin, _)| begin <= last)
        })
    }

    /// Returns true if every slot of this set is in `other`.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.ranges.iter().all(|&(first, last)| {
            let at = other.ranges.partition_point(|&(_, end)| end < first);
            other.ranges.get(at).is_some_and(|&(begin, end)| begin <= first && last <= end)
        })
    }

    pub fn difference(&self, other: &Self) -> Self {
        let mut ranges = Vec::new();
        for &(mut first, last) in &self.ranges {
            let overlapping = &other.ranges[other.ranges.partition_point(|&(_, end)| end < first)..];
            for &(begin, end) in overlapping.iter().take_while(|&&(begin, _)| begin <= last) {
                if first < begin {
                    ranges.push((first, begin - 1));
                }
                first = end.saturating_add(1);
            }
            if first <= last {
                ranges.push((first, last));
            }
        }
        Self { ranges }
    }

    /// Encodes the set as `( first:u16le last:u16le )*`.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.ranges.iter().flat_map(|&(first, last)| [first, last]).flat_map(u16::to_le_bytes).collect()
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes). Ranges that are not valid are left out.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let range = |&[a, b, c, d]: &[u8; 4]| (u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d]));
        let ranges = bytes.as_chunks().0.iter().map(range);
        Self::from_ranges(ranges.filter(|&(first, last)| first <= last && last < SLOT_COUNT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_agree_with_redis() {
        assert_eq!(slot_of(b"foo").number(), 12182);
        assert_eq!(slot_of(b"").number(), 0);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(slot_of(b"foo{}{bar}").number(), 8363, "an empty tag: the whole key counts");
        assert_eq!(slot_of(b"foo{{bar}}zap"), slot_of(b"{bar"));
        assert_eq!(slot_of(b"foo{bar}{zap}"), slot_of(b"bar"));
    }

    #[test]
    fn the_sliced_checksum_is_that_of_the_library() {
        for length in 0..100 {
            let bytes = test_kit::noise(length as u64, length);
            assert_eq!(checksum(&bytes), crc16::State::<crc16::XMODEM>::calculate(&bytes), "{bytes:?}");
        }
    }

    #[test]
    fn shares_cover_every_slot_once() {
        for parts in 1..20 {
            let mut seen = 0;
            for i in 0..parts {
                seen += SlotSet::share(i, parts).len();
            }
            assert_eq!(seen, usize::from(SLOT_COUNT));
        }
    }

    #[test]
    fn sets_are_canonical() {
        let set = SlotSet::from_slots([3, 1, 2, 7, 3].map(|n| Slot::new(n).unwrap()));
        assert_eq!(set.ranges(), [(1, 3), (7, 7)]);
        assert!(set.contains(Slot(2)) && !set.contains(Slot(4)) && !set.contains(Slot(0)));
        assert_eq!(set.difference(&SlotSet::from_slots([Slot(2)])).ranges(), [(1, 1), (3, 3), (7, 7)]);
        let parts = [(4, 6), (2, 3), (9, 20), (10, 11)].map(|part| SlotSet { ranges: vec![part] });
        assert_eq!(SlotSet::union_of(parts.iter().chain([&set])).ranges(), [(1, 7), (9, 20)]);
    }

    #[test]
    fn sets_are_compared_by_their_slots() {
        let set = |ranges: &[(u16, u16)]| SlotSet::from_ranges(ranges.iter().copied());
        let some = set(&[(1, 3), (7, 9), (20, 20)]);
        for (other, intersects, is_subset) in [
            (set(&[]), false, true),
            (set(&[(4, 6), (10, 19)]), false, false),
            (set(&[(2, 3), (8, 8), (20, 20)]), true, true),
            (set(&[(3, 7)]), true, false),
            (set(&[(21, 16383)]), false, false),
        ] {
            assert_eq!(
                (some.intersects(&other), other.intersects(&some)),
                (intersects, intersects),
                "{other:?}"
            );
            assert_eq!(other.is_subset(&some), is_subset, "{other:?}");
        }
    }
}
