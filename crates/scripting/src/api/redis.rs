//! The functions of the `redis` library that do not need the host, such as `sha1hex` and `setresp`.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};
use resp::Protocol;

use super::params::number_of;
use super::{Failure, Outcome, Params, native, nothing, one};
use crate::api::run_state::RunState;
use crate::error::flatten;

const VERSION_NUMBER: f64 = 0x0008_0800 as f64;
const VALKEY_VERSION_NUMBER: f64 = 0x0009_0100 as f64;

/// The log level and version constants of the `redis` library, which are also visible while a library loads.
pub const LOG_CONSTANTS: [(&str, f64); 5] = [
    ("LOG_DEBUG", 0.0),
    ("LOG_VERBOSE", 1.0),
    ("LOG_NOTICE", 2.0),
    ("LOG_WARNING", 3.0),
    ("REDIS_VERSION_NUM", VERSION_NUMBER),
];

/// The `redis.REPL_*` constants for `redis.set_repl`, which is accepted but has no effect.
pub const API_CONSTANTS: [(&str, f64); 5] =
    [("REPL_NONE", 0.0), ("REPL_AOF", 1.0), ("REPL_SLAVE", 2.0), ("REPL_REPLICA", 2.0), ("REPL_ALL", 3.0)];

pub fn library(lua: &Lua, state: &Rc<RunState>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared = Rc::clone(state);
    let sha1_hex = move |lua: &Lua, params: &Params<'_>| sha1_hex(lua, params, &shared);
    library.raw_set("sha1hex", native(lua, "sha1hex", sha1_hex)?)?;
    library.raw_set("error_reply", native(lua, "error_reply", error_reply)?)?;
    library.raw_set("status_reply", native(lua, "status_reply", status_reply)?)?;
    library.raw_set("set_repl", native(lua, "set_repl", |_, params| set_repl(params))?)?;
    let shared = Rc::clone(state);
    library.raw_set("setresp", native(lua, "setresp", move |_, params| set_resp(&shared, params))?)?;
    library.raw_set("breakpoint", native(lua, "breakpoint", |_, _| one(Value::Boolean(false)))?)?;
    library.raw_set("debug", native(lua, "debug", |_, _| nothing())?)?;
    let always = |_: &Lua, _: &Params<'_>| one(Value::Boolean(true));
    library.raw_set("replicate_commands", native(lua, "replicate_commands", always)?)?;
    super::bridge::add_calls(lua, &library, state)?;
    library.raw_set("REDIS_VERSION", commands::REDIS_VERSION)?;
    Ok(library)
}

/// Returns Valkey's library `server`: all that `redis` has, in its `own` version if there is one, and Valkey's constants.
pub fn server_library(lua: &Lua, redis: &Table, own: &Table) -> Result<Table> {
    let library = lua.create_table()?;
    redis.for_each(|name: Value, value: Value| {
        library.raw_set(&name, own.raw_get::<Option<Value>>(&name)?.unwrap_or(value))
    })?;
    library.raw_set("SERVER_NAME", "valkey")?;
    library.raw_set("VALKEY_VERSION", commands::VALKEY_VERSION)?;
    library.raw_set("VALKEY_VERSION_NUM", VALKEY_VERSION_NUMBER)?;
    Ok(library)
}

fn error<T>(text: &str) -> std::result::Result<T, Failure> {
    Err(Failure::Error(format!("ERR {text}").into_bytes()))
}

fn sha1_hex(lua: &Lua, params: &Params<'_>, state: &RunState) -> Outcome {
    if params.len() != 1 {
        return error("wrong number of arguments");
    }
    // An argument that is neither a string nor a number is hashed as the empty string.
    let text = crate::to_reply::text(params.value(0)).unwrap_or_default();
    state.interrupter.charge_bytes(text.len());
    one(Value::String(lua.create_string(crate::sha1_hex(&text))?))
}

/// Returns the only argument if it is a string, or else the error table that the function should return.
fn single_string(lua: &Lua, params: &Params<'_>) -> Result<std::result::Result<Vec<u8>, MultiValue>> {
    if let [Value::String(text)] = params.all() {
        return Ok(Ok(text.as_bytes().to_vec()));
    }
    let error = super::error_table(lua, b"ERR wrong number or type of arguments")?;
    Ok(Err(MultiValue::from_vec(vec![Value::Table(error)])))
}

fn status_reply(lua: &Lua, params: &Params<'_>) -> Outcome {
    let text = match single_string(lua, params)? {
        Ok(text) => text,
        Err(refused) => return Ok(refused),
    };
    let table = lua.create_table()?;
    table.raw_set("ok", lua.create_string(text)?)?;
    one(Value::Table(table))
}

fn error_reply(lua: &Lua, params: &Params<'_>) -> Outcome {
    let text = match single_string(lua, params)? {
        Ok(text) => text,
        Err(refused) => return Ok(refused),
    };
    one(Value::Table(super::error_table(lua, &with_code(&text))?))
}

/// Formats the text of `redis.error_reply` as `CODE message`. A text of one word gets the code ERR; the text
/// ends at a zero byte, as in C.
fn with_code(text: &[u8]) -> Vec<u8> {
    let text = text.split(|&byte| byte == 0).next().unwrap_or_default();
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let (code, message) = match text.iter().position(|&byte| byte == b' ') {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => (&b"ERR"[..], text),
    };
    let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let start = message.iter().position(|byte| !is_end(byte)).unwrap_or(message.len());
    let end = message.iter().rposition(|byte| !is_end(byte)).map_or(start, |at| at + 1);
    let mut line = [code, b" ", &message[start..end]].concat();
    flatten(&mut line);
    line
}

fn set_repl(params: &Params<'_>) -> Outcome {
    if params.len() != 1 {
        return error("redis.set_repl() requires one argument.");
    }
    let flags = crate::format::to_integer(number_of(params.value(0)).unwrap_or(0.0));
    if flags & !3 != 0 {
        return error("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.");
    }
    nothing()
}

fn set_resp(state: &RunState, params: &Params<'_>) -> Outcome {
    if params.len() != 1 {
        return error("redis.setresp() requires one argument.");
    }
    state.protocol.set(match crate::format::to_integer(number_of(params.value(0)).unwrap_or(0.0)) {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return error("RESP version must be 2 or 3."),
    });
    nothing()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_a_code() {
        for (text, error) in [
            ("My Err", "My Err"),
            ("-My Err", "My Err"),
            ("oops", "ERR oops"),
            ("-oops", "ERR oops"),
            ("ERR line\r\n", "ERR line"),
            ("", "ERR "),
        ] {
            assert_eq!(with_code(text.as_bytes()), error.as_bytes());
        }
    }
}
