//! The handler of XTRIM, and the trimming options that it shares with XADD.

use datatypes::stream::{Bound, NewId, References, StreamLimits, Trim};
use datatypes::{Event, WriteView};
use resp::Reply;

use super::super::{Outcome, keyspace};
use super::producers::Producer;
use super::{StreamError, edit, parse_id, parse_references};
use crate::args::{int, is};
use crate::{Args, CommandError, Cx};

/// The maximum number of stream nodes that approximate trimming (`~`) removes per command unless LIMIT is
/// given.
const LEAVES_MAX: u64 = 100;
const LIMIT_DEFAULT: u64 = 10_000;
const LIMIT_MAX: u64 = 1_000_000;

pub(super) const TRIMMED: Event = Event::stream("xtrim");

/// Executes `XTRIM key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]`.
pub fn xtrim(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    trim(kv, args, cx, &Options::parse(args, false)?.0)
}

/// Executes an XTRIM that another server has recorded.
pub fn recorded_xtrim(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    trim(kv, args, cx, &Options::parse(args, false)?.0.recorded())
}

fn trim(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, options: &Options<'_>) -> Outcome {
    let no_strategy = || CommandError::Stream(StreamError::NoStrategy);
    if options.asks_for_nothing() {
        return Err(no_strategy());
    }
    let trim = options.trim(cx.limits.stream)?.ok_or_else(no_strategy)?;
    let mut keyspace = keyspace(kv, cx);
    let Some(mut edit) = edit(&mut keyspace, args.at(0)?)? else { return Ok(Reply::Int(0)) };
    let (stream, kv) = edit.split();
    let deleted = stream.trim_with(kv, trim, options.references.unwrap_or_default())?;
    edit.save();
    if deleted > 0 {
        keyspace.notify(args.at(0)?, TRIMMED);
    }
    Ok(Reply::Int(deleted.cast_signed()))
}

/// The options of XTRIM or XADD that follow the key; for XADD they end with the entry's id.
#[derive(Default)]
pub(super) struct Options<'a> {
    bound: Option<Bound>,
    approximate: bool,
    limit: Option<u64>,
    pub no_mkstream: bool,
    pub references: Option<References>,
    pub producer: Option<Producer<'a>>,
    /// The id of the new entry for XADD, which is the first argument that is not an option.
    pub id: Option<NewId>,
}

impl<'a> Options<'a> {
    /// Parses the options of XTRIM or XADD; returns them with the index of the next argument.
    pub fn parse(args: &Args<'a>, of_xadd: bool) -> Result<(Self, usize), CommandError> {
        let mut options = Self::default();
        let mut rest = args.from(1);
        while let Some(taken) = options.take(rest, of_xadd)? {
            rest = &rest[taken..];
        }
        options.id = match rest.split_off_first() {
            None => None,
            Some(id) if of_xadd => {
                Some(NewId::parse(id).ok_or(CommandError::Stream(StreamError::InvalidId))?)
            }
            Some(_) => return Err(CommandError::Syntax),
        };
        Ok((options, args.len() - rest.len()))
    }

    /// Applies the option at the start of `words`, and returns its number of words, or `None` if there is no option.
    fn take(&mut self, words: &[&'a [u8]], of_xadd: bool) -> Result<Option<usize>, CommandError> {
        let is_strategy = |word: &[u8]| is(word, "MAXLEN") || is(word, "MINID");
        Ok(Some(match *words {
            [name, sign @ (b"~" | b"="), threshold, ..] if is_strategy(name) => {
                self.set_bound(name, threshold)?;
                self.approximate = sign == b"~";
                3
            }
            [name, threshold, ..] if is_strategy(name) => {
                self.set_bound(name, threshold)?;
                2
            }
            [name, count, ..] if is(name, "LIMIT") => {
                self.limit = Some(unsigned(count, StreamError::NegativeLimit)?);
                2
            }
            [name, ..]
                if self.references.is_none()
                    && let Some(references) = parse_references(name) =>
            {
                self.references = Some(references);
                1
            }
            [name, ..] if of_xadd && is(name, "NOMKSTREAM") => {
                self.no_mkstream = true;
                1
            }
            _ if of_xadd && let Some(producer) = Producer::parse(words) => {
                if self.producer.replace(producer).is_some() {
                    return Err(CommandError::Specific(
                        "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                    ));
                }
                1 + producer.check()?
            }
            _ => return Ok(None),
        }))
    }

    /// Sets the threshold of the option `name`, which is MAXLEN or MINID.
    fn set_bound(&mut self, name: &[u8], threshold: &[u8]) -> Result<(), CommandError> {
        self.bound = Some(match self.bound {
            Some(_) => return Err(CommandError::Stream(StreamError::TwoStrategies)),
            None if is(name, "MINID") => Bound::Id(parse_id(threshold)?),
            None => Bound::Len(unsigned(threshold, StreamError::NegativeMaxlen)?),
        });
        Ok(())
    }

    /// Drops LIMIT, which Redis leaves in an append-only file when it replaces `~` with the exact outcome.
    pub fn recorded(self) -> Self {
        Self { limit: None, ..self }
    }

    fn asks_for_nothing(&self) -> bool {
        self.bound.is_none() && self.limit.unwrap_or(0) == 0
    }

    /// Validates the trimming options and returns the requested trim, or `None` if none was requested.
    pub fn trim(&self, limits: StreamLimits) -> Result<Option<Trim>, CommandError> {
        let refused = |error| Err(CommandError::Stream(error));
        match (self.bound, self.limit) {
            (None, Some(1..)) => refused(StreamError::LimitWithoutStrategy),
            (None, Some(0)) => refused(StreamError::LimitWithoutTilde),
            (None, None) => Ok(None),
            (Some(_), Some(_)) if !self.approximate => refused(StreamError::LimitWithoutTilde),
            (Some(bound), limit) => {
                let limit = limit.unwrap_or(if self.approximate { default_limit(limits) } else { 0 });
                Ok(Some(Trim { bound, approximate: self.approximate, limit }))
            }
        }
    }
}

fn unsigned(text: &[u8], if_negative: StreamError) -> Result<u64, CommandError> {
    u64::try_from(int(text)?).map_err(|_| CommandError::Stream(if_negative))
}

fn default_limit(limits: StreamLimits) -> u64 {
    match limits.node_entries.saturating_mul(LEAVES_MAX) {
        0 => LIMIT_DEFAULT,
        entries => entries.min(LIMIT_MAX),
    }
}
