//! The functions of the `redis` library that call the host: `call`, `pcall`, `acl_check_cmd` and `log`.

use std::borrow::Cow;
use std::rc::Rc;

use mlua::{Lua, Table};
use resp::Reply;
use smallvec::SmallVec;

use super::Failure;
use super::direct::{self, Done};
use super::run_state::RunState;
use crate::format::argument;
use crate::host::{Call, CallSettings, LogLevel};
use crate::stack::{Context, Item, Stack};
use crate::to_lua;

/// The length in bytes at which a line from `redis.log` is truncated.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Adds `call` and `pcall` to a library.
pub fn add_calls(lua: &Lua, library: &Table, state: &Rc<RunState>) -> mlua::Result<()> {
    for (name, raises) in [("call", true), ("pcall", false)] {
        let state = Rc::clone(state);
        direct::add(lua, library, name, move |stack, context| {
            if !call(stack, context, &state) && raises {
                stack.raise();
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Adds the functions whose errors contain the name of their library.
pub fn add_named(lua: &Lua, library: &Table, name: &'static str) -> mlua::Result<()> {
    direct::add(lua, library, "acl_check_cmd", move |stack, context| may_call(stack, context, name))?;
    direct::add(lua, library, "log", move |stack, context| log(stack, context, name))
}

fn refusal(reason: &str) -> Failure {
    Failure::Error(format!("ERR {reason}").into_bytes())
}

/// Executes a command and pushes its reply, unless it has to wait. Returns false if the reply is an error.
fn call(stack: &mut Stack<'_>, context: &Context<'_>, state: &RunState) -> bool {
    let protocol = state.protocol.get();
    let mut host = context.host.borrow_mut();
    let CallSettings { read_only, cross_slot, is_out_of_memory } = context.settings;
    let call = Call { protocol, read_only, cross_slot, is_out_of_memory };
    let can_wait = stack.can_suspend();
    let execute =
        |argv: &[&[u8]]| if can_wait { host.call_or_wait(argv, call) } else { Some(host.call(argv, call)) };
    let Some(reply) = with_argv(stack, execute).transpose() else {
        stack.suspend_and_repeat();
        return true;
    };
    state.interrupter.charge_call();
    if let Some(text) = host.take_refusal() {
        state.interrupter.note_refusal(text);
    }
    match reply {
        Err(reason) => to_lua::error(stack, format!("ERR {reason}").as_bytes()),
        Ok(Reply::Error(text)) => to_lua::reply_error(stack, &text),
        Ok(Reply::Raw(bytes)) if bytes.starts_with(b"-") => {
            to_lua::reply_error(stack, bytes[1..].trim_ascii_end())
        }
        Ok(reply) => {
            to_lua::push(stack, &reply, protocol);
            return true;
        }
    }
    false
}

fn may_call(stack: &mut Stack<'_>, context: &Context<'_>, library: &str) -> Done {
    let check = |argv: &[&[u8]]| {
        if commands::named(argv).is_some_and(|spec| !spec.accepts(argv.len())) {
            return Err("Wrong number of args for");
        }
        context.host.borrow_mut().may_call(argv).ok_or("Invalid command passed to")
    };
    let is_allowed = with_argv(stack, check).map_err(refusal)?;
    stack.push_boolean(is_allowed.map_err(|reason| refusal(&format!("{reason} {library}.acl_check_cmd()")))?);
    Ok(())
}

/// Passes the arguments to `use_argv` as byte strings. All must be strings or numbers.
fn with_argv<T>(stack: &Stack<'_>, use_argv: impl FnOnce(&[&[u8]]) -> T) -> Result<T, &'static str> {
    let mut words = SmallVec::<Cow<'_, [u8]>, 16>::new();
    for slot in 1..=stack.args() {
        words.push(match stack.arg(slot) {
            Item::Text(text) => text.into(),
            Item::Number(number) => argument(number).into(),
            _ => return Err("Lua redis lib command arguments must be strings or integers"),
        });
    }
    if words.is_empty() {
        return Err("Please specify at least one argument for this redis lib call");
    }
    Ok(use_argv(&words.iter().map(|word| &word[..]).collect::<SmallVec<_, 16>>()))
}

fn log(stack: &Stack<'_>, context: &Context<'_>, library: &str) -> Done {
    if stack.args() < 2 {
        return Err(refusal(&format!("{library}.log() requires two arguments or more.")));
    }
    let level = direct::number_of(stack.arg(1))
        .ok_or_else(|| refusal("First argument must be a number (log level)."))?;
    let level = LogLevel::of(level).ok_or_else(|| refusal("Invalid log level."))?;
    let mut line = Vec::new();
    for slot in 2..=stack.args() {
        if let Some(text) = direct::text_of(stack.arg(slot)) {
            if slot > 2 {
                line.push(b' ');
            }
            line.extend_from_slice(&text);
        }
        if line.len() > LINE_BYTES_MAX {
            line.truncate(LINE_BYTES_MAX);
            break;
        }
    }
    context.host.borrow_mut().log(level, &line);
    Ok(())
}
