//! The handlers of GEOSEARCH, GEOSEARCHSTORE and the older GEORADIUS commands.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::geo::{Point, Shape, cells_around};
use datatypes::{ReadView, Scored, SortedSet, WriteView};
use resp::Reply;

use super::query::{Form, Query, Sort};
use super::{Outcome, ScoreRange, coordinates, distance, sorted_set, store};
use crate::{Args, CommandError, Cx};

/// A member that lies inside the search area.
struct Found {
    member: Bytes,
    score: f64,
    point: Point,
    /// The member's distance from the centre of the search, in metres.
    distance_m: f64,
}

/// Executes `GEORADIUS key longitude latitude radius unit [options]`.
pub fn georadius(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    search_or_store(kv, args, cx, Form::Radius { may_store: true })
}

/// Executes `GEORADIUS_RO key longitude latitude radius unit [options]`.
pub fn georadius_ro(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    search(kv, args, cx, Form::Radius { may_store: false })
}

/// Executes `GEORADIUSBYMEMBER key member radius unit [options]`.
pub fn georadiusbymember(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    search_or_store(kv, args, cx, Form::RadiusByMember { may_store: true })
}

/// Executes `GEORADIUSBYMEMBER_RO key member radius unit [options]`.
pub fn georadiusbymember_ro(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    search(kv, args, cx, Form::RadiusByMember { may_store: false })
}

/// Executes `GEOSEARCH key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius unit | BYBOX
/// width height unit> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`.
pub fn geosearch(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    search(kv, args, cx, Form::Search)
}

/// Executes `GEOSEARCHSTORE destination source …`, which takes the search options of GEOSEARCH and
/// `[STOREDIST]`.
pub fn geosearchstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let set = sorted_set(kv, args.at(1)?, cx)?;
    let query = Query::parse(kv, &set, args.from(2), Form::SearchStore)?;
    let found = find(kv, &set, &query)?;
    store_found(kv, args.at(0)?, found, &query, "geosearchstore", cx)
}

fn search(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx, form: Form) -> Outcome {
    let set = sorted_set(kv, args.at(0)?, cx)?;
    let query = Query::parse(kv, &set, args.from(1), form)?;
    Ok(show(find(kv, &set, &query)?, &query, cx))
}

fn search_or_store(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, form: Form) -> Outcome {
    let set = sorted_set(kv, args.at(0)?, cx)?;
    let query = Query::parse(kv, &set, args.from(1), form)?;
    let found = find(kv, &set, &query)?;
    match query.store {
        Some(key) => store_found(kv, key, found, &query, "georadiusstore", cx),
        None => Ok(show(found, &query, cx)),
    }
}

/// Returns the members inside the search area, sorted and limited as the query requests.
fn find(kv: &mut dyn ReadView, set: &SortedSet, query: &Query<'_>) -> Result<Vec<Found>, CommandError> {
    let (Some(center), Some(shape)) = (query.center, &query.shape) else { return Ok(Vec::new()) };
    let limit = query.count.filter(|_| query.any).unwrap_or(usize::MAX);
    let mut found = Vec::new();
    for cell in cells_around(shape, center) {
        if found.len() >= limit {
            break;
        }
        let (least, next) = cell.scores();
        let places = ScoreRange::half_open(least, next).places();
        set.scan(kv, &places.start, &mut |member, score| {
            if score >= next || found.len() >= limit {
                return ControlFlow::Break(());
            }
            let point = Point::of_score(score);
            if let Some(distance_m) = shape.distance_inside_m(center, point) {
                let member = Bytes::copy_from_slice(member);
                found.push(Found { member, score, point, distance_m });
            }
            ControlFlow::Continue(())
        })?;
    }
    match query.sort {
        Some(Sort::Ascending) => found.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m)),
        Some(Sort::Descending) => found.sort_by(|a, b| b.distance_m.total_cmp(&a.distance_m)),
        None => {}
    }
    found.truncate(query.count.unwrap_or(usize::MAX));
    Ok(found)
}

fn show(found: Vec<Found>, query: &Query<'_>, cx: &Cx) -> Reply {
    let unit_m = unit_m(query);
    let show = |Found { member, score, point, distance_m }: Found| {
        let mut fields = vec![Reply::Bulk(member)];
        fields.extend(query.with_distance.then(|| distance(distance_m / unit_m)));
        fields.extend(query.with_hash.then_some(Reply::Int(score as i64)));
        fields.extend(query.with_coordinates.then(|| coordinates(point, cx)));
        if fields.len() == 1 { fields.swap_remove(0) } else { Reply::Array(fields) }
    };
    Reply::Array(found.into_iter().map(show).collect())
}

fn store_found(
    kv: &mut dyn WriteView,
    key: &[u8],
    found: Vec<Found>,
    query: &Query<'_>,
    name: &'static str,
    cx: &Cx,
) -> Outcome {
    let unit_m = unit_m(query);
    let mut seen = BTreeSet::new();
    let mut elements = Vec::with_capacity(found.len());
    for Found { member, score, distance_m, .. } in found {
        let score = if query.store_distance { distance_m / unit_m } else { score };
        if !score.is_nan() && seen.insert(member.clone()) {
            elements.push(Scored { member, score });
        }
    }
    store(kv, key, &elements, name, cx)
}

fn unit_m(query: &Query<'_>) -> f64 {
    match query.shape {
        Some(Shape::Circle { unit_m, .. } | Shape::Box { unit_m, .. }) => unit_m,
        Some(Shape::Polygon(_)) | None => 1.0,
    }
}
