//! The exact distances between vectors, with the widest SIMD instructions that the processor has.

use pulp::{Arch, Simd, WithSimd};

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
    pub fn distance(self, a: &[f32], b: &[f32]) -> f64 {
        let inner = |a, b| f64::from(product(a, b));
        let distance = match self {
            Self::L2 => squared_distance(a, b).into(),
            Self::InnerProduct => 1.0 - inner(a, b),
            Self::Cosine => match (inner(a, a) * inner(b, b)).sqrt() {
                0.0 => 1.0,
                lengths => (1.0 - inner(a, b) / lengths).clamp(0.0, 2.0),
            },
        };
        if distance.is_nan() { f64::INFINITY } else { distance }
    }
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
