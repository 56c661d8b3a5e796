//! The syntax tree of a compiled JSONPath.

use super::expression::Expression;
use super::{Json, JsonError};

/// The maximum nesting depth of filters in a path, counting parentheses and filters inside the paths of
/// filters.
pub const FILTER_DEPTH_MAX: usize = 32;

/// The maximum number of regular expressions in a path. Compiling one can take a millisecond and hundreds of
/// kilobytes.
pub const PATTERNS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Query {
    pub steps: Vec<Step>,
}

/// One step of a compiled JSONPath: a selector, optionally applied recursively.
#[derive(Debug)]
pub(super) struct Step {
    /// True for `..`, which applies the selector to the value and all its descendants.
    pub descend: bool,
    pub select: Selector,
}

#[derive(Debug)]
pub(super) enum Selector {
    All,
    Names(Vec<Box<str>>),
    /// Selects array elements by index. Negative indexes count from the end.
    Indices(Vec<i64>),
    Range {
        start: Option<i64>,
        end: Option<i64>,
        step: usize,
    },
    Filter(Filter),
}

#[derive(Debug)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    /// A filter that is true if the term matches at least one value.
    Exists(Term),
    Compare(Term, Operator, Term),
    Matches(Term, Pattern),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Equal,
    NotEqual,
}

/// An operand of a filter, which evaluates to any number of values.
#[derive(Debug)]
pub(super) enum Term {
    Literal(Json),
    /// A path that starts at the value being tested (`@`).
    Here(Vec<Step>),
    /// A path that starts at the root of the document (`$`).
    Root(Vec<Step>),
}

#[derive(Debug)]
pub(super) enum Pattern {
    /// A literal pattern, compiled in advance. `None` if it is not a valid regular expression, and so matches
    /// nothing.
    Fixed(Option<Box<Expression>>),
    /// A pattern that is read from the document by evaluating a term.
    Found(Term),
}

/// The last step of a path that matches at most one location: a field name or an array index.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Last<'a> {
    Name(&'a str),
    Index,
}

impl Query {
    /// Splits a path into its parent steps and its last step, to create a value there. Fails if the path is
    /// the root or could match several locations.
    pub fn split_last(&self) -> Result<(&[Step], Last<'_>), JsonError> {
        if !self.steps.iter().all(Step::is_static) {
            return Err(JsonError::NotStatic);
        }
        let (last, parents) = self.steps.split_last().ok_or(JsonError::NoName)?;
        match &last.select {
            Selector::Names(names) => Ok((parents, Last::Name(&names[0]))),
            _ => Ok((parents, Last::Index)),
        }
    }
}

impl Step {
    /// Returns true if this step matches at most one location.
    pub fn is_static(&self) -> bool {
        let single = match &self.select {
            Selector::Names(names) => names.len() == 1,
            Selector::Indices(indices) => indices.len() == 1,
            _ => false,
        };
        single && !self.descend
    }
}
