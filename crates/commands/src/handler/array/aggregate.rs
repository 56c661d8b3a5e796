//! The handler of AROP, which reduces a range of an array to one value.

use std::ops::ControlFlow;

use datatypes::ReadView;
use datatypes::number::{LongDouble, parse_f64, parse_i64};
use resp::Reply;

use super::super::Outcome;
use super::{index, open};
use crate::args::is;
use crate::{Args, CommandError, Cx};

/// An operation of AROP with its result so far. Elements that are no numbers are left out of arithmetic.
enum Aggregate<'a> {
    /// The number of elements, or of those that equal a value.
    Count(Option<&'a [u8]>, i64),
    Bits(fn(i64, i64) -> i64, Option<i64>),
    Arithmetic(fn(LongDouble, LongDouble) -> Option<LongDouble>, Option<LongDouble>),
    NotANumber,
}

impl<'a> Aggregate<'a> {
    fn parse(word: &[u8], rest: &[&'a [u8]]) -> Result<Self, CommandError> {
        let aggregate = match rest {
            [value] if is(word, "MATCH") => return Ok(Self::Count(Some(value), 0)),
            _ if is(word, "MATCH") => {
                return Err(CommandError::Specific("ERR MATCH requires a value argument"));
            }
            _ if is(word, "USED") => Self::Count(None, 0),
            _ if is(word, "AND") => Self::Bits(|a, b| a & b, None),
            _ if is(word, "OR") => Self::Bits(|a, b| a | b, None),
            _ if is(word, "XOR") => Self::Bits(|a, b| a ^ b, None),
            _ if is(word, "SUM") => Self::Arithmetic(LongDouble::plus, None),
            _ if is(word, "MIN") => Self::Arithmetic(|a, b| Some(if b.is_below(a) { b } else { a }), None),
            _ if is(word, "MAX") => Self::Arithmetic(|a, b| Some(if a.is_below(b) { b } else { a }), None),
            _ => return Err(CommandError::Specific("ERR unknown operation")),
        };
        if rest.is_empty() { Ok(aggregate) } else { Err(CommandError::WrongArity("arop")) }
    }

    fn add(&mut self, value: &[u8]) {
        match self {
            Self::Count(wanted, count) => *count += i64::from(wanted.is_none_or(|wanted| wanted == value)),
            Self::Bits(combine, result) => {
                if let Some(bits) = parse_i64(value).or_else(|| number(value)?.truncated()) {
                    *result = Some(result.map_or(bits, |earlier| combine(earlier, bits)));
                }
            }
            Self::Arithmetic(combine, result) => {
                if let Some(number) = number(value) {
                    *result = result.map_or(Some(number), |earlier| combine(earlier, number));
                    if result.is_none() {
                        *self = Self::NotANumber;
                    }
                }
            }
            Self::NotANumber => {}
        }
    }
}

/// Parses an element as a long double. Redis keeps a decimal fraction as a double instead, if that has two spare
/// bits and prints the same, and so computes with its rounding error.
fn number(text: &[u8]) -> Option<LongDouble> {
    let is_kept_as_double =
        |double: &f64| double.to_bits().is_multiple_of(4) && double.to_string().as_bytes() == text;
    let double = text.contains(&b'.').then(|| parse_f64(text)).flatten();
    double.filter(is_kept_as_double).map(LongDouble::from_f64).or_else(|| LongDouble::parse(text))
}

/// Executes `AROP key start end <SUM | MIN | MAX | AND | OR | XOR | MATCH value | USED>`.
pub fn arop(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let start = index(args.at(1)?)?;
    let end = index(args.at(2)?)?;
    let mut aggregate = Aggregate::parse(args.at(3)?, args.from(4))?;
    if let Some(array) = open(kv, args, cx)? {
        array.each(kv, start, end, &mut |_, value| {
            aggregate.add(value);
            ControlFlow::Continue(())
        })?;
    }
    Ok(match aggregate {
        Aggregate::Count(_, count) => Reply::Int(count),
        Aggregate::Bits(_, result) => result.map_or(Reply::Null, Reply::Int),
        Aggregate::Arithmetic(_, result) => {
            result.map_or(Reply::Null, |number| Reply::bulk(number.to_general_text()))
        }
        Aggregate::NotANumber => Reply::bulk("nan"),
    })
}
