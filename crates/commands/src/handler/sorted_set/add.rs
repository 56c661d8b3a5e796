//! The handlers of ZADD and ZINCRBY.

use datatypes::{Event, WriteView};
use resp::Reply;
use smallvec::SmallVec;

use super::super::{Outcome, count, keyspace};
use super::{SortedSetError, edit, score_arg};
use crate::args::is;
use crate::{Args, CommandError, Cx};

/// The options of ZADD.
#[derive(Debug, Clone, Copy, Default)]
pub struct AddOptions {
    /// NX adds new members but never updates existing ones.
    pub nx: bool,
    /// XX updates existing members but never adds new ones.
    pub xx: bool,
    /// GT updates a member only if the new score is greater.
    pub gt: bool,
    /// LT updates a member only if the new score is less.
    pub lt: bool,
    /// CH makes the reply count updated members as well as added ones.
    pub ch: bool,
    /// INCR adds to the member's score and returns the new score.
    pub incr: bool,
}

/// Executes `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]`.
pub fn zadd(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    add_with(kv, args, AddOptions::default(), cx)
}

/// Executes `ZINCRBY key increment member`; a missing member starts with score 0.
pub fn zincrby(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    add_with(kv, args, AddOptions { incr: true, ..AddOptions::default() }, cx)
}

fn add_with(kv: &mut dyn WriteView, args: &Args<'_>, mut options: AddOptions, cx: &Cx) -> Outcome {
    let option_count = args.from(1).iter().take_while(|word| options.take(word)).count();
    let (pairs, []) = args.from(1 + option_count).as_chunks() else { return Err(CommandError::Syntax) };
    if pairs.is_empty() {
        return Err(CommandError::Syntax);
    }
    options.check(pairs.len())?;
    let mut elements: SmallVec<(f64, &[u8]), 4> = SmallVec::with_capacity(pairs.len());
    for [score, member] in pairs {
        elements.push((score_arg(score)?, *member));
    }
    add(kv, args.at(0)?, options, &elements, cx)
}

/// Adds members to the sorted set at `key` or updates their scores, as the ZADD options allow, and returns
/// ZADD's reply.
pub fn add(
    kv: &mut dyn WriteView,
    key: &[u8],
    options: AddOptions,
    elements: &[(f64, &[u8])],
    cx: &Cx,
) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut set = edit(&mut keyspace, key, cx)?;
    // Like Redis, switch to the large encoding up front, assuming that all given members are distinct.
    if elements.len() as u64 > cx.limits.sorted_set.entries {
        set.convert_to_large()?;
    }
    let is_filled = !options.xx && !options.incr && set.fill(elements.iter().copied())?;
    let (mut added, elements) = if is_filled { (elements.len(), &[][..]) } else { (0, elements) };
    let mut changed = 0;
    let mut sum = None;
    for &(score, member) in elements {
        let old = set.score(member)?;
        let Some(new) = options.decide(old, score)? else { continue };
        sum = Some(new);
        if old != Some(new) {
            set.replace(member, old, new)?;
            *if old.is_none() { &mut added } else { &mut changed } += 1;
        }
    }
    set.save();
    if added + changed > 0 {
        keyspace.notify(key, Event::sorted_set(if options.incr { "zincr" } else { "zadd" }));
    }
    Ok(match sum {
        _ if !options.incr => count(if options.ch { added + changed } else { added }),
        Some(sum) => Reply::Double(sum),
        None => Reply::Null,
    })
}

impl AddOptions {
    /// Applies `word` and returns true if it is an option of ZADD.
    fn take(&mut self, word: &[u8]) -> bool {
        let known = [
            ("NX", &mut self.nx),
            ("XX", &mut self.xx),
            ("GT", &mut self.gt),
            ("LT", &mut self.lt),
            ("CH", &mut self.ch),
            ("INCR", &mut self.incr),
        ];
        let option = known.into_iter().find(|(name, _)| is(word, name));
        option.map(|(_, option)| *option = true).is_some()
    }

    fn check(&self, elements: usize) -> Result<(), SortedSetError> {
        if self.nx && self.xx {
            return Err(SortedSetError::XxWithNx);
        }
        if [self.gt, self.lt, self.nx].into_iter().filter(|&is_given| is_given).count() > 1 {
            return Err(SortedSetError::GtLtNx);
        }
        if self.incr && elements > 1 {
            return Err(SortedSetError::IncrTakesOne);
        }
        Ok(())
    }

    /// Returns a member's new score, or `None` if the options leave the member unchanged.
    fn decide(&self, old: Option<f64>, score: f64) -> Result<Option<f64>, SortedSetError> {
        let Some(old) = old else { return Ok((!self.xx).then_some(score)) };
        if self.nx {
            return Ok(None);
        }
        let new = if self.incr { old + score } else { score };
        if new.is_nan() {
            return Err(SortedSetError::NotANumber);
        }
        let refused = (self.lt && new >= old) || (self.gt && new <= old);
        Ok((!refused).then_some(new))
    }
}
