//! Reads the list, set or sorted set that SORT sorts.

use std::ops::Range;

use bytes::Bytes;
use datatypes::list::End;
use datatypes::{Elements, List, ReadView, SortedSet, Type};

use super::super::reader;
use crate::{CommandError, Cx};

/// The elements that are read at once.
const PAGE_ELEMENTS: u64 = 4096;

/// The collection that SORT reads its elements from; a missing key counts as an empty list.
pub enum Source {
    List(List),
    Set(Elements),
    SortedSet(SortedSet),
}

impl Source {
    pub fn open(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<Self, CommandError> {
        let Some(record) = reader(kv, cx).lookup(key)? else { return Ok(Self::List(List::default())) };
        Ok(match record.kind {
            Type::List => Self::List(List::of(&record, cx.db, key)?),
            Type::Set => Self::Set(Elements::of(&record, cx.db, key)?),
            Type::SortedSet => Self::SortedSet(SortedSet::of(&record, cx.db, key)?),
            _ => return Err(CommandError::WrongType),
        })
    }

    pub fn is_set(&self) -> bool {
        matches!(self, Self::Set(_))
    }

    pub fn len(&self) -> Result<u64, CommandError> {
        Ok(match self {
            Self::List(list) => list.len(),
            Self::Set(members) => members.len()?,
            Self::SortedSet(set) => set.len()?,
        })
    }

    /// Returns the elements at the indices `places`. A set has no order, so all its members are returned.
    pub fn read(&mut self, kv: &mut dyn ReadView, places: Range<u64>) -> Result<Vec<Bytes>, CommandError> {
        Ok(match self {
            Self::List(list) => list.range(kv, places.start, End::Front, places.end - places.start)?,
            Self::Set(members) => members.all(kv)?.into_iter().map(|member| member.name).collect(),
            Self::SortedSet(set) => set.slice(kv, places)?.into_iter().map(|scored| scored.member).collect(),
        })
    }

    /// Returns some elements from a cursor on, which is 0 at first. Advances the cursor, to `None` after the last.
    pub fn next_page(
        &mut self,
        kv: &mut dyn ReadView,
        cursor: &mut Option<u64>,
    ) -> Result<Option<Vec<Bytes>>, CommandError> {
        let Some(from) = *cursor else { return Ok(None) };
        if let Self::Set(members) = self {
            let page = members.page(kv, from, PAGE_ELEMENTS as usize)?;
            *cursor = page.next.map(u64::from);
            return Ok(Some(page.elements.into_iter().map(|member| member.name).collect()));
        }
        let len = self.len()?;
        *cursor = Some(from + PAGE_ELEMENTS).filter(|next| *next < len);
        self.read(kv, from..cursor.unwrap_or(len)).map(Some)
    }
}
