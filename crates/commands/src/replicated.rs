//! Executes the commands that another server has recorded for its replicas or its append-only file.
//!
//! Their expiry times are absolute and often past, and that server records the deletion of each expired key itself. Here a key
//! would expire in the middle of its history, so that a later PEXPIREAT finds nothing to extend and a later INCR creates a key
//! that never expires. The commands therefore run at time 0.

use datatypes::{Reader, WriteView};
use resp::Reply;

use crate::{
    Args, CommandError, Cx, Handler, Id, Spec, WriteFn,
    doc::Group,
    handler::{sort, stream},
    journal,
};

/// The error for an import into a cluster that has keys.
pub const HAS_KEYS: &str =
    "ERR the cluster has keys, which an import would delete: use a cluster without keys";

/// Executes a command that has a handler. `cx` has the present time.
pub fn execute(spec: &Spec, kv: &mut dyn WriteView, args: &[&[u8]], cx: &Cx) -> Result<Reply, CommandError> {
    // Since Redis 7.2, LSET uses only the low 32 bits of its index, and is recorded with all of them.
    if let (Id::Lset, &[key, index, element]) = (spec.id, args)
        && let Some(index) = resp::number::parse_i64(index).filter(|&index| i32::try_from(index).is_err())
    {
        return execute(spec, kv, &[key, (index as i32).to_string().as_bytes(), element], cx);
    }
    // Redis 7.0 accepts the lowest count, with which LREM removes every match.
    if let (Id::Lrem, &[key, b"-9223372036854775808", element]) = (spec.id, args) {
        return execute(spec, kv, &[key, b"0", element], cx);
    }
    let cx = Cx { now_ms: time_for(spec, kv, args, cx)?, ..*cx };
    let args = Args::new(args);
    let write: WriteFn = match spec.handler() {
        _ if spec.id == Id::Xadd => stream::recorded_xadd,
        _ if spec.id == Id::Xtrim => stream::recorded_xtrim,
        _ if spec.id == Id::Xsetid => stream::recorded_xsetid,
        _ if spec.id == Id::Sort => sort::recorded_sort,
        Some(Handler::Write(write)) => write,
        Some(Handler::Read(read)) => return read(kv, &args, &cx),
        None => return Err(CommandError::Syntax),
    };
    journal::record(spec, write, kv, &args, &cx)
}

/// Returns the time at which to execute a command. Stream commands record the time and limit delivery times to it, so they
/// get the present, or the last moment of their stream.
fn time_for(spec: &Spec, kv: &mut dyn WriteView, args: &[&[u8]], cx: &Cx) -> Result<u64, CommandError> {
    let Some(at) = spec.key_positions(args).next().filter(|_| spec.doc.group == Group::Stream) else {
        return Ok(0);
    };
    let expiry_ms = Reader::new(kv, cx.db, 0).peek(args[at])?.and_then(|record| record.expiry_ms);
    Ok(expiry_ms.map_or(cx.now_ms, |ms| cx.now_ms.min(ms.saturating_sub(1))))
}
