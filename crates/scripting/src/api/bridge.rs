//! The functions of the `redis` library that call the host: `call`, `pcall`, `acl_check_cmd` and `log`.

use mlua::{Lua, Value};
use resp::Reply;

use super::params::number_of;
use super::{Failure, Outcome, fail, nothing, one};
use crate::api::run_state::RunState;
use crate::format::argument;
use crate::host::{Call, Host, LogLevel};
use crate::to_lua;

type Read<T> = std::result::Result<T, Failure>;

/// The length in bytes at which a line from `redis.log` is truncated.
const LINE_BYTES_MAX: usize = 64 << 10;

/// The restrictions that apply to all commands of one script run.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub read_only: bool,
    pub cross_slot: bool,
    /// True if `maxmemory` refuses the script's first write.
    pub is_out_of_memory: bool,
}

/// Executes a host function for the Lua prelude. The first argument selects `call`, `pcall`, `acl_check_cmd`
/// or `log`.
pub fn dispatch(
    lua: &Lua,
    state: &RunState,
    host: &mut dyn Host,
    settings: Settings,
    args: &[Value],
) -> Outcome {
    match args {
        [Value::Integer(1), args @ ..] => call(lua, state, host, settings, args),
        [Value::Integer(2), args @ ..] => match call(lua, state, host, settings, args) {
            Err(Failure::Error(text)) => one(Value::Table(to_lua::error(lua, &text)?)),
            Err(Failure::Reply(text)) => one(Value::Table(to_lua::reply_error(lua, &text)?)),
            outcome => outcome,
        },
        [Value::Integer(3), args @ ..] => may_call(host, args),
        [Value::Integer(4), args @ ..] => log(host, args),
        _ => fail("no such function of the host"),
    }
}

fn refused<T>(reason: &str) -> Read<T> {
    Err(Failure::Error(format!("ERR {reason}").into_bytes()))
}

fn call(lua: &Lua, state: &RunState, host: &mut dyn Host, settings: Settings, args: &[Value]) -> Outcome {
    let protocol = state.protocol.get();
    let Settings { read_only, cross_slot, is_out_of_memory } = settings;
    let reply =
        with_argv(args, |argv| host.call(argv, Call { protocol, read_only, cross_slot, is_out_of_memory }))?;
    if let Some(text) = host.take_refusal() {
        state.interrupter.note_refusal(text);
    }
    match reply {
        Reply::Error(text) => Err(Failure::Reply(text.to_vec())),
        Reply::Raw(bytes) if bytes.starts_with(b"-") => {
            Err(Failure::Reply(bytes[1..].trim_ascii_end().to_vec()))
        }
        reply => one(to_lua::value(lua, &reply, protocol)?),
    }
}

fn may_call(host: &mut dyn Host, args: &[Value]) -> Outcome {
    if with_argv(args, |argv| commands::named(argv).is_some_and(|spec| !spec.accepts(argv.len())))? {
        return refused("Wrong number of args for redis.acl_check_cmd()");
    }
    match with_argv(args, |argv| host.may_call(argv))? {
        Some(yes) => one(Value::Boolean(yes)),
        None => refused("Invalid command passed to redis.acl_check_cmd()"),
    }
}

/// Converts a Lua call's arguments to byte strings and passes them to `use_argv`. All must be strings or
/// numbers.
fn with_argv<T>(args: &[Value], use_argv: impl FnOnce(&[&[u8]]) -> T) -> Read<T> {
    if args.is_empty() {
        return refused("Please specify at least one argument for this redis lib call");
    }
    let words = args.iter().map(|arg| match arg {
        Value::String(text) => Some(Argument::Text(text.as_bytes())),
        Value::Integer(number) => Some(Argument::Number(argument(*number as f64))),
        Value::Number(number) => Some(Argument::Number(argument(*number))),
        _ => None,
    });
    let Some(words) = words.collect::<Option<Vec<_>>>() else {
        return refused("Lua redis lib command arguments must be strings or integers");
    };
    let argv: Vec<&[u8]> = words.iter().map(Argument::bytes).collect();
    Ok(use_argv(&argv))
}

enum Argument<'a> {
    Text(mlua::BorrowedBytes<'a>),
    Number(Vec<u8>),
}

impl Argument<'_> {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text,
            Self::Number(number) => number,
        }
    }
}

fn log(host: &mut dyn Host, args: &[Value]) -> Outcome {
    let [level, parts @ ..] = args else {
        return refused("redis.log() requires two arguments or more.");
    };
    if parts.is_empty() {
        return refused("redis.log() requires two arguments or more.");
    }
    let Some(level) = number_of(level) else {
        return refused("First argument must be a number (log level).");
    };
    let Some(level) = LogLevel::of(level) else { return refused("Invalid log level.") };
    let mut line = Vec::new();
    for (at, part) in parts.iter().enumerate() {
        if let Some(text) = crate::to_reply::text(part) {
            if at > 0 {
                line.push(b' ');
            }
            line.extend_from_slice(&text);
        }
        if line.len() > LINE_BYTES_MAX {
            line.truncate(LINE_BYTES_MAX);
            break;
        }
    }
    host.log(level, &line);
    nothing()
}
