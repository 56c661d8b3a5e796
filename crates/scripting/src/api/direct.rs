//! Native functions that work on Luau's stack and raise their own errors, so that no Lua code stands between them and a
//! script.

use std::borrow::Cow;

use mlua::{Lua, Table};

use super::params::{bad_argument, read_number};
use super::{Failure, fail};
use crate::format::{lua_number, to_integer};
use crate::stack::{self, Context, Item, Slot, Stack};
use crate::{dialect, to_lua};

/// The most arguments of a native function, which is slightly more than `unpack` returns.
const ARGUMENTS_MAX: Slot = 8250;
/// The field of a library that holds its direct functions, until the prelude has wrapped the others.
const FIELD: &str = "direct";

pub type Done = Result<(), Failure>;

/// Adds a function to a library. Its results are the values that it pushes.
pub fn add(
    lua: &Lua,
    library: &Table,
    name: &str,
    run: impl Fn(&mut Stack<'_>, &Context<'_>) -> Done + 'static,
) -> mlua::Result<()> {
    let function = stack::function(lua, move |stack, context| {
        let done = if stack.args() > ARGUMENTS_MAX {
            fail("stack overflow (too many arguments)")
        } else {
            run(stack, context)
        };
        match done {
            Ok(()) => return,
            Err(Failure::Message(message)) => stack.push_located(&message),
            Err(Failure::Error(text)) => to_lua::error(stack, &text),
            Err(Failure::Vm(error)) => stack.push_text(dialect::message(&error).as_bytes()),
        }
        stack.raise();
    })?;
    let functions = library.raw_get::<Option<Table>>(FIELD)?.map_or_else(|| lua.create_table(), Ok)?;
    functions.raw_set(name, function)?;
    library.raw_set(FIELD, functions)
}

pub fn type_name(item: Item<'_>) -> &'static str {
    match item {
        Item::Nil => "nil",
        Item::Boolean(_) => "boolean",
        Item::Number(_) => "number",
        Item::Text(_) => "string",
        Item::Table => "table",
        Item::Null => "userdata",
        Item::Other(name) => name,
    }
}

/// Returns the bytes of a string, or of a number as Lua prints it.
pub fn text_of(item: Item<'_>) -> Option<Cow<'_, [u8]>> {
    match item {
        Item::Text(text) => Some(text.into()),
        Item::Number(number) => Some(lua_number(number).into_bytes().into()),
        _ => None,
    }
}

/// Returns a number, or the value of a numeric string.
pub fn number_of(item: Item<'_>) -> Option<f64> {
    match item {
        Item::Text(text) => read_number(text),
        Item::Number(number) => Some(number),
        _ => None,
    }
}

/// Returns an argument of the function `name` as a string.
pub fn string<'a>(stack: &Stack<'a>, name: &str, slot: Slot) -> Result<Cow<'a, [u8]>, Failure> {
    text_of(stack.arg(slot)).map_or_else(|| wrong_type(stack, name, slot, "string"), Ok)
}

/// Returns an argument of the function `name` as an integer, or `default` for nil.
pub fn integer(stack: &Stack<'_>, name: &str, slot: Slot, default: Option<i64>) -> Result<i64, Failure> {
    let number =
        if stack.arg(slot) == Item::Nil { default } else { number_of(stack.arg(slot)).map(to_integer) };
    number.map_or_else(|| wrong_type(stack, name, slot, "number"), Ok)
}

fn wrong_type<T>(stack: &Stack<'_>, name: &str, slot: Slot, expected: &str) -> Result<T, Failure> {
    let got = if slot > stack.args() { "no value" } else { type_name(stack.arg(slot)) };
    bad_argument(name, slot as usize, &format!("{expected} expected, got {got}"))
}
