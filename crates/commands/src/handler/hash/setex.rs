//! The handler of HSETEX, which sets hash fields together with their expiry.

use datatypes::{Edit, WriteView};

use super::super::expiry::{ExpiryOption, MissingAmount};
use super::super::{Outcome, flag, keyspace};
use super::field_args::deadline_ms;
use super::{DELETED, EXPIRE, SET, edit};
use crate::args::is;
use crate::error::FieldError;
use crate::{Args, CommandError, Cx};

/// The condition under which HSETEX sets its fields: none of them exists (FNX), or all of them do (FXX).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    AllMissing,
    AllExist,
}

/// The expiry that HSETEX gives its fields: their current one (KEEPTTL), or a Unix time in milliseconds.
#[derive(Debug, Clone, Copy)]
enum Expiry {
    Kept,
    At(u64),
}

#[derive(Debug, Default)]
struct Options<'a> {
    condition: Option<Condition>,
    expiry: Option<Expiry>,
    pairs: &'a [[&'a [u8]; 2]],
}

/// Executes `HSETEX key [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS numfields field value
/// [field value …]` and returns 1 if the fields were set. An expiry in the past deletes the fields.
pub fn hsetex(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = Options::parse(args, cx)?;
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    if !options.is_met(&mut hash)? {
        return Ok(flag(false));
    }
    if options.pairs.len() as u64 > cx.limits.hash.entries {
        hash.convert_to_large()?;
    }
    for [field, value] in options.pairs {
        match options.expiry {
            Some(Expiry::At(when)) if when <= cx.now_ms => {
                hash.remove(field)?;
            }
            Some(Expiry::At(when)) => {
                hash.put_expiring(field, value, Some(when))?;
            }
            Some(Expiry::Kept) => {
                let expiry_ms = hash.field(field)?.and_then(|(_, expiry_ms)| expiry_ms);
                hash.put_expiring(field, value, expiry_ms)?;
            }
            None => {
                hash.put(field, value)?;
            }
        }
    }
    hash.save();
    let key = args.at(0)?;
    keyspace.notify(key, SET);
    match options.expiry {
        Some(Expiry::At(when)) if when <= cx.now_ms => keyspace.notify_removed(key, DELETED)?,
        Some(Expiry::At(_)) => keyspace.notify(key, EXPIRE),
        _ => {}
    }
    Ok(flag(true))
}

impl<'a> Options<'a> {
    fn parse(args: &Args<'a>, cx: &Cx) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut rest = args.from(1).iter();
        while let Some(word) = rest.next() {
            if is(word, "FIELDS") {
                options.pairs = pairs(args, args.len() - rest.len())?;
                return Ok(options);
            }
            let condition = [("FNX", Condition::AllMissing), ("FXX", Condition::AllExist)];
            if let Some((_, condition)) = condition.into_iter().find(|(name, _)| is(word, name)) {
                if options.condition.replace(condition).is_some() {
                    return Err(FieldError::TwoConditions.into());
                }
                continue;
            }
            options.expiry = Some(match ExpiryOption::parse(word, &mut rest) {
                Ok(None | Some(ExpiryOption::Persist)) => {
                    return Err(FieldError::UnknownArgument(word.to_vec()).into());
                }
                _ if options.expiry.is_some() => return Err(FieldError::TwoExpiries.into()),
                Err(MissingAmount) => return Err(FieldError::NoExpiry.into()),
                Ok(Some(ExpiryOption::KeepTtl)) => Expiry::Kept,
                Ok(Some(ExpiryOption::Time(unit, amount))) => {
                    Expiry::At(deadline_ms(unit, amount, "hsetex", cx.now_ms)?)
                }
            });
        }
        Err(FieldError::NoFields.into())
    }

    fn is_met(&self, hash: &mut Edit<'_, '_>) -> Result<bool, CommandError> {
        let Some(condition) = self.condition else { return Ok(true) };
        for [field, _] in self.pairs {
            if hash.get(field)?.is_some() != (condition == Condition::AllExist) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Parses `numfields field value [field value …]`, which starts at index `at`, into field-value pairs.
fn pairs<'a>(args: &Args<'a>, at: usize) -> Result<&'a [[&'a [u8]; 2]], CommandError> {
    let wrong_arity = || CommandError::WrongArity("hsetex");
    if args.len() < at + 3 {
        return Err(wrong_arity());
    }
    let count = args.int(at).ok().and_then(|count| i32::try_from(count).ok()).filter(|&count| count > 0);
    let count = count.ok_or(FieldError::InvalidCount)?;
    match args.from(at + 1).as_chunks() {
        (pairs, []) if usize::try_from(count) == Ok(pairs.len()) => Ok(pairs),
        _ => Err(wrong_arity()),
    }
}
