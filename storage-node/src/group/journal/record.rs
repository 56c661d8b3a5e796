//! A stored record of the journal. A long one is stored in parts with the same stamp, each of which can be read alone.
//!
//! ```text
//! whole := stamp:u64be           first byte:u64be                                                          commands in RESP
//! part  := (2^63 + stamp):u64be  first byte:u64be  first_index:u32be  next_index:u32be  db:u8  in_multi:u8  commands in RESP
//! ```

use bytes::{Buf as _, BufMut as _, Bytes};

const IS_PART: u64 = 1 << 63;
const HEADER_BYTES_MAX: usize = 26;

/// The place of a part within its record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Place {
    /// The index of its first command, and that of the next part's; 0 in the last part.
    pub first_index: u32,
    pub next_index: u32,
    /// The selected database at its start.
    pub db: u8,
    /// True if it begins between MULTI and EXEC.
    pub is_in_multi: bool,
}

pub(super) struct Record {
    pub stamp: u64,
    /// The number of its first byte.
    pub start: u64,
    /// The place of a part; `None` for a whole record.
    pub place: Option<Place>,
    pub commands: Bytes,
}

impl Record {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(HEADER_BYTES_MAX + self.commands.len());
        out.put_u64(self.stamp | self.place.map_or(0, |_| IS_PART));
        out.put_u64(self.start);
        if let Some(place) = self.place {
            out.put_u32(place.first_index);
            out.put_u32(place.next_index);
            out.put_u8(place.db);
            out.put_u8(place.is_in_multi.into());
        }
        out.extend_from_slice(&self.commands);
        out.into()
    }

    pub fn decode(mut rest: Bytes) -> Result<Self, bytes::TryGetError> {
        let stamp = rest.try_get_u64()?;
        let start = rest.try_get_u64()?;
        let place = match stamp & IS_PART {
            0 => None,
            _ => Some(Place {
                first_index: rest.try_get_u32()?,
                next_index: rest.try_get_u32()?,
                db: rest.try_get_u8()?,
                is_in_multi: rest.try_get_u8()? != 0,
            }),
        };
        Ok(Self { stamp: stamp & !IS_PART, start, place, commands: rest })
    }

    /// Returns the number of the byte after its last.
    pub fn end(&self) -> u64 {
        self.start + self.commands.len() as u64
    }

    /// Returns an index that none of its commands exceeds, and that all of a following part do.
    pub fn last_index(&self) -> u64 {
        self.place.and_then(|place| place.next_index.checked_sub(1)).map_or(u64::MAX, u64::from)
    }
}
