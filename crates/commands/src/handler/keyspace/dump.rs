//! The handlers of DUMP and RESTORE, which serialize values in Redis's RDB format.

use datatypes::json::Document;
use datatypes::rdb::{self, Members, RdbError, Value};
use datatypes::stream::Stream;
use datatypes::{
    Edit, Element, Elements, Event, Field, List, ReadView, Scored, SortedEdit, SortedSet, Type, Usage,
    WriteView, key,
};
use resp::Reply;

use super::super::{Outcome, keyspace, print_score, reader, remove};
use crate::args::{int, is};
use crate::{Args, CommandError, Cx};

pub fn dump(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key = args.at(0)?;
    let Some(record) = reader(kv, cx).lookup(key)? else { return Ok(Reply::Null) };
    Ok(Reply::Bulk(match record.kind {
        Type::Hash => {
            let fields = Elements::of(&record, cx.db, key)?.at(cx.now_ms)?.fields(kv)?;
            rdb::dump_hash(&record, &fields)
        }
        Type::Set => {
            let members = Elements::of(&record, cx.db, key)?.all(kv)?;
            rdb::dump_set(&record, &members)
        }
        Type::List => rdb::dump_list(&List::of(&record, cx.db, key)?.listpacks(kv)?),
        Type::SortedSet => {
            let elements = SortedSet::of(&record, cx.db, key)?.slice(kv, 0..u64::MAX)?;
            rdb::dump_sorted_set(&elements, record.large, print_score)
        }
        Type::Stream => match Stream::of(&record, cx.db, key)? {
            Some(stream) => rdb::dump_stream(&stream.value(kv)?, rdb::VERSION),
            None => return Ok(Reply::Null),
        },
        _ => rdb::dump(&record)?,
    }))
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
    let expiry_ms = options.expiry(ttl, cx.now_ms);
    if expiry_ms.is_some_and(|when| when <= cx.now_ms) {
        remove(&mut keyspace, args.at(0)?, entry);
        return Ok(Reply::OK);
    }
    keyspace.notify_replaced(&entry);
    match value {
        Value::String(text) => keyspace.put_string(entry, &text, expiry_ms),
        Value::Hash(fields) => {
            let hash = keyspace.create(entry, Type::Hash, cx.limits.hash, expiry_ms);
            restore_elements(hash, &fields)?;
        }
        Value::Json(root) => {
            let record = Document::new(root).record(expiry_ms)?;
            keyspace.put(entry, &record);
        }
        Value::ExpiringHash(fields) => {
            let hash = keyspace.create(entry, Type::Hash, cx.limits.hash, expiry_ms);
            restore_expiring(hash, &fields, cx)?;
        }
        Value::Set(members) => {
            let set = keyspace.create(entry, Type::Set, cx.limits.set, expiry_ms);
            restore_members(set, &members, cx)?;
        }
        Value::List(elements) => {
            let mut list = keyspace.create_list(entry, cx.limits.list, expiry_ms);
            list.fill(&elements)?;
            list.save()?;
        }
        Value::SortedSet(elements) => {
            let set = keyspace.create_sorted(entry, cx.limits.sorted_set, expiry_ms);
            restore_sorted_set(set, &elements)?;
        }
        Value::Stream(value) => {
            let mut stream = keyspace.create_stream(entry, expiry_ms)?;
            stream.fill(&value);
            stream.save();
        }
    }
    keyspace.notify(args.at(0)?, Event::generic("restore"));
    kv.set_usage(&key::head_buf(cx.db, args.at(0)?), cx.now_ms, options.usage.unwrap_or(Usage::New));
    Ok(Reply::OK)
}

fn restore_sorted_set(mut set: SortedEdit<'_, '_>, elements: &[Scored]) -> Result<(), CommandError> {
    for Scored { member, score } in elements {
        if !set.put(member, *score)? {
            return Err(RdbError::Format.into());
        }
    }
    set.save();
    Ok(())
}

fn restore_elements(mut collection: Edit<'_, '_>, elements: &[Element]) -> Result<(), CommandError> {
    for Element { name, value } in elements {
        if !collection.put(name, value)? {
            return Err(RdbError::Format.into());
        }
    }
    collection.save();
    Ok(())
}

/// Restores a hash whose fields have expiries. Fields that have already expired are skipped, and no key is
/// created if all have.
fn restore_expiring(mut hash: Edit<'_, '_>, fields: &[Field], cx: &Cx) -> Result<(), CommandError> {
    for Field { name, value, expiry_ms } in fields {
        let lives = expiry_ms.is_none_or(|when| when > cx.now_ms);
        if lives && !hash.put_expiring(name, value, *expiry_ms)? {
            return Err(RdbError::Format.into());
        }
    }
    hash.replace();
    Ok(())
}

fn restore_members(mut set: Edit<'_, '_>, members: &Members, cx: &Cx) -> Result<(), CommandError> {
    let limit = if members.listpack { cx.limits.set.entries } else { cx.limits.intset_entries };
    if members.listpack {
        set.convert_to_listpack();
    }
    // Like Redis, choose the large encoding from the number of members before adding any.
    if members.members.len() as u64 > limit {
        set.convert_to_large()?;
    }
    for member in &members.members {
        if !set.add(member, cx.limits.intset_entries)? {
            return Err(RdbError::Format.into());
        }
    }
    set.save();
    Ok(())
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
    fn expiry(&self, ttl: u64, now_ms: u64) -> Option<u64> {
        match ttl {
            0 => None,
            _ if self.absolute => Some(ttl),
            _ => Some(ttl.saturating_add(now_ms).min(EXPIRY_MS_MAX)),
        }
    }
}

/// The latest expiry in Unix milliseconds; a later one would not fit into an integer reply.
const EXPIRY_MS_MAX: u64 = i64::MAX as u64;
