//! Loads the part of a large document that a path names, and writes it back.
//!
//! The path's leading names and indices are followed through the [tree](super::tree). The command then works on an
//! *excerpt*: the last array or object on that way, with at most the one member that the path enters.

use bytes::Bytes;

use super::edit::nearest;
use super::memory::{member_bytes, parsed_bytes};
use super::query::{Selector, Step};
use super::select::from_start;
use super::tree::{Container, Member, Stored, Tree, corrupt};
use super::{DOCUMENT_BYTES_MAX, DocumentError, Json, JsonError};
use crate::kv::{Kv, KvMut, StoreError};

/// The extent to which a command needs the value at the end of its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    Whole,
    /// All that the path matches, which is not edited. A slice of an array is then loaded without the other elements.
    Matches,
    /// The element of an array that is nearest to this index, which may only be removed.
    Element(i64),
    /// The type, the length, and the last element of an array, which is the only thing that may be edited. Elements
    /// may be appended.
    End,
}

/// One step of the way through the tree.
#[derive(Debug)]
pub(super) struct Hop {
    container: Container,
    /// The quoted name that the step selects; empty in an array.
    pub name: Bytes,
    /// The position of the selected member, if there is one.
    position: Option<u64>,
}

/// The place of an excerpt within its document.
#[derive(Debug)]
pub(super) struct Focus {
    tree: Tree,
    hops: Vec<Hop>,
    /// The value at the end of the way, if there is one.
    old: Option<Stored>,
    /// The memory of the loaded part of that value.
    old_parsed: usize,
    /// The number of that value's leading members that were not loaded, if only its end was needed.
    hidden: Option<u64>,
    /// True if that value has only the elements within the bounds of the next step.
    is_sliced: bool,
}

impl Focus {
    /// Follows `steps` as far as each selects one member. Returns the place and the text of the excerpt, which is the
    /// whole document if the first step does not.
    pub fn open(
        kv: &mut dyn Kv,
        tree: Tree,
        steps: &[Step],
        need: Need,
    ) -> Result<(Self, Vec<u8>), StoreError> {
        let (mut hops, mut old) = walk(kv, &tree, steps)?;
        let next = steps.get(hops.len());
        let mut slice = None;
        if let Some(Stored::Split(array @ Container { is_object: false, len: len @ 1.., .. })) = old {
            match (need, next) {
                (Need::Element(index), None) => {
                    let hop = Hop {
                        container: array,
                        name: Bytes::new(),
                        position: Some(nearest(index, len as usize) as u64),
                    };
                    old = hop.value(kv, &tree)?;
                    hops.push(hop);
                }
                (
                    Need::Matches,
                    Some(Step { descend: false, select: Selector::Range { start, end, .. } }),
                ) => {
                    let bound = |index| from_start(index, len as usize) as u64;
                    tree.put_members(
                        kv,
                        &array,
                        start.map_or(0, bound)..end.map_or(len, bound),
                        slice.insert(Vec::new()),
                        0,
                    )?;
                }
                _ => {}
            }
        }
        let is_sliced = slice.is_some();
        let (hidden, text) = match &old {
            None => (None, Vec::new()),
            Some(Stored::Split(container)) if need == Need::End && hops.len() == steps.len() => {
                let last = container.len.checked_sub(1).filter(|_| !container.is_object);
                let member = last.map(|at| tree.member(kv, container, at)).transpose()?;
                let text = member.map(|member| tree.text(kv, &member.value)).transpose()?;
                (Some(last.unwrap_or(container.len)), enclose(container, b"", &text.unwrap_or_default()))
            }
            Some(value) => (None, slice.map_or_else(|| tree.text(kv, value), Ok)?),
        };
        let old_parsed = parsed_bytes(&text);
        let excerpt = match hops.last() {
            Some(hop) => enclose(&hop.container, &hop.name, &text),
            None => text,
        };
        Ok((Self { tree, hops, old, old_parsed, hidden, is_sliced }, excerpt))
    }

    /// Returns the number of arrays and objects around the excerpt.
    pub fn depth(&self) -> usize {
        self.hops.len().saturating_sub(1)
    }

    /// Changes the steps of the path by which the excerpt was loaded, so that they begin at the excerpt.
    pub fn rebase(&self, steps: &mut Vec<Step>) {
        if let Some(Step { select: Selector::Range { start, end, .. }, .. }) = steps.get_mut(self.hops.len())
            && self.is_sliced
        {
            (*start, *end) = (None, None);
        }
        steps.drain(..self.depth());
        if let Some(Step { select: Selector::Indices(indices), .. }) = steps.first_mut()
            && !self.hops.is_empty()
        {
            indices[0] = 0;
        }
    }

    /// Returns the number of members that were left out of the value at the end of the path.
    pub fn hidden(&self) -> usize {
        self.hidden.unwrap_or(0) as usize
    }

    /// Returns true if the excerpt has all that the document has.
    pub fn is_all(&self) -> bool {
        match &self.hops[..] {
            [] => self.hidden() == 0,
            [hop] => hop.container.len == u64::from(hop.position.is_some()),
            _ => false,
        }
    }

    /// Returns true if the excerpt is the root, and nothing was left out.
    pub fn is_root(&self) -> bool {
        self.hops.is_empty() && self.hidden.is_none() && !self.is_sliced
    }

    /// Writes an edited excerpt back, and returns the changed tree.
    pub fn write(mut self, kv: &mut dyn KvMut, excerpt: &Json) -> Result<Tree, DocumentError> {
        let new = match excerpt {
            _ if self.hops.is_empty() => Some(excerpt),
            Json::Array(items) => items.first(),
            Json::Object(fields) => fields.values().next(),
            _ => None,
        };
        let text = new.map(Json::to_text).transpose()?;
        let member = self.hops.last().map_or(0, |hop| member_bytes(&hop.name));
        let before = self.old.as_ref().map_or(0, |_| member + self.old_parsed);
        let after = text.as_ref().map_or(0, |text| member + parsed_bytes(text));
        self.tree.parsed = (self.tree.parsed + after as u64).saturating_sub(before as u64);
        let value = match (self.old.take(), self.hidden, new) {
            (Some(Stored::Split(array)), Some(hidden), Some(Json::Array(items))) => {
                Some(self.replace_end(kv, array, hidden, items)?)
            }
            (old, ..) => {
                old.iter().try_for_each(|old| self.tree.delete(kv, old))?;
                text.map(|text| self.tree.store(kv, &text)).transpose()?
            }
        };
        write_back(kv, self.tree, self.hops, value)
    }

    /// Replaces the elements of an array from the position `from` on.
    fn replace_end(
        &mut self,
        kv: &mut dyn KvMut,
        mut array: Container,
        from: u64,
        items: &[Json],
    ) -> Result<Stored, DocumentError> {
        for old in self.tree.split_off(kv, &mut array, from)? {
            self.tree.delete(kv, &old.value)?;
        }
        let mut members = Vec::with_capacity(items.len());
        for item in items {
            members.push(Member { name: Bytes::new(), value: self.tree.store(kv, &item.to_text()?)? });
        }
        self.tree.append(kv, &mut array, members)?;
        Ok(Stored::Split(array))
    }
}

/// Follows `steps` as far as each selects one member of a split value. Returns the way, and the value at its end.
pub(super) fn walk(
    kv: &mut dyn Kv,
    tree: &Tree,
    steps: &[Step],
) -> Result<(Vec<Hop>, Option<Stored>), StoreError> {
    let mut hops = Vec::new();
    let mut value = Some(tree.root.clone());
    for step in steps.iter().take_while(|step| step.is_static()) {
        let Some(Stored::Split(container)) = value else { break };
        let hop = Hop::of(kv, tree, container, &step.select)?;
        value = hop.value(kv, tree)?;
        hops.push(hop);
    }
    Ok((hops, value))
}

/// Replaces or removes the value at the end of a way, and returns the changed tree.
pub(super) fn write_back(
    kv: &mut dyn KvMut,
    mut tree: Tree,
    hops: Vec<Hop>,
    mut value: Option<Stored>,
) -> Result<Tree, DocumentError> {
    for hop in hops.into_iter().rev() {
        value = Some(Stored::Split(hop.write(kv, &tree, value)?));
    }
    tree.root = value.ok_or_else(corrupt)?;
    if tree.root.bytes() > DOCUMENT_BYTES_MAX as u64 {
        return Err(JsonError::TooLarge.into());
    }
    super::MemoryBudget::default().count(tree.parsed as usize)?;
    Ok(tree)
}

impl Hop {
    pub fn value(&self, kv: &mut dyn Kv, tree: &Tree) -> Result<Option<Stored>, StoreError> {
        self.position.map(|at| Ok(tree.member(kv, &self.container, at)?.value)).transpose()
    }

    /// Looks up the member that a selector of one name or index selects.
    pub fn of(
        kv: &mut dyn Kv,
        tree: &Tree,
        container: Container,
        select: &Selector,
    ) -> Result<Self, StoreError> {
        let (name, position) = match select {
            Selector::Names(names) if container.is_object => {
                let name = serde_json::to_vec(&names[0]).expect("a string serializes to JSON");
                let position = tree.position(kv, &container, &name)?;
                (name.into(), position)
            }
            Selector::Indices(indices) if !container.is_object => {
                let at = from_start(indices[0], container.len as usize) as u64;
                (Bytes::new(), (at < container.len).then_some(at))
            }
            _ => (Bytes::new(), None),
        };
        Ok(Self { container, name, position })
    }

    /// Gives the selected member a value, or removes it. Returns the changed container.
    pub fn write(
        self,
        kv: &mut dyn KvMut,
        tree: &Tree,
        value: Option<Stored>,
    ) -> Result<Container, StoreError> {
        let Self { mut container, name, position } = self;
        match (position, value.map(|value| Member { name, value })) {
            (None, None) => {}
            (None, Some(member)) => tree.append(kv, &mut container, vec![member])?,
            (Some(at), Some(member)) => tree.set(kv, &mut container, at, member)?,
            // As in RedisJSON, an object's last field moves into the position of a deleted field.
            (Some(at), None) if container.is_object => {
                let last = container.len - 1;
                if let Some(moved) = tree.split_off(kv, &mut container, last)?.pop().filter(|_| at < last) {
                    tree.set(kv, &mut container, at, moved)?;
                }
            }
            (Some(at), None) => drop(tree.remove(kv, &mut container, at..at + 1)?),
        }
        Ok(container)
    }
}

/// Returns the text of an array or object like `container` with one member, or with none if `text` is empty.
fn enclose(container: &Container, name: &[u8], text: &[u8]) -> Vec<u8> {
    match (container.is_object, text) {
        (true, b"") => b"{}".to_vec(),
        (true, _) => [b"{", name, b":", text, b"}"].concat(),
        (false, _) => [b"[", text, b"]"].concat(),
    }
}
