//! Reads the list, set or sorted set that SORT sorts.

use std::ops::Range;

use bytes::Bytes;
use datatypes::list::End;
use datatypes::{Elements, List, ReadView, SortedSet, Type};

use super::super::reader;
use crate::{CommandError, Cx};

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
    pub fn read(self, kv: &mut dyn ReadView, places: Range<u64>) -> Result<Vec<Bytes>, CommandError> {
        Ok(match self {
            Self::List(mut list) => list.range(kv, places.start, End::Front, places.end - places.start)?,
            Self::Set(members) => members.all(kv)?.into_iter().map(|member| member.name).collect(),
            Self::SortedSet(set) => set.slice(kv, places)?.into_iter().map(|scored| scored.member).collect(),
        })
    }
}
