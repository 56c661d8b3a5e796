//! The form in which a vector set keeps a vector: projected, scaled to length 1 and rounded, as in Redis 8.8.

use bytes::Bytes;

use crate::vectors::{floats, hadamard, product};

pub const DIMENSIONS_MAX: usize = 1 << 16;
/// The largest magnitude of a number of eight bits.
const STEPS: f32 = 127.0;

/// The precision of the numbers. Its own number is that of Redis's RDB format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Quantization {
    Float32 = 0,
    Int8 = 1,
    Binary = 2,
}

impl Quantization {
    pub const ALL: [Self; 3] = [Self::Float32, Self::Int8, Self::Binary];

    pub(crate) fn of(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// Returns the option of VADD.
    pub fn option(self) -> &'static str {
        ["NOQUANT", "Q8", "BIN"][self as usize]
    }

    /// Returns the name that VINFO and VEMB give.
    pub fn name(self) -> &'static str {
        ["f32", "int8", "bin"][self as usize]
    }
}

/// The properties that all vectors of a set share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    pub dimensions: usize,
    /// The dimensions of the vectors that clients send, or 0 if they are not projected.
    pub projected_from: usize,
    /// The parameter M of Redis's graph, which only VINFO and VLINKS use.
    pub links: u16,
    pub quantization: Quantization,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Vector {
    /// The length before it was scaled.
    pub norm: f32,
    /// The largest magnitude after scaling, for numbers of eight bits.
    pub range: f32,
    /// The little-endian floats, the signed bytes, or the bits in words of 64.
    pub numbers: Bytes,
}

impl Vector {
    /// Returns the norm, the range and the numbers in one string.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.norm.to_le_bytes()[..], &self.range.to_le_bytes(), &self.numbers].concat()
    }
}

impl Shape {
    /// Decodes what [`Vector::to_bytes`] returns for a vector of this shape.
    pub fn vector_of(self, bytes: &[u8]) -> Option<Vector> {
        let (norm, rest) = bytes.split_first_chunk()?;
        let (range, numbers) =
            rest.split_first_chunk().filter(|(_, numbers)| numbers.len() == self.vector_bytes())?;
        let [norm, range] = [*norm, *range].map(f32::from_le_bytes);
        Some(Vector { norm, range, numbers: Bytes::copy_from_slice(numbers) })
    }

    pub(crate) fn is_valid(self) -> bool {
        (1..=DIMENSIONS_MAX).contains(&self.dimensions)
            && (self.projected_from == 0 || (self.dimensions..=DIMENSIONS_MAX).contains(&self.projected_from))
    }

    pub(crate) fn vector_bytes(self) -> usize {
        match self.quantization {
            Quantization::Float32 => 4 * self.dimensions,
            Quantization::Int8 => self.dimensions,
            Quantization::Binary => 8 * self.dimensions.div_ceil(64),
        }
    }

    /// Returns the entry of the projection's matrix, which is a corner of a Hadamard matrix.
    pub(crate) fn projection(self, row: usize, column: usize) -> f32 {
        let sign = if (row & column).count_ones().is_multiple_of(2) { 1.0 } else { -1.0 };
        sign / (self.projected_from as f32).sqrt()
    }

    /// Projects a vector of `projected_from` dimensions.
    pub fn project(self, mut input: Vec<f32>) -> Vec<f32> {
        input.resize(self.projected_from.next_power_of_two(), 0.0);
        hadamard(&mut input);
        let scale = (input.len() as f32 / self.projected_from as f32).sqrt();
        input[..self.dimensions].iter().map(|number| number * scale).collect()
    }

    /// Returns a vector whose projection is this one. The matrix is the product of a sum over the subsets of an index's bits,
    /// the powers of -2, and a sum over their supersets, each of which is undone here.
    fn unproject(self, vector: &[f32]) -> Vec<f32> {
        let mut numbers =
            Vec::from_iter(vector.iter().map(|it| f64::from(*it) * (self.projected_from as f64).sqrt()));
        let bits = (0..DIMENSIONS_MAX.ilog2()).map(|bit| 1 << bit);
        let pairs = bits
            .flat_map(|bit| (0..vector.len()).filter(move |at| at & bit != 0).map(move |at| (at, at ^ bit)));
        pairs.clone().for_each(|(with, without)| numbers[with] = (numbers[without] - numbers[with]) / 2.0);
        pairs.for_each(|(with, without)| numbers[without] -= numbers[with]);
        numbers.resize(self.projected_from, 0.0);
        numbers.into_iter().map(|number| number as f32).collect()
    }

    /// Scales and rounds a vector of the set's own dimensions.
    pub fn encode(self, vector: &[f32]) -> Vector {
        let norm = Some(product(vector, vector).sqrt()).filter(|norm| *norm != 0.0).unwrap_or(1.0);
        let unit = vector.iter().map(|number| number / norm);
        let mut range = 0.0;
        let mut numbers = Vec::with_capacity(self.vector_bytes());
        match self.quantization {
            Quantization::Float32 => numbers.extend(unit.flat_map(f32::to_le_bytes)),
            Quantization::Int8 => {
                range = unit.clone().map(f32::abs).fold(0.0, f32::max);
                numbers.extend(unit.map(|number| ((number * (STEPS / range)).round() as i8).cast_unsigned()));
            }
            Quantization::Binary => {
                numbers.resize(self.vector_bytes(), 0);
                unit.enumerate()
                    .for_each(|(at, number)| numbers[at / 8] |= u8::from(number > 0.0) << (at % 8));
            }
        }
        Vector { norm, range, numbers: numbers.into() }
    }

    /// Returns the stored numbers, whose length is about 1.
    pub fn direction(self, Vector { range, numbers, .. }: &Vector) -> Vec<f32> {
        match self.quantization {
            Quantization::Float32 => floats(numbers).collect(),
            Quantization::Int8 => {
                numbers.iter().map(|it| f32::from(it.cast_signed()) * range / STEPS).collect()
            }
            Quantization::Binary => {
                let magnitude = (self.dimensions as f32).sqrt().recip();
                let number =
                    |at: usize| if numbers[at / 8] >> (at % 8) & 1 == 1 { magnitude } else { -magnitude };
                (0..self.dimensions).map(number).collect()
            }
        }
    }

    /// Returns the distance from 0 to 2 between a query, which has this `direction`, and a vector.
    pub(super) fn distance(self, (query, direction): (&Vector, &[f32]), vector: &Vector) -> f64 {
        let distance = if self.quantization == Quantization::Binary {
            let differing: u32 =
                query.numbers.iter().zip(&vector.numbers).map(|(a, b)| (a ^ b).count_ones()).sum();
            2.0 * differing as f32 / self.dimensions as f32
        } else {
            1.0 - product(direction, &self.direction(vector))
        };
        if distance.is_nan() { 2.0 } else { distance.clamp(0.0, 2.0).into() }
    }

    /// Returns the numbers that VEMB gives.
    pub fn embedding(self, vector: &Vector) -> Vec<f32> {
        let is_binary = self.quantization == Quantization::Binary;
        self.direction(vector)
            .into_iter()
            .map(|it| if is_binary { it.signum() } else { it * vector.norm })
            .collect()
    }

    /// Returns the numbers with which VADD gives this vector, apart from rounding.
    pub fn input(self, vector: &Vector) -> Vec<f32> {
        let scaled = Vec::from_iter(self.direction(vector).into_iter().map(|number| number * vector.norm));
        if self.projected_from == 0 { scaled } else { self.unproject(&scaled) }
    }

    /// Returns true unless a number differs by more than a step and a half of eight bits.
    pub(super) fn are_alike(self, a: &Vector, b: &Vector) -> bool {
        let [a, b] = [a, b].map(|vector| self.embedding(vector));
        let share = if self.quantization == Quantization::Int8 { 1.5 / STEPS } else { 1e-3 };
        let tolerance = a.iter().map(|number| number.abs()).fold(0.0, f32::max) * share;
        a.iter().zip(&b).all(|(a, b)| (a - b).abs() <= tolerance || !a.is_finite() && !b.is_finite())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Random;

    #[test]
    fn the_input_of_a_vector_gives_that_vector_again() {
        let mut random = Random::new(3);
        for (dimensions, projected_from) in [(1, 0), (70, 0), (2, 3), (3, 3), (300, 384), (1000, 1536)] {
            for quantization in Quantization::ALL {
                let shape = Shape { dimensions, projected_from, links: 16, quantization };
                let add = |input: Vec<f32>| {
                    shape.encode(&if projected_from > 0 { shape.project(input) } else { input })
                };
                let length = dimensions.max(projected_from);
                let vector = add((0..length).map(|_| random.below(2000) as f32 / 7.0 - 140.0).collect());
                assert!(shape.are_alike(&vector, &add(shape.input(&vector))), "{shape:?}");
                assert!(!shape.are_alike(&vector, &add(shape.input(&vector).iter().map(|it| -it).collect())));
            }
        }
    }

    #[test]
    fn the_fast_projection_is_that_of_the_matrix() {
        let shape =
            Shape { dimensions: 5, projected_from: 11, links: 16, quantization: Quantization::Float32 };
        for (row, found) in
            shape.project((0..11).map(|at| (at * at) as f32).collect()).into_iter().enumerate()
        {
            let expected: f32 = (0..11).map(|at| shape.projection(row, at) * (at * at) as f32).sum();
            assert!((found - expected).abs() < 1e-3, "{found} and {expected}");
        }
    }
}
