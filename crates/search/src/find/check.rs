//! Decides whether a document meets a condition. This is the meaning of a query; postings only save work.

use datatypes::geo::{Point, distance_m};

use super::Distances;
use crate::{
    definition::{Definition, Field},
    index::{
        document::{Content, Document, Term, WORD},
        keys::DocumentId,
    },
    query::{Node, Proximity, Terms},
};

/// One indexed document under examination.
pub struct Examined<'a> {
    pub definition: &'a Definition,
    pub balls: &'a [Distances],
    pub id: DocumentId,
    pub document: &'a Document,
}

impl<'a> Examined<'a> {
    pub fn meets(&self, node: &Node) -> bool {
        let document = self.document;
        match node {
            Node::All | Node::Optional(_) => true,
            Node::Nothing => false,
            Node::Terms(terms) => !self.occurrences(terms).is_empty(),
            Node::Tags { field, exact, patterns } => {
                matches!(document.content(*field), Some(Content::Tags(tags))
                if tags.iter().any(|tag| exact.contains(&tag[..]) || patterns.iter().any(|it| it.matches(tag))))
            }
            Node::Range { field, min, max } => {
                document.numbers(*field).iter().any(|number| (min..=max).contains(&number))
            }
            Node::Circle { field, middle, radius_m } => document
                .numbers(*field)
                .iter()
                .any(|geohash| distance_m(*middle, Point::of_score(*geohash)) <= *radius_m),
            Node::Ball(at) => self.balls[*at].contains_key(&self.id),
            Node::Missing(field) => document.content(*field) == Some(&Content::Missing),
            Node::And(nodes, proximity) => {
                nodes.iter().all(|node| self.meets(node))
                    && (*proximity == Proximity::default()
                        || are_near(&self.positions_of_each(nodes), *proximity))
            }
            Node::Or(nodes) => nodes.iter().any(|node| self.meets(node)),
            Node::Not(node) => !self.meets(node),
            Node::Weighted(_, node) => self.meets(node),
        }
    }

    /// Returns the document's terms that are among `terms`, each with its field.
    pub fn occurrences(&self, terms: &Terms) -> Vec<(&'a Field, &'a Term)> {
        let mut found = Vec::new();
        for (at, text) in self.document.texts() {
            let Some(field) = self.definition.fields.get(at) else { break };
            match terms {
                Terms::Forms(forms) => {
                    let here = forms.iter().filter(|(_, fields)| fields & field.text_bit != 0);
                    found.extend(here.filter_map(|(name, _)| Some((field, text.term(name)?))));
                }
                Terms::Matching(pattern, fields) if fields & field.text_bit != 0 => {
                    let matches =
                        |term: &&Term| term.name.strip_prefix(&[WORD]).is_some_and(|it| pattern.matches(it));
                    found.extend(text.terms.iter().filter(matches).map(|term| (field, term)));
                }
                Terms::Matching(..) => {}
            }
        }
        found
    }

    /// Returns the ascending positions of the terms of each node that has some.
    pub fn positions_of_each(&self, nodes: &[Node]) -> Vec<Vec<u64>> {
        let positions = nodes.iter().map(|node| {
            let mut positions = Vec::new();
            self.add_positions(node, &mut positions);
            positions.sort_unstable();
            positions
        });
        positions.filter(|positions| !positions.is_empty()).collect()
    }

    fn add_positions(&self, node: &Node, positions: &mut Vec<u64>) {
        match node {
            Node::Terms(terms) => {
                for (field, term) in self.occurrences(terms) {
                    // Positions go on from one field to the next, with a gap so that no phrase spans two.
                    let earlier = self.document.texts().take_while(|(at, _)| *at < field.number.into());
                    let start: u64 = earlier.map(|(_, text)| u64::from(text.span) + 1).sum();
                    positions.extend(term.positions().map(|position| start + position));
                }
            }
            // The words of an intersection count only if all are there, however near. Checking more would take exponential time.
            Node::And(nodes, _) => {
                let each = self.positions_of_each(nodes);
                if each.len() == nodes.iter().filter(|node| node.has_terms()).count() {
                    positions.extend(each.into_iter().flatten());
                }
            }
            Node::Or(nodes) => nodes.iter().for_each(|node| self.add_positions(node, positions)),
            Node::Weighted(_, node) => self.add_positions(node, positions),
            _ => {}
        }
    }
}

/// Returns true if one position can be taken from each list so that they meet `proximity`.
fn are_near(lists: &[Vec<u64>], Proximity { slop, is_in_order }: Proximity) -> bool {
    let Some(first) = lists.first() else { return true };
    let span_max = slop.map_or(u64::MAX, |slop| slop.saturating_add(lists.len() as u64 - 1));
    let first_from =
        |list: &[u64], from: u64| list.get(list.partition_point(|position| *position < from)).copied();
    if is_in_order {
        let end_after =
            |start: u64| lists[1..].iter().try_fold(start, |last, list| first_from(list, last + 1));
        first.iter().map_while(|&start| Some(end_after(start)? - start)).any(|span| span <= span_max)
    } else {
        let end_from =
            |start: u64| lists.iter().try_fold(start, |end, list| Some(end.max(first_from(list, start)?)));
        lists.iter().flatten().any(|&start| end_from(start).is_some_and(|end| end - start <= span_max))
    }
}

/// Returns the least distance between a position of one list and one of another.
pub fn least_distance(first: &[u64], second: &[u64]) -> u64 {
    let distances = first.iter().flat_map(|&position| {
        let at = second.partition_point(|other| *other < position);
        second[at.saturating_sub(1)..].iter().take(2).map(move |other| other.abs_diff(position))
    });
    distances.min().unwrap_or(0)
}
