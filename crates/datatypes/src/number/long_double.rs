//! Emulates the 80-bit x86 `long double`, which Redis uses for INCRBYFLOAT, INCREX and AROP. The emulation
//! uses integer arithmetic, so that every machine produces the same digits.
//!
//! A finite number is zero or `±mantissa · 2^exponent` with bit 63 of the mantissa set. Parsing, addition and
//! formatting round to nearest, ties to even. Subnormal numbers keep their full precision here; they are
//! formatted as zero anyway.

use std::cmp::Ordering;

use num_bigint::BigUint;

/// The text length, in bytes, at which Redis refuses to parse a long double.
const TEXT_BYTES_MAX: usize = 5 * 1024;
/// The number of decimal places with which a long double is formatted.
const PLACES: usize = 17;
/// The largest exponent of a finite number with a 64-bit integer mantissa; 2^16384 is infinite.
const EXPONENT_MAX: i32 = 16383 - 63;
/// The smallest exponent that is accepted. Below it, a number is smaller than the smallest subnormal long
/// double.
const EXPONENT_MIN: i32 = -16445 - 63;

/// An emulated 80-bit floating-point number. The value is never NaN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongDouble {
    negative: bool,
    size: Magnitude,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Magnitude {
    Zero,
    Finite { mantissa: u64, exponent: i32 },
    Infinite,
}

impl LongDouble {
    pub const ZERO: Self = Self { negative: false, size: Magnitude::Zero };
    /// The largest finite number.
    pub const MAX: Self =
        Self { negative: false, size: Magnitude::Finite { mantissa: u64::MAX, exponent: EXPONENT_MAX } };

    /// Converts a finite double exactly.
    pub fn from_f64(number: f64) -> Self {
        let biased = (number.to_bits() >> 52 & 0x7FF) as i32;
        let fraction = number.to_bits() & ((1 << 52) - 1);
        let size = match (biased, fraction) {
            (0, 0) => Magnitude::Zero,
            (0, _) => round(fraction.into(), -1074, false),
            _ => round((fraction | 1 << 52).into(), biased - 1075, false),
        };
        Self { negative: number.is_sign_negative(), size }
    }

    /// Parses the entire `text` like C's `strtold`: decimal, hexadecimal, `inf` or `infinity`. Returns `None`
    /// for other text, for NaN, and on overflow or underflow.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.is_empty() || text.len() >= TEXT_BYTES_MAX {
            return None;
        }
        let (negative, rest) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            rest => (false, rest),
        };
        if rest.eq_ignore_ascii_case(b"inf") || rest.eq_ignore_ascii_case(b"infinity") {
            return Some(Self { negative, size: Magnitude::Infinite });
        }
        let size = match rest {
            [b'0', b'x' | b'X', hexadecimal @ ..] => from_hexadecimal(hexadecimal)?,
            decimal => from_decimal(decimal)?,
        };
        Some(Self { negative, size })
    }

    pub fn is_finite(self) -> bool {
        self.size != Magnitude::Infinite
    }

    /// Returns the sum of two numbers, or `None` if the sum is NaN or infinite.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        self.plus(other).filter(|sum| sum.is_finite())
    }

    /// Returns the sum of two numbers, or `None` if the sum is NaN.
    pub fn plus(self, other: Self) -> Option<Self> {
        Some(match (self.size, other.size) {
            (Magnitude::Infinite, Magnitude::Infinite) if self.negative != other.negative => return None,
            (Magnitude::Zero, Magnitude::Zero) => Self { negative: self.negative && other.negative, ..self },
            (Magnitude::Infinite, _) | (_, Magnitude::Zero) => self,
            (_, Magnitude::Infinite) | (Magnitude::Zero, _) => other,
            (Magnitude::Finite { .. }, Magnitude::Finite { .. }) => self.add_finite(other),
        })
    }

    #[must_use]
    pub fn negated(self) -> Self {
        Self { negative: !self.negative, ..self }
    }

    /// Returns true if this number is less than `other`. The two zeros are equal.
    pub fn is_below(self, other: Self) -> bool {
        let difference = self.plus(other.negated());
        difference.is_some_and(|difference| difference.negative && difference.size != Magnitude::Zero)
    }

    /// Rounds towards zero. Returns `None` if the number lies outside the range of an `i64`.
    pub fn truncated(self) -> Option<i64> {
        let whole = match self.size {
            Magnitude::Zero => 0,
            Magnitude::Finite { mantissa, exponent: exponent @ ..=0 } => {
                let whole = mantissa.checked_shr(exponent.unsigned_abs()).unwrap_or(0);
                // The number 2^63 - 0.5 is above the range, although its whole part is not.
                if exponent == -1 && mantissa == u64::MAX && !self.negative {
                    return None;
                }
                i128::from(whole)
            }
            _ => return None,
        };
        i64::try_from(if self.negative { -whole } else { whole }).ok()
    }

    /// Formats the number like C's `%.17Lg`.
    pub fn to_general_text(self) -> String {
        let digits = match self.size {
            Magnitude::Zero => "0".to_owned(),
            Magnitude::Infinite => "inf".to_owned(),
            Magnitude::Finite { mantissa, exponent } => general(mantissa, exponent),
        };
        if self.negative { format!("-{digits}") } else { digits }
    }

    fn add_finite(self, other: Self) -> Self {
        let (large, small) =
            if self.cmp_magnitude(other) == Ordering::Less { (other, self) } else { (self, other) };
        let (Magnitude::Finite { mantissa: m, exponent: e }, Magnitude::Finite { mantissa: n, exponent: f }) =
            (large.size, small.size)
        else {
            unreachable!("called for finite numbers only");
        };
        // Add 62 guard bits below the mantissa. Three would be enough for correct rounding.
        let wide = u128::from(m) << 62;
        let distance = e.abs_diff(f);
        let shifted = if distance < 128 { u128::from(n) << 62 >> distance } else { 0 };
        let sticky = distance >= 128 || shifted << distance != u128::from(n) << 62;
        let (sum, sticky) = match (large.negative == small.negative, sticky) {
            (true, sticky) => (wide + shifted, sticky),
            (false, false) => (wide - shifted, false),
            (false, true) => (wide - shifted - 1, true),
        };
        if sum == 0 {
            return Self { negative: false, size: Magnitude::Zero };
        }
        Self { negative: large.negative, size: round(sum, e - 62, sticky) }
    }

    fn cmp_magnitude(self, other: Self) -> Ordering {
        match (self.size, other.size) {
            (
                Magnitude::Finite { mantissa: m, exponent: e },
                Magnitude::Finite { mantissa: n, exponent: f },
            ) => e.cmp(&f).then(m.cmp(&n)),
            _ => Ordering::Equal,
        }
    }

    /// Formats the number in Redis's human-readable form: at most 17 decimal places, without trailing zeros.
    pub fn to_text(self) -> String {
        let digits = match self.size {
            Magnitude::Zero => "0".to_owned(),
            Magnitude::Infinite => "inf".to_owned(),
            Magnitude::Finite { mantissa, exponent } => fixed(mantissa, exponent),
        };
        if self.negative && digits != "0" { format!("-{digits}") } else { digits }
    }
}

/// Splits `digits[mark[sign]digits]` into the mantissa text and the exponent, which is clamped to ±40,000.
fn split_exponent(text: &[u8], mark: u8) -> Option<(&[u8], i32)> {
    let Some(at) = text.iter().position(|b| b.eq_ignore_ascii_case(&mark)) else { return Some((text, 0)) };
    let (negative, digits) = match &text[at + 1..] {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let size = digits.iter().fold(0i32, |n, d| (n * 10 + i32::from(d - b'0')).min(40_000));
    Some((&text[..at], if negative { -size } else { size }))
}

/// Parses `digits[.digits]` as one big integer. Also returns the number of digits after the point.
fn read_digits(text: &[u8], radix: u32) -> Option<(BigUint, i32)> {
    let mut number = BigUint::ZERO;
    let mut digits = 0;
    let mut places = None;
    for &byte in text {
        if byte == b'.' && places.is_none() {
            places = Some(digits);
            continue;
        }
        number = number * radix + char::from(byte).to_digit(radix)?;
        digits += 1;
    }
    (digits > 0).then(|| (number, places.map_or(0, |whole| digits - whole)))
}

/// Parses an unsigned decimal float of the form `digits[.digits][e[sign]digits]`.
fn from_decimal(text: &[u8]) -> Option<Magnitude> {
    let (mantissa, exponent) = split_exponent(text, b'e')?;
    let (number, places) = read_digits(mantissa, 10)?;
    if number == BigUint::ZERO {
        return Some(Magnitude::Zero);
    }
    let scale = exponent - places;
    let magnitude = number.bits() as i32 * 30103 / 100_000 + scale;
    if !(-5000..5000).contains(&magnitude) {
        return None;
    }
    let power = BigUint::from(10u32).pow(scale.unsigned_abs());
    in_range(if scale >= 0 { rounded(number * power, 0, false) } else { rounded_quotient(number, &power) })
}

/// Parses a hexadecimal float of the form `digits[.digits][p[sign]digits]`, whose exponent is a power of two.
fn from_hexadecimal(text: &[u8]) -> Option<Magnitude> {
    let (mantissa, exponent) = split_exponent(text, b'p')?;
    let (number, places) = read_digits(mantissa, 16)?;
    if number == BigUint::ZERO {
        return Some(Magnitude::Zero);
    }
    in_range(rounded(number, exponent - 4 * places, false))
}

fn in_range(size: Magnitude) -> Option<Magnitude> {
    matches!(size, Magnitude::Finite { exponent, .. } if exponent >= EXPONENT_MIN).then_some(size)
}

/// Rounds like [`round`], for a positive number of any size.
fn rounded(number: BigUint, exponent: i32, sticky: bool) -> Magnitude {
    let excess = number.bits().saturating_sub(u128::BITS.into());
    let sticky = sticky || number.trailing_zeros().is_some_and(|zeros| zeros < excess);
    let wide = u128::try_from(number >> excess).expect("the excess bits are gone");
    round(wide, exponent + excess as i32, sticky)
}

/// Rounds `dividend / divisor` to a 64-bit mantissa.
fn rounded_quotient(dividend: BigUint, divisor: &BigUint) -> Magnitude {
    // Scale the dividend so that the quotient has at least 66 bits.
    let lift = (divisor.bits() + 66).saturating_sub(dividend.bits());
    let dividend = dividend << lift;
    let quotient = &dividend / divisor;
    let has_remainder = &quotient * divisor != dividend;
    rounded(quotient, -(lift as i32), has_remainder)
}

/// Rounds `wide · 2^exponent` to a 64-bit mantissa. `sticky` means that non-zero lower bits were already
/// dropped.
fn round(wide: u128, exponent: i32, sticky: bool) -> Magnitude {
    let bits = (128 - wide.leading_zeros()) as i32;
    let drop = bits - 64;
    let mut mantissa = shift_to_64(wide, drop);
    let mut exponent = exponent + drop;
    if drop > 0 {
        let rest = wide & ((1u128 << drop) - 1);
        let half = 1u128 << (drop - 1);
        let up = rest > half || (rest == half && (sticky || mantissa & 1 == 1));
        if up {
            match mantissa.checked_add(1) {
                Some(next) => mantissa = next,
                None => (mantissa, exponent) = (1 << 63, exponent + 1),
            }
        }
    }
    if exponent > EXPONENT_MAX { Magnitude::Infinite } else { Magnitude::Finite { mantissa, exponent } }
}

fn shift_to_64(wide: u128, drop: i32) -> u64 {
    if drop > 0 { (wide >> drop) as u64 } else { (wide as u64) << -drop }
}

/// Formats `mantissa · 2^exponent` like C's `%.17f`, without trailing zeros.
fn fixed(mantissa: u64, exponent: i32) -> String {
    if exponent >= 0 {
        return (BigUint::from(mantissa) << exponent.unsigned_abs()).to_string();
    }
    let scaled = u128::from(mantissa) * 10u128.pow(PLACES as u32);
    let shift = exponent.unsigned_abs();
    let rounded = if shift >= 128 { 0 } else { round_shift(scaled, shift) };
    let digits = format!("{rounded:0>width$}", width = PLACES + 1);
    let (whole, places) = digits.split_at(digits.len() - PLACES);
    let places = places.trim_end_matches('0');
    if places.is_empty() { whole.to_owned() } else { format!("{whole}.{places}") }
}

/// Formats `mantissa · 2^exponent` with 17 significant digits, without trailing zeros.
fn general(mantissa: u64, exponent: i32) -> String {
    // Dividing by two gives the same digits as multiplying by five.
    let factor: u32 = if exponent < 0 { 5 } else { 2 };
    let exact = (BigUint::from(factor).pow(exponent.unsigned_abs()) * mantissa).to_string();
    let (kept, rest) = exact.split_at(PLACES);
    let kept: u64 = kept.parse().expect("a mantissa has at least 19 digits");
    let rest = rest.trim_end_matches('0');
    let rounded = (kept + u64::from(rest > "5" || rest == "5" && kept % 2 == 1)).to_string();
    let power = (exact.len() + rounded.len() - PLACES) as i32 - 1 + exponent.min(0);
    let with_point = |digits: &str, at: usize| {
        let (whole, places) = digits.split_at(at);
        format!("{whole}.{}", places.trim_end_matches('0')).trim_end_matches('.').to_owned()
    };
    match power {
        -4..0 => with_point(&("0".repeat(power.unsigned_abs() as usize) + &rounded), 1),
        0..17 => with_point(&rounded, power as usize + 1),
        _ => format!("{}e{power:+03}", with_point(&rounded, 1)),
    }
}

fn round_shift(value: u128, shift: u32) -> u128 {
    let kept = value >> shift;
    let rest = value & ((1 << shift) - 1);
    let half = 1u128 << (shift - 1);
    kept + u128::from(rest > half || (rest == half && kept & 1 == 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sum(a: &str, b: &str) -> String {
        let parse = |text: &str| LongDouble::parse(text.as_bytes()).unwrap();
        parse(a).checked_add(parse(b)).unwrap().to_text()
    }

    #[test]
    fn sums_have_the_digits_of_redis() {
        for (a, b, expected) in [
            ("10.5", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("3.0e3", "200", "3200"),
            ("0.1", "0.2", "0.3"),
            ("1", "-1.1", "-0.1"),
            ("1.5", "-1.5", "0"),
            ("3", "1.1", "4.1"),
            ("17179869184", "1.5", "17179869185.5"),
            ("1e17", "0.5", "100000000000000000.5"),
            ("0", "1e-20", "0"),
            ("-0", "0", "0"),
            ("0x10", "-0x.8p-1", "15.75"),
        ] {
            assert_eq!(sum(a, b), expected, "{a} + {b}");
        }
    }

    #[test]
    fn invalid_numbers_are_rejected() {
        for text in [
            "", " 1", "1 ", "abc", "1.2.3", "1e", "e5", ".", "nan", "1e5000", "1e-5000", "--1", "0x", "0x1g",
            "1_0",
        ] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text}");
        }
        assert!(!LongDouble::parse(b"-INF").unwrap().is_finite());
    }

    #[test]
    fn the_largest_numbers_overflow_cleanly() {
        let large = LongDouble::parse(b"1.18e4932").unwrap();
        assert_eq!(large.checked_add(large), None);
        assert_eq!(large.to_text().len(), 4933);
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_panic(text in "[-+]?[0-9]{0,30}(\\.[0-9]{0,30})?(e[-+]?[0-9]{0,6})?") {
            if let Some(number) = LongDouble::parse(text.as_bytes()) {
                let _ = number.to_text();
                let _ = number.checked_add(number);
            }
        }

        #[test]
        fn doubles_are_read_exactly(value in -1e15f64..1e15) {
            let text = format!("{value:.60}");
            let number = LongDouble::parse(text.as_bytes()).unwrap();
            let back: f64 = number.to_text().parse().unwrap();
            prop_assert!((back - value).abs() <= 1e-17);
        }

        #[test]
        fn a_tie_rounds_to_even_unless_a_far_digit_breaks_it(whole in 1u64 << 63.., zeros in 0..200usize) {
            let zeros = "0".repeat(zeros);
            let whole = u128::from(whole);
            for tie in [format!("{whole}.5{zeros}"), format!("{whole:#x}.8{zeros}")] {
                prop_assert_eq!(sum(&tie, "0"), whole.next_multiple_of(2).to_string());
                prop_assert_eq!(sum(&format!("{tie}1"), "0"), (whole + 1).to_string());
            }
        }

        #[test]
        fn wide_integers_agree_with_the_machine(mantissa in any::<u64>(), shift in 0..=64u32, zeros in 0..60usize) {
            let text = (u128::from(mantissa) << shift).to_string();
            prop_assert_eq!(sum(&format!("{text}{}e-{zeros}", "0".repeat(zeros)), "0"), text);
        }

        #[test]
        fn integers_add_exactly(a in any::<i64>(), b in any::<i64>()) {
            prop_assert_eq!(sum(&a.to_string(), &b.to_string()), (i128::from(a) + i128::from(b)).to_string());
        }
    }
}
