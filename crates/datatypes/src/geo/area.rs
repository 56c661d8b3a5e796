//! Search areas (circles, boxes and polygons), and the grid cells that cover them.

use super::cell::{Area, Cell, Point};
use super::distance::{EARTH_RADIUS_M, distance_m, latitude_distance_m, to_degrees, to_radians};

/// Half of the earth's circumference in the Mercator projection, in metres.
const MERCATOR_MAX_M: f64 = 20_037_726.37;
const STEP_MAX: u8 = 26;

/// The shape of a geo search around a centre point. Lengths are in the client's unit, which is `unit_m`
/// metres.
#[derive(Debug, Clone, PartialEq)]
pub enum Shape {
    Circle {
        radius: f64,
        unit_m: f64,
    },
    Box {
        width: f64,
        height: f64,
        unit_m: f64,
    },
    /// The corners of a polygon whose edges are straight in longitude and latitude.
    Polygon(Vec<Point>),
}

impl Shape {
    /// Returns the distance in metres from the centre to `point`, or `None` if the point is outside the
    /// shape.
    pub fn distance_inside_m(&self, middle: Point, point: Point) -> Option<f64> {
        match *self {
            Self::Polygon(ref corners) => encloses(corners, point).then(|| distance_m(middle, point)),
            Self::Circle { radius, unit_m } => {
                let distance = distance_m(middle, point);
                // A distance of NaN counts as inside, as in Redis.
                if distance > radius * unit_m { None } else { Some(distance) }
            }
            Self::Box { width, height, unit_m } => {
                if latitude_distance_m(point.latitude, middle.latitude) > height * unit_m / 2.0 {
                    return None;
                }
                let across = distance_m(point, Point { longitude: middle.longitude, ..point });
                if across > width * unit_m / 2.0 { None } else { Some(distance_m(middle, point)) }
            }
        }
    }

    /// Returns the distance in metres from the centre of the shape to its farthest point.
    fn reach_m(&self, middle: Point) -> f64 {
        match *self {
            Self::Polygon(_) => {
                let Bounds { west, east, south, north } = self.bounds(middle);
                let corners = [(west, north), (east, north), (west, south), (east, south)];
                let distances =
                    corners.map(|(longitude, latitude)| distance_m(middle, Point { longitude, latitude }));
                distances.into_iter().fold(0.0, f64::max)
            }
            Self::Circle { radius, unit_m } => radius * unit_m,
            Self::Box { width, height, unit_m } => {
                let (width, height) = (width / 2.0, height / 2.0);
                (width * width + height * height).sqrt() * unit_m
            }
        }
    }

    /// Returns the bounding box of the shape, in degrees of longitude and latitude.
    fn bounds(&self, middle: Point) -> Bounds {
        let (width, height) = match *self {
            Self::Polygon(ref corners) => {
                let longitudes = || corners.iter().map(|corner| corner.longitude);
                let latitudes = || corners.iter().map(|corner| corner.latitude);
                return Bounds {
                    west: longitudes().fold(f64::MAX, f64::min),
                    east: longitudes().fold(f64::MIN, f64::max),
                    south: latitudes().fold(f64::MAX, f64::min),
                    north: latitudes().fold(f64::MIN, f64::max),
                };
            }
            Self::Circle { radius, unit_m } => (unit_m * radius, unit_m * radius),
            Self::Box { width, height, unit_m } => (unit_m * (width / 2.0), unit_m * (height / 2.0)),
        };
        let up = to_degrees(height / EARTH_RADIUS_M);
        // Use the latitude nearest to the pole, where the same width spans the most degrees of longitude.
        let pole = if middle.latitude < 0.0 { middle.latitude - up } else { middle.latitude + up };
        let across = to_degrees(width / EARTH_RADIUS_M / to_radians(pole).cos());
        Bounds {
            west: middle.longitude - across,
            east: middle.longitude + across,
            south: middle.latitude - up,
            north: middle.latitude + up,
        }
    }
}

/// Returns true if a ray from `point` to the east crosses an odd number of the polygon's edges.
fn encloses(corners: &[Point], point: Point) -> bool {
    let crosses = |(from, to): &(&Point, &Point)| {
        let (run, rise) = (to.longitude - from.longitude, to.latitude - from.latitude);
        (from.latitude > point.latitude) != (to.latitude > point.latitude)
            && point.longitude < run * (point.latitude - from.latitude) / rise + from.longitude
    };
    corners.iter().zip(corners.last().into_iter().chain(corners)).filter(crosses).count() % 2 == 1
}

/// Returns the point on the globe above the mean of the corners, from which distances in a polygon are measured.
pub fn middle_of(corners: &[Point]) -> Point {
    let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
    for corner in corners {
        let (longitude, latitude) = (to_radians(corner.longitude), to_radians(corner.latitude));
        x += latitude.cos() * longitude.cos();
        y += latitude.cos() * longitude.sin();
        z += latitude.sin();
    }
    Point { longitude: to_degrees(y.atan2(x)), latitude: to_degrees(z.atan2((x * x + y * y).sqrt())) }
}

struct Bounds {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

/// Returns the grid cells that cover a shape, in Redis's order: the cell of the centre, then the neighbouring
/// cells that the shape reaches.
pub fn cells_around(shape: &Shape, middle: Point) -> Vec<Cell> {
    let bounds = shape.bounds(middle);
    let mut step = step_for(shape.reach_m(middle), middle.latitude);
    if step > 1 && !neighbours_suffice(Cell::at(middle, step), &bounds) {
        step -= 1;
    }
    let cell = Cell::at(middle, step);
    let area = cell.area();
    let mut cells = vec![cell];
    for (east, north) in [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)] {
        if step >= 2 && !is_needed(&area, &bounds, east, north) {
            continue;
        }
        let neighbour = cell.neighbour(east, north);
        // On a coarse grid, the neighbours on opposite sides can be the same cell.
        if cells.len() == 1 || cells.last() != Some(&neighbour) {
            cells.push(neighbour);
        }
    }
    cells
}

/// Returns the finest grid step at which a cell and its neighbours probably cover a radius of `reach_m`
/// metres.
fn step_for(reach_m: f64, latitude: f64) -> u8 {
    if reach_m == 0.0 {
        return STEP_MAX;
    }
    let (mut step, mut reach_m) = (1, reach_m);
    // Bound the loop: a step that is too fine is clamped below anyway.
    while reach_m < MERCATOR_MAX_M && step < 2 * i32::from(STEP_MAX) {
        reach_m *= 2.0;
        step += 1;
    }
    step -= 2;
    if latitude.abs() > 66.0 {
        step -= 1;
        if latitude.abs() > 80.0 {
            step -= 1;
        }
    }
    step.clamp(1, i32::from(STEP_MAX)) as u8
}

fn neighbours_suffice(cell: Cell, bounds: &Bounds) -> bool {
    let area = |east, north| cell.neighbour(east, north).area();
    area(0, 1).latitude.max >= bounds.north
        && area(0, -1).latitude.min <= bounds.south
        && area(1, 0).longitude.max >= bounds.east
        && area(-1, 0).longitude.min <= bounds.west
}

/// Returns true if the shape's bounding box extends from the centre cell into the neighbour in the given
/// direction.
fn is_needed(area: &Area, bounds: &Bounds, east: i8, north: i8) -> bool {
    let inside = [
        (north < 0, area.latitude.min < bounds.south),
        (north > 0, area.latitude.max > bounds.north),
        (east < 0, area.longitude.min < bounds.west),
        (east > 0, area.longitude.max > bounds.east),
    ];
    !inside.into_iter().any(|(towards, ends)| towards && ends)
}
