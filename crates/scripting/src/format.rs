//! Formats and converts numbers the way C does, for compatibility with Lua 5.1.

/// Formats a number like C's `%.<precision>g`; `precision` must be at least 1.
pub fn general(value: f64, precision: usize) -> String {
    if value.is_nan() {
        return if value.is_sign_negative() { "-nan" } else { "nan" }.to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if value != 0.0 && value.trunc() == value && value.abs() < 10f64.powi(precision.min(15) as i32) {
        return (value as i64).to_string();
    }
    let scientific = format!("{value:.*e}", precision - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a number");
    if exponent < -4 || exponent >= precision as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", trimmed(mantissa), exponent.unsigned_abs());
    }
    let decimals = (precision as i32 - 1 - exponent) as usize;
    trimmed(&format!("{value:.decimals$}")).to_owned()
}

/// Removes trailing zeros, and then a trailing point, from a decimal fraction.
fn trimmed(text: &str) -> &str {
    if !text.contains('.') {
        return text;
    }
    text.trim_end_matches('0').trim_end_matches('.')
}

/// Formats a number as Lua 5.1's `tostring` does (`%.14g`).
pub fn lua_number(value: f64) -> String {
    general(value, 14)
}

/// Formats a Lua number as a command argument. Integers keep all their digits.
pub fn argument(value: f64) -> Vec<u8> {
    if value.trunc() == value && value.abs() <= i64::MAX as f64 / 2.0 {
        return (value as i64).to_string().into_bytes();
    }
    let mut text = Vec::new();
    resp::number::put_double(&mut text, value);
    text
}

/// Converts a float to `i64` like a C cast on x86: out-of-range values and NaN give `i64::MIN`.
pub fn to_integer(value: f64) -> i64 {
    const BOUND: f64 = 9_223_372_036_854_775_808.0;
    if (-BOUND..BOUND).contains(&value) { value as i64 } else { i64::MIN }
}

/// Converts a float to `u64` like a C cast on x86.
pub fn to_unsigned(value: f64) -> u64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    if value >= HALF { to_integer(value - HALF) as u64 ^ 1 << 63 } else { to_integer(value) as u64 }
}

/// Converts a float to `i32` by converting it to `i64` and keeping the low 32 bits.
pub fn to_int(value: f64) -> i32 {
    to_integer(value) as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_look_as_in_lua() {
        for (value, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (0.1 + 0.2, "0.3"),
            (1.0 / 3.0, "0.33333333333333"),
            (1e14, "1e+14"),
            (123456789012345.0, "1.2345678901234e+14"),
            (12345678901234.0, "12345678901234"),
            (1e100, "1e+100"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (-2.5, "-2.5"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(lua_number(value), text);
        }
        assert_eq!(general(2.0 / 3.0, 3), "0.667");
    }

    #[test]
    fn conversions_do_what_the_processor_does() {
        assert_eq!(to_integer(-1.9), -1);
        assert_eq!(to_integer(1e300), i64::MIN);
        assert_eq!(to_integer(f64::NAN), i64::MIN);
        assert_eq!(to_unsigned(1e100), 0);
        assert_eq!(to_unsigned(1.5e19), 15_000_000_000_000_000_000);
        assert_eq!(argument(9007199254740993.0), b"9007199254740992");
        assert_eq!(argument(0.1), b"0.1");
    }
}
