//! Compiles the code of clients within the limits on its length and on the compiler's memory. Scripts, libraries and
//! `loadstring` all pass through [`function`].

mod bounds;
mod chains;
mod registers;
mod source;

use mlua::{
    Function, Lua, Table,
    chunk::{ChunkMode, Compiler},
};

pub use self::bounds::{CompilerMemory, STACK_BYTES, configure};
use crate::dialect;

/// The maximum size of Lua source code in bytes.
const SOURCE_BYTES_MAX: usize = 8 << 20;

/// Dead code that precedes all code. Luau calls its own `pcall` and `xpcall` instead of ours, unless a chunk assigns to them.
const ASSIGNMENT: &[u8] = b"if false then pcall, xpcall = nil, nil end ";

/// The reason for which code was not compiled.
#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    #[error("the source is too long")]
    TooLong,
    #[error(
        "compiling it takes more than the room that this server's memory budget allows: pass large data as \
         arguments, or give the server more memory"
    )]
    NoMemory,
    #[error("{}", dialect::message(.0))]
    Luau(#[from] mlua::Error),
}

/// Returns Luau's compiler with the settings for all code.
pub fn compiler() -> Compiler {
    Compiler::new()
        .set_optimization_level(1)
        .set_debug_level(1)
        .set_mutable_globals(["KEYS", "ARGV"])
        .set_disabled_builtins(["tostring", "math.log", "getmetatable"])
}

/// Compiles `code` in `memory`, and loads it as the chunk `name`. Without an `environment` it gets the VM's globals.
pub fn function(
    lua: &Lua,
    code: &[u8],
    name: &str,
    environment: Option<&Table>,
    memory: CompilerMemory,
) -> Result<Function, CompileError> {
    let bytecode = bytecode(code, memory)?;
    let chunk = lua.load(bytecode).set_name(name).set_mode(ChunkMode::Binary);
    let chunk = match environment {
        Some(environment) => chunk.set_environment(environment.clone()),
        None => chunk,
    };
    Ok(chunk.into_function()?)
}

/// Returns the bytecode of `code`. A syntax error is bytecode too, to which the loader adds the chunk's name.
fn bytecode(code: &[u8], memory: CompilerMemory) -> Result<Vec<u8>, CompileError> {
    if code.len() > SOURCE_BYTES_MAX {
        return Err(CompileError::TooLong);
    }
    let mut compiled = attempt(code, memory)?;
    if compiled.as_ref().is_err_and(|message| message.contains(": Out of registers"))
        && let Some(split) = source::for_luau(code).ok().and_then(|text| registers::split_chains(&text))
    {
        compiled = attempt(&split, memory)?;
    }
    Ok(compiled.unwrap_or_else(|message| format!("\0:{message}").into_bytes()))
}

/// Runs the compiler once, and returns the bytecode or the message of a syntax error.
fn attempt(code: &[u8], memory: CompilerMemory) -> Result<Result<Vec<u8>, String>, CompileError> {
    let text = match source::for_luau(code) {
        Ok(text) => text,
        Err(mistake) => return Ok(Err(mistake.to_string())),
    };
    let compile = |text: &[u8]| bounds::with_memory(memory, || compiler().compile(text));
    let mut compiled = compile(&[ASSIGNMENT, &text].concat());
    if let Some(Err(mlua::Error::SyntaxError { message, .. })) = &compiled
        && message.contains(" at column ")
    {
        // The column must be that of the client's text.
        compiled = compile(&text).filter(Result::is_err).or(compiled);
    }
    match compiled {
        None => Err(CompileError::NoMemory),
        Some(Err(mlua::Error::SyntaxError { message, .. })) => Ok(Err(message)),
        Some(compiled) => Ok(Ok(compiled?)),
    }
}
