//! The handlers of RENAME, RENAMENX, COPY and MOVE. The proxy ensures that source and destination are in one
//! group.

use datatypes::{Event, WriteView};
use resp::Reply;

use super::super::{Outcome, flag, keyspace};
use crate::args::{database, is};
use crate::{Args, CommandError, Cx, DATABASES_MAX};

pub fn rename(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    move_key(kv, args, cx, true)?;
    Ok(Reply::OK)
}

pub fn renamenx(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(flag(move_key(kv, args, cx, false)?))
}

/// Renames a key, keeping its expiry, and returns true if the key was renamed.
fn move_key(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, replace: bool) -> Result<bool, CommandError> {
    let from = args.at(0)?;
    let to = args.at(1)?;
    let mut keyspace = keyspace(kv, cx);
    let source = keyspace.entry(from)?;
    let kind = source.kind().ok_or(CommandError::NoSuchKey)?;
    if from == to {
        return Ok(false);
    }
    let target = keyspace.entry(to)?;
    if !replace && target.live().is_some() {
        return Ok(false);
    }
    let old = target.kind();
    keyspace.rename(source, target)?;
    keyspace.notify(from, Event::generic("rename_from"));
    keyspace.notify(to, Event::generic("rename_to"));
    keyspace.notify_overwritten(cx.db, to, old, kind);
    Ok(true)
}

/// Executes `COPY source destination [DB n] [REPLACE]`.
pub fn copy(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let from = args.at(0)?;
    let to = args.at(1)?;
    let (db, replace) = copy_options(args, cx.databases)?;
    let db = db.map_or(cx.db, |db| kv.databases().stored(db));
    if db == cx.db && from == to {
        return Err(CommandError::SameObject);
    }
    let mut keyspace = keyspace(kv, cx);
    let source = keyspace.read_entry(from)?;
    let Some(kind) = source.kind() else { return Ok(flag(false)) };
    let target = keyspace.entry_in(db, to)?;
    if !replace && target.live().is_some() {
        return Ok(flag(false));
    }
    let old = target.kind();
    keyspace.copy(&source, target)?;
    keyspace.notify_in(db, to, Event::generic("copy_to"));
    keyspace.notify_overwritten(db, to, old, kind);
    Ok(flag(true))
}

/// Returns true if these COPY arguments name a destination database other than 0, which cluster mode does not
/// have.
pub fn copies_elsewhere(args: &Args<'_>) -> bool {
    copy_options(args, DATABASES_MAX).is_ok_and(|(db, _)| db.is_some_and(|db| db != 0))
}

/// Parses the COPY options `[DB n] [REPLACE]`.
fn copy_options(args: &Args<'_>, databases: u8) -> Result<(Option<u8>, bool), CommandError> {
    let mut db = None;
    let mut replace = false;
    let mut rest = args.from(2).iter();
    while let Some(word) = rest.next() {
        if is(word, "REPLACE") {
            replace = true;
        } else if is(word, "DB") {
            db = Some(database(rest.next().ok_or(CommandError::Syntax)?, databases)?);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((db, replace))
}

/// Executes `MOVE key db`. The key keeps its expiry, and an existing key in the destination is never
/// overwritten.
pub fn move_to_database(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key = args.at(0)?;
    let db = kv.databases().stored(database(args.at(1)?, cx.databases)?);
    if db == cx.db {
        return Err(CommandError::SameObject);
    }
    let mut keyspace = keyspace(kv, cx);
    let source = keyspace.entry(key)?;
    let target = keyspace.entry_in(db, key)?;
    if source.live().is_none() || target.live().is_some() {
        return Ok(flag(false));
    }
    keyspace.rename(source, target)?;
    keyspace.notify(key, Event::generic("move_from"));
    keyspace.notify_in(db, key, Event::generic("move_to"));
    Ok(flag(true))
}
