//! Parses a `struct` format into fields, each of which knows its own byte order and alignment.

use super::super::{Params, fail};
use super::Read;
use super::scalar::{Encoding, Scalar};

const INTEGER_BYTES_MAX: usize = 32;

/// The letters of numbers, each with its encoding and its default size in bytes.
const SCALARS: [(u8, Encoding, usize); 11] = [
    (b'b', Encoding::Signed, 1),
    (b'h', Encoding::Signed, 2),
    (b'i', Encoding::Signed, 4),
    (b'l', Encoding::Signed, 8),
    (b'B', Encoding::Unsigned, 1),
    (b'H', Encoding::Unsigned, 2),
    (b'I', Encoding::Unsigned, 4),
    (b'L', Encoding::Unsigned, 8),
    (b'T', Encoding::Unsigned, 8),
    (b'f', Encoding::Single, 4),
    (b'd', Encoding::Double, 8),
];

/// One part of a packed string.
#[derive(Clone, Copy)]
pub enum Field {
    Number(Scalar),
    /// A zero byte that stands for no value: `x`.
    Filler,
    /// A string of this many bytes: `cn`.
    Fixed(usize),
    /// A string whose length is the value before it: `c0`.
    Counted,
    /// A string that ends with a zero byte: `s`.
    Terminated,
}

impl Field {
    /// Returns the bytes that the field takes at offset `at`, with its padding, or `None` if that depends on its value.
    pub fn width(self, at: usize) -> Option<usize> {
        match self {
            Self::Number(scalar) => Some(scalar.width(at)),
            Self::Filler => Some(1),
            Self::Fixed(len) => Some(len),
            Self::Counted | Self::Terminated => None,
        }
    }
}

/// Iterates over the fields of a format, which ends at a zero byte. A mistake in the format is reported only when it
/// is reached, so a bad value of an earlier field comes first.
pub fn fields(format: &[u8], params: &Params<'_>) -> impl Iterator<Item = Read<Field>> {
    let mut mode = Mode { big_endian: false, alignment_max: 1 };
    tokens(format).filter_map(move |(letter, digits)| mode.interpret(letter, digits, params).transpose())
}

/// Splits a format into letters, each with the digits that belong to it.
fn tokens(mut rest: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let letter = rest.split_off_first().copied().filter(|&letter| letter != 0)?;
        let digits =
            rest.iter().take_while(|byte| byte.is_ascii_digit() && b"!ciI".contains(&letter)).count();
        Some((letter, rest.split_off(..digits)?))
    })
}

/// The settings that apply to the following numbers of a format.
struct Mode {
    big_endian: bool,
    alignment_max: usize,
}

impl Mode {
    /// Returns the field that a token stands for, or `None` for a space or a setting.
    fn interpret(&mut self, letter: u8, digits: &[u8], params: &Params<'_>) -> Read<Option<Field>> {
        let count = match digits {
            [] => None,
            _ => Some(
                String::from_utf8_lossy(digits).parse::<i32>().or_else(|_| fail("integral size overflow"))?
                    as usize,
            ),
        };
        if let Some(&(_, encoding, bytes)) = SCALARS.iter().find(|(known, ..)| *known == letter) {
            return self.number(encoding, count.unwrap_or(bytes)).map(Some);
        }
        match (letter, count) {
            (b'x', _) => return Ok(Some(Field::Filler)),
            (b's', _) => return Ok(Some(Field::Terminated)),
            (b'c', Some(0)) => return Ok(Some(Field::Counted)),
            (b'c', len) => return Ok(Some(Field::Fixed(len.unwrap_or(1)))),
            (b'!', Some(bytes)) if !bytes.is_power_of_two() => {
                return fail(format!("alignment {bytes} is not a power of 2"));
            }
            (b'!', bytes) => self.alignment_max = bytes.unwrap_or(8),
            (b'<' | b'>', _) => self.big_endian = letter == b'>',
            (b' ', _) => {}
            _ => return params.bad(0, &format!("invalid format option '{}'", char::from(letter))),
        }
        Ok(None)
    }

    fn number(&self, encoding: Encoding, bytes: usize) -> Read<Field> {
        if bytes > INTEGER_BYTES_MAX {
            return fail(format!("integral size {bytes} is larger than limit of {INTEGER_BYTES_MAX}"));
        }
        let alignment = bytes.clamp(1, self.alignment_max);
        Ok(Field::Number(Scalar { encoding, bytes, alignment, big_endian: self.big_endian }))
    }
}
