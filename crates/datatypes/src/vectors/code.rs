//! Encodes a rotated vector in one bit for each dimension, and estimates distances from such codes.
//!
//! The method is RaBitQ (Gao, Long: "RaBitQ: quantizing high-dimensional vectors with a theoretical error bound", 2024). A code
//! describes the *residual*, which is the vector minus the centre of its page.
//!
//! ```text
//! code := length:f32le  factor:f32le  signs        factor = length² / the sum of the residual's absolute values
//! ```

use pulp::{Arch, Simd, WithSimd};

use super::{Metric, product};

/// The bits to which each dimension of a query is rounded, and the best step for those, in standard deviations.
const PLANES: usize = 3;
const STEP: f32 = 0.586;
const LEVEL_MAX: u8 = (1 << PLANES) - 1;
/// The share of a product that this rounding keeps on average.
const KEPT: f32 = 0.963;
/// The standard error of the estimated product of two unit vectors, times the square root of their dimensions.
const ERROR: f32 = 0.8;
/// The most by which rounding to single precision and the rotation move two vectors apart, as a share of their length.
const ROUNDING: f32 = 1.0 / (1 << 20) as f32;
/// Two codes are alike if their lengths and their signs differ by at most one part in so many.
const ALIKE: u8 = 16;

/// Returns the length of the code of a rotated vector with so many dimensions.
pub fn bytes(dimensions: usize) -> usize {
    8 + dimensions / 8
}

fn residual(vector: &[f32], centre: &[f32]) -> Vec<f32> {
    vector.iter().zip(centre).map(|(number, middle)| number - middle).collect()
}

/// Gathers one bit of each of 64 bytes. Byte 8k + j gives bit 8j + k, which needs no work on single bits.
#[inline(always)]
fn plane(bytes: &[u8; 64], bit: usize) -> u64 {
    let words = bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
    words.enumerate().fold(0, |plane, (at, word)| plane | (word >> bit & 0x0101_0101_0101_0101) << at)
}

/// Appends the code of a vector.
pub fn encode(vector: &[f32], centre: &[f32], out: &mut Vec<u8>) {
    let residual = residual(vector, centre);
    let square = product(&residual, &residual);
    let sum = residual.iter().map(|number| number.abs()).sum::<f32>();
    out.extend(square.sqrt().to_le_bytes());
    out.extend((square / sum.max(f32::MIN_POSITIVE)).to_le_bytes());
    for numbers in residual.as_chunks::<64>().0 {
        out.extend(plane(&numbers.map(|number| u8::from(number > 0.0)), 0).to_le_bytes());
    }
}

/// Returns true if two codes describe nearly the same residual, so that their estimates cannot tell the vectors apart.
pub fn are_alike(a: &[u8], b: &[u8]) -> bool {
    let start = |code: &[u8]| {
        let length = code.first_chunk()?;
        let signs = code.get(8..)?.first_chunk()?;
        Some((f32::from_le_bytes(*length), u64::from_le_bytes(*signs)))
    };
    start(a).zip(start(b)).is_some_and(|((length, signs), (other_length, other_signs))| {
        (signs ^ other_signs).count_ones() <= u64::BITS / u32::from(ALIKE)
            && (length - other_length).abs() <= length / f32::from(ALIKE)
    })
}

/// Returns the *blur* of a page, which is the most by which rounding misleads about its vectors. It is a length for L2, and
/// otherwise a distance.
pub fn blur(metric: Metric, query: &[f32], centre: &[f32]) -> f32 {
    let [query, centre] = [query, centre].map(|vector| product(vector, vector).sqrt());
    ROUNDING * if metric == Metric::L2 { query.max(centre) } else { 1.0 + query * centre }
}

/// The estimate of the distances between a query and the vectors of one page.
pub struct Estimate<'a> {
    /// The metric, which is not the cosine.
    pub metric: Metric,
    pub query: &'a [f32],
    pub centre: &'a [f32],
    /// The number of standard errors that is taken off each distance.
    pub margin: f32,
    /// The [`blur`] that is taken off each distance too.
    pub blur: f32,
    /// The entries of the page, each of which is an id and a code.
    pub entries: &'a [u8],
    pub id_bytes: usize,
}

impl Estimate<'_> {
    pub fn distances(self) -> Vec<f32> {
        Arch::new().dispatch(self)
    }
}

impl WithSimd for Estimate<'_> {
    type Output = Vec<f32>;

    // Only code that is inlined here counts bits with the processor's instruction.
    #[inline(always)]
    fn with_simd<S: Simd>(self, _: S) -> Vec<f32> {
        let is_l2 = self.metric == Metric::L2;
        let probe = if is_l2 { residual(self.query, self.centre) } else { self.query.to_vec() };
        let square = product(&probe, &probe);
        let deviation = (square / probe.len() as f32).sqrt();
        let scale = (STEP * deviation).max(f32::MIN_POSITIVE).recip();
        let mut planes = Vec::<[u64; PLANES]>::with_capacity(probe.len() / 64);
        for numbers in probe.as_chunks::<64>().0 {
            let mut levels = [0; 64];
            for (level, number) in levels.iter_mut().zip(numbers) {
                // Adding 2^23 rounds a small number, and leaves it in the lowest bits.
                let top = f32::from(LEVEL_MAX);
                *level = ((number * scale + top / 2.0).clamp(0.0, top) + 8_388_608.0).to_bits() as u8;
            }
            planes.push(std::array::from_fn(|bit| plane(&levels, bit)));
        }
        let (base, own, weight) = match is_l2 {
            true => (square - self.blur * (2.0 * square.sqrt() + self.blur), 1.0, 2.0),
            false => (1.0 - product(self.query, self.centre) - self.blur, 0.0, 1.0),
        };
        let slack = weight * (self.margin * ERROR * deviation + own * self.blur);
        let gain = weight * STEP * deviation / KEPT;
        let middle = f32::from(LEVEL_MAX) * probe.len() as f32 / 2.0;

        let entries = self.entries.chunks_exact(self.id_bytes + bytes(probe.len()));
        let mut distances = vec![0.0; entries.len()];
        for (entry, distance) in entries.zip(&mut distances) {
            let ([[a, b, c, d, factor @ ..], signs @ ..], _) = entry[self.id_bytes..].as_chunks::<8>() else {
                continue;
            };
            let mut differing = 0;
            for (signs, planes) in signs.iter().zip(&planes) {
                for (bit, plane) in planes.iter().enumerate() {
                    differing += (u64::from_le_bytes(*signs) ^ plane).count_ones() << bit;
                }
            }
            let length = f32::from_le_bytes([*a, *b, *c, *d]);
            let factor = f32::from_le_bytes(*factor);
            *distance = base + length * (own * length - slack) - factor * gain * (middle - differing as f32);
        }
        distances
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Random, vectors::rotation::rotate};

    #[test]
    fn estimates_are_unbiased_and_have_the_stated_error() {
        let mut random = Random::new(5);
        let mut vector = || rotate(Vec::from_iter((0..200).map(|_| random.below(1000) as f32 / 100.0)));
        let (query, centre, vectors) = (vector(), vector(), Vec::from_iter((0..500).map(|_| vector())));
        let mut entries = Vec::new();
        vectors.iter().for_each(|vector| encode(vector, &centre, &mut entries));
        for metric in [Metric::L2, Metric::InnerProduct] {
            let [low, high] = [2.0, -2.0].map(|margin| {
                Estimate {
                    metric,
                    query: &query,
                    centre: &centre,
                    margin,
                    blur: 0.0,
                    entries: &entries,
                    id_bytes: 0,
                }
                .distances()
            });
            let exact = vectors.iter().map(|vector| metric.distance(&query, vector) as f32);
            let inside =
                exact.enumerate().filter(|(at, exact)| (low[*at]..high[*at]).contains(exact)).count();
            assert!((450..500).contains(&inside), "{metric:?}: {inside}");
        }
    }
}
