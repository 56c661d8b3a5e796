//! Evaluates the filter expressions of a JSONPath.
//!
//! Each side of a comparison is a list of values. The comparison is true if it is true for any pair, so it is
//! false if a side is empty. `!=` is the negation of `==`.

use std::cmp::Ordering;

use super::expression::Expression;
use super::query::{Filter, Operator, Pattern, Term};
use super::select::{WorkLimit, values_from};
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
    work_limit: &mut WorkLimit,
) -> Result<bool, JsonError> {
    work_limit.spend(1)?;
    match filter {
        Filter::Any(any) => any_holds(any, true, value, root, work_limit),
        Filter::All(all) => any_holds(all, false, value, root, work_limit).map(|failed| !failed),
        Filter::Exists(term) => Ok(!find(term, value, root, work_limit)?.is_empty()),
        Filter::Compare(left, operator, right) => {
            let left = find(left, value, root, work_limit)?;
            let right = find(right, value, root, work_limit)?;
            compare(&left, *operator, &right, work_limit)
        }
        Filter::Matches(left, pattern) => {
            let left = find(left, value, root, work_limit)?;
            match pattern {
                Pattern::Fixed(pattern) => any_matches(pattern.as_deref(), &left, work_limit),
                Pattern::Found(term) => {
                    let patterns = find(term, value, root, work_limit)?;
                    any_matches_any(&patterns, &left, work_limit)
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
    work_limit: &mut WorkLimit,
) -> Result<bool, JsonError> {
    for filter in filters {
        if holds(filter, value, root, work_limit)? == wanted {
            return Ok(true);
        }
    }
    Ok(false)
}

fn find<'j>(
    term: &'j Term,
    value: &'j Json,
    root: &'j Json,
    work_limit: &mut WorkLimit,
) -> Result<Vec<&'j Json>, JsonError> {
    match term {
        Term::Literal(literal) => Ok(vec![literal]),
        Term::Here(steps) => values_from(steps, value, root, work_limit),
        Term::Root(steps) => values_from(steps, root, root, work_limit),
    }
}

fn compare(
    left: &[&Json],
    operator: Operator,
    right: &[&Json],
    work_limit: &mut WorkLimit,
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
            work_limit.spend_on_text(shared_text(a, b))?;
            let holds = match order(a, b) {
                Some(order) => test(order),
                None => is_equality && deep_equal(a, b, work_limit)?,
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
fn deep_equal(a: &Json, b: &Json, work_limit: &mut WorkLimit) -> Result<bool, JsonError> {
    work_limit.spend_on_text(shared_text(a, b))?;
    match (a, b) {
        (Json::Array(a), Json::Array(b)) if a.len() == b.len() => {
            for (a, b) in a.iter().zip(b) {
                if !deep_equal(a, b, work_limit)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        (Json::Object(a), Json::Object(b)) if a.len() == b.len() => {
            for (name, a) in a.iter() {
                work_limit.spend_on_text(name.len())?;
                let same = match b.get(name) {
                    Some(b) => deep_equal(a, b, work_limit)?,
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

fn any_matches_any(
    patterns: &[&Json],
    texts: &[&Json],
    work_limit: &mut WorkLimit,
) -> Result<bool, JsonError> {
    for pattern in patterns {
        let Json::String(pattern) = pattern else { continue };
        work_limit.spend(REGEX_WORK + pattern.len())?;
        if any_matches(Expression::compile(pattern).as_deref(), texts, work_limit)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn any_matches(
    pattern: Option<&Expression>,
    texts: &[&Json],
    work_limit: &mut WorkLimit,
) -> Result<bool, JsonError> {
    let Some(pattern) = pattern else { return Ok(false) };
    for text in texts {
        let Json::String(text) = text else { continue };
        work_limit.spend(1 + text.len() / REGEX_BYTES_PER_WORK)?;
        if pattern.is_match(text, work_limit)? {
            return Ok(true);
        }
    }
    Ok(false)
}
