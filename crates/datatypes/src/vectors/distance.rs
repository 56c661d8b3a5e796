//! The exact distances between vectors, with the widest SIMD instructions that the processor has.

use std::ops::RangeInclusive;

use pulp::{Arch, Simd, WithSimd};

/// The sums of squares of single precision that have neither overflowed, nor lost digits because their terms were too small.
const SQUARES: RangeInclusive<f32> = 1e-30..=f32::MAX;
const LANES: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
}

impl Metric {
    /// Returns the distance between two vectors of the same length. One that contains NaN is infinitely far.
    ///
    /// The sums have single precision, unless they leave its range.
    pub fn distance(self, a: &[f32], b: &[f32]) -> f64 {
        let in_range = |sum: f32| SQUARES.contains(&sum).then_some(f64::from(sum));
        let single = match self {
            Self::L2 => in_range(squared_distance(a, b)),
            Self::InnerProduct => Some(1.0 - f64::from(product(a, b))).filter(|it| it.is_finite()),
            Self::Cosine => in_range(product(a, a))
                .zip(in_range(product(b, b)))
                .map(|(first, second)| cosine_distance(product(a, b).into(), first * second)),
        };
        single.unwrap_or_else(|| {
            let [a, b] = [a, b].map(|vector| Vec::from_iter(vector.iter().copied().map(f64::from)));
            self.double_distance(&a, &b)
        })
    }

    /// Returns the distance like [`Self::distance`], but in double precision.
    pub fn double_distance(self, a: &[f64], b: &[f64]) -> f64 {
        let inner = |a: &[f64], b: &[f64]| sum(a, b, |a, b| a * b);
        let distance = match self {
            Self::L2 => sum(a, b, |a, b| (a - b) * (a - b)),
            Self::InnerProduct => 1.0 - inner(a, b),
            Self::Cosine => match [inner(a, a), inner(b, b)] {
                [first, second] if [first, second, first * second].iter().all(|it| it.is_normal()) => {
                    cosine_distance(inner(a, b), first * second)
                }
                _ => {
                    let [a, b] = [a, b].map(scaled_to_one);
                    cosine_distance(inner(&a, &b), inner(&a, &a) * inner(&b, &b))
                }
            },
        };
        if distance.is_nan() { f64::INFINITY } else { distance }
    }
}

/// Returns the cosine distance of two vectors with this inner product, whose squared lengths multiply to `squares`.
fn cosine_distance(inner: f64, squares: f64) -> f64 {
    if squares == 0.0 { 1.0 } else { (1.0 - inner / squares.sqrt()).clamp(0.0, 2.0) }
}

/// Returns the largest absolute value of some numbers.
pub fn magnitude(numbers: &[f64]) -> f64 {
    numbers.iter().fold(0.0, |largest, number| number.abs().max(largest))
}

/// Returns the vector of the same direction whose magnitude is 1. A zero vector stays one.
pub fn scaled_to_one(vector: &[f64]) -> Vec<f64> {
    let divisor = magnitude(vector).max(f64::MIN_POSITIVE);
    vector.iter().map(|number| number / divisor).collect()
}

/// Adds a term for each dimension, in independent lanes that the compiler turns into SIMD instructions.
fn sum(a: &[f64], b: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let [(a, a_rest), (b, b_rest)] = [a, b].map(<[f64]>::as_chunks::<LANES>);
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        for ((sum, a), b) in sums.iter_mut().zip(a).zip(b) {
            *sum += term(*a, *b);
        }
    }
    sums.into_iter().chain(a_rest.iter().zip(b_rest).map(|(a, b)| term(*a, *b))).sum()
}

/// Returns the inner product.
pub fn product(a: &[f32], b: &[f32]) -> f32 {
    Arch::new().dispatch(Product::<false>([a, b]))
}

pub fn squared_distance(a: &[f32], b: &[f32]) -> f32 {
    Arch::new().dispatch(Product::<true>([a, b]))
}

/// The inner product of two vectors, or that of their difference with itself.
struct Product<'a, const OF_DIFFERENCE: bool>([&'a [f32]; 2]);

impl<const OF_DIFFERENCE: bool> WithSimd for Product<'_, OF_DIFFERENCE> {
    type Output = f32;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> f32 {
        let [(a, a_rest), (b, b_rest)] = self.0.map(S::as_simd_f32s);
        let mut sums = simd.splat_f32s(0.0);
        for (&a, &b) in a.iter().zip(b) {
            let factors = if OF_DIFFERENCE { [simd.sub_f32s(a, b); 2] } else { [a, b] };
            sums = simd.mul_add_e_f32s(factors[0], factors[1], sums);
        }
        let rest =
            a_rest.iter().zip(b_rest).map(|(a, b)| if OF_DIFFERENCE { (a - b) * (a - b) } else { a * b });
        simd.reduce_sum_f32s(sums) + rest.sum::<f32>()
    }
}
