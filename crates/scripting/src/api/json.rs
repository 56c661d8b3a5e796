//! The `cjson` library for scripts: JSON encoding and decoding, compatible with Mark Pulford's lua-cjson.

mod decode;
mod encode;
mod settings;

pub use settings::Settings;

use std::rc::Rc;

use mlua::{Lua, Result, Table, Value};

use super::direct::{self, Done};
use super::params::bad_argument;
use crate::interrupt::Interrupter;
use crate::stack::Stack;

type Convert = fn(&mut Stack<'_>, &Settings, &Interrupter) -> Done;

pub fn library(lua: &Lua, settings: Rc<Settings>) -> Result<Table> {
    let library = lua.create_table()?;
    let both: [(&str, Convert); 2] = [("encode", encode::encode), ("decode", decode::decode)];
    for (name, convert) in both {
        let settings = Rc::clone(&settings);
        direct::add(lua, &library, name, move |stack, context| match stack.args() {
            1 => convert(stack, &settings, context.interrupter),
            _ => bad_argument(name, 1, "expected 1 argument"),
        })?;
    }
    settings::add_functions(lua, &library, &settings)?;
    library.raw_set("null", Value::NULL)?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    Ok(library)
}
