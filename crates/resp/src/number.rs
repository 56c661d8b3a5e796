//! Parses and prints numbers exactly as Redis does.

use std::iter::repeat_n;

/// Parses a signed decimal integer in its canonical form: without `+`, leading zeros, whitespace or `-0`.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    if text == b"0" {
        return Some(0);
    }
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    if !matches!(digits.first(), Some(b'1'..=b'9')) || digits.len() > 19 {
        return None;
    }
    let mut magnitude = 0u64;
    for &digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        // This cannot overflow: a number of at most 19 digits fits into a `u64`.
        magnitude = magnitude * 10 + u64::from(digit - b'0');
    }
    match negative {
        false => i64::try_from(magnitude).ok(),
        true => 0i64.checked_sub_unsigned(magnitude),
    }
}

/// The largest magnitude up to which an integral double is printed as a plain integer.
const EXACT_INTEGER_MAX: f64 = (1u64 << 62) as f64;

/// Prints a double as Redis does: digits that read back to the same
/// value, `%.17g`-like layout, `inf`, `-inf`, `nan`, `-0`.
pub fn put_double(out: &mut Vec<u8>, value: f64) {
    if value.is_nan() {
        out.extend_from_slice(b"nan");
    } else if value.is_infinite() {
        out.extend_from_slice(if value > 0.0 { b"inf" } else { b"-inf" });
    } else if value == 0.0 {
        out.extend_from_slice(if value.is_sign_negative() { b"-0" } else { b"0" });
    } else if value.abs() <= EXACT_INTEGER_MAX && value.trunc() == value {
        out.extend_from_slice(itoa::Buffer::new().format(value as i64).as_bytes());
    } else {
        put_fraction(out, value);
    }
}

/// Prints a finite, non-zero double. It has no exponent if its last significant digit stands for 10^-6 to 10^7, or its
/// first one for 10^-3 to 10^3. Otherwise the exponent is that of the first digit.
fn put_fraction(out: &mut Vec<u8>, value: f64) {
    if value < 0.0 {
        out.push(b'-');
    }
    let (digits, last) = crate::grisu::digits(value.abs());
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(digits).as_bytes();
    let first = last + digits.len() as i32 - 1;
    let exponent = if (-6..=7).contains(&last) || (-3..=3).contains(&first) { 0 } else { first };

    // Pad the digits with zeros until they include the units, and put the point after those.
    let positive = |count: i32| usize::try_from(count).unwrap_or(0);
    out.extend(repeat_n(b'0', positive(exponent - first)));
    out.extend_from_slice(digits);
    out.extend(repeat_n(b'0', positive(last - exponent)));
    if last < exponent {
        out.insert(out.len() - positive(exponent - last), b'.');
    }
    if exponent != 0 {
        out.extend_from_slice(if exponent < 0 { b"e-" } else { b"e+" });
        out.extend_from_slice(buffer.format(exponent.unsigned_abs()).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shown(value: f64) -> String {
        let mut out = Vec::new();
        put_double(&mut out, value);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn numbers_are_read_strictly() {
        for (text, value) in [("0", 0), ("-1", -1), ("9223372036854775807", i64::MAX)] {
            assert_eq!(parse_i64(text.as_bytes()), Some(value));
        }
        assert_eq!(parse_i64(b"-9223372036854775808"), Some(i64::MIN));
        for text in
            ["", "-", "+1", "01", "-0", " 1", "1 ", "1x", "9223372036854775808", "-9223372036854775809"]
        {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text}");
        }
        assert_eq!(parse_i64(b"18446744073709551616"), None);
    }

    #[test]
    fn doubles_look_like_those_of_redis() {
        for (value, text) in [
            (3.0, "3"),
            (-3.0, "-3"),
            (0.1, "0.1"),
            (3.25, "3.25"),
            (1e-5, "0.00001"),
            (1e-6, "0.000001"),
            (0.0012345, "0.0012345"),
            (0.0001234, "1.234e-4"),
            (1234.0078125, "1234.0078125"),
            (12345.0078125, "1.23450078125e+4"),
            (1234567890123e7, "12345678901230000000"),
            (1234567890123e8, "1.234567890123e+20"),
            (1e-7, "1e-7"),
            (1.5e300, "1.5e+300"),
            (-1.5e-300, "-1.5e-300"),
            (1e20, "1e+20"),
            (1e17, "100000000000000000"),
            (17179869184.5, "17179869184.5"),
            (1876462758699524.0 + 0.25, "1876462758699524.3"),
            (1e23, "99999999999999990000000"),
            (5e-324, "5e-324"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
            (-0.0, "-0"),
            (1.7976931348623157e308, "1.7976931348623157e+308"),
            (123456789012345680000.0, "123456789012345680000"),
        ] {
            assert_eq!(shown(value), text);
        }
    }

    proptest! {
        #[test]
        fn doubles_read_back(bits in any::<u64>()) {
            let value = f64::from_bits(bits);
            if value.is_finite() {
                prop_assert_eq!(shown(value).parse::<f64>().unwrap(), value);
            }
        }

        #[test]
        fn integers_read_back(value in any::<i64>()) {
            prop_assert_eq!(parse_i64(value.to_string().as_bytes()), Some(value));
        }
    }
}
