//! Finds the decimal digits of a double with Grisu2 (Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with
//! Integers", 2010), as Redis does.
//!
//! The digits always parse back to the same double. For some doubles they are not the shortest or the closest that do, so
//! a more exact algorithm would print other digits than Redis.

use std::{f64::consts::LOG10_2, sync::OnceLock};

use num_bigint::BigUint;

/// The exponent of the smallest power of ten that scales a double, the distance to the next one, and their number.
const POWER_FIRST: i32 = -348;
const POWER_STEP: i32 = 8;
const POWERS: usize = 87;
/// The most bits that a scaled number has after its binary point.
const FRACTION_BITS_MAX: i32 = 60;

/// Returns the digits of a finite, positive double as an integer, and the power of ten to multiply them by.
pub fn digits(value: f64) -> (u64, i32) {
    let stored_exponent = (value.to_bits() >> 52) as i32;
    let fraction = value.to_bits() & ((1 << 52) - 1);
    let significand = fraction | u64::from(stored_exponent > 0) << 52;
    let shift = significand.leading_zeros();
    let middle = significand << shift;
    let exponent = stored_exponent.max(1) - 1075 - shift as i32;
    // The numbers within half a gap parse to this double. Below a power of two, the gap is half as wide.
    let half_gap = 1 << (shift - 1);
    let low = middle - (half_gap >> u32::from(fraction == 0));
    let high = middle + half_gap;

    let least = (f64::from(-FRACTION_BITS_MAX - 1 - exponent) * LOG10_2).ceil() as i32;
    let index = (least - POWER_FIRST + POWER_STEP - 1) / POWER_STEP;
    let power = POWER_FIRST + index * POWER_STEP;
    static CACHED: [OnceLock<(u64, i32)>; POWERS] = [const { OnceLock::new() }; POWERS];
    let (factor, factor_exponent) = *CACHED[index as usize].get_or_init(|| power_of_ten(power));
    let scaled = |number: u64| ((u128::from(number) * u128::from(factor) + (1 << 63)) >> 64) as u64;
    let fraction_bits = (exponent + factor_exponent + 64).unsigned_abs();
    // Scaling is off by up to one unit, so the interval shrinks by that much.
    let (digits, place) =
        shortest_between([scaled(low) + 1, scaled(middle), scaled(high) - 1], fraction_bits);
    (digits, place - power)
}

/// Takes the digits of `high` until they are not below `low`, and then moves the last one towards `middle`. Returns them
/// with the power of ten of the last one.
fn shortest_between([low, middle, high]: [u64; 3], fraction_bits: u32) -> (u64, i32) {
    let mut width = high - low;
    let mut to_middle = high - middle;
    let mut place = (high >> fraction_bits).ilog10() as i32;
    // The value of one unit of the last digit, and the distance from the digits up to `high`.
    let mut unit = 10u64.pow(place as u32) << fraction_bits;
    let mut digits = high / unit;
    let mut rest = high % unit;
    while rest > width || place < 0 && rest == width {
        if place > 0 {
            unit /= 10;
        } else {
            (rest, width, to_middle) = (rest * 10, width * 10, to_middle * 10);
        }
        (digits, rest, place) = (digits * 10 + rest / unit, rest % unit, place - 1);
    }
    while rest < to_middle && width - rest >= unit && to_middle.abs_diff(rest + unit) < to_middle - rest {
        (digits, rest) = (digits - 1, rest + unit);
    }
    (digits, place)
}

/// Returns 10^`power` as its leading 64 bits, rounded, and the power of two to multiply them by.
fn power_of_ten(power: i32) -> (u64, i32) {
    // The smallest power still has more than 64 bits in a fixed-point number with this many after the point.
    const POINT: i32 = 1280;
    let one = BigUint::from(1u32) << POINT;
    let factor = BigUint::from(10u32).pow(power.unsigned_abs());
    let fixed = if power < 0 { one / factor } else { one * factor };
    let excess = fixed.bits() - 64;
    let leading = u64::try_from(&fixed >> excess).expect("the excess bits are gone");
    (leading + u64::from(fixed.bit(excess - 1)), excess as i32 - POINT)
}
