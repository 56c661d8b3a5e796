//! Encodes and decodes variable-length integers (LEB128): seven bits in each byte, least significant first.

use bytes::BufMut;

/// Appends `number` to `out` as a variable-length integer.
#[inline]
pub fn put(out: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// Appends the length of `bytes`, and then `bytes`.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Decodes a variable-length integer from the front of `rest` and advances `rest`. Returns `None` if the
/// integer is truncated or overflows 64 bits.
#[inline(always)]
pub fn take(rest: &mut &[u8]) -> Option<u64> {
    // Fast path: nearly all numbers fit in two bytes, and this runs for every argument and element.
    let number;
    (number, *rest) = match **rest {
        [byte @ ..0x80, ref tail @ ..] => (byte.into(), tail),
        [low, high @ ..0x80, ref tail @ ..] => (u64::from(low & 0x7F) | u64::from(high) << 7, tail),
        _ => take_long(rest)?,
    };
    Some(number)
}

fn take_long(mut rest: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0u64;
    for shift in (0..u64::BITS).step_by(7) {
        let (&byte, tail) = rest.split_first()?;
        rest = tail;
        let low = u64::from(byte & 0x7F);
        if low << shift >> shift != low {
            return None;
        }
        number |= low << shift;
        if byte & 0x80 == 0 {
            return Some((number, rest));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn integers_survive_the_round_trip(number in any::<u64>(), zeros in 0..u64::BITS, tail in any::<Vec<u8>>()) {
            let number = number >> zeros;
            let mut out: Vec<u8> = Vec::new();
            put(&mut out, number);
            let bits = (u64::BITS - number.leading_zeros()).max(1);
            prop_assert_eq!(out.len(), bits.div_ceil(7) as usize);
            out.extend_from_slice(&tail);
            let mut rest = &out[..];
            prop_assert_eq!(take(&mut rest), Some(number));
            prop_assert_eq!(rest, &tail[..]);
        }
    }

    #[test]
    fn truncated_or_overflowing_integers_are_rejected() {
        let taken = |mut bytes: &[u8]| take(&mut bytes);
        assert_eq!(taken(b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x01"), Some(u64::MAX));
        for bytes in [&b""[..], b"\x80", b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x02", &[0x80; 11]] {
            assert_eq!(taken(bytes), None, "{bytes:?}");
        }
    }
}
