//! Trims a large array, and merges into a large object, without reading the members that stay.

use super::edit::kept_by_trim;
use super::focus::{Hop, walk, write_back};
use super::memory::{member_bytes, parsed_bytes};
use super::query::Selector;
use super::tree::{Container, Stored, Tree};
use super::{DEPTH_MAX, Document, DocumentError, Fields, Json, JsonError, Path, merge};
use crate::keyspace::{Entry, Keyspace};
use crate::kv::{KvMut, StoreError};
use crate::record::Type;

/// An array or object of a stored document whose members are separate parts.
pub struct SplitValue {
    tree: Tree,
    hops: Vec<Hop>,
    container: Container,
}

impl SplitValue {
    pub fn is_object(&self) -> bool {
        self.container.is_object
    }
}

impl Keyspace<'_> {
    /// Returns the one value that a path names, if it is split.
    pub fn split_value(&mut self, entry: &Entry, path: &Path<'_>) -> Result<Option<SplitValue>, StoreError> {
        let Some(record) = entry.live().filter(|record| record.kind == Type::Json && record.large) else {
            return Ok(None);
        };
        let (Some(tree), Ok(query)) = (Tree::of(record, entry.head())?, path.compile()) else {
            return Ok(None);
        };
        Ok(match walk(self.kv, &tree, &query.steps)? {
            (hops, Some(Stored::Split(container))) if hops.len() == query.steps.len() => {
                Some(SplitValue { tree, hops, container })
            }
            _ => None,
        })
    }

    /// Trims a split array like [`trim`](super::trim), and returns its new length.
    pub fn trim_split(
        &mut self,
        entry: Entry,
        mut array: SplitValue,
        start: i64,
        stop: i64,
    ) -> Result<usize, DocumentError> {
        let kept = kept_by_trim(array.container.len as usize, start, stop);
        for positions in [kept.end as u64..array.container.len, 0..kept.start as u64] {
            for member in array.tree.remove(self.kv, &mut array.container, positions)? {
                take(self.kv, &mut array.tree, b"", &member.value)?;
            }
        }
        self.put_split(entry, array).map(|()| kept.len())
    }

    /// Merges a patch into a split object like [`merge`].
    pub fn merge_split(
        &mut self,
        entry: Entry,
        mut object: SplitValue,
        patch: Fields,
    ) -> Result<(), DocumentError> {
        if patch.values().any(|value| object.hops.len() + 1 + value.depth() > DEPTH_MAX) {
            return Err(JsonError::TooDeep.into());
        }
        object.container = merge_fields(self.kv, &mut object.tree, object.container, patch)?;
        self.put_split(entry, object)
    }

    fn put_split(
        &mut self,
        entry: Entry,
        SplitValue { tree, hops, container }: SplitValue,
    ) -> Result<(), DocumentError> {
        let tree = write_back(self.kv, tree, hops, Some(Stored::Split(container)))?;
        let record = tree.record(entry.live().and_then(|record| record.expiry_ms));
        self.put_unless_same(entry, &record);
        Ok(())
    }
}

/// Deletes the value of the member with this quoted name, and returns its text.
fn take(kv: &mut dyn KvMut, tree: &mut Tree, name: &[u8], value: &Stored) -> Result<Vec<u8>, StoreError> {
    let text = tree.text(kv, value)?;
    tree.parsed = tree.parsed.saturating_sub((member_bytes(name) + parsed_bytes(&text)) as u64);
    tree.delete(kv, value).map(|()| text)
}

fn merge_fields(
    kv: &mut dyn KvMut,
    tree: &mut Tree,
    mut object: Container,
    patch: Fields,
) -> Result<Container, DocumentError> {
    for (name, patch) in patch {
        let hop = Hop::of(kv, tree, object, &Selector::Names(vec![name]))?;
        let new = match (hop.value(kv, tree)?, patch) {
            (Some(Stored::Split(inner)), Json::Object(patch)) if inner.is_object => {
                Some(Stored::Split(merge_fields(kv, tree, inner, *patch)?))
            }
            (old, patch) => {
                let old = old.map(|old| take(kv, tree, &hop.name, &old)).transpose()?;
                let old = old.filter(|text| text.starts_with(b"{") && patch.is_object());
                let mut value =
                    old.map(|text| Document::read(&text)).transpose()?.map_or(Json::Null, |old| old.root);
                merge(&mut value, patch);
                let text = (value != Json::Null).then(|| value.to_text()).transpose()?;
                tree.parsed +=
                    text.as_ref().map_or(0, |text| member_bytes(&hop.name) + parsed_bytes(text)) as u64;
                text.map(|text| tree.store(kv, &text)).transpose()?
            }
        };
        object = hop.write(kv, tree, new)?;
    }
    Ok(object)
}
