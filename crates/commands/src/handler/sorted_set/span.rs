//! Ranges of a sorted set by rank, by score, or by member in lexicographic order.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use datatypes::number::parse_f64_like_c;
use datatypes::{Boundary, ReadView, SortedSet};

use super::SortedSetError;
use crate::CommandError;
use crate::args::int;

/// The range of a sorted set that the `min` and `max` arguments describe.
#[derive(Debug)]
pub enum Span {
    Ranks(RankRange),
    Scores(ScoreRange),
    Lex(LexRange),
}

/// An inclusive range of ranks, where 0 is the first element and -1 is the last.
#[derive(Debug, Clone, Copy)]
pub struct RankRange {
    start: i64,
    stop: i64,
}

impl RankRange {
    pub fn parse(start: &[u8], stop: &[u8]) -> Result<Self, CommandError> {
        Ok(Self { start: int(start)?, stop: int(stop)? })
    }

    /// Resolves the range into absolute ranks of a sorted set with `len` elements.
    pub fn of(self, len: u64) -> Range<u64> {
        let absolute = |rank: i64| match u64::try_from(rank) {
            Ok(rank) => Some(rank),
            Err(_) => len.checked_sub(rank.unsigned_abs()),
        };
        let start = absolute(self.start).unwrap_or(0);
        let end = absolute(self.stop).map_or(0, |stop| stop.saturating_add(1)).min(len);
        start.min(end)..end
    }
}

/// A range of scores. Each bound has a flag that is true if the bound is exclusive.
#[derive(Debug, Clone, Copy)]
pub struct ScoreRange {
    min: (f64, bool),
    max: (f64, bool),
}

impl ScoreRange {
    pub fn parse(min: &[u8], max: &[u8]) -> Result<Self, SortedSetError> {
        Ok(Self { min: score_bound(min)?, max: score_bound(max)? })
    }

    /// Creates the range of scores with `min <= score < max`.
    pub fn half_open(min: f64, max: f64) -> Self {
        Self { min: (min, false), max: (max, true) }
    }

    pub fn places(&self) -> Range<Boundary> {
        let place =
            |score, behind| if behind { Boundary::after_score(score) } else { Boundary::before_score(score) };
        let ((min, without_min), (max, without_max)) = (self.min, self.max);
        place(min, without_min)..place(max, !without_max)
    }
}

/// Parses a score bound; returns the score, and true if a leading `(` makes the bound exclusive.
fn score_bound(text: &[u8]) -> Result<(f64, bool), SortedSetError> {
    let (text, exclusive) = match text {
        [b'(', text @ ..] => (text, true),
        text => (text, false),
    };
    let score = parse_f64_like_c(text).ok_or(SortedSetError::ScoreRange)?;
    Ok((score, exclusive))
}

/// A lexicographic range of members, intended for sorted sets in which all scores are equal.
#[derive(Debug)]
pub struct LexRange {
    min: LexBound,
    max: LexBound,
}

#[derive(Debug, PartialEq, Eq)]
enum LexBound {
    /// The bound `-` sorts before all members.
    Least,
    /// The bound `+` sorts after all members.
    Greatest,
    /// A member as a bound, with a flag that is true if the bound is exclusive.
    Member(Bytes, bool),
}

impl LexRange {
    pub fn parse(min: &[u8], max: &[u8]) -> Result<Self, SortedSetError> {
        Ok(Self { min: LexBound::parse(min)?, max: LexBound::parse(max)? })
    }

    /// Returns the positions that the range covers: from the first member that satisfies `min` to the next
    /// member that exceeds `max`.
    pub fn places(&self, kv: &mut dyn ReadView, set: &SortedSet) -> Result<Range<Boundary>, CommandError> {
        let nothing = Boundary::start()..Boundary::start();
        if self.min == LexBound::Greatest || self.max == LexBound::Least {
            return Ok(nothing);
        }
        let Some((lowest, highest)) = outer_scores(kv, set)? else { return Ok(nothing) };
        if lowest == highest {
            return Ok(self.min.place(lowest, true)..self.max.place(lowest, false));
        }
        self.places_by_scan(kv, set)
    }

    /// Finds the range's positions by a linear scan, which is needed when the scores differ.
    fn places_by_scan(
        &self,
        kv: &mut dyn ReadView,
        set: &SortedSet,
    ) -> Result<Range<Boundary>, CommandError> {
        let mut start = None;
        let mut end = None;
        set.scan(kv, &Boundary::start(), &mut |member, score| {
            if start.is_none() && !self.min.is_after(member, true) {
                start = Some(Boundary::before(score, member));
            }
            if start.is_some() && !self.max.is_after(member, false) {
                end = Some(Boundary::before(score, member));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        let start = start.unwrap_or_else(Boundary::end);
        Ok(start..end.unwrap_or_else(Boundary::end))
    }
}

/// Returns the lowest and the highest score, unless the set is empty.
pub fn outer_scores(kv: &mut dyn ReadView, set: &SortedSet) -> Result<Option<(f64, f64)>, CommandError> {
    let last = set.len()?.saturating_sub(1);
    let ends = set.slice(kv, 0..1)?.pop().zip(set.slice(kv, last..last.saturating_add(1))?.pop());
    Ok(ends.map(|(first, last)| (first.score, last.score)))
}

impl LexBound {
    fn parse(text: &[u8]) -> Result<Self, SortedSetError> {
        match text {
            // Redis ignores everything after a zero byte that follows `-` or `+`.
            [b'-'] | [b'-', 0, ..] => Ok(Self::Least),
            [b'+'] | [b'+', 0, ..] => Ok(Self::Greatest),
            [b'(', member @ ..] => Ok(Self::Member(Bytes::copy_from_slice(member), true)),
            [b'[', member @ ..] => Ok(Self::Member(Bytes::copy_from_slice(member), false)),
            _ => Err(SortedSetError::LexRange),
        }
    }

    /// Returns the position of this bound among elements that all have `score`; `lower` is true for the lower
    /// bound.
    fn place(&self, score: f64, lower: bool) -> Boundary {
        match self {
            Self::Least => Boundary::start(),
            Self::Greatest => Boundary::end(),
            Self::Member(member, exclusive) if *exclusive == lower => Boundary::after(score, member),
            Self::Member(member, _) => Boundary::before(score, member),
        }
    }

    /// Returns true if the position of this bound comes after `member`; `lower` is true for the lower bound.
    fn is_after(&self, member: &[u8], lower: bool) -> bool {
        match self {
            Self::Least => false,
            Self::Greatest => true,
            // An exclusive lower bound and an inclusive upper bound both lie after their own member.
            Self::Member(bound, exclusive) if *exclusive == lower => member <= &bound[..],
            Self::Member(bound, _) => member < &bound[..],
        }
    }
}
