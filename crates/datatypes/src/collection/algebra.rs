//! Computes the union, intersection or difference of sets and sorted sets.
//!
//! All large collections are ordered by the positions of their members. So the inputs are merged, one *window* of positions at a
//! time, which bounds the memory and gives the result in its stored order.

use std::ops::{ControlFlow, Range};

use super::Elements;
use super::sorted::decode_score;
use crate::kv::{Kv, StoreError};
use crate::layout::{POSITIONS, position};

/// The members that a window is expected to have: at least for each input, and at most for all, unless there are very many inputs.
const WINDOW_MEMBERS_MIN: u64 = if cfg!(test) { 2 } else { 64 };
const WINDOW_MEMBERS_MAX: u64 = if cfg!(test) { 16 } else { 64 << 10 };
/// The bytes of names at which a window ends early.
pub(super) const WINDOW_BYTES_MAX: usize = if cfg!(test) { 64 } else { 4 << 20 };
/// The factor by which each window of an intersection is larger than the last. A caller may need only the first members.
const WINDOW_GROWTH: u64 = 32;
/// The number of members whose reading in order costs as much as one lookup.
const MEMBERS_PER_LOOKUP: u64 = 8;
/// The most candidates that are looked up even if the other input is short.
const FEW_CANDIDATES: u64 = if cfg!(test) { 1 } else { 8 };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Union,
    /// The first input should be the smallest.
    Intersection,
    /// The members of the first input that are in no other.
    Difference,
}

/// A member of the result.
#[derive(Debug, Clone, Copy)]
pub struct Member<'a> {
    pub position: u32,
    pub name: &'a [u8],
    /// The inputs that have the member, ascending, each with its score there. In a set, that is 1.
    pub scores: &'a [(usize, f64)],
}

pub type VisitMember<'a> = dyn FnMut(Member<'_>) -> ControlFlow<()> + 'a;

/// A member of one input.
#[derive(Clone, Copy)]
struct Item {
    position: u32,
    input: u32,
    /// The bounds of the name in [`Items::names`].
    start: usize,
    end: usize,
    score: f64,
}

/// The members that some inputs have in a window.
#[derive(Default)]
struct Items {
    names: Vec<u8>,
    items: Vec<Item>,
}

fn score_of(value: &[u8]) -> Result<f64, StoreError> {
    if value.is_empty() { Ok(1.0) } else { decode_score(value) }
}

impl Items {
    fn clear(&mut self) {
        self.names.clear();
        self.items.clear();
    }

    #[inline]
    fn name(&self, item: &Item) -> &[u8] {
        &self.names[item.start..item.end]
    }

    /// Adds the members that an input has in the window, in their stored order. Returns the position at which it has stopped,
    /// which is before the window's end if a large input has over `bytes_max` of names there.
    fn load(
        &mut self,
        kv: &mut dyn Kv,
        (input, elements): (usize, &Elements),
        window: &Range<u64>,
        bytes_max: usize,
    ) -> Result<u64, StoreError> {
        let mut outcome = Ok(());
        let mut add = |position, name: &[u8], value: &[u8]| match score_of(value) {
            Ok(score) => {
                let start = self.names.len();
                self.names.extend_from_slice(name);
                self.items.push(Item { position, input: input as u32, start, end: self.names.len(), score });
                ControlFlow::Continue(())
            }
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        };
        let (mut end, mut bytes) = (window.end, 0);
        match elements {
            Elements::Large(large) => large.scan_parts(kv, window.start as u32, &mut |part| {
                let position = u64::from(part.position);
                if !(window.start..end).contains(&position) {
                    return ControlFlow::Break(());
                }
                bytes += part.name.len();
                if bytes > bytes_max {
                    end = position + 1;
                }
                add(part.position, part.name, part.value)
            })?,
            small => small.each(kv, &mut |name, value| match position(name) {
                position if window.contains(&position.into()) => add(position, name, value),
                _ => ControlFlow::Continue(()),
            })?,
        }
        outcome.and_then(|()| crate::memory::check(0)).map(|()| end)
    }

    /// Sorts the members by position and name. The sort is stable, and merges the runs that are already sorted.
    fn sort(&mut self) {
        let name = |item: &Item| &self.names[item.start..item.end];
        self.items.sort_by(|a, b| a.position.cmp(&b.position).then_with(|| name(a).cmp(name(b))));
    }
}

/// The computation of a result. Its members come in the order of their positions and names. If all of them are from small
/// collections, and so in one window, they come in their order there.
pub struct Combination<'a> {
    operation: Operation,
    /// The inputs with their lengths.
    inputs: Vec<(&'a Elements, u64)>,
    /// The first position of the next window, and the members that it should have.
    next: u64,
    window_members: u64,
    /// The most positions of the next window, after one has ended early.
    width_max: u64,
    candidates: Items,
    others: Items,
}

impl<'a> Combination<'a> {
    pub fn new(
        operation: Operation,
        inputs: impl IntoIterator<Item = &'a Elements>,
    ) -> Result<Self, StoreError> {
        let inputs: Result<Vec<_>, _> = inputs.into_iter().map(|it| it.len().map(|len| (it, len))).collect();
        let inputs = inputs?;
        let window_members = match operation {
            Operation::Union => WINDOW_MEMBERS_MAX.max(WINDOW_MEMBERS_MIN * inputs.len() as u64),
            Operation::Intersection => WINDOW_MEMBERS_MIN,
            Operation::Difference => WINDOW_MEMBERS_MAX / 2,
        };
        let (candidates, others) = Default::default();
        Ok(Self { operation, inputs, next: 0, window_members, width_max: POSITIONS, candidates, others })
    }

    /// Returns the number of positions whose members have been visited.
    pub fn covered(&self) -> u64 {
        self.next
    }

    pub fn is_done(&self) -> bool {
        self.next == POSITIONS
    }

    /// Visits the remaining members until `visit` breaks.
    pub fn each(mut self, kv: &mut dyn Kv, visit: &mut VisitMember<'_>) -> Result<(), StoreError> {
        while !self.is_done() && self.advance(kv, visit)?.is_continue() {}
        Ok(())
    }

    /// Visits the members of the next window.
    pub fn advance(
        &mut self,
        kv: &mut dyn Kv,
        visit: &mut VisitMember<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let is_union = self.operation == Operation::Union;
        let sources = &self.inputs[..if is_union { self.inputs.len() } else { self.inputs.len().min(1) }];
        let len: u64 = sources.iter().map(|(_, len)| len).sum();
        let are_small = !sources.iter().any(|(elements, _)| matches!(elements, Elements::Large(_)));
        let width = match are_small && !is_union {
            true => POSITIONS,
            false => (POSITIONS * self.window_members / len.max(1)).max(1),
        };
        let mut window = self.next..POSITIONS.min(self.next + width.min(self.width_max));
        let planned_end = window.end;
        let bytes_max = WINDOW_BYTES_MAX / sources.len().clamp(1, 256);
        self.candidates.clear();
        for (input, (elements, _)) in sources.iter().enumerate() {
            window.end = self.candidates.load(kv, (input, elements), &window, bytes_max)?;
        }
        self.next = window.end;
        self.width_max = POSITIONS.min(2 * self.width_max);
        if window.end < planned_end {
            self.width_max = window.end - window.start;
            self.candidates.items.retain(|item| u64::from(item.position) < window.end);
        }
        self.candidates.sort();
        let keeps_order = are_small && window == (0..POSITIONS);
        if is_union { Ok(self.unite(keeps_order, visit)) } else { self.sift(kv, &window, keeps_order, visit) }
    }

    /// Visits each name of the candidates once.
    fn unite(&self, keeps_order: bool, visit: &mut VisitMember<'_>) -> ControlFlow<()> {
        let all = &self.candidates;
        let mut groups = all.items.chunk_by(|a, b| a.position == b.position && all.name(a) == all.name(b));
        let mut scores = Vec::new();
        let visit_group = |group: &[Item]| {
            scores.clear();
            scores.extend(group.iter().map(|item| (item.input as usize, item.score)));
            visit(Member { position: group[0].position, name: all.name(&group[0]), scores: &scores })
        };
        if !keeps_order {
            return groups.try_for_each(visit_group);
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_unstable_by_key(|group| (group[0].start, group[0].end));
        groups.into_iter().try_for_each(visit_group)
    }

    /// Visits the candidates that are in all other inputs, or for a difference in none.
    fn sift(
        &mut self,
        kv: &mut dyn Kv,
        window: &Range<u64>,
        keeps_order: bool,
        visit: &mut VisitMember<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let is_intersection = self.operation == Operation::Intersection;
        if is_intersection {
            let most = WINDOW_MEMBERS_MIN.max(WINDOW_MEMBERS_MAX / self.inputs.len().max(1) as u64);
            self.window_members = most.min(self.window_members * WINDOW_GROWTH);
        }
        let count = self.candidates.items.len();
        let mut left = Vec::from_iter(0..count);
        // An intersection has a row with the score of each candidate for each of the other inputs.
        let mut rows = Vec::new();
        for input in 1..self.inputs.len() {
            if left.is_empty() {
                break;
            }
            let row = rows.len();
            if is_intersection {
                rows.resize(row + count, 0.0);
            }
            let found = self.find_all(kv, input, window, &left)?;
            let mut found = found.into_iter();
            left.retain(|&at| match found.next().flatten() {
                Some(score) if is_intersection => {
                    rows[row + at] = score;
                    true
                }
                found => found.is_none() && !is_intersection,
            });
        }
        let all = &self.candidates;
        if keeps_order {
            left.sort_unstable_by_key(|&at| (all.items[at].start, all.items[at].end));
        }
        let mut scores = Vec::new();
        Ok(left.into_iter().try_for_each(|at| {
            let item = &all.items[at];
            scores.clear();
            scores.push((0, item.score));
            scores.extend((1..).zip(rows.iter().copied().skip(at).step_by(count)));
            visit(Member { position: item.position, name: all.name(item), scores: &scores })
        }))
    }

    /// Returns the scores that an input has for these candidates. It reads the input's window, unless lookups are cheaper.
    fn find_all(
        &mut self,
        kv: &mut dyn Kv,
        input: usize,
        window: &Range<u64>,
        wanted: &[usize],
    ) -> Result<Vec<Option<f64>>, StoreError> {
        let (all, others) = (&self.candidates, &mut self.others);
        let (elements, len) = self.inputs[input];
        let read = match elements {
            Elements::Large(_) => len.saturating_mul(window.end - window.start) / POSITIONS,
            _ => 0,
        };
        let lookups = wanted.len() as u64;
        let wanted = wanted.iter().map(|&at| &all.items[at]);
        let is_read = lookups > FEW_CANDIDATES && lookups * MEMBERS_PER_LOOKUP >= read;
        others.clear();
        if !is_read || others.load(kv, (input, elements), window, 2 * WINDOW_BYTES_MAX)? < window.end {
            let look_up = |item| elements.get(kv, all.name(item))?.map(|value| score_of(&value)).transpose();
            return wanted.map(look_up).collect();
        }
        others.sort();
        let mut rest = others.items.iter().peekable();
        let find = |item: &Item| {
            while rest.next_if(|other| other.position < item.position).is_some() {}
            let name = all.name(item);
            while let Some(other) = rest.peek().filter(|other| other.position == item.position) {
                match others.name(other).cmp(name) {
                    std::cmp::Ordering::Less => _ = rest.next(),
                    std::cmp::Ordering::Equal => return rest.next().map(|other| other.score),
                    std::cmp::Ordering::Greater => break,
                }
            }
            None
        };
        Ok(wanted.map(find).collect())
    }
}

#[cfg(test)]
mod tests;
