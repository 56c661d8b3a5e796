//! Converts command replies to Lua values.
//!
//! In RESP2, null becomes `false`, and there are no maps, sets, doubles or booleans. In RESP3, null becomes
//! `nil`, and maps, sets and doubles become tables with one field that names their type.

use std::ffi::CStr;

use resp::{Aggregate, Protocol, Reply};

use crate::stack::{Item, Stack};

/// Pushes the Lua value that `redis.call` returns for a reply.
pub fn push(stack: &mut Stack<'_>, reply: &Reply, protocol: Protocol) {
    let resp3 = protocol == Protocol::Resp3;
    let inner = |stack: &mut Stack<'_>, item: &Reply| push(stack, item, protocol);
    let shown = |kind| if resp3 { kind } else { Aggregate::Array };
    match reply {
        Reply::Int(number) => stack.push_number(*number as f64),
        Reply::Simple(text) => tagged(stack, c"ok", |stack| stack.push_text(text.as_bytes())),
        Reply::Status(text) => tagged(stack, c"ok", |stack| stack.push_text(text)),
        Reply::Error(text) => reply_error(stack, text),
        Reply::Null | Reply::NullArray if resp3 => stack.push_nil(),
        Reply::Null | Reply::NullArray => stack.push_boolean(false),
        Reply::Array(items) | Reply::Push(items) => {
            aggregate(stack, Aggregate::Array, items.len(), items.iter(), inner)
        }
        Reply::Set(items) => aggregate(stack, shown(Aggregate::Set), items.len(), items.iter(), inner),
        Reply::Map(pairs) => {
            let items = pairs.iter().flat_map(|(key, item)| [key, item]);
            aggregate(stack, shown(Aggregate::Map), 2 * pairs.len(), items, inner);
        }
        Reply::Bulks(kind, bulks) => {
            aggregate(stack, shown(*kind), bulks.len(), bulks.iter(), |stack, text| stack.push_text(text))
        }
        Reply::Double(number) if resp3 => tagged(stack, c"double", |stack| stack.push_number(*number)),
        Reply::Double(number) => {
            let mut text = Vec::new();
            resp::number::put_double(&mut text, *number);
            stack.push_text(&text);
        }
        Reply::Bool(yes) if resp3 => stack.push_boolean(*yes),
        Reply::Bool(yes) => stack.push_number(u8::from(*yes).into()),
        Reply::BigNumber(digits) if resp3 => tagged(stack, c"big_number", |stack| stack.push_text(digits)),
        Reply::Verbatim(format, text) if resp3 => tagged(stack, c"verbatim_string", |stack| {
            tagged(stack, c"string", |stack| stack.push_text(text));
            stack.push_text(format);
            stack.set_field(c"format");
        }),
        Reply::Bulk(text) | Reply::BigNumber(text) | Reply::Verbatim(_, text) => stack.push_text(text),
        Reply::Pieces(pieces) => stack.push_text(&pieces.concat()),
        Reply::Spooled(_) => unreachable!("the commands of a script have no spool"),
        Reply::Raw(bytes) => match resp::parse(bytes, protocol) {
            Ok(Some((reply, _))) => push(stack, &reply, protocol),
            _ => stack.push_nil(),
        },
    }
}

/// Pushes an array of strings.
pub fn strings(stack: &mut Stack<'_>, texts: &[&[u8]]) {
    aggregate(stack, Aggregate::Array, texts.len(), texts.iter(), |stack, text| stack.push_text(text));
}

/// Pushes the table `{err = text}` for an error; `text` begins with the error code.
pub fn error(stack: &mut Stack<'_>, text: &[u8]) {
    tagged(stack, c"err", |stack| stack.push_text(text));
}

/// Pushes the error table for a command's error reply, marked so that the error statistics do not count it twice.
pub fn reply_error(stack: &mut Stack<'_>, text: &[u8]) {
    error(stack, text);
    stack.push_boolean(true);
    stack.set_field(c"ignore_error_stats_update");
}

fn tagged(stack: &mut Stack<'_>, tag: &CStr, push: impl FnOnce(&mut Stack<'_>)) {
    stack.push_table(0, 1);
    push(stack);
    stack.set_field(tag);
}

/// Pushes the Lua form of `len` items, which for a map are alternating keys and values.
fn aggregate<T>(
    stack: &mut Stack<'_>,
    kind: Aggregate,
    len: usize,
    mut items: impl Iterator<Item = T>,
    push: impl Fn(&mut Stack<'_>, T),
) {
    let (tag, is_map) = match kind {
        Aggregate::Map => (c"map", true),
        Aggregate::Set => (c"set", false),
        _ => {
            stack.push_table(len, 0);
            return (1..).zip(items).for_each(|(index, item)| {
                push(stack, item);
                stack.set_element(index);
            });
        }
    };
    tagged(stack, tag, |stack| {
        stack.push_table(0, if is_map { len / 2 } else { len });
        while let Some(key) = items.next() {
            push(stack, key);
            match is_map.then(|| items.next()).flatten() {
                Some(value) => push(stack, value),
                None => stack.push_boolean(true),
            }
            if stack.get(stack.top() - 1) == Item::Nil { stack.pop(2) } else { stack.set_pair() }
        }
    });
}
