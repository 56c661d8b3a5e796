//! Parses the clauses that name a field: tags, ranges, circles, vectors and missing values.

use std::collections::BTreeSet;

use bytes::Bytes;
use datatypes::geo::Point;

use super::{
    Node, Pattern, Sought, effort_of,
    parse::{Parsed, Parser},
    scanner::Scanner,
};
use crate::{
    definition::{Field, Kind, TextFields},
    error::{Error, check_limit},
    text::lower,
    words::{named, parse_count, parse_number},
};

const BALLS_MAX: usize = 16;
const NEIGHBOURS_MAX: usize = 1_000_000;
const UNITS_M: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
/// The settings of Redis's approximate searches. Only those of [`effort_of`] have an effect.
pub const TUNING: [&str; 8] = [
    "EF_RUNTIME",
    "EPSILON",
    "HYBRID_POLICY",
    "BATCH_SIZE",
    "SHARD_K_RATIO",
    "SEARCH_WINDOW_SIZE",
    "USE_SEARCH_HISTORY",
    "SEARCH_BUFFER_CAPACITY",
];

/// A bound of a range, and true if it is exclusive.
type Bound = (f64, bool);

/// Returns the node for the numbers between two bounds.
pub fn range(field: &Field, (min, excludes_min): Bound, (max, excludes_max): Bound) -> Node {
    if !field.is_indexed || min > max || min == max && (excludes_min || excludes_max) {
        return Node::Nothing;
    }
    Node::Range {
        field: field.number,
        min: if excludes_min { min.next_up() } else { min },
        max: if excludes_max { max.next_down() } else { max },
    }
}

/// Returns the node for a circle, or `None` if its numbers or its unit are invalid.
pub fn circle(field: &Field, [longitude, latitude, radius]: [f64; 3], unit: &[u8]) -> Option<Node> {
    let middle = Point { longitude, latitude };
    let radius_m = radius * named(&UNITS_M, unit)?;
    let node =
        if field.is_indexed { Node::Circle { field: field.number, middle, radius_m } } else { Node::Nothing };
    (middle.is_valid() && (0.0..f64::INFINITY).contains(&radius_m)).then_some(node)
}

fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter();
    std::iter::from_fn(|| {
        bytes.next().and_then(|byte| if *byte == b'\\' { bytes.next() } else { Some(byte) }).copied()
    })
    .collect()
}

/// Removes the last byte of a text if `is_removed` holds for it and no backslash escapes it.
fn strip_last(text: &mut &[u8], is_removed: impl Fn(&u8) -> bool) -> bool {
    let is_plain = |before: &[u8]| before.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 0;
    let stripped = text.split_last().filter(|(last, before)| is_removed(last) && is_plain(before));
    stripped.map(|(_, before)| *text = before).is_some()
}

/// The name of a field in a query, and the offset of its `@`.
struct Named {
    offset: usize,
    name: Vec<u8>,
}

impl<'a> Parser<'a> {
    fn named(&mut self) -> Result<Named, Error> {
        self.scanner.require("@")?;
        Ok(Named { offset: self.scanner.offset() - 1, name: self.scanner.name()? })
    }

    /// Returns the field of a name, which must be of the kind `expected`. In dialect 1, an unknown field matches nothing.
    fn field(
        &self,
        Named { offset, name }: &Named,
        expected: &'static str,
    ) -> Result<Option<&'a Field>, Error> {
        match self.definition.field(name) {
            Some(field) if field.kind.name() == expected || expected.is_empty() => Ok(Some(field)),
            _ if self.syntax.dialect == 1 => Ok(None),
            Some(_) => Err(Error::WrongField { offset: *offset, name: name.into(), expected }),
            None => Err(Error::UnknownField { offset: *offset, name: name.into() }),
        }
    }

    /// Parses `ismissing(@field)` if that follows.
    pub(super) fn missing(&mut self) -> Parsed {
        let mut ahead = self.scanner;
        if self.syntax.dialect == 1 || !ahead.take_keyword("ismissing") || !ahead.take("(") {
            return Ok(None);
        }
        self.scanner = ahead;
        let named = self.named()?;
        self.scanner.require(")")?;
        match self.field(&named, "")? {
            Some(field) if field.indexes_missing => Ok(Some(Node::Missing(field.number))),
            _ => Err(Error::NeedsOption { option: "INDEXMISSING", name: (&named.name).into() }),
        }
    }

    /// Parses a clause that begins with `@`. Its terms are searched only in those of its fields that are among `fields`.
    pub(super) fn clause_of_field(&mut self, fields: TextFields) -> Parsed {
        let mut named = self.named()?;
        if let Some(node) = self.comparison(&named)? {
            return Ok(Some(node));
        }
        let mut ahead = self.scanner;
        if ahead.take(":") && ahead.take("{") {
            self.scanner = ahead;
            return self.tags(self.field(&named, "TAG")?).map(Some);
        } else if ahead.offset() > self.scanner.offset() && ahead.take("[") {
            self.scanner = ahead;
            let node = self.bracket(&named)?;
            return self.scanner.require("]").map(|()| Some(node));
        }
        let mut bits = 0;
        loop {
            bits |= self.field(&named, "TEXT")?.map_or(0, |field| field.text_bit);
            if !self.scanner.take("|") {
                break;
            }
            named = Named { offset: self.scanner.offset(), name: self.scanner.name()? };
        }
        self.scanner.require(":")?;
        self.text_of_field(fields & bits)
    }

    fn comparison(&mut self, named: &Named) -> Parsed {
        let mut operators = ["==", "!=", ">=", "<=", ">", "<"].into_iter();
        let Some(operator) = operators.find(|it| self.syntax.dialect > 1 && self.scanner.take(it)) else {
            return Ok(None);
        };
        let bound = (self.number()?, operator.len() == 1);
        let Some(field) = self.field(named, "NUMERIC")? else { return Ok(Some(Node::Nothing)) };
        Ok(Some(match operator {
            "==" => range(field, bound, bound),
            "!=" => Node::Not(range(field, bound, bound).into()),
            ">=" | ">" => range(field, bound, (f64::INFINITY, false)),
            _ => range(field, (f64::NEG_INFINITY, false), bound),
        }))
    }

    fn number(&mut self) -> Result<f64, Error> {
        self.scanner.take(",");
        let sign = if self.scanner.take("-") { -1.0 } else { 1.0 };
        self.scanner.take_adjacent("+");
        Ok(sign * self.scanner.parsed("a number", parse_number)?)
    }

    fn bound(&mut self) -> Result<Bound, Error> {
        self.scanner.take(",");
        let is_exclusive = self.scanner.take("(");
        Ok((self.number()?, is_exclusive))
    }

    fn is_at_bracket(&self) -> bool {
        self.scanner.rest.trim_ascii_start().starts_with(b"]")
    }

    /// Parses what stands in square brackets: a range, a circle or a ball.
    fn bracket(&mut self, named: &Named) -> Result<Node, Error> {
        if self.scanner.take_keyword("VECTOR_RANGE") {
            let radius =
                self.scanner.parsed("a radius", |it| parse_number(it).filter(|radius| *radius >= 0.0))?;
            let sought = self.sought(named)?;
            check_limit(self.balls.len() + 1, BALLS_MAX, "vector ranges in a query")?;
            self.balls.push((sought, radius));
            return Ok(Node::Ball(self.balls.len() - 1));
        } else if ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"]
            .iter()
            .any(|word| self.scanner.take_keyword(word))
        {
            return Err(Error::Unsupported("GEOSHAPE".into()));
        }
        let start = self.scanner;
        let first = self.bound()?;
        let second = if self.is_at_bracket() { first } else { self.bound()? };
        if self.is_at_bracket() {
            return Ok(self
                .field(named, "NUMERIC")?
                .map_or(Node::Nothing, |field| range(field, first, second)));
        }
        let numbers = [first.0, second.0, self.number()?];
        let unit = self.scanner.value("a unit")?;
        let Some(field) = self.field(named, "GEO")? else { return Ok(Node::Nothing) };
        circle(field, numbers, &unit)
            .ok_or_else(|| start.expected("a longitude, a latitude, a radius, and m, km, mi or ft"))
    }

    /// Parses the alternatives of a TAG field, and the closing brace.
    fn tags(&mut self, field: Option<&Field>) -> Result<Node, Error> {
        let is_case_sensitive =
            matches!(field, Some(Field { kind: Kind::Tag { is_case_sensitive: true, .. }, .. }));
        let cased = |tag: &[u8]| if is_case_sensitive { tag.to_vec() } else { lower(tag).into_owned() };
        let mut exact = BTreeSet::new();
        let mut patterns = Vec::new();
        loop {
            self.count_clause()?;
            if let Some(pattern) = self.scanner.wildcard()? {
                patterns.push(Pattern::wildcard(&cased(&pattern))?);
            } else {
                match self.tag()? {
                    (tag, false, false) => _ = exact.insert(cased(&tag)),
                    (tag, before, after) => patterns.push(Pattern::starred(cased(&tag), before, after)),
                }
            }
            if !self.scanner.take("|") {
                break;
            }
        }
        self.scanner.require("}")?;
        self.count_patterns(patterns.len())?;
        match field {
            Some(field) if exact.contains(&b""[..]) && !field.indexes_empty => {
                Err(Error::NeedsOption { option: "INDEXEMPTY", name: (&field.name).into() })
            }
            Some(field) if field.is_indexed => Ok(Node::Tags { field: field.number, exact, patterns }),
            _ => Ok(Node::Nothing),
        }
    }

    /// Parses one tag. Also returns true if a star precedes it, and true if one follows.
    fn tag(&mut self) -> Result<(Vec<u8>, bool, bool), Error> {
        let has_star_before = self.scanner.take("*");
        let whole = match self.scanner.parameter()? {
            Some(value) => Some(value.into()),
            None => self.scanner.quoted()?.map(unescaped),
        };
        if let Some(tag) = whole {
            return Ok((tag, has_star_before, self.scanner.take_adjacent("*")));
        }
        let start = self.scanner;
        let mut tag = self.scanner.until(b"|{}", "}")?.trim_ascii_start();
        while strip_last(&mut tag, u8::is_ascii_whitespace) {}
        let has_star_after = strip_last(&mut tag, |byte| *byte == b'*');
        if tag.is_empty() && !has_star_before {
            return Err(start.expected("a tag"));
        }
        Ok((unescaped(tag), has_star_before, has_star_after))
    }

    /// Parses the parameter with the vector of a VECTOR field.
    fn sought(&mut self, named: &Named) -> Result<Sought, Error> {
        let needs_dialect = self.scanner.expected("a parameter with the vector, and DIALECT 2");
        let vector = self.scanner.parameter()?.ok_or(needs_dialect)?;
        match self.field(named, "VECTOR")? {
            Some(Field { number, kind: Kind::Vector(kind), .. }) => Sought::new(*number, kind, vector),
            _ => Err(Error::UnknownField { offset: named.offset, name: (&named.name).into() }),
        }
    }

    /// Parses the value of an attribute of a vector search.
    pub(super) fn vector_attribute(
        scanner: &mut Scanner<'_>,
        name: &str,
        sought: &mut Sought,
    ) -> Result<(), Error> {
        if name == "YIELD_DISTANCE_AS" {
            sought.alias = Some(scanner.value("a value")?);
        } else if TUNING.contains(&name) {
            let asked = effort_of(name, &scanner.value("a value")?)?;
            sought.effort = asked.into_iter().chain(sought.effort).reduce(f64::max);
        } else {
            return Err(Error::UnknownArgument(name.into()));
        }
        Ok(())
    }

    /// Parses `[KNN count @field $vector …]` and its attributes.
    pub(super) fn nearest(&mut self) -> Result<(Sought, usize), Error> {
        self.scanner.require("[")?;
        if !self.scanner.take_keyword("KNN") {
            return Err(self.scanner.expected("KNN"));
        }
        let count = self.scanner.parsed("the number of neighbours", parse_count)?;
        check_limit(count, NEIGHBOURS_MAX, "neighbours")?;
        let named = self.named()?;
        let alias = Some(Bytes::from([b"__", &named.name[..], b"_score"].concat()));
        let mut sought = Sought { alias, ..self.sought(&named)? };
        let mut set =
            |this: &mut Self, name: &str| Self::vector_attribute(&mut this.scanner, name, &mut sought);
        while !self.scanner.take("]") {
            match &*String::from_utf8_lossy(&self.scanner.value("]")?).to_ascii_uppercase() {
                "AS" => set(self, "YIELD_DISTANCE_AS")?,
                name => set(self, name)?,
            }
        }
        self.attributes(set)?;
        Ok((sought, count))
    }
}
