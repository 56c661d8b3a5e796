//! Chooses the grid cells that a search reads.
//!
//! An unsorted reply lists members cell by cell, and `COUNT … ANY` stops at the first ones. So clients can see the size
//! and the order of the cells, and these rules make both equal to Redis's:
//!
//! - The grid is the finest one whose cells are nominally wider than the shape's diameter. If three columns and three
//!   rows around the centre do not span the bounding box, it is the next coarser one.
//! - A search reads the centre's column and row, and each adjacent one that the bounding box touches. On the coarsest
//!   grid it reads all of them.
//! - The cells come in the order of [`READING_ORDER`], and none comes twice in a row.

use super::area::{Bounds, Shape};
use super::cell::{Cell, Extent, LATITUDES, LONGITUDES, Point, STEP_MAX};

const STEP_MIN: u8 = 1;
/// The nominal length of the equator, in metres.
const EQUATOR_M: f64 = 40_075_452.74;
/// The nominal lengths of the parallels beyond these latitudes, in metres. All others count as long as the equator.
const SHORT_PARALLELS: [(f64, f64); 2] = [(80.0, EQUATOR_M / 4.0), (66.0, EQUATOR_M / 2.0)];

/// The column and row of each cell, counted from the south-west: the centre, then N, S, E, W, NE, NW, SE and SW.
const READING_ORDER: [(usize, usize); 9] =
    [(1, 1), (1, 2), (1, 0), (2, 1), (0, 1), (2, 2), (0, 2), (2, 0), (0, 0)];

/// Returns the grid cells that cover a shape, in the order in which a search reads them.
pub fn cells_around(shape: &Shape, middle: Point) -> Vec<Cell> {
    let Bounds { west, east, south, north } = shape.bounds(middle);
    let axes = [
        Axis { map: LONGITUDES, centre: middle.longitude, wanted: Extent { min: west, max: east } },
        Axis { map: LATITUDES, centre: middle.latitude, wanted: Extent { min: south, max: north } },
    ];
    let step = match finest_step_wider_than(2.0 * shape.reach_m(middle), middle.latitude) {
        Some(step) if axes.iter().all(|axis| axis.is_spanned(step)) => step,
        Some(step) => step - 1,
        None => STEP_MIN,
    };
    let [columns, rows] = axes.map(|axis| axis.touched_strips(step));
    let mut cells: Vec<Cell> = READING_ORDER
        .into_iter()
        .filter_map(|(column, row)| Some(Cell { column: columns[column]?, row: rows[row]?, step }))
        .collect();
    cells.dedup();
    cells
}

/// Returns the finest step above [`STEP_MIN`] whose cells at `latitude` are nominally wider than `width_m` metres.
pub(super) fn finest_step_wider_than(width_m: f64, latitude: f64) -> Option<u8> {
    let zone = SHORT_PARALLELS.into_iter().find(|&(beyond, _)| latitude.abs() > beyond);
    let parallel_m = zone.map_or(EQUATOR_M, |(_, length_m)| length_m);
    (STEP_MIN + 1..=STEP_MAX).rfind(|&step| parallel_m / f64::from(1u32 << step) > width_m)
}

/// The longitudes or the latitudes of a search. A grid divides them into strips, which are its columns or its rows.
struct Axis {
    map: Extent,
    centre: f64,
    /// The interval that the bounding box covers.
    wanted: Extent,
}

impl Axis {
    /// Returns the strip of the centre between its two neighbours, which wrap around the map.
    fn strips(&self, step: u8) -> [u32; 3] {
        let count = 1u32 << step;
        let own = self.map.part(self.centre, step);
        [own.wrapping_sub(1) % count, own, own.wrapping_add(1) % count]
    }

    /// Returns true if the wanted interval lies between the outer edges of the three strips.
    fn is_spanned(&self, step: u8) -> bool {
        let [lower, _, upper] = self.strips(step).map(|strip| self.map.of_part(strip, step));
        lower.min <= self.wanted.min && self.wanted.max <= upper.max
    }

    /// Returns the three strips, with `None` for one that the search need not read.
    fn touched_strips(&self, step: u8) -> [Option<u32>; 3] {
        let [lower, own, upper] = self.strips(step);
        let edges = self.map.of_part(own, step);
        [(lower, self.wanted.min <= edges.min), (own, true), (upper, edges.max <= self.wanted.max)]
            .map(|(strip, is_touched)| (is_touched || step == STEP_MIN).then_some(strip))
    }
}
