//! The handlers of the HyperLogLog commands.

use datatypes::hyperloglog::{self, HyperLogLog, REGISTERS, Registers, Sketch};
use datatypes::{Entry, Event, Keyspace, StringForm, WriteView};
use resp::Reply;

use super::{Outcome, flag, keyspace, old_string, string_bytes};
use crate::args::is;
use crate::error::HllDebugError;
use crate::{Args, CommandError, Cx};

const PFADD: Event = Event::string("pfadd");

/// Executes `PFADD key [element …]` and returns 1 if the estimated cardinality may have changed.
pub fn pfadd(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    let (mut log, mut changed) = match old_string(&mut keyspace, &entry)? {
        Some(value) => (Sketch::parse(&value)?.edit(), false),
        None => (HyperLogLog::default(), true),
    };
    for element in args.from(1) {
        changed |= log.add(element, cx.limits.hll_sparse_bytes)?;
    }
    if changed {
        log.invalidate_cache();
        put(&mut keyspace, entry, log);
        keyspace.notify(args.at(0)?, PFADD);
    }
    Ok(flag(changed))
}

/// Executes `PFCOUNT key [key …]`. It is a write command because it caches the estimate of a single key in
/// that key's value.
pub fn pfcount(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    if args.len() > 1 {
        return pfcount_uncached(kv, args, cx);
    }
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.read_entry(args.at(0)?)?;
    let Some(value) = old_string(&mut keyspace, &entry)? else { return Ok(Reply::Int(0)) };
    let sketch = Sketch::parse(&value)?;
    if let Some(estimate) = sketch.cached() {
        return Ok(integer(estimate));
    }
    let estimate = sketch.estimate()?;
    let mut log = sketch.edit();
    log.cache(estimate);
    put(&mut keyspace, entry, log);
    Ok(integer(estimate))
}

/// Executes PFCOUNT without reading or writing a cached estimate.
pub fn pfcount_uncached(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(integer(hyperloglog::estimate(&union(kv, args.all(), cx)?.registers)))
}

/// Executes `PFMERGE destination [source …]`. The destination is one of the inputs, and it becomes dense if
/// any input is dense.
pub fn pfmerge(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let union = union(kv, args.all(), cx)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    let mut log = match old_string(&mut keyspace, &entry)? {
        Some(value) => Sketch::parse(&value)?.edit(),
        None => HyperLogLog::default(),
    };
    if union.any_dense {
        log.make_dense()?;
    }
    log.merge(&union.registers, cx.limits.hll_sparse_bytes)?;
    log.invalidate_cache();
    put(&mut keyspace, entry, log);
    keyspace.notify(args.at(0)?, PFADD);
    Ok(Reply::OK)
}

/// Executes `PFDEBUG GETREG | DECODE | ENCODING | TODENSE key`. GETREG also converts the value to the dense
/// encoding, as in Redis.
pub fn pfdebug(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let subcommand = args.at(0)?;
    let key = args.at(1)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(key)?;
    let Some(value) = old_string(&mut keyspace, &entry)? else { return Err(HllDebugError::NoKey.into()) };
    let sketch = Sketch::parse(&value)?;
    let is_dense = sketch.is_dense();
    if is(subcommand, "ENCODING") {
        return Ok(Reply::Simple(if is_dense { "dense" } else { "sparse" }));
    }
    if is(subcommand, "DECODE") {
        return sketch.describe().map(Reply::bulk).ok_or(HllDebugError::NotSparse.into());
    }
    let reply = if is(subcommand, "GETREG") {
        let registers = sketch.registers()?;
        Reply::Array(registers.iter().map(|&count| Reply::Int(count.into())).collect())
    } else if is(subcommand, "TODENSE") {
        flag(!is_dense)
    } else {
        return Err(HllDebugError::Unknown(subcommand.to_vec()).into());
    };
    if !is_dense {
        let mut log = sketch.edit();
        log.make_dense()?;
        put(&mut keyspace, entry, log);
    }
    Ok(reply)
}

struct Union {
    registers: Registers,
    any_dense: bool,
}

/// Merges the registers of the HyperLogLogs at `keys`, skipping missing keys.
fn union(kv: &mut dyn WriteView, keys: &[&[u8]], cx: &Cx) -> Result<Union, CommandError> {
    let mut union = Union { registers: [0; REGISTERS], any_dense: false };
    for key in keys {
        let Some(value) = string_bytes(kv, key, cx)? else { continue };
        let sketch = Sketch::parse(&value)?;
        union.any_dense |= sketch.is_dense();
        sketch.merge_into(&mut union.registers)?;
    }
    Ok(union)
}

fn put(keyspace: &mut Keyspace<'_>, entry: Entry, log: HyperLogLog) {
    let expiry_ms = entry.live().and_then(|record| record.expiry_ms);
    keyspace.put_string_as(entry, &log.into_value(), StringForm::Raw, expiry_ms);
}

fn integer(estimate: u64) -> Reply {
    Reply::Int(estimate.cast_signed())
}
