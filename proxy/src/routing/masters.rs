//! The set of masters that a cluster client asks when it wants all keys.

use std::sync::Arc;

use topology::ProxyId;

/// The proxies among which the slots are divided, each by the digest of its id. The set is empty while one master is
/// announced, because every proxy then answers for all keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Masters(Arc<[u64]>);

/// Returns the FNV-1a hash of some texts, which is the same in every process.
pub fn digest<'a>(texts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    let bytes = texts.into_iter().flat_map(|text| text.iter().chain(&[0]));
    bytes.fold(BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}

impl Masters {
    pub fn of<'a>(ids: impl IntoIterator<Item = &'a ProxyId>) -> Self {
        Self::of_digests(ids.into_iter().map(|id| digest([id.as_str().as_bytes()])))
    }

    pub fn of_digests(digests: impl IntoIterator<Item = u64>) -> Self {
        let mut digests = Vec::from_iter(digests);
        digests.sort_unstable();
        Self(digests.into())
    }

    pub fn digests(&self) -> &[u64] {
        &self.0
    }

    pub fn are_several(&self) -> bool {
        self.0.len() > 1
    }

    pub fn includes(&self, others: &Self) -> bool {
        others.0.iter().all(|other| self.0.binary_search(other).is_ok())
    }

    /// Returns true if these masters give each key once to a client that asks those of `known`.
    pub fn suit(&self, known: &Self) -> bool {
        if self.0.is_empty() { !known.are_several() } else { known.includes(self) }
    }
}
