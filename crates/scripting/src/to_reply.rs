//! Converts a script's return value to a reply.
//!
//! A table's type is given by its first known field (`err`, `ok`, `double`, …); any other table is an array
//! up to its first `nil`. Metatables are ignored. A value that is nested too deeply is replaced by an error,
//! and a reply that is too large becomes one error.

use bytes::Bytes;
use mlua::{Table, Value};
use resp::{Protocol, Reply};

use crate::error::flatten;
use crate::format::{lua_number, to_integer};
use crate::interrupt::Interrupter;
use crate::stack::{Item, Slot, Stack};

/// The maximum nesting depth of tables in a script's reply.
const DEPTH_MAX: usize = 255;
/// The bytes that each element counts towards the reply size limit, in addition to its text.
const ELEMENT_BYTES: usize = 64;

/// Converts the return value of one run to a reply, within a size limit.
pub struct Builder<'a> {
    interrupter: &'a Interrupter,
    /// The RESP version that the script chose, which may differ from its client's.
    protocol: Protocol,
    bytes_left: usize,
    depth: usize,
}

/// Error: the reply exceeded the size limit, or the script was stopped while it was built.
struct TooLarge;

type Built = Result<Reply, TooLarge>;

impl<'a> Builder<'a> {
    pub fn new(interrupter: &'a Interrupter, protocol: Protocol, bytes_max: usize) -> Self {
        Self { interrupter, protocol, bytes_left: bytes_max, depth: 0 }
    }

    /// Converts the top value to a reply, or to an error reply if it is too large.
    pub fn build(mut self, stack: &mut Stack<'_>) -> Reply {
        const TOO_LARGE: &str = "ERR the reply of the script is too large";
        self.value(stack, stack.top()).unwrap_or_else(|TooLarge| {
            self.interrupter.note_refusal(TOO_LARGE);
            Reply::error(TOO_LARGE)
        })
    }

    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot) -> Built {
        self.spend(ELEMENT_BYTES)?;
        self.interrupter.step().map_err(|_| TooLarge)?;
        match stack.get(slot) {
            Item::Text(text) => Ok(Reply::Bulk(self.text(text)?)),
            Item::Boolean(yes) => Ok(self.boolean(yes)),
            Item::Number(number) => Ok(Reply::Int(to_integer(number))),
            Item::Table => self.nested(stack, slot),
            _ => Ok(Reply::Null),
        }
    }

    fn boolean(&self, yes: bool) -> Reply {
        match (self.protocol, yes) {
            (Protocol::Resp3, _) => Reply::Bool(yes),
            (Protocol::Resp2, true) => Reply::Int(1),
            (Protocol::Resp2, false) => Reply::Null,
        }
    }

    fn nested(&mut self, stack: &mut Stack<'_>, table: Slot) -> Built {
        if self.depth == DEPTH_MAX {
            return Ok(Reply::error("ERR reached lua stack limit"));
        }
        self.depth += 1;
        let top = stack.top();
        let reply = self.table(stack, table);
        stack.pop(stack.top() - top);
        self.depth -= 1;
        reply
    }

    fn table(&mut self, stack: &mut Stack<'_>, table: Slot) -> Built {
        if let Item::Text(text) = stack.push_field(table, c"err") {
            return Ok(Reply::Error(self.line(text)?));
        }
        if let Item::Text(text) = stack.push_field(table, c"ok") {
            return Ok(Reply::Status(self.line(text)?));
        }
        if let Item::Number(number) = stack.push_field(table, c"double") {
            return Ok(Reply::Double(number));
        }
        if let Item::Text(digits) = stack.push_field(table, c"big_number") {
            return Ok(Reply::BigNumber(self.line(digits)?));
        }
        if stack.push_field(table, c"verbatim_string") == Item::Table
            && let Some(reply) = self.verbatim(stack, stack.top())?
        {
            return Ok(reply);
        }
        if stack.push_field(table, c"map") == Item::Table {
            return self.map(stack, stack.top());
        }
        if stack.push_field(table, c"set") == Item::Table {
            return self.set(stack, stack.top());
        }
        self.array(stack, table)
    }

    fn verbatim(&mut self, stack: &mut Stack<'_>, table: Slot) -> Result<Option<Reply>, TooLarge> {
        let Item::Text(format) = stack.push_field(table, c"format") else { return Ok(None) };
        let mut name = [b' '; 3];
        name.iter_mut().zip(format).for_each(|(to, from)| *to = *from);
        flatten(&mut name);
        let Item::Text(text) = stack.push_field(table, c"string") else { return Ok(None) };
        Ok(Some(Reply::Verbatim(name, self.text(text)?)))
    }

    fn map(&mut self, stack: &mut Stack<'_>, table: Slot) -> Built {
        let mut pairs = Vec::new();
        let mut cursor = 0;
        while stack.push_next(table, &mut cursor) {
            pairs.push((self.value(stack, stack.top() - 1)?, self.value(stack, stack.top())?));
            stack.pop(2);
        }
        Ok(Reply::Map(pairs))
    }

    fn set(&mut self, stack: &mut Stack<'_>, table: Slot) -> Built {
        let mut members = Vec::new();
        let mut cursor = 0;
        while stack.push_next(table, &mut cursor) {
            members.push(self.value(stack, stack.top() - 1)?);
            stack.pop(2);
        }
        Ok(Reply::Set(members))
    }

    fn array(&mut self, stack: &mut Stack<'_>, table: Slot) -> Built {
        let mut items = Vec::with_capacity(stack.length(table).min(64));
        while stack.push_element(table, items.len() + 1) != Item::Nil {
            items.push(self.value(stack, stack.top())?);
            stack.pop(1);
        }
        Ok(Reply::Array(items))
    }

    fn text(&mut self, text: &[u8]) -> Result<Bytes, TooLarge> {
        self.spend(text.len())?;
        Ok(Bytes::copy_from_slice(text))
    }

    /// Copies a text for a single-line reply, replacing line breaks by spaces.
    fn line(&mut self, text: &[u8]) -> Result<Bytes, TooLarge> {
        self.spend(text.len())?;
        let mut text = text.to_vec();
        flatten(&mut text);
        Ok(text.into())
    }

    fn spend(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(TooLarge)?;
        Ok(())
    }
}

/// Returns a table's field without consulting its metatable, or nil.
pub fn field(table: &Table, name: &str) -> Value {
    table.raw_get(name).unwrap_or(Value::Nil)
}

pub fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Returns the bytes of a Lua string, or of a number as Lua prints it; `None` for other types.
pub fn text(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        other => number(other).map(|number| lua_number(number).into_bytes()),
    }
}
