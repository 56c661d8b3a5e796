//! The `struct` library for scripts: packs values into binary strings, compatible with Roberto
//! Ierusalimschy's.
//!
//! ```text
//! >  <  !n     byte order, greatest alignment
//! b B h H l L T i[n] I[n]   integers of 1, 2, 8, 8, n (4) bytes; small letters are signed
//! f d          floats       x  a zero byte
//! c[n]         n (1) bytes; c0 takes the length from the number before it       s  up to a zero byte
//! ```

mod layout;
mod scalar;

use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};

use self::layout::{Field, fields};
use super::{Failure, Outcome, Params, RESULTS_MAX, check_growth, fail, native, one};
use crate::api::run_state::RunState;
use crate::format::to_integer;
use crate::to_reply::number;

type Read<T> = std::result::Result<T, Failure>;

pub fn library(lua: &Lua, state: &Rc<RunState>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared = Rc::clone(state);
    let pack = move |lua: &Lua, params: &Params<'_>| pack(lua, params, &shared);
    library.raw_set("pack", native(lua, "pack", pack)?)?;
    library.raw_set("unpack", native(lua, "unpack", unpack)?)?;
    library.raw_set("size", native(lua, "size", |_, params| size(params))?)?;
    Ok(library)
}

fn pack(lua: &Lua, params: &Params<'_>, state: &RunState) -> Outcome {
    let format = params.string(0)?;
    // Redis's error messages call a missing value nil.
    let values = [params.all(), &[Value::Nil]].concat();
    let params = Params::new("pack", &values);
    let mut out = Vec::new();
    let mut argument = 0;
    for field in fields(&format, &params) {
        let field = field?;
        check_growth(state, out.len())?;
        argument += usize::from(!matches!(field, Field::Filler));
        append(&mut out, field, &params, argument)?;
    }
    one(Value::String(lua.create_string(out)?))
}

/// Appends a field that holds the argument at `index`.
fn append(out: &mut Vec<u8>, field: Field, params: &Params<'_>, index: usize) -> Read<()> {
    match field {
        Field::Number(scalar) => {
            out.resize(out.len() + scalar.width(out.len()), 0);
            scalar.write(params.number(index)?, out);
        }
        Field::Filler => out.push(0),
        Field::Fixed(len) => match params.string(index)?.get(..len) {
            Some(text) => out.extend_from_slice(text),
            // Redis blames the following argument.
            None => return params.bad(index + 1, "string too short"),
        },
        Field::Counted => out.extend(params.string(index)?),
        Field::Terminated => {
            out.extend(params.string(index)?);
            out.push(0);
        }
    }
    Ok(())
}

fn unpack(lua: &Lua, params: &Params<'_>) -> Outcome {
    let format = params.string(0)?;
    let data = params.string(1)?;
    let mut at = match params.integer_or(2, 1)? {
        0 => return params.bad(2, "offset must be 1 or greater"),
        start => usize::try_from(start).map_or(usize::MAX, |start| start - 1),
    };
    let mut results = Vec::new();
    for field in fields(&format, params) {
        let field = field?;
        if results.len() == RESULTS_MAX {
            return fail("stack overflow (too many results)");
        }
        let Some(slot) = slot(field, &data, at, &mut results)? else {
            return params.bad(1, "data string too short");
        };
        at += slot.len();
        results.push(match field {
            Field::Number(scalar) => Value::Number(scalar.read(slot)),
            Field::Filler => continue,
            Field::Fixed(_) | Field::Counted => Value::String(lua.create_string(slot)?),
            Field::Terminated => Value::String(lua.create_string(&slot[..slot.len() - 1])?),
        });
    }
    results.push(Value::Number(at as f64 + 1.0));
    Ok(MultiValue::from_vec(results))
}

/// Returns the bytes that a field takes at offset `at`, or `None` if the data is too short. A counted string removes
/// its length from `results`.
fn slot<'a>(field: Field, data: &'a [u8], at: usize, results: &mut Vec<Value>) -> Read<Option<&'a [u8]>> {
    let Some(rest) = data.get(at..) else { return Ok(None) };
    let width = match field {
        Field::Counted => match results.pop().as_ref().and_then(number) {
            Some(len) => usize::try_from(to_integer(len)).ok(),
            None => return fail("format 'c0' needs a previous size"),
        },
        Field::Terminated => match memchr::memchr(0, rest) {
            Some(len) => Some(len + 1),
            None => return fail("unfinished string in data"),
        },
        _ => field.width(at),
    };
    Ok(width.and_then(|width| rest.get(..width)))
}

fn size(params: &Params<'_>) -> Outcome {
    let format = params.string(0)?;
    let total = fields(&format, params).try_fold(0usize, |at, field| {
        let field = field?;
        match (field.width(at), field) {
            (Some(width), _) => Ok(at.saturating_add(width)),
            (None, Field::Counted) => params.bad(0, "option 'c0' has no fixed size"),
            (None, _) => params.bad(0, "option 's' has no fixed size"),
        }
    })?;
    one(Value::Number(total as f64))
}
