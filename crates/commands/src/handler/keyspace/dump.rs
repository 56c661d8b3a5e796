//! The handlers of DUMP and RESTORE, which serialize values in Redis's RDB format.

use datatypes::types::{Key, Target};
use datatypes::{Event, ReadView, Usage, WriteView, key, rdb};
use resp::Reply;

use super::super::{Outcome, items::Body, keyspace, print_score, reader, remove};
use crate::args::{int, is};
use crate::{Args, CommandError, Cx};

pub fn dump(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let name = args.at(0)?;
    let Some(record) = reader(kv, cx).lookup(name)? else { return Ok(Reply::Null) };
    let key = Key { db: cx.db, name, record, now_ms: cx.now_ms };
    let Some(mut body) = Body::of(cx) else { return Ok(Reply::Bulk(key.dump(kv, print_score)?)) };
    key.dump_in_pieces(kv, print_score, |piece| body.extend(piece))?;
    Ok(body.into_string())
}

/// Executes `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME s | FREQ n]`.
///
/// RESTORE-ASKING uses this handler too; it differs only in how the proxy routes it.
pub fn restore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = Options::parse(args.from(3))?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    if !options.replace && entry.live().is_some() {
        return Err(CommandError::BusyKey);
    }
    let ttl = u64::try_from(args.int(1)?).map_err(|_| CommandError::InvalidTtl)?;
    let value = rdb::restore(args.at(2)?)?;
    let expiry_ms = options.expiry(ttl, cx);
    if expiry_ms.is_some_and(|when| when <= cx.now_ms) {
        remove(&mut keyspace, args.at(0)?, entry);
        return Ok(Reply::OK);
    }
    let old = entry.kind();
    let kind = value.kind();
    keyspace.notify_replaced(&entry);
    value.store(Target {
        keyspace: &mut keyspace,
        entry,
        expiry_ms,
        limits: &cx.limits,
        now_ms: cx.now_ms,
    })?;
    keyspace.notify(args.at(0)?, Event::generic("restore"));
    keyspace.notify_overwritten(cx.db, args.at(0)?, old, kind);
    kv.set_usage(&key::head_buf(cx.db, args.at(0)?), cx.now_ms, options.usage.unwrap_or(Usage::New));
    Ok(Reply::OK)
}

/// The options of RESTORE.
#[derive(Debug, Default)]
struct Options {
    replace: bool,
    /// True if ABSTTL was given, so the TTL argument is a Unix time in milliseconds.
    absolute: bool,
    /// The value of IDLETIME or FREQ.
    usage: Option<Usage>,
}

impl Options {
    fn parse(words: &[&[u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut rest = words.iter();
        while let Some(word) = rest.next() {
            if is(word, "REPLACE") {
                options.replace = true;
            } else if is(word, "ABSTTL") {
                options.absolute = true;
            } else if is(word, "IDLETIME") && !matches!(options.usage, Some(Usage::Frequency(_))) {
                let seconds = int(rest.next().ok_or(CommandError::Syntax)?)?;
                let seconds = u64::try_from(seconds).map_err(|_| CommandError::InvalidIdletime)?;
                options.usage = Some(Usage::IdleMs(seconds.saturating_mul(1000)));
            } else if is(word, "FREQ") && !matches!(options.usage, Some(Usage::IdleMs(_))) {
                let counter = int(rest.next().ok_or(CommandError::Syntax)?)?;
                let counter = u8::try_from(counter).map_err(|_| CommandError::InvalidFrequency)?;
                options.usage = Some(Usage::Frequency(counter));
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    /// Converts RESTORE's TTL argument into an expiry in Unix milliseconds; a TTL of 0 means no expiry.
    fn expiry(&self, ttl: u64, cx: &Cx) -> Option<u64> {
        let when = match ttl {
            0 => return None,
            _ if self.absolute => ttl,
            _ => ttl.saturating_add(cx.now_ms),
        };
        Some(when.saturating_add(cx.margin_ms(when, !self.absolute)).min(EXPIRY_MS_MAX))
    }
}

/// The latest expiry in Unix milliseconds; a later one would not fit into an integer reply.
const EXPIRY_MS_MAX: u64 = i64::MAX as u64;
