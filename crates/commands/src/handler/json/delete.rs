//! The handlers of JSON.DEL (also called JSON.FORGET) and JSON.CLEAR.

use datatypes::json::{clear as empty, is_clearable, outermost};
use datatypes::{Event, WriteView};
use resp::Reply;

use super::super::{Outcome, count, keyspace};
use super::{Opened, path, put};
use crate::{Args, Cx};

const DELETED: Event = Event::module("json.del");

/// Executes `JSON.DEL key [path]`. Deleting the root, or the last element of the root, deletes the key.
pub fn del(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let path = path(args, 1)?;
    let mut keyspace = keyspace(kv, cx);
    let Opened { entry, document } = Opened::new(&mut keyspace, args.at(0)?, &path)?;
    let Some(mut document) = document else { return Ok(Reply::Int(0)) };
    if path.is_root() {
        keyspace.remove(entry);
        keyspace.notify(args.at(0)?, DELETED);
        return Ok(Reply::Int(1));
    }
    let places = outermost(document.locations(&path, |_| true)?.into_iter().flatten().collect());
    let removed = document.root.remove(&places);
    if removed > 0 && document.is_empty() {
        keyspace.remove(entry);
    } else if removed > 0 {
        put(&mut keyspace, entry, document)?;
    }
    if removed > 0 {
        keyspace.notify(args.at(0)?, DELETED);
    }
    Ok(count(removed))
}

/// Executes `JSON.CLEAR key [path]` and returns the number of containers emptied and numbers set to 0.
pub fn clear(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let path = path(args, 1)?;
    let mut keyspace = keyspace(kv, cx);
    let (entry, mut document) = Opened::new(&mut keyspace, args.at(0)?, &path)?.existing()?;
    let places = document.locations(&path, is_clearable)?;
    let mut cleared = 0;
    for place in places.into_iter().flatten() {
        // The value may be gone because an enclosing container was already cleared.
        if let Some(value) = document.root.at_mut(&place) {
            empty(value);
            cleared += 1;
        }
    }
    if cleared > 0 {
        put(&mut keyspace, entry, document)?;
        keyspace.notify(args.at(0)?, Event::module("json.clear"));
    }
    Ok(count(cleared))
}
