//! Maps coordinates to the cells of a geohash grid. Each step doubles the number of rows and columns.
//!
//! A cell's number interleaves the bits of its column (longitude, the higher bit of each pair) and its row
//! (latitude), so the cells inside a coarser cell have consecutive numbers.

/// The step of the finest grid. Its cell numbers have 52 bits, which a double represents exactly.
pub(super) const STEP_MAX: u8 = 26;
/// A mask of the bits of a cell number that encode the row (latitude).
const ROWS: u64 = 0x5555_5555_5555_5555;
const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
/// The length of a geohash string. The 52 bits fill ten letters, so the last letter is always `0`.
const GEOHASH_LETTERS: usize = 11;

/// An interval of longitude or latitude, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Extent {
    pub min: f64,
    pub max: f64,
}

impl Extent {
    fn contains(self, degrees: f64) -> bool {
        (self.min..=self.max).contains(&degrees)
    }

    /// Divides the interval into `2^step` equal parts and returns the index of the part that contains
    /// `degrees`. The upper end of the interval has the index `2^step`.
    pub(super) fn part(self, degrees: f64, step: u8) -> u32 {
        ((degrees - self.min) / (self.max - self.min) * (1u64 << step) as f64) as u32
    }

    /// Divides the interval into `2^step` equal parts and returns the part with the index `part`.
    pub(super) fn of_part(self, part: u32, step: u8) -> Self {
        let scale = self.max - self.min;
        let at = |part: u32| self.min + (f64::from(part) / (1u64 << step) as f64) * scale;
        Self { min: at(part), max: at(part.wrapping_add(1)) }
    }

    /// Returns the middle of a part of the finest grid, or the interval's end if the part lies beyond it.
    fn middle_of_part(self, part: u32) -> f64 {
        let Self { min, max } = self.of_part(part, STEP_MAX);
        f64::midpoint(min, max).min(self.max)
    }
}

pub(super) const LONGITUDES: Extent = Extent { min: -180.0, max: 180.0 };
/// The valid latitudes, which are those of the Mercator projection and exclude the poles.
pub(super) const LATITUDES: Extent = Extent { min: -85.051_128_78, max: 85.051_128_78 };

/// A position on earth: longitude and latitude in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    /// Returns true if the longitude and latitude are within the ranges that Redis accepts.
    pub fn is_valid(self) -> bool {
        LONGITUDES.contains(self.longitude) && LATITUDES.contains(self.latitude)
    }

    /// Decodes a sorted set score into coordinates: the centre of the grid cell that the score identifies.
    pub fn of_score(score: f64) -> Self {
        // ZADD can store any score. C leaves the conversion of those undefined, and this is what Redis gets on x86-64.
        let number = match score {
            ..0.0 => (score as i64).cast_unsigned(),
            ..18_446_744_073_709_551_616.0 => score as u64,
            _ => 0,
        };
        Self {
            longitude: LONGITUDES.middle_of_part(gathered(number >> 1)),
            latitude: LATITUDES.middle_of_part(gathered(number)),
        }
    }
}

/// Encodes valid coordinates as a sorted set score, a 52-bit geohash.
pub fn score_of(point: Point) -> f64 {
    Cell::finest(point, LATITUDES).number() as f64
}

/// Returns the standard geohash string of a point, which uses latitudes from -90 to 90 degrees.
pub fn geohash(point: Point) -> [u8; GEOHASH_LETTERS] {
    let bits = Cell::finest(point, Extent { min: -90.0, max: 90.0 }).number();
    let mut letters = [LETTERS[0]; GEOHASH_LETTERS];
    for (at, letter) in letters[..GEOHASH_LETTERS - 1].iter_mut().enumerate() {
        *letter = LETTERS[(bits >> (52 - 5 * (at + 1))) as usize & 31];
    }
    letters
}

/// One cell of a geohash grid that has `2^step` rows and columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    pub(super) column: u32,
    pub(super) row: u32,
    pub(super) step: u8,
}

impl Cell {
    /// Returns the cell that contains `point` on the finest grid over these latitudes.
    fn finest(point: Point, latitudes: Extent) -> Self {
        let step = STEP_MAX;
        Self {
            column: LONGITUDES.part(point.longitude, step),
            row: latitudes.part(point.latitude, step),
            step,
        }
    }

    fn number(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }

    /// Returns the half-open range of scores of all points in this cell.
    pub fn scores(self) -> (f64, f64) {
        let scores_per_cell = 4u64.pow((STEP_MAX - self.step).into()) as f64;
        let number = self.number();
        (number as f64 * scores_per_cell, number.wrapping_add(1) as f64 * scores_per_cell)
    }
}

/// Moves bit `i` of `number` to bit `2 * i`, for interleaving.
fn spread(number: u32) -> u64 {
    let mut bits = u64::from(number);
    for (shift, mask) in [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, ROWS),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// Moves bit `2 * i` of `bits` to bit `i`, which reverses [`spread`].
fn gathered(bits: u64) -> u32 {
    let mut bits = bits & ROWS;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0x0000_0000_ffff_ffff),
    ] {
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}
