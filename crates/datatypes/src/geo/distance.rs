//! Computes great-circle distances with the haversine formula.

use super::cell::Point;

/// The quadratic mean radius of the earth in metres (WGS 84).
pub(super) const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

const RADIANS: f64 = std::f64::consts::PI / 180.0;

pub(super) fn to_radians(degrees: f64) -> f64 {
    degrees * RADIANS
}

pub(super) fn to_degrees(radians: f64) -> f64 {
    radians / RADIANS
}

/// Returns the great-circle distance between two points, in metres: `2R asin √(sin²(Δφ/2) + cos φ₁ cos φ₂ sin²(Δλ/2))`,
/// or `R |Δφ|` on one meridian. STOREDIST shows every bit of it, so the factors must stay in this order.
pub fn distance_m(a: Point, b: Point) -> f64 {
    let half_chord = |from: f64, to: f64| ((to_radians(to) - to_radians(from)) / 2.0).sin();
    let parallel_radius = |point: Point| to_radians(point.latitude).cos();
    match (half_chord(a.latitude, b.latitude), half_chord(a.longitude, b.longitude)) {
        (_, 0.0) => latitude_distance_m(a.latitude, b.latitude),
        (north, east) => {
            let haversine = north * north + parallel_radius(a) * parallel_radius(b) * east * east;
            2.0 * EARTH_RADIUS_M * haversine.sqrt().asin()
        }
    }
}

/// Returns the north-south distance between two latitudes, in metres.
pub(super) fn latitude_distance_m(a: f64, b: f64) -> f64 {
    EARTH_RADIUS_M * (to_radians(b) - to_radians(a)).abs()
}
