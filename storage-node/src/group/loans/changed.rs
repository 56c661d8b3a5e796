//! The keys at which a pass must look, so that its cost does not grow with the number of keys that only wait.

use bytes::Bytes;

use super::group_named_by;

/// The keys whose claims, requests or loans have changed since the last pass.
#[derive(Default)]
pub struct Changed {
    pub names: Vec<Bytes>,
    /// True if the next pass looks at all keys.
    pub is_all: bool,
}

impl Changed {
    /// Adds a key. The name of all keys of a group concerns every key.
    pub fn note(&mut self, name: &Bytes) {
        self.is_all |= group_named_by(name).is_some();
        self.names.push(name.clone());
    }

    /// Takes the changed keys, or else `all`, in their order.
    pub fn take<'a>(&mut self, all: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
        let Self { mut names, is_all } = std::mem::take(self);
        if is_all {
            names = all.cloned().collect();
        }
        names.sort();
        names.dedup();
        names
    }
}
