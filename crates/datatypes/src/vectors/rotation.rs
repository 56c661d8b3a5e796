//! The fixed rotation that spreads a vector evenly over its dimensions, so that each sign of the result tells as much as any other.
//!
//! It alternates random changes of sign with Hadamard transforms (Ailon, Chazelle: "The fast Johnson-Lindenstrauss transform", 2009).
//! The four rounds, the alternating blocks and the step over both halves are the design of `FhtKacRotator` in the RaBitQ Library
//! (Apache-2.0; `docs/docs/rabitq/rotator.md` in github.com/VectorDB-NTU/RaBitQ-Library, at commit 0cb67e54).
//!
//! Stored codes depend on it, so it must never change.

use std::f32::consts::FRAC_1_SQRT_2;

use crate::Random;

const ROUNDS: usize = 4;
const SEED: u64 = 1;

/// Returns the number of dimensions of a rotated vector. Fewer than 128 signs would estimate too badly.
pub fn padded(dimensions: usize) -> usize {
    dimensions.next_multiple_of(64).max(128)
}

pub fn rotate(mut vector: Vec<f32>) -> Vec<f32> {
    let length = padded(vector.len());
    let block = 1 << length.ilog2();
    let mut random = Random::new(SEED);
    vector.resize(length, 0.0);
    for round in 0..ROUNDS {
        for numbers in vector.as_chunks_mut::<32>().0 {
            let signs = random.next_u64() as u32;
            for (at, number) in numbers.iter_mut().enumerate() {
                *number = f32::from_bits(number.to_bits() ^ signs >> at << 31);
            }
        }
        let start = if round % 2 == 0 { 0 } else { length - block };
        hadamard(&mut vector[start..start + block]);
        // The two blocks may overlap only a little.
        if block < length {
            butterfly(&mut vector);
            vector.iter_mut().for_each(|number| *number *= FRAC_1_SQRT_2);
        }
    }
    vector
}

/// Applies the Hadamard transform that keeps lengths. The count of the numbers must be a power of two.
pub fn hadamard(numbers: &mut [f32]) {
    // The compiler unrolls the first two levels only if it knows their lengths.
    numbers.as_chunks_mut::<2>().0.iter_mut().for_each(|pair| butterfly(pair));
    numbers.as_chunks_mut::<4>().0.iter_mut().for_each(|four| butterfly(four));
    for level in 3..=numbers.len().ilog2() {
        numbers.chunks_exact_mut(1 << level).for_each(butterfly);
    }
    let scale = (numbers.len() as f32).sqrt().recip();
    numbers.iter_mut().for_each(|number| *number *= scale);
}

/// Replaces the halves by their sum and their difference.
#[inline]
fn butterfly(numbers: &mut [f32]) {
    let (first, second) = numbers.split_at_mut(numbers.len() / 2);
    for (a, b) in first.iter_mut().zip(second) {
        (*a, *b) = (*a + *b, *a - *b);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vectors::product;

    #[test]
    fn the_rotation_keeps_products_and_spreads_each_dimension() {
        for dimensions in [1, 3, 128, 384, 960] {
            let [a, b] =
                [3, 7].map(|step| Vec::from_iter((0..dimensions).map(|at| (at * step % 11) as f32 - 4.0)));
            let (before, after) = (product(&a, &b), product(&rotate(a.clone()), &rotate(b)));
            assert!((before - after).abs() < 1e-4 * product(&a, &a), "{dimensions}: {before} and {after}");
            let mut last = vec![0.0; dimensions];
            last[dimensions - 1] = 1.0;
            let highest = rotate(last).into_iter().map(f32::abs).fold(0.0, f32::max);
            assert!(highest < 5.0 / (padded(dimensions) as f32).sqrt(), "{dimensions}: {highest}");
        }
    }

    #[test]
    fn the_rotation_is_that_of_stored_codes() {
        let rotated = rotate(Vec::from_iter((0..130).map(|at| at as f32)));
        assert_eq!([0, 100, 191].map(|at| rotated[at].round()), [-76.0, 17.0, 2.0]);
    }
}
