//! Locations of values inside a JSON document, and the order in which to edit them.

use std::cmp::Ordering;

use super::Json;

/// One step of a location in a JSON document: an object field name or an array index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    Name(Box<str>),
    Index(usize),
}

/// The steps from the root of a document to one value. The empty location is the root.
pub type Location = Vec<Part>;

/// A borrowed [`Part`]: a field name or array index, recorded while a query traverses the document.
#[derive(Debug, Clone, Copy)]
pub(super) enum StepRef<'j> {
    Name(&'j str),
    Index(usize),
}

impl From<StepRef<'_>> for Part {
    fn from(step_ref: StepRef<'_>) -> Self {
        match step_ref {
            StepRef::Name(name) => Self::Name(name.into()),
            StepRef::Index(at) => Self::Index(at),
        }
    }
}

impl Json {
    /// Returns the value at `location`, or `None` if the location no longer exists.
    pub fn at_mut(&mut self, location: &[Part]) -> Option<&mut Json> {
        location.iter().try_fold(self, |value, part| match (value, part) {
            (Json::Object(fields), Part::Name(name)) => fields.get_mut(name),
            (Json::Array(items), Part::Index(at)) => items.get_mut(*at),
            _ => None,
        })
    }

    /// Deletes the values at `locations`, which must come from [`outermost`], and returns their number. Never
    /// deletes the root. As in RedisJSON, an object's last field moves into the position of a deleted field.
    pub fn remove(&mut self, locations: &[Location]) -> usize {
        self.remove_from(locations, 0)
    }

    /// Deletes the values at `locations` below this value. The first `depth` steps of each location lead to
    /// this value.
    fn remove_from(&mut self, locations: &[Location], depth: usize) -> usize {
        let mut removed = 0;
        let mut elements = Vec::new();
        for same in locations.chunk_by(|a, b| a.get(depth) == b.get(depth)) {
            let Some(part) = same[0].get(depth) else { continue };
            let is_last = same[0].len() == depth + 1;
            match (&mut *self, part) {
                (Json::Object(fields), Part::Name(name)) if is_last => {
                    removed += usize::from(fields.swap_remove(name).is_some());
                }
                (Json::Array(_), Part::Index(at)) if is_last => elements.push(*at),
                (value, part) => {
                    let inner = value.at_mut(std::slice::from_ref(part));
                    removed += inner.map_or(0, |inner| inner.remove_from(same, depth + 1));
                }
            }
        }
        match self {
            Json::Array(items) if !elements.is_empty() => removed + remove_elements(items, elements),
            _ => removed,
        }
    }
}

/// Deletes several array elements in one pass, to avoid shifting the tail for each. `indices` must be
/// descending.
fn remove_elements(items: &mut Vec<Json>, mut indices: Vec<usize>) -> usize {
    let before = items.len();
    let mut at = 0;
    items.retain(|_| {
        let goes = indices.pop_if(|index| *index == at).is_some();
        at += 1;
        !goes
    });
    before - items.len()
}

/// Orders locations so that editing them in sequence never invalidates a later one: children before their
/// parents, and higher array indexes before lower ones.
pub fn deepest_first(a: &Location, b: &Location) -> Ordering {
    let mut by_part = a.iter().zip(b).map(|(a, b)| match (a, b) {
        (Part::Name(a), Part::Name(b)) => a.cmp(b),
        (Part::Index(a), Part::Index(b)) => b.cmp(a),
        (Part::Name(_), Part::Index(_)) => Ordering::Less,
        (Part::Index(_), Part::Name(_)) => Ordering::Greater,
    });
    by_part.find(|order| order.is_ne()).unwrap_or(b.len().cmp(&a.len()))
}

/// Drops the locations that are nested inside other locations, and sorts the rest with [`deepest_first`].
pub fn outermost(mut locations: Vec<Location>) -> Vec<Location> {
    locations.sort_by(deepest_first);
    let mut kept: Vec<Location> = Vec::new();
    // In reverse order, each location comes directly before the locations nested inside it.
    for location in locations.into_iter().rev() {
        if kept.last().is_none_or(|outer| !location.starts_with(outer)) {
            kept.push(location);
        }
    }
    kept.reverse();
    kept
}
