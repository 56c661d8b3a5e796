//! Tests of geohash scores, distances and search cells.

use proptest::prelude::*;

use super::cover::finest_step_wider_than;
use super::{Point, Shape, cells_around, distance_m, geohash, score_of};

const PALERMO: Point = Point { longitude: 13.361_389, latitude: 38.115_556 };
const CATANIA: Point = Point { longitude: 15.087_269, latitude: 37.502_669 };

fn any_point() -> impl Strategy<Value = Point> {
    (-180.0..=180.0, -85.05..=85.05f64).prop_map(|(longitude, latitude)| Point { longitude, latitude })
}

#[test]
fn scores_and_geohashes_match_redis() {
    assert_eq!(score_of(PALERMO), 3_479_099_956_230_698.0);
    assert_eq!(score_of(CATANIA), 3_479_447_370_796_909.0);
    assert_eq!(&geohash(Point::of_score(score_of(PALERMO))), b"sqc8b49rny0");
    let stored = [PALERMO, CATANIA].map(|point| Point::of_score(score_of(point)));
    assert_eq!(format!("{:.4}", distance_m(stored[0], stored[1])), "166274.1516");
}

#[test]
fn the_grid_is_the_finest_with_cells_wider_than_the_shape() {
    let cell_m: f64 = 40_075_452.74 / 1024.0;
    for (latitude, step) in [(0.0, 10), (66.0, 10), (66.1, 9), (-80.0, 9), (-80.1, 8)] {
        assert_eq!(finest_step_wider_than(cell_m.next_down(), latitude), Some(step), "{latitude}");
        assert_eq!(finest_step_wider_than(cell_m, latitude), Some(step - 1), "{latitude}");
        assert_eq!(finest_step_wider_than(0.0, latitude), Some(26), "{latitude}");
        assert_eq!(finest_step_wider_than(f64::INFINITY, latitude), None, "{latitude}");
    }
}

#[test]
fn a_search_reads_the_touched_cells_in_order() {
    // A radius of 1000 km gives 16 columns of 22.5 degrees, and 16 rows of 10.6 degrees.
    let cells = |longitude, latitude| -> Vec<_> {
        let cells =
            cells_around(&Shape::Circle { radius: 1000.0, unit_m: 1000.0 }, Point { longitude, latitude });
        cells.iter().map(|cell| (cell.column, cell.row)).collect()
    };
    assert_eq!(cells(11.0, 5.0), [(8, 8), (8, 9), (8, 7)]);
    assert_eq!(cells(22.0, 5.0), [(8, 8), (8, 9), (8, 7), (9, 8), (9, 9), (9, 7)]);
    assert_eq!(cells(1.0, 1.0), [(8, 8), (8, 7), (7, 8), (7, 7)]);
    // At the map's edge, the grid is coarser and the columns wrap around.
    assert_eq!(cells(179.0, 10.0), [(7, 4), (0, 4)]);
}

proptest! {
    #[test]
    fn a_score_decodes_to_within_one_metre(point in any_point()) {
        let stored = Point::of_score(score_of(point));
        prop_assert!(stored.is_valid());
        prop_assert!(distance_m(point, stored) < 1.0);
    }

    /// Checks that exactly one search cell contains each point of a circle, for radii up to 2000 km away from
    /// the map's edges.
    #[test]
    fn search_cells_cover_the_circle(
        longitude in -100.0..100.0, latitude in -60.0..60.0, km in 0.001..2000.0, angle in 0.0..6.3, part in 0.0..0.99,
    ) {
        let middle = Point { longitude, latitude };
        let degrees = km * part / 111.2;
        let point = Point {
            longitude: longitude + degrees * f64::cos(angle),
            latitude: latitude + degrees * f64::sin(angle),
        };
        let shape = Shape::Circle { radius: km, unit_m: 1000.0 };
        let score = score_of(point);
        if shape.distance_inside_m(middle, Point::of_score(score)).is_some() {
            let cells = cells_around(&shape, middle);
            let found = cells.iter().filter(|cell| (cell.scores().0..cell.scores().1).contains(&score));
            prop_assert_eq!(found.count(), 1);
        }
    }

    #[test]
    fn numbers_of_any_size_never_panic(longitude: f64, latitude: f64, width: f64, height: f64, unit_m: f64, score: f64) {
        let point = Point { longitude, latitude };
        for shape in [Shape::Circle { radius: width, unit_m }, Shape::Box { width, height, unit_m }] {
            prop_assert!(cells_around(&shape, point).len() <= 9);
            let _ = shape.distance_inside_m(point, Point::of_score(score));
        }
        let _ = (geohash(point), score_of(point));
    }
}
