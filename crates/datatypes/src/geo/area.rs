//! Search areas (circles, boxes and polygons): the points inside them, and their sizes.

use super::cell::Point;
use super::distance::{EARTH_RADIUS_M, distance_m, latitude_distance_m, to_degrees, to_radians};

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
    pub(super) fn reach_m(&self, middle: Point) -> f64 {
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
                let width = width / 2.0;
                let height = height / 2.0;
                (width * width + height * height).sqrt() * unit_m
            }
        }
    }

    /// Returns the bounding box of the shape, in degrees of longitude and latitude.
    pub(super) fn bounds(&self, middle: Point) -> Bounds {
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
        let run = to.longitude - from.longitude;
        let rise = to.latitude - from.latitude;
        (from.latitude > point.latitude) != (to.latitude > point.latitude)
            && point.longitude < run * (point.latitude - from.latitude) / rise + from.longitude
    };
    corners.iter().zip(corners.last().into_iter().chain(corners)).filter(crosses).count() % 2 == 1
}

/// Returns the point on the globe above the mean of the corners, from which distances in a polygon are measured.
pub fn middle_of(corners: &[Point]) -> Point {
    let mut x = 0.0;
    let mut y = 0.0;
    let mut z = 0.0;
    for corner in corners {
        let longitude = to_radians(corner.longitude);
        let latitude = to_radians(corner.latitude);
        x += latitude.cos() * longitude.cos();
        y += latitude.cos() * longitude.sin();
        z += latitude.sin();
    }
    Point { longitude: to_degrees(y.atan2(x)), latitude: to_degrees(z.atan2((x * x + y * y).sqrt())) }
}

/// The edges of a bounding box, in degrees. They may lie beyond those of the map.
pub(super) struct Bounds {
    pub west: f64,
    pub east: f64,
    pub south: f64,
    pub north: f64,
}
