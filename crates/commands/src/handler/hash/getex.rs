//! The handlers of HGETEX and HGETDEL, which return hash fields and then change their expiry or delete them.

use datatypes::WriteView;
use resp::Reply;

use super::super::expiry::ExpiryOption;
use super::super::{Outcome, bulk_or_null, keyspace};
use super::field_args;
use super::{DELETED, EXPIRE, PERSIST, edit};
use crate::args::is;
use crate::error::FieldError;
use crate::{Args, CommandError, Cx};

/// Executes `HGETDEL key FIELDS numfields field [field …]`.
pub fn hgetdel(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    let (mut values, mut deleted) = (Vec::new(), false);
    for field in field_args::fields(args, 1, FieldError::NoCount)? {
        values.push(bulk_or_null(hash.get(field)?));
        deleted |= hash.remove(field)?;
    }
    hash.save();
    if deleted {
        keyspace.notify_removed(args.at(0)?, DELETED)?;
    }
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
    let mut event = None;
    for field in names {
        let found = hash.field(field)?;
        match (&found, change) {
            (Some(_), Change::Set(Some(when))) if when <= cx.now_ms => {
                hash.remove(field)?;
                event = Some(DELETED);
            }
            (Some((value, expiry_ms)), Change::Set(when)) if *expiry_ms != when => {
                hash.put_expiring(field, value, when)?;
                event = Some(if when.is_some() { EXPIRE } else { PERSIST });
            }
            _ => {}
        }
        values.push(bulk_or_null(found.map(|(value, _)| value)));
    }
    hash.save();
    if let Some(event) = event {
        keyspace.notify_removed(args.at(0)?, event)?;
    }
    Ok(Reply::Array(values))
}

fn parse<'a>(args: &Args<'a>, cx: &Cx) -> Result<(&'a [&'a [u8]], Change), CommandError> {
    let mut rest = args.from(2).iter();
    let option = ExpiryOption::parse(args.at(1)?, &mut rest).map_err(|_| FieldError::NoFields)?;
    let at = if option.is_some() { args.len() - rest.len() } else { 1 };
    if option == Some(ExpiryOption::KeepTtl) {
        return Err(FieldError::NoFields.into());
    }
    let names = match args.at(at) {
        Ok(word) if is(word, "FIELDS") && args.len() < at + 3 => {
            return Err(CommandError::WrongArity("hgetex"));
        }
        Ok(_) => field_args::fields(args, at, FieldError::NoCount)?,
        Err(_) => return Err(FieldError::NoFields.into()),
    };
    let change = match option {
        None | Some(ExpiryOption::KeepTtl) => Change::Nothing,
        Some(ExpiryOption::Persist) => Change::Set(None),
        Some(ExpiryOption::Time(unit, amount)) => {
            Change::Set(Some(field_args::deadline_ms(unit, amount, "hgetex", cx.now_ms)?))
        }
    };
    Ok((names, change))
}
