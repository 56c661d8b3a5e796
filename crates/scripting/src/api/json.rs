//! The `cjson` library for scripts: JSON encoding and decoding, compatible with Mark Pulford's lua-cjson.

mod decode;
mod encode;
mod settings;

pub use settings::Settings;

use std::rc::Rc;

use mlua::{Lua, Result, Table, Value};

use super::{Outcome, Params, native};
use crate::api::run_state::RunState;
use crate::interrupt::Interrupter;

type Convert = fn(&Lua, &Params<'_>, &Settings, &Interrupter) -> Outcome;

pub fn library(lua: &Lua, state: &Rc<RunState>, settings: Rc<Settings>) -> Result<Table> {
    let library = lua.create_table()?;
    let both: [(&str, Convert); 2] = [("encode", encode::encode), ("decode", decode::decode)];
    for (name, convert) in both {
        let (settings, state) = (Rc::clone(&settings), Rc::clone(state));
        let run = move |lua: &Lua, params: &Params<'_>| convert(lua, params, &settings, &state.interrupter);
        library.raw_set(name, native(lua, name, run)?)?;
    }
    settings::add_functions(lua, &library, &settings)?;
    library.raw_set("null", Value::NULL)?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    Ok(library)
}
