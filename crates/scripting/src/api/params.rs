//! Reads the arguments of a native function with the conversions and error messages of Lua's auxiliary
//! library.

use mlua::Value;

use super::{Failure, fail};
use crate::format::to_integer;
use crate::to_reply::number;

type Read<T> = Result<T, Failure>;

pub struct Params<'a> {
    /// The called function's name, for error messages.
    name: &'static str,
    values: &'a [Value],
}

impl<'a> Params<'a> {
    pub fn new(name: &'static str, values: &'a [Value]) -> Self {
        Self { name, values }
    }

    pub fn len(&self) -> usize {
        self.values.len()
    }

    pub fn all(&self) -> &'a [Value] {
        self.values
    }

    /// Returns the argument at the zero-based `index`, or nil if there are fewer arguments.
    pub fn value(&self, index: usize) -> &'a Value {
        self.values.get(index).unwrap_or(&Value::Nil)
    }

    /// Returns an argument as a number, converting a numeric string.
    pub fn number(&self, index: usize) -> Read<f64> {
        number_of(self.value(index)).map_or_else(|| self.wrong_type(index, "number"), Ok)
    }

    /// Returns an argument as an integer, truncated as C does.
    pub fn integer(&self, index: usize) -> Read<i64> {
        self.number(index).map(to_integer)
    }

    pub fn integer_or(&self, index: usize, default: i64) -> Read<i64> {
        if matches!(self.value(index), Value::Nil) { Ok(default) } else { self.integer(index) }
    }

    /// Returns an argument as a byte string, converting a number as Lua prints it.
    pub fn string(&self, index: usize) -> Read<Vec<u8>> {
        crate::to_reply::text(self.value(index)).map_or_else(|| self.wrong_type(index, "string"), Ok)
    }

    pub fn wrong_type<T>(&self, index: usize, expected: &str) -> Read<T> {
        let got = match self.values.get(index) {
            None => "no value",
            Some(value) => type_name(value),
        };
        self.bad(index, &format!("{expected} expected, got {got}"))
    }

    /// Returns Lua's "bad argument" error for the argument at `index`, with `reason`.
    pub fn bad<T>(&self, index: usize, reason: &str) -> Read<T> {
        bad_argument(self.name, index + 1, reason)
    }
}

/// Returns Lua's error for the argument of a function with this number, counted from 1.
pub fn bad_argument<T>(name: &str, number: usize, reason: &str) -> Read<T> {
    fail(format!("bad argument #{number} to '{name}' ({reason})"))
}

/// Converts a Lua number, or a numeric string, to a float.
pub fn number_of(value: &Value) -> Option<f64> {
    match value {
        Value::String(text) => read_number(&text.as_bytes()),
        other => number(other),
    }
}

/// Parses a number as Lua does, allowing surrounding whitespace and hexadecimal.
pub fn read_number(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?.trim_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1.0, digits),
        None => (1.0, text.strip_prefix('+').unwrap_or(text)),
    };
    if let Some(digits) = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        return u64::from_str_radix(digits, 16).ok().map(|number| sign * number as f64);
    }
    if digits.starts_with(['+', '-']) {
        return None;
    }
    digits.parse::<f64>().ok().map(|number| sign * number)
}

pub fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Nil => "nil",
        Value::Boolean(_) => "boolean",
        Value::Integer(_) | Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Table(_) => "table",
        Value::Function(_) => "function",
        Value::Thread(_) => "thread",
        _ => "userdata",
    }
}
