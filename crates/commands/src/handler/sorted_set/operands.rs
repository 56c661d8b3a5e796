//! Parses the input sets, weights and options of ZUNION, ZINTER and ZDIFF.

use std::collections::BTreeMap;

use datatypes::number::{parse_f64, parse_i64};
use datatypes::{Elements, ReadView, Type};

use super::super::reader;
use super::SortedSetError;
use crate::args::{int, is};
use crate::{CommandError, Cx};

/// The AGGREGATE option, which combines a member's scores from several sets into one score.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aggregate {
    Sum,
    Min,
    Max,
    /// The result is the sum of the weights of the sets that have the member.
    Count,
}

impl Aggregate {
    /// Returns what a member with this score in a set of this weight contributes.
    pub fn weighted(self, score: f64, weight: f64) -> f64 {
        if self == Self::Count { weight } else { score * weight }
    }

    pub fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => zero_for_nan(one + other),
            Self::Min if other < one => other,
            Self::Max if other > one => other,
            Self::Min | Self::Max => one,
        }
    }
}

pub fn zero_for_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The options that a command of the ZUNION family accepts.
#[derive(Debug, Clone, Copy)]
pub struct AcceptedOptions {
    /// True if the command accepts WEIGHTS and AGGREGATE.
    pub weights: bool,
    pub with_scores: bool,
    pub limit: bool,
}

/// The input sets and the options of a command of the ZUNION family.
#[derive(Debug)]
pub struct Operands {
    pub sets: Vec<Operand>,
    pub aggregate: Aggregate,
    pub with_scores: bool,
    /// The LIMIT option of ZINTERCARD; 0 means no limit.
    pub limit: u64,
}

/// One input of ZUNION, ZINTER or ZDIFF: a set or a sorted set, with its weight.
#[derive(Debug)]
pub struct Operand {
    pub elements: Elements,
    pub weight: f64,
    /// The position of the first input with this key.
    pub source: usize,
}

impl Operands {
    /// Parses `numkeys key [key …] [options]` of the command `name` and opens the input sets.
    pub fn parse(
        kv: &mut dyn ReadView,
        words: &[&[u8]],
        name: &'static str,
        accepted: AcceptedOptions,
        cx: &Cx,
    ) -> Result<Self, CommandError> {
        let (numkeys, rest) = words.split_first().ok_or(CommandError::Syntax)?;
        let numkeys = int(numkeys)?;
        if numkeys < 1 {
            return Err(SortedSetError::NoInputKey(name).into());
        }
        let numkeys = usize::try_from(numkeys).map_err(|_| CommandError::Syntax)?;
        let (keys, options) = rest.split_at_checked(numkeys).ok_or(CommandError::Syntax)?;
        let mut sets = Vec::new();
        let mut sources = BTreeMap::new();
        for (at, key) in keys.iter().enumerate() {
            let source = *sources.entry(key).or_insert(at);
            sets.push(Operand { source, ..Operand::open(kv, key, cx)? });
        }
        let mut operands = Self { sets, aggregate: Aggregate::Sum, with_scores: false, limit: 0 };
        operands.read_options(options, accepted)?;
        Ok(operands)
    }

    fn read_options(&mut self, mut rest: &[&[u8]], accepted: AcceptedOptions) -> Result<(), CommandError> {
        while let [word, others @ ..] = rest {
            rest = others;
            match others {
                _ if is(word, "WEIGHTS") && accepted.weights && others.len() >= self.sets.len() => {
                    let (weights, others) = others.split_at(self.sets.len());
                    for (set, weight) in self.sets.iter_mut().zip(weights) {
                        set.weight = parse_f64(weight).ok_or(SortedSetError::Weight)?;
                    }
                    rest = others;
                }
                [way, others @ ..] if is(word, "AGGREGATE") && accepted.weights => {
                    let ways = [
                        ("SUM", Aggregate::Sum),
                        ("MIN", Aggregate::Min),
                        ("MAX", Aggregate::Max),
                        ("COUNT", Aggregate::Count),
                    ];
                    let found = ways.into_iter().find(|(name, _)| is(way, name));
                    (_, self.aggregate) = found.ok_or(CommandError::Syntax)?;
                    rest = others;
                }
                _ if is(word, "WITHSCORES") && accepted.with_scores => self.with_scores = true,
                [limit, others @ ..] if is(word, "LIMIT") && accepted.limit => {
                    let limit = parse_i64(limit).and_then(|limit| u64::try_from(limit).ok());
                    self.limit = limit.ok_or(SortedSetError::NegativeLimit)?;
                    rest = others;
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(())
    }
}

impl Operand {
    fn open(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<Self, CommandError> {
        let elements = match reader(kv, cx).lookup(key)? {
            None => Elements::None,
            Some(record) if matches!(record.kind, Type::Set | Type::SortedSet) => {
                Elements::of(&record, cx.db, key)?
            }
            Some(_) => return Err(CommandError::WrongType),
        };
        Ok(Self { elements, weight: 1.0, source: 0 })
    }
}
