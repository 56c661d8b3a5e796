//! The expressions of APPLY and FILTER, which compute a value from a row.
//!
//! An operand of the wrong kind gives null, and never an error.

mod functions;
mod parse;

use std::cmp::Ordering;

use bytes::Bytes;

use self::functions::Function;
pub use self::functions::parse_point;
use crate::{
    allowance::{Allowance, BYTES_PER_WORK},
    error::{Error, check_limit},
    value::{Row, Value},
};

/// The most bytes of all values that one evaluation reads from its row or gets from functions.
const VALUES_BYTES_MAX: usize = 16 << 20;
/// The most properties that a row is given by name.
const PROPERTIES_MAX: usize = 1024;
const TERMS_MAX: usize = 10_000;

/// Fails if a command names too many distinct properties.
pub fn check_properties(count: usize) -> Result<(), Error> {
    check_limit(count, PROPERTIES_MAX, "properties: name fewer")
}

/// Fails if the expressions and the steps of a command have too many terms together.
pub fn check_terms(count: usize) -> Result<(), Error> {
    check_limit(
        count,
        TERMS_MAX,
        "terms in its expressions and steps: shorten them, or select the keys in the query",
    )
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Or,
    And,
    /// A comparison, which holds for these orders of its operands.
    Compare(&'static [Ordering]),
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

/// A parsed expression. A chain of operators is flat, so only brackets and calls make it deep.
#[derive(Debug, Clone)]
enum Term {
    Literal(Value),
    Property(Bytes),
    Not(Box<Term>),
    Chain(Box<Term>, Vec<(Operator, Term)>),
    Call(Function, Vec<Term>),
}

#[derive(Debug, Clone)]
pub struct Expression {
    root: Term,
    /// The distinct names of the properties that the expression reads.
    pub properties: Vec<Bytes>,
    /// The number of values, calls, signs and brackets.
    pub terms: usize,
    /// The length of the expression's text, as a measure of the work on one row.
    work: usize,
}

impl Expression {
    /// Computes the value for a row. Fails only if values get too large, or the allowance ends.
    pub fn evaluate(&self, row: &Row, allowance: &mut Allowance<'_>) -> Result<Value, Error> {
        let mut bytes = 0;
        let value = self.root.evaluate(row, &mut bytes)?;
        allowance.spend(self.work + bytes / BYTES_PER_WORK)?;
        Ok(value)
    }
}

fn count(value: &Value, bytes: &mut usize) -> Result<(), Error> {
    *bytes += value.bytes();
    check_limit(*bytes, VALUES_BYTES_MAX, "bytes of values in an expression")
}

impl Term {
    fn evaluate(&self, row: &Row, bytes: &mut usize) -> Result<Value, Error> {
        match self {
            Self::Literal(value) => Ok(value.clone()),
            Self::Property(name) => count(row.get(name), bytes).map(|()| row.get(name).clone()),
            Self::Not(term) => Ok((!term.evaluate(row, bytes)?.is_true()).into()),
            Self::Chain(first, rest) => {
                rest.iter().try_fold(first.evaluate(row, bytes)?, |left, (operator, right)| {
                    Ok(operator.apply(&left, &right.evaluate(row, bytes)?))
                })
            }
            Self::Call(function, arguments) => {
                let arguments: Result<Vec<_>, _> =
                    arguments.iter().map(|term| term.evaluate(row, bytes)).collect();
                let value = function.call(&arguments?)?;
                count(&value, bytes).map(|()| value)
            }
        }
    }
}

/// Compares a number with a text as numbers, if the text is one. Null is only equal to itself, and has no order.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        (Value::Null, _) | (_, Value::Null) => None,
        (Value::Number(_), _) | (_, Value::Number(_)) => left.number()?.partial_cmp(&right.number()?),
        _ => Some(left.cmp(right)),
    }
}

impl Operator {
    const DIFFERS: Self = Self::Compare(&[Ordering::Less, Ordering::Greater]);

    fn apply(self, left: &Value, right: &Value) -> Value {
        let arithmetic = |compute: fn(f64, f64) -> f64| match left.number().zip(right.number()) {
            Some((left, right)) => Value::Number(compute(left, right)),
            None => Value::Null,
        };
        match self {
            Self::Or => (left.is_true() || right.is_true()).into(),
            Self::And => (left.is_true() && right.is_true()).into(),
            Self::Compare(orders) => {
                compare(left, right).map_or(self == Self::DIFFERS, |order| orders.contains(&order)).into()
            }
            Self::Add => arithmetic(|a, b| a + b),
            Self::Subtract => arithmetic(|a, b| a - b),
            Self::Multiply => arithmetic(|a, b| a * b),
            Self::Divide => arithmetic(|a, b| a / b),
            Self::Remainder => arithmetic(|a, b| a % b),
            Self::Power => arithmetic(f64::powf),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate(text: &str) -> String {
        let row =
            [("n", Value::Number(7.0)), ("digits", Value::text("10")), ("name", Value::text("Ann, Bo"))];
        let row = Row(row.map(|(name, value)| (name.into(), value)).into());
        match Expression::parse(text.as_bytes(), Some(0))
            .and_then(|expression| expression.evaluate(&row, &mut Allowance::new(&|_| false)))
        {
            Ok(value) => {
                value.printed().map_or(format!("{value:?}"), |text| String::from_utf8(text.into()).unwrap())
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn expressions_have_the_values_of_the_manual() {
        for (text, expected) in [
            ("1 + 2 * 3 - 4 / 8", "6.5"),
            ("10 - 3 - 2", "5"),
            ("2 ^ 3 ^ 2", "512"),
            ("-@n % 4 + (2 - -1) * 1e1", "27"),
            ("@digits > 9 && @digits < '9'", "1"),
            ("!(@n >= 8) && @n != 8 || 0", "1"),
            ("@none == NULL && @none != 1 && !(@none < 1) && !exists(@none)", "1"),
            ("@name * 2", "Null"),
            ("case(exists(@n), 'it\\'s', \"no\")", "it's"),
            ("format('%s%% %s', upper(@name), floor(sqrt(@n)))", "ANN, BO% 2"),
            ("substr(@name, -2, -1)", "Bo"),
            ("substr(lower(@name), 1, 99)", "nn, bo"),
            ("contains(@name, 'n') + startswith(@name, 'An') + strlen(@name)", "10"),
            ("split(@name)", "List([Text(b\"Ann\"), Text(b\"Bo\")])"),
            ("timefmt(month(1517417144))", "2018-01-01T00:00:00Z"),
            ("timefmt(1, '%Q')", "Null"),
            ("parsetime('2018-01-31', '%F') == day(1517417144)", "1"),
            ("dayofweek(1517417144) * 100 + dayofyear(1517417144) + monthofyear(1517417144)", "330"),
            ("floor(geodistance('13.361389,38.115556', 15.087269, 37.502669) / 1000)", "166"),
            ("1 +", "Syntax error at offset 3 near the end: expected a value"),
            ("(1 2", "Syntax error at offset 3 near 2: expected )"),
            ("abs()", "Bad arguments for abs: expected another number of arguments"),
            ("nope(1)", "ERR the function nope is not supported"),
        ] {
            assert_eq!(evaluate(text), expected, "{text}");
        }
    }

    #[test]
    fn depth_and_growth_are_limited() {
        for deep in ["(", "!", "-", "abs(", "2^"] {
            assert!(evaluate(&deep.repeat(100_000)).contains("levels of nesting"), "{deep}");
        }
        assert_eq!(evaluate(&["1"; TERMS_MAX].join("+")), "10000");
        assert!(evaluate(&"1+".repeat(TERMS_MAX + 1)).contains("10000 terms"));
        assert!(evaluate(&format!("timefmt(1, '{}')", "%c".repeat(40_000))).contains("format of times"));
        let long =
            format!("strlen(format('%s%s', '{0}', '{0}'))", "x".repeat(functions::TEXT_BYTES_MAX / 2 + 1));
        assert!(evaluate(&long).contains("bytes in a computed text"));
    }
}
