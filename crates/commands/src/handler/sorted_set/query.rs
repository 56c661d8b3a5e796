//! Parses and runs the range queries of the ZRANGE command family.

use std::ops::Range;

use datatypes::collection::sorted::{Boundary, VisitAll, collect};
use datatypes::{ReadView, Scored, SortedSet};

use super::SortedSetError;
use super::span::{LexRange, RankRange, ScoreRange, Span};
use crate::args::{int, is};
use crate::{Args, CommandError};

/// The largest LIMIT offset that is skipped element by element; a larger offset is resolved through ranks.
const SKIPPED_MAX: u64 = 128;

/// The meaning of a range's `min` and `max`: ranks, scores or members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum By {
    Rank,
    Score,
    Lex,
}

/// The settings that a range command fixes by its name, as ZREVRANGEBYSCORE does; `None` leaves a setting to
/// the options.
#[derive(Debug, Clone, Copy)]
pub struct Form {
    pub by: Option<By>,
    pub reverse: Option<bool>,
    /// True if the command stores its result, in which case WITHSCORES is not allowed.
    pub stores: bool,
}

/// The part of a sorted set that a range query selects.
enum Extent {
    /// The elements between two positions, with the number of elements to skip and the maximum number to
    /// return.
    Places(Range<Boundary>, u64, u64),
    Ranks(Range<u64>),
}

/// The parsed range and options of a command of the ZRANGE family.
#[derive(Debug)]
pub struct Query {
    span: Span,
    reverse: bool,
    pub with_scores: bool,
    offset: i64,
    /// The count of the LIMIT option; a negative count means no limit.
    limit: i64,
}

impl Query {
    /// Parses `min max [options]`, starting at argument index `at`.
    pub fn parse(args: &Args<'_>, at: usize, form: Form) -> Result<Self, CommandError> {
        let mut by = form.by;
        let mut reverse = form.reverse;
        let mut with_scores = false;
        let mut offset = 0;
        let mut limit = -1;
        let mut rest = args.from(at + 2);
        while let [word, others @ ..] = rest {
            rest = others;
            match others {
                _ if is(word, "WITHSCORES") && !form.stores => with_scores = true,
                [first, second, others @ ..] if is(word, "LIMIT") => {
                    (offset, limit) = (int(first)?, int(second)?);
                    rest = others;
                }
                _ if is(word, "REV") && reverse.is_none() => reverse = Some(true),
                _ if is(word, "BYLEX") && by.is_none() => by = Some(By::Lex),
                _ if is(word, "BYSCORE") && by.is_none() => by = Some(By::Score),
                _ => return Err(CommandError::Syntax),
            }
        }
        let by = by.unwrap_or(By::Rank);
        let reverse = reverse.unwrap_or(false);
        if limit != -1 && by == By::Rank {
            return Err(SortedSetError::LimitOfRanks.into());
        }
        if with_scores && by == By::Lex {
            return Err(SortedSetError::ScoresOfLex.into());
        }
        let first = args.at(at)?;
        let second = args.at(at + 1)?;
        let (min, max) = if reverse { (second, first) } else { (first, second) };
        let span = match by {
            By::Rank => Span::Ranks(RankRange::parse(first, second)?),
            By::Score => Span::Scores(ScoreRange::parse(min, max)?),
            By::Lex => Span::Lex(LexRange::parse(min, max)?),
        };
        Ok(Self { span, reverse, with_scores, offset, limit })
    }

    /// Returns the elements that the query selects, in reply order.
    pub fn run(&self, kv: &mut dyn ReadView, set: &SortedSet) -> Result<Vec<Scored>, CommandError> {
        collect(|visit| self.each(kv, set, visit))
    }

    /// Calls `visit` for each element that the query selects, in reply order.
    pub fn each(
        &self,
        kv: &mut dyn ReadView,
        set: &SortedSet,
        visit: &mut VisitAll<'_>,
    ) -> Result<(), CommandError> {
        match self.extent(kv, set)? {
            Extent::Places(places, offset, limit) => set.visit_between(kv, &places, offset, limit, visit)?,
            Extent::Ranks(ranks) if self.reverse => {
                set.slice(kv, ranks)?.iter().rev().for_each(|element| visit(&element.member, element.score));
            }
            Extent::Ranks(ranks) => set.visit_slice(kv, ranks, visit)?,
        }
        Ok(())
    }

    fn extent(&self, kv: &mut dyn ReadView, set: &SortedSet) -> Result<Extent, CommandError> {
        let places = match &self.span {
            Span::Ranks(range) => {
                let len = set.len()?;
                let ranks = range.of(len);
                return Ok(Extent::Ranks(match self.reverse {
                    true => len - ranks.end..len - ranks.start,
                    false => ranks,
                }));
            }
            Span::Scores(range) => range.places(),
            Span::Lex(range) => range.places(kv, set)?,
        };
        // A negative LIMIT offset selects no elements, as in Redis.
        let Ok(offset) = u64::try_from(self.offset) else { return Ok(Extent::Ranks(0..0)) };
        let limit = u64::try_from(self.limit).unwrap_or(u64::MAX);
        if !self.reverse && offset <= SKIPPED_MAX {
            return Ok(Extent::Places(places, offset, limit));
        }
        let start = set.rank(kv, &places.start)?;
        let end = set.rank(kv, &places.end)?;
        Ok(Extent::Ranks(if self.reverse {
            let end = end.saturating_sub(offset);
            start.max(end.saturating_sub(limit))..end
        } else {
            let start = start.saturating_add(offset);
            start..end.min(start.saturating_add(limit))
        }))
    }
}
