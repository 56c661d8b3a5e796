//! Idempotent producers: the options IDMP and IDMPAUTO of XADD, and the handlers of XCFGSET and XIDMPRECORD.

use bytes::Bytes;
use datatypes::WriteView;
use datatypes::stream::{Message, Retention};
use resp::Reply;
use twox_hash::XxHash3_128;

use super::super::{Outcome, keyspace};
use super::{edit, parse_id};
use crate::CommandError::{self, Specific};
use crate::args::{int, is};
use crate::{Args, Cx};

/// The producer that XADD names.
#[derive(Clone, Copy)]
pub(crate) struct Producer<'a> {
    pub name: &'a [u8],
    /// The name of the message, or `None` if it derives from the fields.
    message: Option<&'a [u8]>,
}

impl<'a> Producer<'a> {
    /// Parses `IDMP producer message` or `IDMPAUTO producer` at the start of `words`.
    pub fn parse(words: &[&'a [u8]]) -> Option<Self> {
        match *words {
            [word, name, message, ..] if is(word, "IDMP") => Some(Self { name, message: Some(message) }),
            [word, name, ..] if is(word, "IDMPAUTO") => Some(Self { name, message: None }),
            _ => None,
        }
    }

    /// Fails if a name is empty. Returns the number of the option's arguments.
    pub fn check(self) -> Result<usize, CommandError> {
        match (self.name, self.message) {
            ([], None) => Err(Specific("ERR syntax error, IDMPAUTO requires a non-empty producer ID")),
            ([], _) => Err(Specific("ERR syntax error, IDMP requires a non-empty producer ID")),
            (_, Some([])) => Err(Specific("ERR syntax error, IDMP requires a non-empty idempotent ID")),
            (_, message) => Ok(1 + usize::from(message.is_some())),
        }
    }

    /// Returns the name of the message with these fields. A derived name does not depend on their order, and is the
    /// one that Redis derives, so that an imported stream still knows its messages.
    pub fn message(self, fields: &[&[u8]]) -> Bytes {
        if let Some(name) = self.message {
            return Bytes::copy_from_slice(name);
        }
        let mut sums = [0u64; 2];
        let mut xors = [0u64; 2];
        for [name, value] in fields.as_chunks().0 {
            let hash = XxHash3_128::oneshot(&[name, &(name.len() as u64).to_le_bytes()[..], value].concat());
            for (at, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
                (sums[at], xors[at]) = (sums[at].wrapping_add(half), xors[at] ^ half);
            }
        }
        [0, 1].map(|at| (sums[at] ^ xors[1 - at].rotate_left(1)).to_le_bytes()).concat().into()
    }
}

/// Executes `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE messages]`.
pub fn xcfgset(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    const SETTINGS: [(&str, u64, [&str; 2]); 2] = [
        (
            "IDMP-DURATION",
            Retention::MAX.seconds,
            [
                "ERR IDMP-DURATION specified multiple times",
                "ERR IDMP-DURATION must be between 1 and 86400 seconds",
            ],
        ),
        (
            "IDMP-MAXSIZE",
            Retention::MAX.messages,
            [
                "ERR IDMP-MAXSIZE specified multiple times",
                "ERR IDMP-MAXSIZE must be between 1 and 10000 entries",
            ],
        ),
    ];
    let mut keyspace = keyspace(kv, cx);
    let mut edit = edit(&mut keyspace, args.at(0)?)?.ok_or(CommandError::NoSuchKey)?;
    let mut given = [None; 2];
    for pair in args.from(1).chunks(2) {
        let (Some(at), [_, value]) = (SETTINGS.iter().position(|(name, ..)| is(pair[0], name)), pair) else {
            return Err(CommandError::Syntax);
        };
        let (_, max, [repeated, out_of_range]) = SETTINGS[at];
        if given[at].is_some() {
            return Err(Specific(repeated));
        }
        given[at] = Some(
            u64::try_from(int(value)?)
                .ok()
                .filter(|n| (1..=max).contains(n))
                .ok_or(Specific(out_of_range))?,
        );
    }
    if given == [None; 2] {
        return Err(Specific("ERR At least one parameter must be specified"));
    }
    let (stream, kv) = edit.split();
    let Retention { seconds, messages } = stream.state().producers.retention;
    stream.set_retention(
        kv,
        Retention { seconds: given[0].unwrap_or(seconds), messages: given[1].unwrap_or(messages) },
    );
    edit.save();
    Ok(Reply::OK)
}

/// Executes `XIDMPRECORD key producer message id`, with which append-only files restore a producer's message.
pub fn xidmprecord(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let [producer, name] = [args.at(1)?, args.at(2)?].map(Bytes::copy_from_slice);
    let id = parse_id(args.at(3)?)?;
    if producer.is_empty() {
        return Err(Specific("ERR producer ID must be non-empty"));
    }
    if name.is_empty() {
        return Err(Specific("ERR idempotent ID must be non-empty"));
    }
    let mut keyspace = keyspace(kv, cx);
    let mut edit = edit(&mut keyspace, args.at(0)?)?.ok_or(CommandError::NoSuchKey)?;
    let (stream, kv) = edit.split();
    if !stream.has(kv, id)? {
        return Err(Specific("ERR No such message in stream"));
    }
    match stream.entry_of(kv, &producer, &name, cx.now_ms)? {
        None => stream.remember(kv, &Message { producer, name, id })?,
        Some(known) if known == id => {}
        Some(_) => {
            return Err(Specific("ERR IID already exists for this producer with a different stream ID"));
        }
    }
    edit.save();
    Ok(Reply::OK)
}
