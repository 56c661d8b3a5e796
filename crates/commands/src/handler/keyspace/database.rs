//! The handlers of DBSIZE, KEYS, FLUSHDB and FLUSHALL. Each group executes them on its slots that the client
//! sees, and the proxy merges the replies.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{Coverage, ReadView, SLOT_COUNT, WideChange, WriteView, glob, slots};
use resp::{Aggregate, Reply};
use search::Catalog;

use super::super::Outcome;
use crate::args::is;
use crate::handler::items::Items;
use crate::{Args, CommandError, Cx};

pub fn dbsize(kv: &mut dyn ReadView, _: &Args<'_>, cx: &Cx) -> Outcome {
    let slots = kv.scope();
    Ok(Reply::Int(slots::key_count(kv, &slots, cx.db)?.cast_signed()))
}

/// Executes `KEYS pattern`. The proxy may append a first slot and an exclusive end slot to fetch the keys
/// range by range.
pub fn keys(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let pattern = args.at(0)?;
    let slot_arg = |at| u16::try_from(args.int(at)?).map_err(|_| CommandError::InvalidSlot);
    let (from, end) = if args.from(1).is_empty() { (0, SLOT_COUNT) } else { (slot_arg(1)?, slot_arg(2)?) };
    let scope = kv.scope();
    let mut found = Items::new(cx);
    slots::walk(kv, &scope, (from..end, b""), cx.db, cx.now_ms, &mut |head, kind| {
        if kind.is_some() && glob::matches(pattern, head.key) {
            found.push_string(head.key);
        }
        ControlFlow::Continue(())
    })?;
    Ok(found.into_reply(Aggregate::Array))
}

/// Executes `FLUSHDB [ASYNC | SYNC]`. Both modes are the same here, because deleting a key range is cheap.
pub fn flushdb(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    check_flush_mode(args)?;
    let selected = kv.databases().selected(cx.db);
    if selected == 0 {
        drop_indexes(kv, args, cx)?;
    }
    kv.change_borrowed(WideChange::Flush(selected))?;
    let slots = kv.scope();
    slots::flush_database(kv, &slots, cx.db)?;
    Ok(Reply::OK)
}

pub fn flushall(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    check_flush_mode(args)?;
    drop_indexes(kv, args, cx)?;
    kv.change_borrowed(WideChange::FlushAll)?;
    let slots = kv.scope();
    slots::flush_all(kv, &slots)?;
    Ok(Reply::OK)
}

/// Drops all indexes, if there are any and the command covers all groups. A flush of database 0 begins with this.
pub fn drop_indexes(kv: &mut dyn WriteView, _: &Args<'_>, cx: &Cx) -> Outcome {
    if kv.coverage() == Coverage::SomeSlots {
        return Ok(Reply::OK);
    }
    kv.admit_keys(&|_| false)?;
    let catalog = Catalog::read(kv)?;
    if catalog.indexes().is_empty() {
        return Ok(Reply::OK);
    }
    let record = catalog.changed(cx.now_ms, |catalog| {
        catalog.drop_all();
        Ok(())
    })?;
    share_catalog(kv, &record)
}

/// Makes all groups adopt the record of a catalog.
pub fn share_catalog(kv: &mut dyn WriteView, record: &Bytes) -> Outcome {
    if kv.coverage() == Coverage::SomeSlots {
        return Err(CommandError::SeveralGroups("ft.create"));
    }
    kv.change_borrowed(WideChange::Catalog(record.clone()))?;
    Catalog::adopt(kv, record)?;
    Ok(Reply::OK)
}

pub fn check_flush_mode(args: &Args<'_>) -> Result<(), CommandError> {
    match args.all() {
        [] => Ok(()),
        [mode] if is(mode, "SYNC") || is(mode, "ASYNC") => Ok(()),
        _ => Err(CommandError::Syntax),
    }
}
