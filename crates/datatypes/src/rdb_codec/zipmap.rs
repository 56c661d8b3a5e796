//! Decodes zipmaps, the encoding of small hashes before Redis 2.6. Zipmaps are never written.
//!
//! ```text
//! zipmap := count:u8 (FE: unknown)  (size field  size free:u8 value unused{free})*  FF
//! size   := n:u8 | FE n:u32le
//! ```

use bytes::Bytes;

use super::RdbError;
use super::read::Input;

const END: u8 = 0xFF;
/// The marker byte before a four-byte size. In the count position, the byte means that the count is unknown.
const LONG: u8 = 0xFE;

/// Reads an RDB string that contains a zipmap, and returns its fields and values alternately.
pub(super) fn read(whole: &mut Input<'_>) -> Result<Vec<Bytes>, RdbError> {
    let zipmap = whole.string()?;
    let (count, rest) = zipmap.split_first().ok_or(RdbError::Format)?;
    let (body, end) = rest.split_last_chunk().ok_or(RdbError::Format)?;
    if *end != [END] {
        return Err(RdbError::Format);
    }
    let mut input = Input::new(body);
    let mut items = Vec::new();
    while !input.is_empty() {
        let left = input.len();
        let field = size(&mut input)?;
        items.push(Bytes::copy_from_slice(input.take(field)?));
        let value = size(&mut input)?;
        let free = input.byte()?;
        items.push(Bytes::copy_from_slice(input.take(value)?));
        input.take(free.into())?;
        whole.hold(size_of::<Bytes>() + left - input.len())?;
    }
    let counted = *count >= LONG || usize::from(*count) * 2 == items.len();
    if counted { Ok(items) } else { Err(RdbError::Format) }
}

fn size(input: &mut Input<'_>) -> Result<u64, RdbError> {
    match input.byte()? {
        LONG => Ok(u32::from_le_bytes(input.array()?).into()),
        END => Err(RdbError::Format),
        size => Ok(size.into()),
    }
}
