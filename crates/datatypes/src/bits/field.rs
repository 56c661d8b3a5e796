//! Reads and writes the integers of BITFIELD: 1 to 64 bits at any bit offset, most significant bit first.

/// The maximum number of bytes that a field can span: 64 bits that are not aligned to a byte.
const WINDOW_BYTES: usize = 9;

/// The signedness and width of a BITFIELD integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldType {
    pub signed: bool,
    /// The width in bits: 1 to 64 if signed, 1 to 63 if unsigned.
    pub bits: u32,
}

/// The BITFIELD policy for a value that does not fit in its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Overflow {
    /// Keeps the lowest bits of a value that overflows.
    #[default]
    Wrap,
    /// Clamps a value that overflows to the field's minimum or maximum.
    Saturate,
    /// Leaves the field unchanged if the value overflows.
    Fail,
}

impl FieldType {
    /// Returns the offset of the last bit of a field that starts at bit `offset`.
    pub fn last_bit(self, offset: u64) -> u64 {
        offset + u64::from(self.bits) - 1
    }

    /// Reads the field that starts at bit `offset`. Bits past the end of the string read as zero.
    pub fn get(self, bytes: &[u8], offset: u64) -> i64 {
        let (at, skipped) = place(offset);
        let window = bytes.get(at..).map_or(0, window);
        let raw = (window << skipped >> (u128::BITS - self.bits)) as u64;
        self.extend(raw)
    }

    /// Writes the lowest bits of `value` to the field at bit `offset`. `bytes` must be long enough for the
    /// field.
    pub fn set(self, bytes: &mut [u8], offset: u64, value: i64) {
        let (at, skipped) = place(offset);
        let shift = u128::BITS - skipped - self.bits;
        let mask = u128::MAX >> (u128::BITS - self.bits) << shift;
        let field = u128::from(value.cast_unsigned()) << shift & mask;
        let changed = window(&bytes[at..]) & !mask | field;
        let room = &mut bytes[at..];
        let len = room.len().min(WINDOW_BYTES);
        room[..len].copy_from_slice(&changed.to_be_bytes()[..len]);
    }

    /// Returns `value + amount`, wrapped or saturated to fit the field, or `None` on overflow with
    /// [`Overflow::Fail`].
    ///
    /// `value` itself may be out of range only if `amount` is 0.
    pub fn add(self, value: i64, amount: i64, overflow: Overflow) -> Option<i64> {
        let sum = self.widen(value) + i128::from(amount);
        let max = i128::from(self.max());
        let nearest = sum.clamp(if self.signed { -1 - max } else { 0 }, max);
        match overflow {
            Overflow::Wrap => Some(self.extend(sum as u64)),
            Overflow::Saturate => Some(nearest as i64),
            Overflow::Fail => (nearest == sum).then_some(sum as i64),
        }
    }

    fn max(self) -> i64 {
        i64::MAX >> (63 + u32::from(self.signed) - self.bits)
    }

    /// Returns the number that `value` stands for. As in Redis, some negative values that do not fit count as unsigned,
    /// and so saturate at the maximum: all in an unsigned field, and those 2^63 or more below a signed field's maximum.
    fn widen(self, value: i64) -> i128 {
        let is_unsigned = !self.signed || self.bits < 64 && value < self.max() - i64::MAX;
        if is_unsigned { value.cast_unsigned().into() } else { value.into() }
    }

    /// Truncates `raw` to the field's width and sign-extends it if the field is signed.
    fn extend(self, raw: u64) -> i64 {
        let unused = 64 - self.bits;
        let high = raw << unused;
        if self.signed { high.cast_signed() >> unused } else { (high >> unused).cast_signed() }
    }
}

/// Splits a bit offset into the index of its byte and the bit position within that byte.
fn place(offset: u64) -> (usize, u32) {
    (usize::try_from(offset / 8).unwrap_or(usize::MAX), (offset % 8) as u32)
}

/// Loads the first nine bytes into the most significant end of a 128-bit integer, padded with zeros.
fn window(bytes: &[u8]) -> u128 {
    let mut window = [0; 16];
    let len = bytes.len().min(WINDOW_BYTES);
    window[..len].copy_from_slice(&bytes[..len]);
    u128::from_be_bytes(window)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn field_type() -> impl Strategy<Value = FieldType> {
        prop_oneof![
            (1..=64u32).prop_map(|bits| FieldType { signed: true, bits }),
            (1..=63u32).prop_map(|bits| FieldType { signed: false, bits }),
        ]
    }

    fn limits(kind: FieldType) -> (i128, i128) {
        match kind.signed {
            true => (-(1 << (kind.bits - 1)), (1 << (kind.bits - 1)) - 1),
            false => (0, (1 << kind.bits) - 1),
        }
    }

    proptest! {
        #[test]
        fn set_then_get_round_trips_and_keeps_other_bits(
            kind in field_type(), bytes in prop::collection::vec(any::<u8>(), 17), offset in 0..72u64, value in any::<i64>()
        ) {
            let mut changed = bytes.clone();
            kind.set(&mut changed, offset, value);
            let bit = |bytes: &[u8], at: u64| super::super::get(bytes, at);
            for at in (0..136).filter(|at| !(offset..=kind.last_bit(offset)).contains(at)) {
                prop_assert_eq!(bit(&bytes, at), bit(&changed, at));
            }
            let (min, max) = limits(kind);
            let expected = (i128::from(value) - min).rem_euclid(max - min + 1) + min;
            prop_assert_eq!(i128::from(kind.get(&changed, offset)), expected);
        }

        #[test]
        fn adding_within_the_field_is_arithmetic(kind in field_type(), value in any::<i64>(), amount in any::<i64>()) {
            let value = kind.extend(value.cast_unsigned());
            let (min, max) = limits(kind);
            let sum = i128::from(value) + i128::from(amount);
            let add = |overflow| kind.add(value, amount, overflow).map(i128::from);
            prop_assert_eq!(add(Overflow::Wrap), Some((sum - min).rem_euclid(max - min + 1) + min));
            prop_assert_eq!(add(Overflow::Fail), (min..=max).contains(&sum).then_some(sum));
            prop_assert_eq!(add(Overflow::Saturate), Some(sum.clamp(min, max)));
        }
    }

    #[test]
    fn some_negative_values_saturate_at_the_maximum() {
        let set = |signed, bits, value| FieldType { signed, bits }.add(value, 0, Overflow::Saturate);
        assert_eq!(set(false, 8, -1), Some(255));
        assert_eq!(set(true, 8, i64::MIN + 127), Some(127));
        assert_eq!(set(true, 8, i64::MIN + 128), Some(-128));
        assert_eq!(set(true, 64, i64::MIN), Some(i64::MIN));
    }

    #[test]
    fn field_layout_matches_redis() {
        let mut bytes = [0; 2];
        FieldType { signed: false, bits: 5 }.set(&mut bytes, 7, 23);
        assert_eq!(bytes, [0b0000_0001, 0b0111_0000]);
        let wide = FieldType { signed: true, bits: 64 };
        assert_eq!(wide.get(&[0xFF], 4), 0xF << 60);
        assert_eq!(wide.get(&[0xFF], u64::MAX), 0);
    }
}
