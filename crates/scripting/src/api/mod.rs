//! The libraries that scripts can call in addition to Lua's own.
//!
//! A [`native`] function returns `failure, results...` to the Lua prelude, which raises the failure. It never
//! raises an error itself, because mlua's errors are not strings and a script could notice that. The
//! functions that most scripts call are [`direct`] instead.

mod bits;
mod bridge;
mod cmsgpack;
mod direct;
mod json;
mod maths;
mod params;
mod redis;
mod register;
pub(crate) mod run_state;
mod strings;
mod structs;

pub use json::Settings as JsonSettings;
pub use params::Params;
pub use redis::{API_CONSTANTS, LOG_CONSTANTS, server_library};
pub use strings::find_plain;

use std::rc::Rc;

use mlua::{Function, Lua, MultiValue, Result, Table, Value};

use crate::api::run_state::RunState;
use crate::error::StopReason;

/// The maximum number of results of one native call, as for a C function in Lua 5.1.
pub const RESULTS_MAX: usize = 7990;

/// An error of a native function that a script has called.
#[derive(Debug)]
pub enum Failure {
    /// A Lua error message, which is prefixed with the caller's source position.
    Message(String),
    /// A Redis error, raised as a table `{err = text}`. The text begins with the error code.
    Error(Vec<u8>),
    /// An error of the Lua VM itself, such as running out of memory.
    Vm(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Vm(error)
    }
}

impl From<StopReason> for Failure {
    fn from(reason: StopReason) -> Self {
        Self::Message(reason.text().to_owned())
    }
}

pub fn fail<T>(message: impl Into<String>) -> std::result::Result<T, Failure> {
    Err(Failure::Message(message.into()))
}

pub type Outcome = std::result::Result<MultiValue, Failure>;

/// Wraps a single value as the results of a native function.
pub fn one(value: Value) -> Outcome {
    Ok(MultiValue::from_vec(vec![value]))
}

pub fn nothing() -> Outcome {
    Ok(MultiValue::new())
}

/// Wraps a Rust function as a Lua function for the prelude; `name` is its name in error messages.
pub fn native(
    lua: &Lua,
    name: &'static str,
    run: impl Fn(&Lua, &Params<'_>) -> Outcome + 'static,
) -> Result<Function> {
    lua.create_function(move |lua, args: MultiValue| {
        let args = args.into_vec();
        settle(lua, run(lua, &Params::new(name, &args)))
    })
}

/// Converts a native function's outcome to the `failure, results...` form that the prelude expects.
fn settle(lua: &Lua, outcome: Outcome) -> Result<MultiValue> {
    let failure = match outcome {
        Ok(mut results) => {
            results.push_front(Value::Nil);
            return Ok(results);
        }
        Err(Failure::Vm(error)) => return Err(error),
        Err(Failure::Message(message)) => Value::String(lua.create_string(message)?),
        Err(Failure::Error(text)) => Value::Table(error_table(lua, &text)?),
    };
    Ok(MultiValue::from_vec(vec![failure]))
}

fn error_table(lua: &Lua, text: &[u8]) -> Result<Table> {
    lua.create_table_from([("err", lua.create_string(text)?)])
}

/// Checks that an output buffer of size `bytes` may keep growing. The VM's memory limit does not cover such
/// buffers, and one string may be copied into them thousands of times.
pub fn check_growth(state: &RunState, bytes: usize) -> std::result::Result<(), Failure> {
    state.interrupter.step()?;
    if bytes > state.json.bytes_max.get() {
        state.interrupter.note_refusal("ERR the result of pack is too large");
        return fail("the result of pack is too large");
    }
    Ok(())
}

/// Builds Redis's Lua libraries: a table that maps each global name to a table of native functions.
pub fn libraries(lua: &Lua, state: &Rc<RunState>) -> Result<Table> {
    let libraries = lua.create_table()?;
    libraries.raw_set("bit", bits::library(lua)?)?;
    libraries.raw_set("cjson", json::library(lua, Rc::clone(&state.json))?)?;
    libraries.raw_set("cmsgpack", cmsgpack::library(lua, state)?)?;
    libraries.raw_set("struct", structs::library(lua, state)?)?;
    libraries.raw_set("math", maths::library(lua, state)?)?;
    libraries.raw_set("os", maths::clock(lua, state)?)?;
    for (name, library) in [("redis", redis::library(lua, state)?), ("server", lua.create_table()?)] {
        bridge::add_named(lua, &library, name)?;
        libraries.raw_set(name, library)?;
    }
    libraries.raw_set("loading", register::library(lua, state)?)?;
    Ok(libraries)
}

/// Builds a new `cjson` instance with its own settings, for `cjson.new`.
pub fn new_json(lua: &Lua, state: &Rc<RunState>) -> Result<Table> {
    let settings = JsonSettings::default();
    settings.bytes_max.set(state.json.bytes_max.get());
    json::library(lua, Rc::new(settings))
}
