//! The handler of ARGREP, which finds the elements of an array that match texts, globs or regular expressions.

use std::fmt::Write as _;
use std::ops::ControlFlow;

use datatypes::{ReadView, glob};
use regex::bytes::{Regex, RegexBuilder};
use resp::Reply;

use super::super::Outcome;
use super::{index, limit, open, unsigned};
use crate::CommandError::{self, Specific};
use crate::args::is;
use crate::{Args, Cx};

const PREDICATES_MAX: usize = 250;
const EXPRESSION_BYTES_MAX: usize = 2048;
/// The memory that one compiled expression, and the cache of its search, may each take.
const COMPILED_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Exact,
    Substring,
    Glob,
    Expression,
}

enum Predicate<'a> {
    Exact(&'a [u8]),
    /// A substring, in lower case if case is ignored.
    Substring(Box<memchr::memmem::Finder<'static>>),
    Glob(&'a [u8]),
    Expression(Regex),
}

struct Search<'a> {
    predicates: Vec<Predicate<'a>>,
    needs_all: bool,
    ignores_case: bool,
    with_values: bool,
    limit: usize,
}

impl<'a> Search<'a> {
    fn parse(words: &[&'a [u8]]) -> Result<Self, CommandError> {
        let kinds = [
            ("EXACT", Kind::Exact),
            ("MATCH", Kind::Substring),
            ("GLOB", Kind::Glob),
            ("RE", Kind::Expression),
        ];
        let mut search = Self {
            predicates: Vec::new(),
            needs_all: false,
            ignores_case: false,
            with_values: false,
            limit: usize::MAX,
        };
        let mut rest = words.iter();
        let mut patterns = Vec::new();
        while let Some(word) = rest.next() {
            let mut value = || rest.next().copied().ok_or(CommandError::Syntax);
            if let Some((_, kind)) = kinds.into_iter().find(|(name, _)| is(word, name)) {
                let pattern = value()?;
                if patterns.len() == PREDICATES_MAX {
                    return Err(Specific("ERR too many predicates, maximum is 250"));
                }
                if kind == Kind::Expression && pattern.len() > EXPRESSION_BYTES_MAX {
                    return Err(Specific("ERR regular expression is too long, maximum is 2048 bytes"));
                }
                patterns.push((kind, pattern));
            } else if is(word, "LIMIT") {
                search.limit = limit(value()?)?;
            } else if is(word, "AND") || is(word, "OR") {
                search.needs_all = is(word, "AND");
            } else if is(word, "NOCASE") {
                search.ignores_case = true;
            } else if is(word, "WITHVALUES") {
                search.with_values = true;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        for (kind, pattern) in patterns {
            search.predicates.push(match kind {
                Kind::Exact => Predicate::Exact(pattern),
                Kind::Substring => {
                    let text = if search.ignores_case { &pattern.to_ascii_lowercase() } else { pattern };
                    Predicate::Substring(Box::new(memchr::memmem::Finder::new(text).into_owned()))
                }
                Kind::Glob => Predicate::Glob(pattern),
                Kind::Expression => Predicate::Expression(compile(pattern, search.ignores_case)?),
            });
        }
        if search.predicates.is_empty() { Err(CommandError::Syntax) } else { Ok(search) }
    }

    fn matches(&self, value: &[u8]) -> bool {
        let holds = |predicate: &Predicate<'_>| match (predicate, self.ignores_case) {
            (Predicate::Exact(text), false) => value == *text,
            (Predicate::Exact(text), true) => value.eq_ignore_ascii_case(text),
            (Predicate::Substring(text), false) => text.find(value).is_some(),
            (Predicate::Substring(text), true) => text.find(&value.to_ascii_lowercase()).is_some(),
            (Predicate::Glob(pattern), false) => glob::matches(pattern, value),
            (Predicate::Glob(pattern), true) => glob::matches_ignore_case(pattern, value),
            (Predicate::Expression(expression), _) => expression.is_match(value),
        };
        if self.needs_all { self.predicates.iter().all(holds) } else { self.predicates.iter().any(holds) }
    }
}

/// Compiles an extended POSIX expression over bytes.
fn compile(pattern: &[u8], ignores_case: bool) -> Result<Regex, CommandError> {
    if pattern.is_empty() {
        return Err(Specific("ERR regular expression is empty"));
    }
    let mut builder = RegexBuilder::new(&translate(pattern)?);
    builder.unicode(false).dot_matches_new_line(true).case_insensitive(ignores_case);
    builder.size_limit(COMPILED_BYTES_MAX).dfa_size_limit(COMPILED_BYTES_MAX).build().map_err(|error| {
        match error {
            regex::Error::CompiledTooBig(_) => Specific("ERR invalid regular expression: Out of memory"),
            _ => Specific("ERR invalid regular expression: Invalid regexp"),
        }
    })
}

/// Rewrites a POSIX expression in the syntax of the crate `regex`, where the bytes of a set can be operators.
fn translate(mut rest: &[u8]) -> Result<String, CommandError> {
    let mut out = String::new();
    let literal =
        |out: &mut String, byte: u8| write!(out, "\\x{byte:02X}").expect("writing to a String cannot fail");
    // The number of items so far in the set that is open.
    let mut items = None;
    while let [byte, tail @ ..] = rest {
        rest = tail;
        match (*byte, items, tail) {
            (b'\\', None, [b'1'..=b'9', ..]) => {
                return Err(Specific("ERR regular expression backreferences are not supported"));
            }
            (b'\\', None, [escaped, tail @ ..]) => {
                match b"bBdDfnrsStwWx<>".contains(escaped) {
                    true => out.extend(['\\', char::from(*escaped)]),
                    false => literal(&mut out, *escaped),
                }
                rest = tail;
            }
            (b'[', None, _) => {
                let negated = tail.strip_prefix(b"^");
                out.push_str(negated.map_or("[", |_| "[^"));
                (rest, items) = (negated.unwrap_or(tail), Some(0));
            }
            (b']', Some(1..), _) => {
                out.push(']');
                items = None;
            }
            (b'[', Some(count), [b':', ..])
                if let Some(end) = tail.windows(2).position(|pair| pair == b":]") =>
            {
                out.push('[');
                out.push_str(&String::from_utf8_lossy(&tail[..end + 2]));
                (rest, items) = (&tail[end + 2..], Some(count + 1));
            }
            (b'-', Some(1..), [next, ..]) if *next != b']' => out.push('-'),
            (_, Some(count), _) => {
                literal(&mut out, *byte);
                items = Some(count + 1);
            }
            // As in Redis, a repetition of nothing matches the empty text.
            (b'*' | b'+' | b'?', None, _)
                if out.is_empty() || out.ends_with('|') || *byte != b'?' && out.ends_with('(') =>
            {
                out.push_str("(?:)")
            }
            (_, None, _) if byte.is_ascii() => out.push(char::from(*byte)),
            (_, None, _) => literal(&mut out, *byte),
        }
    }
    Ok(out)
}

/// Executes `ARGREP key start end predicate … [AND | OR] [LIMIT n] [WITHVALUES] [NOCASE]`, where `-` and `+` are
/// the ends of the array.
pub fn argrep(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let bound = |text: &[u8]| match text {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => index(text).map(Some),
    };
    let bounds = [bound(args.at(1)?)?, bound(args.at(2)?)?];
    let search = Search::parse(args.from(3))?;
    let mut found = Vec::new();
    if let Some(array) = open(kv, args, cx)? {
        let [start, end] = bounds.map(|bound| bound.unwrap_or(array.len - 1));
        array.each(kv, start, end, &mut |index, value| {
            if search.matches(value) {
                let index = unsigned(index);
                found.push(if search.with_values {
                    Reply::Array(vec![index, Reply::bulk(value)])
                } else {
                    index
                });
            }
            if found.len() < search.limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(Reply::Array(found))
}
