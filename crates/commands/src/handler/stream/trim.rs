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
        let mut at = 1;
        while at < args.len() {
            let (word, more) = (args.at(at)?, args.len() - at - 1);
            if of_xadd && word == b"*" {
                options.id = Some(NewId::Auto);
                return Ok((options, at + 1));
            } else if (is(word, "MAXLEN") || is(word, "MINID")) && more > 0 {
                at = options.strategy(args, at)?;
            } else if is(word, "LIMIT") && more > 0 {
                at += 1;
                let limit = u64::try_from(args.int(at)?).map_err(|_| StreamError::NegativeLimit);
                options.limit = Some(limit.map_err(CommandError::Stream)?);
            } else if let Some(references) = parse_references(word).filter(|_| options.references.is_none()) {
                options.references = Some(references);
            } else if let Some(producer) = of_xadd.then(|| Producer::parse(args.from(at))).flatten() {
                if options.producer.replace(producer).is_some() {
                    return Err(CommandError::Specific(
                        "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                    ));
                }
                at += producer.check()?;
            } else if of_xadd && is(word, "NOMKSTREAM") {
                options.no_mkstream = true;
            } else if of_xadd {
                let id = NewId::parse(word).ok_or(CommandError::Stream(StreamError::InvalidId))?;
                options.id = Some(id);
                return Ok((options, at + 1));
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        Ok((options, at))
    }

    /// Parses the MAXLEN or MINID option at index `at` and returns the index of its threshold argument.
    fn strategy(&mut self, args: &Args<'_>, at: usize) -> Result<usize, CommandError> {
        if self.bound.is_some() {
            return Err(CommandError::Stream(StreamError::TwoStrategies));
        }
        let more = args.len() - at - 1;
        let sign = args.at(at + 1)?;
        self.approximate = more > 1 && sign == b"~";
        let threshold = at + 1 + usize::from(self.approximate || more > 1 && sign == b"=");
        let text = args.at(threshold)?;
        self.bound = Some(if is(args.at(at)?, "MAXLEN") {
            let len = u64::try_from(int(text)?).map_err(|_| StreamError::NegativeMaxlen);
            Bound::Len(len.map_err(CommandError::Stream)?)
        } else {
            Bound::Id(parse_id(text)?)
        });
        Ok(threshold)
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

fn default_limit(limits: StreamLimits) -> u64 {
    match limits.node_entries.saturating_mul(LEAVES_MAX) {
        0 => LIMIT_DEFAULT,
        entries => entries.min(LIMIT_MAX),
    }
}
