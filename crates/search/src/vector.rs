//! The encodings of vectors, and the distances between them.

use std::convert::identity;

pub use datatypes::vectors::Metric;
use datatypes::vectors::{Partitions, magnitude, scaled_to_one};
use half::{bf16, f16};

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

pub const METRICS: [(&str, Metric); 3] =
    [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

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

    /// Replaces the contents of `out` by the numbers of a vector. `narrow` converts those of FLOAT64.
    fn decode<T: From<f32>>(self, vector: &[u8], out: &mut Vec<T>, narrow: impl Fn(f64) -> T) {
        out.clear();
        match self {
            Self::Float64 => {
                out.extend(vector.as_chunks().0.iter().map(|it| narrow(f64::from_le_bytes(*it))))
            }
            Self::Float32 => {
                out.extend(vector.as_chunks().0.iter().map(|it| T::from(f32::from_le_bytes(*it))))
            }
            Self::Float16 => {
                out.extend(vector.as_chunks().0.iter().map(|it| T::from(f16::from_le_bytes(*it).to_f32())))
            }
            Self::BrainFloat16 => {
                out.extend(vector.as_chunks().0.iter().map(|it| T::from(bf16::from_le_bytes(*it).to_f32())))
            }
            Self::Int8 => out.extend(vector.iter().map(|it| T::from(f32::from(it.cast_signed())))),
            Self::Uint8 => out.extend(vector.iter().map(|it| T::from(f32::from(*it)))),
        }
    }

    fn numbers(self, vector: &[u8]) -> Vec<f64> {
        let mut numbers = Vec::new();
        self.decode(vector, &mut numbers, identity);
        numbers
    }

    /// Returns a vector in single precision, in which the partitions of a field with this metric take it.
    pub fn rounded(self, metric: Metric, vector: &[u8]) -> Vec<f32> {
        let mut numbers = self.numbers(vector);
        if metric == Metric::Cosine && Partitions::is_out_of_range(magnitude(&numbers)) {
            numbers = scaled_to_one(&numbers);
        }
        numbers.into_iter().map(to_single).collect()
    }
}

/// Rounds a number to single precision. A finite one stays finite.
fn to_single(number: f64) -> f32 {
    if number.is_finite() { (number as f32).clamp(f32::MIN, f32::MAX) } else { number as f32 }
}

/// The numbers of a ruler's sought vector, and room for those of another vector.
enum Numbers {
    Single([Vec<f32>; 2]),
    Double([Vec<f64>; 2]),
}

/// Measures the distances from one vector to others.
pub struct Ruler {
    element: Element,
    metric: Metric,
    vector_bytes: usize,
    numbers: Numbers,
}

impl Ruler {
    pub fn new(element: Element, metric: Metric, vector: &[u8]) -> Self {
        let sought = element.numbers(vector);
        let numbers = match element {
            // The sums over a few hundred integers have more digits than single precision.
            Element::Float64 | Element::Int8 | Element::Uint8 => Numbers::Double([sought, Vec::new()]),
            Element::Float32 | Element::Float16 | Element::BrainFloat16 => {
                Numbers::Single([sought.into_iter().map(to_single).collect(), Vec::new()])
            }
        };
        Self { element, metric, vector_bytes: vector.len(), numbers }
    }

    /// Returns the distance to the nearest of the vectors that follow each other in `vectors`.
    pub fn distance(&mut self, vectors: &[u8]) -> f64 {
        let each = vectors.chunks_exact(self.vector_bytes).map(|vector| match &mut self.numbers {
            Numbers::Single([sought, other]) => {
                self.element.decode(vector, other, to_single);
                self.metric.distance(sought, other)
            }
            Numbers::Double([sought, other]) => {
                self.element.decode(vector, other, identity);
                self.metric.double_distance(sought, other)
            }
        });
        each.fold(f64::INFINITY, f64::min)
    }

    /// Returns true if one of some vectors is [out of the range](Partitions::is_out_of_range) of partitions.
    pub fn has_out_of_range(&self, vectors: &[u8]) -> bool {
        let mut each = vectors.chunks_exact(self.vector_bytes);
        each.any(|vector| Partitions::is_out_of_range(magnitude(&self.element.numbers(vector))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(element: Element, numbers: &[f64]) -> Vec<u8> {
        let mut encoded = Vec::new();
        assert!(numbers.iter().all(|number| element.encode(*number, &mut encoded)));
        encoded
    }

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
            let [a, b] = [&a, &b].map(|numbers| encoded(element, numbers));
            for ((_, metric), expected) in METRICS.into_iter().zip(expected) {
                assert!(
                    (Ruler::new(element, metric, &a).distance(&b) - expected).abs() < 1e-6,
                    "{element:?} {metric:?}"
                );
            }
            assert_eq!(Ruler::new(element, Metric::Cosine, &a).distance(&[&b[..], &a].concat()), 0.0);
        }
    }

    #[test]
    fn no_type_loses_digits_or_range_in_a_distance() {
        let far = [vec![255.0; 1000], vec![1.0]].concat();
        for (element, metric, a, b, expected) in [
            (Element::Float64, Metric::L2, vec![1.7e9], vec![1.7e9 + 0.5], 0.25),
            (Element::Float64, Metric::L2, vec![2f64.powi(200)], vec![0.0], 2f64.powi(400)),
            (Element::Float64, Metric::InnerProduct, vec![1e9, 1.0], vec![1e6, 3.0], -1e15 - 2.0),
            (Element::Float64, Metric::Cosine, vec![3e200, 0.0], vec![-1e-200, 0.0], 2.0),
            (Element::Float32, Metric::L2, vec![2f64.powi(100)], vec![0.0], 2f64.powi(200)),
            (Element::Float32, Metric::L2, vec![2f64.powi(-100)], vec![0.0], 2f64.powi(-200)),
            (Element::BrainFloat16, Metric::Cosine, vec![1e30], vec![-1e-30], 2.0),
            (Element::Uint8, Metric::L2, far, vec![0.0; 1001], 65_025_001.0),
            (Element::Int8, Metric::InnerProduct, vec![127.0; 2001], vec![-127.0; 2001], 32_274_130.0),
        ] {
            let [a, b] = [a, b].map(|numbers| encoded(element, &numbers));
            assert_eq!(Ruler::new(element, metric, &a).distance(&b), expected, "{element:?} {metric:?}");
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
