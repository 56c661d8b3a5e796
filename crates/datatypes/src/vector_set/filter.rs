//! The expressions of VSIM's FILTER, which judge the top-level fields of an element's JSON attributes.
//!
//! An expression is compiled to postfix order, so that a long one needs no deep stack.

use std::borrow::Cow;

use crate::{json::Json, number::parse_f64_like_c};

/// The bytes of attributes beyond which each use of a field may take long.
const LONG_BYTES: usize = 1 << 10;

type Operator = fn(&Value<'_>, &Value<'_>) -> f64;

/// The binary operators with their precedence. A sign comes before any other that it begins with.
const OPERATORS: [(&str, u8, Operator); 17] = [
    ("**", POWER, |a, b| a.number().powf(b.number())),
    ("*", 5, |a, b| a.number() * b.number()),
    ("/", 5, |a, b| a.number() / b.number()),
    ("%", 5, |a, b| a.number() % b.number()),
    ("+", 4, |a, b| a.number() + b.number()),
    ("-", 4, |a, b| a.number() - b.number()),
    (">=", 3, |a, b| (a.number() >= b.number()).into()),
    ("<=", 3, |a, b| (a.number() <= b.number()).into()),
    (">", 3, |a, b| (a.number() > b.number()).into()),
    ("<", 3, |a, b| (a.number() < b.number()).into()),
    ("==", 3, |a, b| a.equals(b).into()),
    ("!=", 3, |a, b| (!a.equals(b)).into()),
    ("in", 3, |a, b| b.contains(a).into()),
    ("&&", 2, |a, b| (a.is_true() && b.is_true()).into()),
    ("and", 2, |a, b| (a.is_true() && b.is_true()).into()),
    ("||", 1, |a, b| (a.is_true() || b.is_true()).into()),
    ("or", 1, |a, b| (a.is_true() || b.is_true()).into()),
];
/// The precedence of the one operator that groups to the right.
const POWER: u8 = 6;

#[derive(Debug, Clone)]
enum Value<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Vec<Self>),
    /// An array of the attributes, which an expression may have on its stack many times.
    Array(&'a [Json]),
}

impl<'a> Value<'a> {
    /// Returns `None` for a value with an object.
    fn of(json: &'a Json) -> Option<Self> {
        Some(match json {
            Json::Null => Self::Null,
            Json::Bool(is_true) => Self::Number((*is_true).into()),
            Json::String(text) => Self::Text(text.as_bytes().into()),
            Json::Array(elements) => {
                elements.iter().all(|it| Self::of(it).is_some()).then_some(Self::Array(elements))?
            }
            other => Self::Number(other.number()?),
        })
    }

    fn number(&self) -> f64 {
        match self {
            Self::Number(number) => *number,
            Self::Text(text) => parse_f64_like_c(text).unwrap_or(0.0),
            Self::Null | Self::List(_) | Self::Array(_) => 0.0,
        }
    }

    fn is_true(&self) -> bool {
        match self {
            Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(_) | Self::Array(_) => true,
        }
    }

    fn equals(&self, other: &Value<'_>) -> bool {
        match (self, other) {
            (Self::Text(a), Value::Text(b)) => a == b,
            (Self::Null, Value::Null) => true,
            (Self::Null, _) | (_, Value::Null) => false,
            _ => self.number() == other.number(),
        }
    }

    fn contains(&self, part: &Value<'_>) -> bool {
        match (self, part) {
            (Self::List(elements), _) => elements.iter().any(|element| element.equals(part)),
            (Self::Array(elements), _) => {
                elements.iter().filter_map(Value::of).any(|element| element.equals(part))
            }
            (Self::Text(text), Value::Text(part)) => memchr::memmem::find(text, part).is_some(),
            _ => false,
        }
    }
}

enum Step {
    Literal(Value<'static>),
    Field(String),
    Not,
    Binary(Operator),
}

/// A compiled expression.
pub struct Filter(Vec<Step>);

/// The reason why an expression cannot be compiled.
#[derive(Debug, PartialEq, Eq)]
pub enum FilterError {
    /// The expression is wrong at this position.
    Syntax(usize),
    /// The expression exceeds [`Filter::BYTES_MAX`] or [`Filter::DEPTH_MAX`].
    TooLarge,
}

impl Filter {
    pub const BYTES_MAX: usize = 64 << 10;
    pub const DEPTH_MAX: usize = 64;

    /// Compiles an expression. The command has had `earlier` bytes of others, which count towards the limit.
    pub fn parse(text: &[u8], earlier: usize) -> Result<Self, FilterError> {
        let mut parser = Parser { rest: text, steps: Vec::new(), is_too_deep: false };
        if earlier + text.len() > Self::BYTES_MAX {
            return Err(FilterError::TooLarge);
        }
        match parser.expression(0, 0) {
            Some(()) if parser.rest.trim_ascii().is_empty() => Ok(Self(parser.steps)),
            _ if parser.is_too_deep => Err(FilterError::TooLarge),
            _ => Err(FilterError::Syntax(text.len() - parser.rest.len())),
        }
    }

    /// Returns true if the attributes meet the expression. They do not if they lack one of its fields. For long ones `check` is
    /// called before each step, and may end the evaluation.
    pub fn matches<E>(&self, attributes: &[u8], check: &mut dyn FnMut() -> Result<(), E>) -> Result<bool, E> {
        if attributes.is_empty() {
            return Ok(false);
        }
        let mut checked = Ok(());
        let goes_on = &mut || {
            if attributes.len() > LONG_BYTES {
                checked = check();
            }
            checked.is_ok()
        };
        let result = self.evaluate(&Json::parse(attributes).unwrap_or(Json::Null), goes_on);
        checked.map(|()| result == Some(true))
    }

    fn evaluate(&self, attributes: &Json, goes_on: &mut impl FnMut() -> bool) -> Option<bool> {
        let mut stack = Vec::<Cow<'_, Value<'_>>>::new();
        for step in &self.0 {
            goes_on().then_some(())?;
            let value = match (step, attributes) {
                (Step::Literal(value), _) => Cow::Borrowed(value),
                (Step::Field(name), Json::Object(fields)) => {
                    Cow::Owned(Value::of(fields.get(name.as_str())?)?)
                }
                (Step::Field(_), _) => return None,
                (Step::Not, _) => Cow::Owned(Value::Number((!stack.pop()?.is_true()).into())),
                (Step::Binary(apply), _) => {
                    let second = stack.pop()?;
                    let first = stack.pop()?;
                    Cow::Owned(Value::Number(apply(&first, &second)))
                }
            };
            stack.push(value);
        }
        Some(stack.pop()?.is_true())
    }
}

struct Parser<'a> {
    rest: &'a [u8],
    steps: Vec<Step>,
    is_too_deep: bool,
}

impl<'a> Parser<'a> {
    /// Consumes a sign, or a word that no letter follows.
    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        let is_word = token.as_bytes()[0].is_ascii_alphabetic();
        let rest = self.rest.strip_prefix(token.as_bytes());
        let rest = rest.filter(|rest| !is_word || !rest.first().is_some_and(u8::is_ascii_alphabetic));
        rest.inspect(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, is_part: impl Fn(usize, u8) -> bool) -> &'a [u8] {
        let length = self.rest.iter().enumerate().take_while(|(at, byte)| is_part(*at, **byte)).count();
        let taken;
        (taken, self.rest) = self.rest.split_at(length);
        taken
    }

    /// Compiles an operand and the operators from the precedence `least` on.
    fn expression(&mut self, least: u8, depth: usize) -> Option<()> {
        self.is_too_deep = depth >= Filter::DEPTH_MAX;
        if self.is_too_deep {
            return None;
        } else if self.take("not") || self.take("!") {
            self.expression(POWER + 1, depth + 1)?;
            self.steps.push(Step::Not);
        } else if self.take("(") {
            self.expression(0, depth + 1)?;
            self.take(")").then_some(())?;
        } else if self.take(".") {
            let name = self.take_while(|_, byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
            self.steps.push(Step::Field(String::from_utf8_lossy(name).into()));
        } else {
            let value = if self.take("[") { self.list() } else { self.literal() }?;
            self.steps.push(Step::Literal(value));
        }
        while let Some((_, rank, apply)) =
            OPERATORS.iter().find(|(sign, rank, _)| *rank >= least && self.take(sign))
        {
            self.expression(if *rank == POWER { POWER } else { rank + 1 }, depth + 1)?;
            self.steps.push(Step::Binary(*apply));
        }
        Some(())
    }

    fn list(&mut self) -> Option<Value<'static>> {
        let mut elements = Vec::new();
        while !self.take("]") {
            elements.push(self.literal()?);
            (self.take(",") || self.rest.starts_with(b"]")).then_some(())?;
        }
        Some(Value::List(elements))
    }

    fn literal(&mut self) -> Option<Value<'static>> {
        let words = [("null", Value::Null), ("true", Value::Number(1.0)), ("false", Value::Number(0.0))];
        if let Some((_, value)) = words.into_iter().find(|(word, _)| self.take(word)) {
            return Some(value);
        }
        let start = self.rest;
        let [quote @ (b'"' | b'\''), rest @ ..] = start else {
            let may_be_signed = |at: usize| at == 0 || start[at - 1].eq_ignore_ascii_case(&b'e');
            let digits = self.take_while(|at, byte| {
                byte.is_ascii_digit() || b".eE".contains(&byte) || byte == b'-' && may_be_signed(at)
            });
            return str::from_utf8(digits).ok()?.parse().ok().map(Value::Number);
        };
        let mut bytes = rest.iter();
        let mut text = Vec::new();
        loop {
            match bytes.next()? {
                byte if byte == quote => break,
                b'\\' => text.push(*bytes.next()?),
                byte => text.push(*byte),
            }
        }
        self.rest = bytes.as_slice();
        Some(Value::Text(text.into()))
    }
}

#[cfg(test)]
mod tests {
    use test_kit::fuzzer::{Fuzzer, part};

    use super::*;

    #[test]
    fn long_and_deep_expressions_need_no_deep_stack() {
        let long = Filter::parse(format!("1{}", "+1".repeat(30_000)).as_bytes(), 0).unwrap();
        assert_eq!(long.matches(b"x", &mut || Err("late")), Ok(true));
        assert_eq!(long.matches(&[b' '; 2 * LONG_BYTES], &mut || Err("late")), Err("late"));
        for nested in ["(", "!", "1**"] {
            let refusal = Filter::parse(format!("{}1", nested.repeat(20_000)).as_bytes(), 0).err();
            assert_eq!(refusal, Some(FilterError::TooLarge));
        }
        assert_eq!(Filter::parse(b"1", Filter::BYTES_MAX).err(), Some(FilterError::TooLarge));
    }

    #[test]
    fn fuzz_filters() {
        let seeds =
            [r#"!(.a >= -1e3 and .b in ["x", 'y\'', 2]) || .c ** 2 % 3 != null"#, "not .a or \"x\" in .b"];
        let samples = seeds.map(|seed| vec![part('f', seed.as_bytes())]).into();
        Fuzzer {
            samples,
            dictionary: &[b"(", b"[", b"\"", b"\\", b"**", b" in "],
            cases: 20_000,
            bytes_max: 500,
        }
        .run(|parts| {
            let filters = Vec::from_iter(parts.iter().filter_map(|(_, text)| Filter::parse(text, 0).ok()));
            filters
                .iter()
                .for_each(|filter| _ = filter.matches(br#"{"a":1,"b":["x",null],"c":"7"}"#, &mut || Err(())));
            !filters.is_empty()
        });
    }
}
