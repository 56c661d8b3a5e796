//! Conditions on the value of a string (IFEQ, IFNE, IFDEQ, IFDNE), and the handlers of DELEX, DELIFEQ and DIGEST.

use datatypes::{Entry, Keyspace, ReadView, Type, WriteView};
use resp::Reply;
use twox_hash::XxHash3_64;

use super::super::{Outcome, flag, keyspace, old_string, remove, string_bytes};
use crate::args::is;
use crate::{Args, CommandError, Cx};

const DIGEST_DIGITS: usize = 16;
const BAD_DIGEST: CommandError = CommandError::Specific("ERR must be exactly 16 hexadecimal characters");
const NO_STRING: CommandError =
    CommandError::Specific("ERR Key should be of string type if conditions are specified");
const BAD_CONDITION: CommandError =
    CommandError::Specific("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");

/// A way to compare a stored string with an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Comparison {
    by_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    const EQUAL: Self = Self { by_digest: false, wants_equal: true };

    pub fn parse(word: &[u8]) -> Option<Self> {
        let known =
            [("IFEQ", false, true), ("IFNE", false, false), ("IFDEQ", true, true), ("IFDNE", true, false)];
        let (_, by_digest, wants_equal) = known.into_iter().find(|(name, ..)| is(word, name))?;
        Some(Self { by_digest, wants_equal })
    }

    /// Returns true if the string at the entry's key compares with `operand` as wanted. A missing key differs from
    /// everything.
    pub fn is_met(
        self,
        keyspace: &mut Keyspace<'_>,
        entry: &Entry,
        operand: &[u8],
    ) -> Result<bool, CommandError> {
        let is_equal = match old_string(keyspace, entry)? {
            None => false,
            Some(_) if self.by_digest && operand.len() != DIGEST_DIGITS => return Err(BAD_DIGEST),
            Some(value) if self.by_digest => is(operand, &digest_of(&value)),
            Some(value) => value == operand,
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", XxHash3_64::oneshot(value))
}

pub fn digest(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(string_bytes(kv, args.at(0)?, cx)?.map_or(Reply::Null, |value| Reply::bulk(digest_of(&value))))
}

/// Executes `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`.
pub fn delex(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let (key, word, operand) = match *args.all() {
        [_] => return super::super::keyspace::del(kv, args, cx),
        [key, word, operand] => (key, word, operand),
        _ => return Err(CommandError::WrongArity("delex")),
    };
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.read_entry(key)?;
    let is_met = match entry.kind() {
        None => false,
        Some(Type::String) => {
            Comparison::parse(word).ok_or(BAD_CONDITION)?.is_met(&mut keyspace, &entry, operand)?
        }
        Some(_) => return Err(NO_STRING),
    };
    if is_met {
        remove(&mut keyspace, key, entry);
    }
    Ok(flag(is_met))
}

/// Executes Valkey's `DELIFEQ key value`.
pub fn delifeq(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    let is_met = Comparison::EQUAL.is_met(&mut keyspace, &entry, args.at(1)?)?;
    if is_met {
        remove(&mut keyspace, args.at(0)?, entry);
    }
    Ok(flag(is_met))
}
