//! The handlers of HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT, which set the expiry of hash fields.

use datatypes::{Edit, WriteView};
use resp::Reply;

use super::super::expiry::Unit;
use super::super::{Outcome, keyspace};
use super::field_args;
use super::{EXPIRE, edit};
use crate::args::is;
use crate::error::FieldError;
use crate::{Args, CommandError, Cx};

const NO_FIELD: i64 = -2;
const NOT_MET: i64 = 0;
const SET: i64 = 1;
const DELETED: i64 = 2;

pub fn hexpire(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    set_expiry(kv, args, cx, Unit::Seconds, "hexpire")
}

pub fn hpexpire(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    set_expiry(kv, args, cx, Unit::Milliseconds, "hpexpire")
}

pub fn hexpireat(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    set_expiry(kv, args, cx, Unit::UnixSeconds, "hexpireat")
}

pub fn hpexpireat(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    set_expiry(kv, args, cx, Unit::UnixMilliseconds, "hpexpireat")
}

/// The condition (NX, XX, GT or LT) under which a field's expiry is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    None,
    Nx,
    Xx,
    Gt,
    Lt,
}

impl Condition {
    fn parse(word: &[u8]) -> Option<Self> {
        let known = [("NX", Self::Nx), ("XX", Self::Xx), ("GT", Self::Gt), ("LT", Self::Lt)];
        known.into_iter().find(|(name, _)| is(word, name)).map(|(_, condition)| condition)
    }

    /// Returns true if the condition allows replacing the expiry `current` with `when`. No expiry counts as
    /// infinitely late.
    fn allows(self, current: Option<u64>, when: u64) -> bool {
        match self {
            Self::None => true,
            Self::Nx => current.is_none(),
            Self::Xx => current.is_some(),
            Self::Gt => current.is_some_and(|current| when > current),
            Self::Lt => current.is_none_or(|current| when < current),
        }
    }
}

/// Executes a command of the HEXPIRE family: `key amount [NX | XX | GT | LT] FIELDS numfields field [field
/// …]`.
fn set_expiry(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, unit: Unit, name: &'static str) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    let when = field_args::deadline_ms(unit, args.at(1)?, name, cx)?;
    let mut condition = Condition::None;
    let mut conflicts = false;
    let count = |rest: &[&[u8]]| match rest {
        [count, _, ..] => field_args::positive(count, FieldError::NoNumFields),
        _ => Err(FieldError::ShortFields.into()),
    };
    let fields = field_args::among_options(args.from(2), 1, count, |word, _| {
        let Some(given) = Condition::parse(word) else { return Ok(false) };
        conflicts |= ![Condition::None, given].contains(&condition);
        condition = given;
        Ok(true)
    })?;
    if conflicts {
        return Err(FieldError::TwoExpireConditions.into());
    }
    let mut results = Vec::new();
    for field in fields {
        results.push(set_one(&mut hash, field, condition, when, cx)?);
    }
    hash.save();
    for (result, event) in [(DELETED, super::DELETED), (SET, EXPIRE)] {
        let concerned = fields.iter().zip(&results).filter(|(_, got)| **got == result);
        keyspace.notify_fields(args.at(0)?, event, concerned.map(|(field, _)| *field));
    }
    if results.contains(&DELETED) {
        keyspace.notify_if_emptied(args.at(0)?)?;
    }
    Ok(Reply::Array(results.into_iter().map(Reply::Int).collect()))
}

fn set_one(
    hash: &mut Edit<'_, '_>,
    field: &[u8],
    condition: Condition,
    when: u64,
    cx: &Cx,
) -> Result<i64, CommandError> {
    let Some((value, current)) = hash.field(field)? else { return Ok(NO_FIELD) };
    if !condition.allows(current, when) {
        return Ok(NOT_MET);
    }
    if when <= cx.now_ms {
        hash.remove(field)?;
        return Ok(DELETED);
    }
    hash.put_expiring(field, &value, Some(when))?;
    Ok(SET)
}
