//! The handlers of JSON.SET, JSON.MSET and JSON.MERGE.

use std::collections::BTreeMap;

use datatypes::json::{
    Condition, Document, Json, JsonError, MemoryBudget, Need, Path, Target, apply, merge_targets,
    parsed_bytes, stored_memory, targets,
};
use datatypes::{Event, WriteView};
use resp::Reply;

use super::super::{Outcome, keyspace};
use super::{Opened, put};
use crate::args::is;
use crate::{Args, CommandError, Cx};

const SET: Event = Event::module("json.set");
const MERGED: Event = Event::module("json.merge");

/// Executes `JSON.SET key path value [NX | XX] [FORMAT STRING | JSON]`.
pub fn set(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let path = Path::new(args.at(1)?)?;
    let condition = options(args, "json.set", true)?;
    let mut keyspace = keyspace(kv, cx);
    let Opened { entry, document } = Opened::new(&mut keyspace, args.at(0)?, &path)?;
    let value = Json::parse(args.at(2)?)?;
    let Some(mut document) = document else {
        if condition == Condition::Present {
            return Ok(Reply::Null);
        }
        put(&mut keyspace, entry, created(&path, value)?)?;
        keyspace.notify(args.at(0)?, SET);
        return Ok(Reply::OK);
    };
    let written = if path.is_root() {
        document.root = value;
        condition != Condition::Missing
    } else {
        let mut memory = MemoryBudget::default();
        let targets = targets(&document, &path, condition, &mut memory)?;
        apply(&mut document, &targets, &value, false, &mut memory)?
    };
    if !written {
        return Ok(Reply::Null);
    }
    put(&mut keyspace, entry, document)?;
    keyspace.notify(args.at(0)?, SET);
    Ok(Reply::OK)
}

/// Executes `JSON.MERGE key path value [FORMAT STRING | JSON]`.
pub fn merge(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let path = Path::new(args.at(1)?)?;
    options(args, "json.merge", false)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    if let Some(object) = keyspace.split_value(&entry, &path)?.filter(|value| value.is_object())
        && let Json::Object(patch) = Json::parse(args.at(2)?)?
    {
        keyspace.merge_split(entry, object, *patch)?;
        keyspace.notify(args.at(0)?, MERGED);
        return Ok(Reply::OK);
    }
    let Opened { entry, document } = Opened::new(&mut keyspace, args.at(0)?, &path)?;
    let patch = Json::parse(args.at(2)?)?;
    let Some(mut document) = document else {
        put(&mut keyspace, entry, created(&path, patch)?)?;
        keyspace.notify(args.at(0)?, MERGED);
        return Ok(Reply::OK);
    };
    let mut memory = MemoryBudget::default();
    let targets = merge_targets(&document, &path, &mut memory)?;
    if !apply(&mut document, &targets, &patch, true, &mut memory)? {
        return Ok(Reply::Null);
    }
    put(&mut keyspace, entry, document)?;
    keyspace.notify(args.at(0)?, MERGED);
    Ok(Reply::OK)
}

/// Executes `JSON.MSET key path value [key path value …]`.
///
/// All paths are resolved against the documents as they were before the command.
pub fn mset(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let (triplets, []) = args.all().as_chunks() else { return Err(CommandError::WrongArity("json.mset")) };
    let mut keyspace = keyspace(kv, cx);
    let mut opened = BTreeMap::new();
    let mut writes = Vec::new();
    // All documents, values and matches are in memory at the same time, so they share one memory limit.
    let mut memory = MemoryBudget::default();
    let mut mentions = BTreeMap::new();
    triplets.iter().for_each(|[key, _, _]| *mentions.entry(key).or_insert(0) += 1);
    for [key, path, text] in triplets {
        if !opened.contains_key(key) {
            let only = Path::new(path).ok().filter(|_| mentions[key] == 1);
            let found = Opened::with(&mut keyspace, key, only.as_ref().map(|path| (path, Need::Whole)))?;
            memory.count(stored_memory(&found.entry)?)?;
            opened.insert(*key, found);
        }
        let path = Path::new(path)?;
        let targets = match &opened[key].document {
            _ if path.is_root() => vec![Target::Value(Vec::new())],
            Some(document) => targets(document, &path, Condition::None, &mut memory)?,
            None => return Err(JsonError::NotAtRoot.into()),
        };
        memory.add(parsed_bytes(text))?;
        writes.push((*key, targets, Json::parse(text)?));
    }
    for (key, targets, value) in writes {
        let Some(Opened { document, .. }) = opened.get_mut(key) else { continue };
        match document {
            Some(document) => drop(apply(document, &targets, &value, false, &mut memory)?),
            None => *document = Some(Document::new(value)),
        }
    }
    for (key, Opened { entry, document }) in opened {
        if let Some(document) = document {
            put(&mut keyspace, entry, document)?;
            keyspace.notify(key, Event::module("json.mset"));
        }
    }
    Ok(Reply::OK)
}

/// Creates the document for a missing key, which is allowed only if `path` is the root.
fn created(path: &Path<'_>, value: Json) -> Result<Document, JsonError> {
    if path.is_root() { Ok(Document::new(value)) } else { Err(JsonError::NotAtRoot) }
}

/// Parses the options after the value: FORMAT and, if `conditional` is true, NX or XX.
fn options(args: &Args<'_>, name: &'static str, conditional: bool) -> Result<Condition, CommandError> {
    let mut condition = Condition::None;
    let mut rest = args.from(3).iter();
    while let Some(word) = rest.next() {
        let open = conditional && condition == Condition::None;
        if is(word, "NX") && open {
            condition = Condition::Missing;
        } else if is(word, "XX") && open {
            condition = Condition::Present;
        } else if is(word, "FORMAT") {
            match *rest.next().ok_or(CommandError::WrongArity(name))? {
                b"STRING" | b"JSON" => {}
                _ => return Err(JsonError::Format.into()),
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok(condition)
}
