//! The encodings of vectors, and the distances between them.

use half::{bf16, f16};
use pulp::{Arch, Simd, WithSimd};

/// The type of the numbers in a vector, which are little-endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Element {
    Float32,
    Float64,
    Float16,
    BrainFloat16,
    Int8,
    Uint8,
}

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
    pub const NAMES: [(&str, Self); 3] =
        [("L2", Self::L2), ("IP", Self::InnerProduct), ("COSINE", Self::Cosine)];
}

impl Element {
    pub const NAMES: [(&str, Self); 6] = [
        ("FLOAT32", Self::Float32),
        ("FLOAT64", Self::Float64),
        ("FLOAT16", Self::Float16),
        ("BFLOAT16", Self::BrainFloat16),
        ("INT8", Self::Int8),
        ("UINT8", Self::Uint8),
    ];

    pub fn bytes(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::BrainFloat16 => 2,
            Self::Int8 | Self::Uint8 => 1,
        }
    }

    /// Appends a number of a JSON array. Returns false if this type has no such integer.
    pub fn encode(self, number: f64, out: &mut Vec<u8>) -> bool {
        match self {
            Self::Float64 => out.extend(number.to_le_bytes()),
            Self::Float32 => out.extend((number as f32).to_le_bytes()),
            Self::Float16 => out.extend(f16::from_f64(number).to_le_bytes()),
            Self::BrainFloat16 => out.extend(bf16::from_f64(number).to_le_bytes()),
            Self::Int8 if f64::from(number as i8) == number => out.push((number as i8).cast_unsigned()),
            Self::Uint8 if f64::from(number as u8) == number => out.push(number as u8),
            Self::Int8 | Self::Uint8 => return false,
        }
        true
    }

    /// Replaces the contents of `out` by the numbers of a vector, in single precision.
    fn decode(self, vector: &[u8], out: &mut Vec<f32>) {
        out.clear();
        match self {
            Self::Float64 => out.extend(vector.as_chunks().0.iter().map(|it| f64::from_le_bytes(*it) as f32)),
            Self::Float32 => out.extend(vector.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it))),
            Self::Float16 => {
                out.extend(vector.as_chunks().0.iter().map(|it| f16::from_le_bytes(*it).to_f32()))
            }
            Self::BrainFloat16 => {
                out.extend(vector.as_chunks().0.iter().map(|it| bf16::from_le_bytes(*it).to_f32()))
            }
            Self::Int8 => out.extend(vector.iter().map(|it| f32::from(it.cast_signed()))),
            Self::Uint8 => out.extend(vector.iter().map(|it| f32::from(*it))),
        }
    }
}

/// The inner product of two vectors, or with `of_difference` that of their difference with itself.
struct Product<'a> {
    vectors: [&'a [f32]; 2],
    of_difference: bool,
}

impl WithSimd for Product<'_> {
    type Output = f32;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> f32 {
        let [(a, a_rest), (b, b_rest)] = self.vectors.map(S::as_simd_f32s);
        let mut sums = simd.splat_f32s(0.0);
        for (&a, &b) in a.iter().zip(b) {
            let factors = if self.of_difference { [simd.sub_f32s(a, b); 2] } else { [a, b] };
            sums = simd.mul_add_e_f32s(factors[0], factors[1], sums);
        }
        let rest = a_rest
            .iter()
            .zip(b_rest)
            .map(|(a, b)| if self.of_difference { (a - b) * (a - b) } else { a * b });
        simd.reduce_sum_f32s(sums) + rest.sum::<f32>()
    }
}

/// Measures the distances from one vector to others.
pub struct Ruler {
    element: Element,
    metric: Metric,
    arch: Arch,
    origin: Vec<f32>,
    /// The square of the origin's length.
    origin_square: f32,
    other: Vec<f32>,
}

impl Ruler {
    pub fn new(element: Element, metric: Metric, vector: &[u8]) -> Self {
        let arch = Arch::new();
        let mut origin = Vec::new();
        element.decode(vector, &mut origin);
        let origin_square = arch.dispatch(Product { vectors: [&origin; 2], of_difference: false });
        Self { element, metric, arch, origin, origin_square, other: Vec::new() }
    }

    /// Returns the distance to the nearest of the vectors that follow each other in `vectors`. One that has no distance, because
    /// it contains NaN, is infinitely far.
    pub fn distance(&mut self, vectors: &[u8]) -> f64 {
        let each = vectors.chunks_exact(self.origin.len() * self.element.bytes());
        each.map(|vector| self.distance_to(vector)).fold(f64::INFINITY, f64::min)
    }

    fn distance_to(&mut self, vector: &[u8]) -> f64 {
        self.element.decode(vector, &mut self.other);
        let product = |first: &[f32], of_difference| {
            f64::from(self.arch.dispatch(Product { vectors: [first, &self.other], of_difference }))
        };
        match self.metric {
            Metric::L2 => product(&self.origin, true),
            Metric::InnerProduct => 1.0 - product(&self.origin, false),
            Metric::Cosine => match (f64::from(self.origin_square) * product(&self.other, false)).sqrt() {
                0.0 => 1.0,
                lengths => (1.0 - product(&self.origin, false) / lengths).clamp(0.0, 2.0),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_gives_the_distances_of_the_definitions() {
        let numbers = |step: usize| Vec::from_iter((0..37).map(|at| (at * step % 11) as f64));
        let (a, b) = (numbers(3), numbers(7));
        let inner = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
        let expected = [
            inner(&a, &a) - 2.0 * inner(&a, &b) + inner(&b, &b),
            1.0 - inner(&a, &b),
            1.0 - inner(&a, &b) / (inner(&a, &a) * inner(&b, &b)).sqrt(),
        ];
        for (_, element) in Element::NAMES {
            let [a, b] = [&a, &b].map(|numbers| {
                let mut encoded = Vec::new();
                assert!(numbers.iter().all(|number| element.encode(*number, &mut encoded)));
                encoded
            });
            for ((_, metric), expected) in Metric::NAMES.into_iter().zip(expected) {
                assert!(
                    (Ruler::new(element, metric, &a).distance(&b) - expected).abs() < 1e-6,
                    "{element:?} {metric:?}"
                );
            }
            assert_eq!(Ruler::new(element, Metric::Cosine, &a).distance(&[&b[..], &a].concat()), 0.0);
        }
    }

    #[test]
    fn odd_vectors_have_a_distance_that_sorts() {
        let mut ruler = Ruler::new(Element::Float32, Metric::Cosine, &1f32.to_le_bytes());
        assert_eq!([0.0, f32::NAN].map(|number| ruler.distance(&number.to_le_bytes())), [1.0, f64::INFINITY]);
        assert!(
            !Element::Int8.encode(128.0, &mut Vec::new()) && !Element::Uint8.encode(0.5, &mut Vec::new())
        );
    }
}
