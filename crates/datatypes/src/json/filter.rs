//! Evaluates the filter expressions of a JSONPath.
//!
//! Each side of a comparison is a list of values. The comparison is true if it is true for any pair, so it is
//! false if a side is empty. `!=` is the negation of `==`.

use std::cmp::Ordering;

use super::expression::Expression;
use super::query::{Filter, Operator, Pattern, Term};
use super::select::{Budget, values_from};
use super::{Json, JsonError};

/// The work units charged for compiling a regular expression.
const REGEX_WORK: usize = 5_000;
/// The number of bytes that a regular expression may search for one work unit, the cost of visiting one
/// value.
const REGEX_BYTES_PER_WORK: usize = 32;

/// Returns true if `value`, which is part of the document `root`, satisfies `filter`.
pub(super) fn holds(
    filter: &Filter,
    value: &Json,
    root: &Json,
    budget: &mut Budget,
) -> Result<bool, JsonError> {
    budget.spend(1)?;
    match filter {
        Filter::Any(any) => any_holds(any, true, value, root, budget),
        Filter::All(all) => any_holds(all, false, value, root, budget).map(|failed| !failed),
        Filter::Exists(term) => Ok(!find(term, value, root, budget)?.is_empty()),
        Filter::Compare(left, operator, right) => {
            let left = find(left, value, root, budget)?;
            let right = find(right, value, root, budget)?;
            compare(&left, *operator, &right, budget)
        }
        Filter::Matches(left, pattern) => {
            let left = find(left, value, root, budget)?;
            match pattern {
                Pattern::Fixed(pattern) => any_matches(pattern.as_deref(), &left, budget),
                Pattern::Found(term) => {
                    let patterns = find(term, value, root, budget)?;
                    any_matches_any(&patterns, &left, budget)
                }
            }
        }
    }
}

/// Returns true if any of `filters` evaluates to `wanted`.
fn any_holds(
    filters: &[Filter],
    wanted: bool,
    value: &Json,
    root: &Json,
    budget: &mut Budget,
) -> Result<bool, JsonError> {
    for filter in filters {
        if holds(filter, value, root, budget)? == wanted {
            return Ok(true);
        }
    }
    Ok(false)
}

fn find<'j>(
    term: &'j Term,
    value: &'j Json,
    root: &'j Json,
    budget: &mut Budget,
) -> Result<Vec<&'j Json>, JsonError> {
    match term {
        Term::Literal(literal) => Ok(vec![literal]),
        Term::Here(steps) => values_from(steps, value, root, budget),
        Term::Root(steps) => values_from(steps, root, root, budget),
    }
}

fn compare(
    left: &[&Json],
    operator: Operator,
    right: &[&Json],
    budget: &mut Budget,
) -> Result<bool, JsonError> {
    let (opposite, test): (bool, fn(Ordering) -> bool) = match operator {
        Operator::Less => (false, Ordering::is_lt),
        Operator::LessOrEqual => (false, Ordering::is_le),
        Operator::Greater => (false, Ordering::is_gt),
        Operator::GreaterOrEqual => (false, Ordering::is_ge),
        Operator::Equal => (false, Ordering::is_eq),
        Operator::NotEqual => (true, Ordering::is_eq),
    };
    let is_equality = matches!(operator, Operator::Equal | Operator::NotEqual);
    for a in left {
        for b in right {
            budget.spend_on_text(shared_text(a, b))?;
            let holds = match order(a, b) {
                Some(order) => test(order),
                None => is_equality && deep_equal(a, b, budget)?,
            };
            if holds {
                return Ok(!opposite);
            }
        }
    }
    Ok(opposite)
}

/// Compares two JSON scalars of the same type. Returns `None` for other pairs of values.
fn order(a: &Json, b: &Json) -> Option<Ordering> {
    match (a, b) {
        (Json::Int(a), Json::Int(b)) => Some(a.cmp(b)),
        (Json::Big(a), Json::Big(b)) => Some(a.cmp(b)),
        (Json::String(a), Json::String(b)) => Some(a.cmp(b)),
        (Json::Bool(a), Json::Bool(b)) => Some(a.cmp(b)),
        (Json::Null, Json::Null) => Some(Ordering::Equal),
        _ => a.number()?.partial_cmp(&b.number()?),
    }
}

/// Returns the maximum number of bytes that comparing two strings examines, or 0 unless both values are
/// strings.
fn shared_text(a: &Json, b: &Json) -> usize {
    match (a, b) {
        (Json::String(a), Json::String(b)) => a.len().min(b.len()),
        _ => 0,
    }
}

/// Returns true if two JSON values are deeply equal, comparing integers and floats by numeric value.
fn deep_equal(a: &Json, b: &Json, budget: &mut Budget) -> Result<bool, JsonError> {
    budget.spend_on_text(shared_text(a, b))?;
    match (a, b) {
        (Json::Array(a), Json::Array(b)) if a.len() == b.len() => {
            for (a, b) in a.iter().zip(b) {
                if !deep_equal(a, b, budget)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        (Json::Object(a), Json::Object(b)) if a.len() == b.len() => {
            for (name, a) in a.iter() {
                budget.spend_on_text(name.len())?;
                let same = match b.get(name) {
                    Some(b) => deep_equal(a, b, budget)?,
                    None => false,
                };
                if !same {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        _ => Ok(order(a, b) == Some(Ordering::Equal)),
    }
}

fn any_matches_any(patterns: &[&Json], texts: &[&Json], budget: &mut Budget) -> Result<bool, JsonError> {
    for pattern in patterns {
        let Json::String(pattern) = pattern else { continue };
        budget.spend(REGEX_WORK + pattern.len())?;
        if any_matches(Expression::compile(pattern).as_deref(), texts, budget)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn any_matches(
    pattern: Option<&Expression>,
    texts: &[&Json],
    budget: &mut Budget,
) -> Result<bool, JsonError> {
    let Some(pattern) = pattern else { return Ok(false) };
    for text in texts {
        let Json::String(text) = text else { continue };
        budget.spend(1 + text.len() / REGEX_BYTES_PER_WORK)?;
        if pattern.is_match(text, budget)? {
            return Ok(true);
        }
    }
    Ok(false)
}
