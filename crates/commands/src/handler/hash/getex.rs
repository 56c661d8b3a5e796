//! The handlers of HGETEX and HGETDEL, which return hash fields and then change their expiry or delete them.

use datatypes::WriteView;
use resp::Reply;

use super::super::expiry::{ExpiryOption, MissingAmount};
use super::super::{Outcome, bulk_or_null, keyspace};
use super::field_args;
use super::{EXPIRE, PERSIST, edit, notify_deleted};
use crate::error::FieldError;
use crate::{Args, CommandError, Cx};

/// Executes `HGETDEL key FIELDS numfields field [field …]`.
pub fn hgetdel(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    let mut values = Vec::new();
    let mut deleted = Vec::new();
    for &field in field_args::fields(args, 1)? {
        values.push(bulk_or_null(hash.get(field)?));
        deleted.extend(hash.remove(field)?.then_some(field));
    }
    hash.save();
    notify_deleted(&mut keyspace, args.at(0)?, &deleted)?;
    Ok(Reply::Array(values))
}

/// The change that HGETEX makes to the expiry of its fields.
#[derive(Debug, Clone, Copy)]
enum Change {
    Nothing,
    /// The expiry is set to this Unix time in milliseconds, or removed if `None`.
    Set(Option<u64>),
}

/// Executes `HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS numfields field [field …]`.
pub fn hgetex(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    let (names, change) = parse(args, cx)?;
    let mut values = Vec::new();
    let mut deleted = Vec::new();
    let mut updated = Vec::new();
    for &field in names {
        let found = hash.field(field)?;
        match (&found, change) {
            (Some(_), Change::Set(Some(when))) if when <= cx.now_ms => {
                hash.remove(field)?;
                deleted.push(field);
            }
            (Some((value, expiry_ms)), Change::Set(when)) if expiry_ms.or(when).is_some() => {
                hash.put_expiring(field, value, when)?;
                updated.push(field);
            }
            _ => {}
        }
        values.push(bulk_or_null(found.map(|(value, _)| value)));
    }
    hash.save();
    let event = if matches!(change, Change::Set(None)) { PERSIST } else { EXPIRE };
    keyspace.notify_fields(args.at(0)?, event, updated);
    notify_deleted(&mut keyspace, args.at(0)?, &deleted)?;
    Ok(Reply::Array(values))
}

fn parse<'a>(args: &Args<'a>, cx: &Cx) -> Result<(&'a [&'a [u8]], Change), CommandError> {
    let mut change = Change::Nothing;
    let names = field_args::among_options(args.from(1), 1, field_args::count_of("hgetex"), |word, rest| {
        change = Change::Set(match ExpiryOption::parse(word, rest) {
            Ok(None | Some(ExpiryOption::KeepTtl)) => return Ok(false),
            _ if matches!(change, Change::Set(_)) => return Err(FieldError::TwoExpiriesOfHgetex.into()),
            Err(MissingAmount) => return Err(FieldError::NoExpiry.into()),
            Ok(Some(ExpiryOption::Persist)) => None,
            Ok(Some(ExpiryOption::Time(unit, amount))) => {
                Some(field_args::deadline_ms(unit, amount, "hgetex", cx)?)
            }
        });
        Ok(true)
    })?;
    Ok((names, change))
}
