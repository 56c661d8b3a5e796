//! Deterministic replacements for `math.random`, `math.randomseed` and `os.clock`.

use std::rc::Rc;

use mlua::{Lua, Result, Table, Value};

use super::{Outcome, Params, fail, native, nothing, one};
use crate::api::run_state::RunState;
use crate::random::Random48;

pub fn library(lua: &Lua, state: &Rc<RunState>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared = Rc::clone(state);
    library.raw_set("random", native(lua, "random", move |_, params| random(&shared, params))?)?;
    let shared = Rc::clone(state);
    let seed = move |_: &Lua, params: &Params<'_>| {
        shared.random.set(Random48::seeded(params.integer(0)? as i32));
        nothing()
    };
    library.raw_set("randomseed", native(lua, "randomseed", seed)?)?;
    Ok(library)
}

/// Builds the `os` library, whose only function is `clock`. Its time comes from the engine's caller.
pub fn clock(lua: &Lua, state: &Rc<RunState>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared = Rc::clone(state);
    let clock = move |_: &Lua, _: &Params<'_>| one(Value::Number(shared.interrupter.seconds()));
    library.raw_set("clock", native(lua, "clock", clock)?)?;
    Ok(library)
}

fn random(state: &RunState, params: &Params<'_>) -> Outcome {
    let mut random = state.random.get();
    let fraction = random.fraction();
    state.random.set(random);
    let bound = |index| params.integer(index).map(|number| f64::from(number as i32));
    let (low, high, checked) = match params.len() {
        0 => return one(Value::Number(fraction)),
        1 => (1.0, bound(0)?, 0),
        2 => (bound(0)?, bound(1)?, 1),
        _ => return fail("wrong number of arguments"),
    };
    if low > high {
        return params.bad(checked, "interval is empty");
    }
    one(Value::Number((fraction * (high - low + 1.0)).floor() + low))
}
