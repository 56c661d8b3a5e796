//! Parses an expression, by precedence climbing.

use std::{
    cmp::Ordering::{Equal, Greater, Less},
    collections::BTreeSet,
};

use bytes::Bytes;

use super::{Expression, Function, Operator, Term, check_properties, check_terms};
use crate::{
    error::{Error, check_limit},
    text::{is_separator, take_term},
    value::Value,
    words::parse_number,
};

const DEPTH_MAX: usize = 64;

/// The operators that chain from the left, by ascending precedence. A longer spelling precedes its start.
const LEVELS: [&[(&str, Operator)]; 5] = [
    &[("||", Operator::Or)],
    &[("&&", Operator::And)],
    &[
        ("==", Operator::Compare(&[Equal])),
        ("!=", Operator::DIFFERS),
        ("<=", Operator::Compare(&[Less, Equal])),
        (">=", Operator::Compare(&[Greater, Equal])),
        ("<", Operator::Compare(&[Less])),
        (">", Operator::Compare(&[Greater])),
    ],
    &[("+", Operator::Add), ("-", Operator::Subtract)],
    &[("*", Operator::Multiply), ("/", Operator::Divide), ("%", Operator::Remainder)],
];

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    depth: usize,
    terms: usize,
    earlier_terms: Option<usize>,
    /// The distinct properties in the order of their first use, and as a set.
    properties: Vec<Bytes>,
    known: BTreeSet<Bytes>,
}

impl Expression {
    /// Parses an expression of a command that has had `earlier_terms`. A stored one has `None`, and no limit on its length.
    pub fn parse(text: &[u8], earlier_terms: Option<usize>) -> Result<Self, Error> {
        let mut parser = Parser {
            text,
            rest: text,
            depth: 0,
            terms: 0,
            earlier_terms,
            properties: Vec::new(),
            known: BTreeSet::new(),
        };
        let root = parser.chain(0)?;
        if !parser.rest.trim_ascii().is_empty() {
            return Err(parser.expected("an operator"));
        }
        Ok(Self { root, properties: parser.properties, terms: parser.terms, work: text.len() })
    }
}

impl Parser<'_> {
    fn expected(&self, expected: &'static str) -> Error {
        Error::syntax(self.text.len() - self.rest.len(), self.rest, expected)
    }

    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn require(&mut self, token: &'static str) -> Result<(), Error> {
        if self.take(token) { Ok(()) } else { Err(self.expected(token)) }
    }

    fn chain(&mut self, level: usize) -> Result<Term, Error> {
        let Some(operators) = LEVELS.get(level) else { return self.unary() };
        let first = self.chain(level + 1)?;
        let mut rest = Vec::new();
        while let Some((_, operator)) = operators.iter().find(|(token, _)| self.take(token)) {
            rest.push((*operator, self.chain(level + 1)?));
        }
        Ok(if rest.is_empty() { first } else { Term::Chain(first.into(), rest) })
    }

    fn unary(&mut self) -> Result<Term, Error> {
        self.depth += 1;
        check_limit(self.depth, DEPTH_MAX, "levels of nesting: use fewer brackets")?;
        self.terms += 1;
        if let Some(earlier) = self.earlier_terms {
            check_terms(earlier + self.terms)?;
        }
        let term = if self.take("!") {
            Term::Not(self.unary()?.into())
        } else if self.take("-") {
            Term::Chain(Term::Literal(Value::Number(0.0)).into(), vec![(Operator::Subtract, self.unary()?)])
        } else if self.take("+") {
            self.unary()?
        } else {
            let base = self.primary()?;
            if self.take("^") {
                Term::Chain(base.into(), vec![(Operator::Power, self.unary()?)])
            } else {
                base
            }
        };
        self.depth -= 1;
        Ok(term)
    }

    fn primary(&mut self) -> Result<Term, Error> {
        if self.take("(") {
            let term = self.chain(0)?;
            return self.require(")").map(|()| term);
        }
        if self.take("@") {
            return self.property();
        }
        match self.rest.first() {
            Some(&quote @ (b'"' | b'\'')) => self.string(quote),
            Some(b'0'..=b'9' | b'.') => self.number(),
            Some(&byte) if !is_separator(byte) => self.named(),
            _ => Err(self.expected("a value")),
        }
    }

    fn property(&mut self) -> Result<Term, Error> {
        let name = Bytes::from(take_term(&mut self.rest));
        if name.is_empty() {
            return Err(self.expected("the name of a property"));
        }
        if self.known.insert(name.clone()) {
            self.properties.push(name.clone());
        }
        if self.earlier_terms.is_some() {
            check_properties(self.properties.len())?;
        }
        Ok(Term::Property(name))
    }

    fn string(&mut self, quote: u8) -> Result<Term, Error> {
        let mut text = Vec::new();
        self.rest = &self.rest[1..];
        loop {
            let (byte, rest) = match *self.rest {
                [b'\\', escaped, ref rest @ ..] if is_separator(escaped) => (escaped, rest),
                [byte, ref rest @ ..] if byte == quote => {
                    self.rest = rest;
                    return Ok(Term::Literal(Value::text(text)));
                }
                [byte, ref rest @ ..] => (byte, rest),
                [] => return Err(self.expected("a closing quote")),
            };
            text.push(byte);
            self.rest = rest;
        }
    }

    fn number(&mut self) -> Result<Term, Error> {
        let is_part = |at: &usize| match self.rest[*at] {
            b'0'..=b'9' | b'.' | b'e' | b'E' => true,
            b'+' | b'-' => self.rest[at - 1].eq_ignore_ascii_case(&b'e'),
            _ => false,
        };
        let (digits, rest) = self.rest.split_at((0..self.rest.len()).take_while(is_part).count());
        let number = parse_number(digits).ok_or_else(|| self.expected("a number"))?;
        self.rest = rest;
        Ok(Term::Literal(Value::Number(number)))
    }

    /// Parses a constant or the call of a function.
    fn named(&mut self) -> Result<Term, Error> {
        let start = self.rest;
        let name = take_term(&mut self.rest);
        if name.eq_ignore_ascii_case(b"null") {
            return Ok(Term::Literal(Value::Null));
        } else if name.eq_ignore_ascii_case(b"inf") {
            return Ok(Term::Literal(Value::Number(f64::INFINITY)));
        } else if !self.take("(") {
            self.rest = start;
            return Err(self.expected("@ before the name of a property"));
        }
        let mut arguments = Vec::new();
        while !self.take(")") {
            if !arguments.is_empty() {
                self.require(",")?;
            }
            arguments.push(self.chain(0)?);
        }
        Ok(Term::Call(Function::named(&name, arguments.len())?, arguments))
    }
}
