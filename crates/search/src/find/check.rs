//! Decides whether a document meets a condition. This is the meaning of a query; postings only save work.

use datatypes::{
    geo::{Point, distance_m},
    memory,
};

use super::Distances;
use crate::{
    allowance::Allowance,
    definition::{Definition, Field},
    error::Error,
    index::{
        document::{Content, Document, Term, WORD},
        keys::DocumentId,
    },
    query::{Node, Proximity, Terms},
};

/// The number of tags, numbers, terms or positions whose examination counts as one unit of work.
const VALUES_PER_WORK: usize = 8;

/// One indexed document under examination.
pub struct Examined<'a> {
    pub definition: &'a Definition,
    pub balls: &'a [Distances],
    pub id: DocumentId,
    pub document: &'a Document,
}

impl<'a> Examined<'a> {
    pub fn meets(&self, node: &Node, allowance: &mut Allowance<'_>) -> Result<bool, Error> {
        let document = self.document;
        let mut numbers = |field: &u16| {
            let numbers = document.numbers(*field);
            allowance.spend(numbers.len() / VALUES_PER_WORK).map(|()| numbers.iter())
        };
        Ok(match node {
            Node::All | Node::Optional(_) => true,
            Node::Nothing => false,
            Node::Terms(terms) => !self.occurrences(terms, allowance)?.is_empty(),
            Node::Tags { field, exact, patterns } => {
                let Some(Content::Tags(tags)) = document.content(*field) else { return Ok(false) };
                allowance.spend(tags.len() / VALUES_PER_WORK)?;
                tags.iter().any(|tag| exact.contains(&tag[..]))
                    || any(patterns, |pattern| {
                        allowance.spend(pattern.work(tags.iter()))?;
                        Ok(tags.iter().any(|tag| pattern.matches(tag)))
                    })?
            }
            Node::Range { field, min, max } => numbers(field)?.any(|number| (min..=max).contains(&number)),
            Node::Circle { field, middle, radius_m } => {
                numbers(field)?.any(|geohash| distance_m(*middle, Point::of_score(*geohash)) <= *radius_m)
            }
            Node::Ball(at) => self.balls[*at].contains_key(&self.id),
            Node::Missing(field) => document.content(*field) == Some(&Content::Missing),
            Node::And(nodes, proximity) => {
                !any(nodes, |node| Ok(!self.meets(node, allowance)?))?
                    && (*proximity == Proximity::default()
                        || are_near(&self.positions_of_each(nodes, allowance)?, *proximity, allowance)?)
            }
            Node::Or(nodes) => any(nodes, |node| self.meets(node, allowance))?,
            Node::Not(node) => !self.meets(node, allowance)?,
            Node::Weighted(_, node) => self.meets(node, allowance)?,
        })
    }

    /// Returns the document's terms that are among `terms`, each with its field.
    pub fn occurrences(
        &self,
        terms: &Terms,
        allowance: &mut Allowance<'_>,
    ) -> Result<Vec<(&'a Field, &'a Term)>, Error> {
        let mut found = Vec::new();
        for (at, text) in self.document.texts() {
            let Some(field) = self.definition.fields.get(at) else { break };
            match terms {
                Terms::Forms(forms) => {
                    let here = forms.iter().filter(|(_, fields)| fields & field.text_bit != 0);
                    found.extend(here.filter_map(|(name, _)| Some((field, text.term(name)?))));
                }
                Terms::Matching(pattern, fields) if fields & field.text_bit != 0 => {
                    allowance.spend(pattern.work(text.terms.iter().map(|term| &term.name)))?;
                    let matches =
                        |term: &&Term| term.name.strip_prefix(&[WORD]).is_some_and(|it| pattern.matches(it));
                    found.extend(text.terms.iter().filter(matches).map(|term| (field, term)));
                }
                Terms::Matching(..) => {}
            }
        }
        // The callers read the positions.
        allowance.spend(found.iter().map(|(_, term)| term.bytes()).sum::<usize>() / VALUES_PER_WORK)?;
        Ok(found)
    }

    /// Returns the ascending positions of the terms of each node that has some.
    pub fn positions_of_each(
        &self,
        nodes: &[Node],
        allowance: &mut Allowance<'_>,
    ) -> Result<Vec<Vec<u64>>, Error> {
        let mut lists = Vec::new();
        for node in nodes {
            let mut positions = Vec::new();
            self.add_positions(node, &mut positions, allowance)?;
            positions.sort_unstable();
            lists.extend(Some(positions).filter(|positions| !positions.is_empty()));
        }
        Ok(lists)
    }

    fn add_positions(
        &self,
        node: &Node,
        positions: &mut Vec<u64>,
        allowance: &mut Allowance<'_>,
    ) -> Result<(), Error> {
        match node {
            Node::Terms(terms) => {
                for (field, term) in self.occurrences(terms, allowance)? {
                    // Positions go on from one field to the next, with a gap so that no phrase spans two.
                    let earlier = self.document.texts().take_while(|(at, _)| *at < field.number.into());
                    let start: u64 = earlier.map(|(_, text)| u64::from(text.span) + 1).sum();
                    memory::check_for::<u64>(positions.len() + term.bytes())?;
                    positions.extend(term.positions().map(|position| start + position));
                }
            }
            // The words of an intersection count only if all are there, however near. Checking more would take exponential time.
            Node::And(nodes, _) => {
                let each = self.positions_of_each(nodes, allowance)?;
                if each.len() == nodes.iter().filter(|node| node.has_terms()).count() {
                    positions.extend(each.into_iter().flatten());
                }
            }
            Node::Or(nodes) => {
                nodes.iter().try_for_each(|node| self.add_positions(node, positions, allowance))?
            }
            Node::Weighted(_, node) => self.add_positions(node, positions, allowance)?,
            _ => {}
        }
        Ok(())
    }
}

/// Returns true if a test that may fail holds for one of the items.
fn any<T>(
    items: impl IntoIterator<Item = T>,
    test: impl FnMut(T) -> Result<bool, Error>,
) -> Result<bool, Error> {
    items.into_iter().map(test).find(|result| !matches!(result, Ok(false))).unwrap_or(Ok(false))
}

/// Returns true if one position can be taken from each list so that they meet `proximity`.
fn are_near(
    lists: &[Vec<u64>],
    Proximity { slop, is_in_order }: Proximity,
    allowance: &mut Allowance<'_>,
) -> Result<bool, Error> {
    let span_max = slop.map_or(u64::MAX, |slop| slop.saturating_add(lists.len().saturating_sub(1) as u64));
    let first_from =
        |list: &[u64], from: u64| list.get(list.partition_point(|position| *position < from)).copied();
    let end_from = |start: u64| match is_in_order {
        true => lists[1..].iter().try_fold(start, |last, list| first_from(list, last + 1)),
        false => lists.iter().try_fold(start, |end, list| Some(end.max(first_from(list, start)?))),
    };
    let starts = lists.iter().take(if is_in_order { 1 } else { lists.len() }).flatten();
    let is_start = |&start: &u64| {
        allowance.spend(lists.len() / VALUES_PER_WORK)?;
        Ok(end_from(start).is_some_and(|end| end - start <= span_max))
    };
    Ok(lists.is_empty() || any(starts, is_start)?)
}

/// Returns the least distance between a position of one list and one of another.
pub fn least_distance(first: &[u64], second: &[u64]) -> u64 {
    let distances = first.iter().flat_map(|&position| {
        let at = second.partition_point(|other| *other < position);
        second[at.saturating_sub(1)..].iter().take(2).map(move |other| other.abs_diff(position))
    });
    distances.min().unwrap_or(0)
}
