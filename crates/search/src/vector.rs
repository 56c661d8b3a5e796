//! The encodings of vectors, and the distances between them.

pub use datatypes::vectors::Metric;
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

    /// Replaces the contents of `out` by the numbers of a vector, in single precision.
    pub fn decode(self, vector: &[u8], out: &mut Vec<f32>) {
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

/// Measures the distances from one vector to others.
pub struct Ruler {
    element: Element,
    metric: Metric,
    pub origin: Vec<f32>,
    other: Vec<f32>,
}

impl Ruler {
    pub fn new(element: Element, metric: Metric, vector: &[u8]) -> Self {
        let mut origin = Vec::new();
        element.decode(vector, &mut origin);
        Self { element, metric, origin, other: Vec::new() }
    }

    /// Returns the distance to the nearest of the vectors that follow each other in `vectors`.
    pub fn distance(&mut self, vectors: &[u8]) -> f64 {
        let each = vectors.chunks_exact(self.origin.len() * self.element.bytes()).map(|vector| {
            self.element.decode(vector, &mut self.other);
            self.metric.distance(&self.origin, &self.other)
        });
        each.fold(f64::INFINITY, f64::min)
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
    fn odd_vectors_have_a_distance_that_sorts() {
        let mut ruler = Ruler::new(Element::Float32, Metric::Cosine, &1f32.to_le_bytes());
        assert_eq!([0.0, f32::NAN].map(|number| ruler.distance(&number.to_le_bytes())), [1.0, f64::INFINITY]);
        assert!(
            !Element::Int8.encode(128.0, &mut Vec::new()) && !Element::Uint8.encode(0.5, &mut Vec::new())
        );
    }
}
