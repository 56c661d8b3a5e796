//! Maps coordinates to the cells of a geohash grid. Each step doubles the number of rows and columns.
//!
//! A cell's number interleaves the bits of its column (longitude, the higher bit of each pair) and its row
//! (latitude), so the cells inside a coarser cell have consecutive numbers.

/// The step of the finest grid. Its cell numbers have 52 bits, which a double represents exactly.
const STEP_MAX: u8 = 26;
/// A mask of the bits of a cell number that encode the column (longitude).
const COLUMNS: u64 = 0xaaaa_aaaa_aaaa_aaaa;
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
    /// `degrees`.
    fn part(self, degrees: f64, step: u8) -> u32 {
        ((degrees - self.min) / (self.max - self.min) * (1u64 << step) as f64) as u32
    }

    /// Divides the interval into `2^step` equal parts and returns the part with the index `part`.
    fn of_part(self, part: u32, step: u8) -> Self {
        let scale = self.max - self.min;
        let at = |part: u32| self.min + (f64::from(part) / (1u64 << step) as f64) * scale;
        Self { min: at(part), max: at(part.wrapping_add(1)) }
    }

    fn middle(self, all: Self) -> f64 {
        f64::midpoint(self.min, self.max).clamp(all.min, all.max)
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
        let area = Cell { bits: score as u64, step: STEP_MAX }.area();
        Self { longitude: area.longitude.middle(LONGITUDES), latitude: area.latitude.middle(LATITUDES) }
    }
}

/// Encodes valid coordinates as a sorted set score, a 52-bit geohash.
pub fn score_of(point: Point) -> f64 {
    Cell::at(point, STEP_MAX).least_score() as f64
}

/// Returns the standard geohash string of a point, which uses latitudes from -90 to 90 degrees.
pub fn geohash(point: Point) -> [u8; GEOHASH_LETTERS] {
    let bits = Cell::within(point, STEP_MAX, Extent { min: -90.0, max: 90.0 }).bits;
    let mut letters = [LETTERS[0]; GEOHASH_LETTERS];
    for (at, letter) in letters[..GEOHASH_LETTERS - 1].iter_mut().enumerate() {
        *letter = LETTERS[(bits >> (52 - 5 * (at + 1))) as usize & 31];
    }
    letters
}

/// One cell of a geohash grid that has `2^step` rows and columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    bits: u64,
    step: u8,
}

/// The longitude and latitude intervals that a grid cell covers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Area {
    pub longitude: Extent,
    pub latitude: Extent,
}

impl Cell {
    /// Returns the cell that contains `point` on the grid of the given step.
    pub(super) fn at(point: Point, step: u8) -> Self {
        Self::within(point, step, LATITUDES)
    }

    fn within(point: Point, step: u8, latitudes: Extent) -> Self {
        let row = spread(latitudes.part(point.latitude, step));
        let column = spread(LONGITUDES.part(point.longitude, step));
        Self { bits: row | column << 1, step }
    }

    pub(super) fn area(self) -> Area {
        Area {
            longitude: LONGITUDES.of_part(gathered(self.bits >> 1), self.step),
            latitude: LATITUDES.of_part(gathered(self.bits), self.step),
        }
    }

    /// Returns the half-open range of scores of all points in this cell.
    pub fn scores(self) -> (f64, f64) {
        let next = Self { bits: self.bits.wrapping_add(1), ..self };
        (self.least_score() as f64, next.least_score() as f64)
    }

    fn least_score(self) -> u64 {
        self.bits << (2 * (STEP_MAX - self.step))
    }

    /// Returns the cell `east` columns and `north` rows away (each -1, 0 or 1), wrapping around the map.
    pub(super) fn neighbour(self, east: i8, north: i8) -> Self {
        let unused = 64 - 2 * u32::from(self.step);
        let column = moved(self.bits & COLUMNS, COLUMNS >> unused, ROWS >> unused, east);
        let row = moved(self.bits & ROWS, ROWS >> unused, COLUMNS >> unused, north);
        Self { bits: column | row, ..self }
    }
}

/// Increments or decrements the coordinate stored in the interleaved bits `used`; `gaps` masks the bits
/// between. As in Redis, an unmoved coordinate is not masked, so at the maximum degree it may lie beyond the
/// last column or row.
fn moved(bits: u64, used: u64, gaps: u64, by: i8) -> u64 {
    match by {
        0 => bits,
        1.. => bits.wrapping_add(gaps.wrapping_add(1)) & used,
        _ => (bits | gaps).wrapping_sub(gaps.wrapping_add(1)) & used,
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
