//! Translates Luau's error messages into those of Lua 5.1, which Redis clients expect.
//!
//! Variable names, which Lua 5.1 includes and Luau does not report, are left out.

/// The message of the error that the VM raises at its memory limit.
pub const NO_MEMORY: &str = "not enough memory";

/// Returns the Lua 5.1 form of a Luau error `message`, or `None` if it needs no change. A `source:line: `
/// prefix is kept, but one inside the prelude is replaced by `here`. `name` is the failed function's name, or
/// empty.
pub fn translate(message: &str, here: &str, name: &str) -> Option<String> {
    let at = place_end(message);
    let (place, text) = message.split_at(at);
    let words = readonly(text)
        .or_else(|| index(text))
        .or_else(|| arithmetic(text))
        .or_else(|| concatenation(text))
        .or_else(|| comparison(text))
        .or_else(|| call(text))
        .or_else(|| loop_bound(text))
        .or_else(|| capture(text))
        .or_else(|| argument(text, name));
    match place.starts_with("prelude:") {
        true => Some(format!("{here}{}", words.as_deref().unwrap_or(text))),
        false => Some(format!("{place}{}", words?)),
    }
}

/// Returns the message of a VM error in Lua 5.1's wording, without mlua's wrappers and stack traceback.
pub fn message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::RuntimeError(text) | mlua::Error::SyntaxError { message: text, .. } => {
            let first = text.split("\nstack traceback:").next().unwrap_or(text);
            translate(first, "", "").unwrap_or_else(|| first.to_owned())
        }
        mlua::Error::MemoryError(_) => NO_MEMORY.to_owned(),
        mlua::Error::CallbackError { cause, .. } | mlua::Error::WithContext { cause, .. } => message(cause),
        other => other.to_string(),
    }
}

/// Returns the length of a message's `source:line: ` prefix, or 0 if it has none.
fn place_end(message: &str) -> usize {
    let Some((source, rest)) = message.split_once(':') else { return 0 };
    let Some((line, _)) = rest.split_once(": ") else { return 0 };
    let is_line = !line.is_empty() && line.bytes().all(|byte| byte.is_ascii_digit());
    if is_line { source.len() + 1 + line.len() + 2 } else { 0 }
}

fn readonly(text: &str) -> Option<String> {
    (text == "attempt to modify a readonly table").then(|| "Attempt to modify a readonly table".to_owned())
}

fn index(text: &str) -> Option<String> {
    let (kind, _) = text.strip_prefix("attempt to index ")?.split_once(" with ")?;
    is_type(kind).then(|| format!("attempt to index a {kind} value"))
}

fn arithmetic(text: &str) -> Option<String> {
    let (_, operands) = text.strip_prefix("attempt to perform arithmetic (")?.split_once(") on ")?;
    let kind = match operands.split_once(" and ").unwrap_or((operands, operands)) {
        ("number", other) | (other, "number") => other,
        // A string operand may be convertible to a number, so blame the other operand.
        ("string", right) => right,
        (left, _) => left,
    };
    Some(format!("attempt to perform arithmetic on a {kind} value"))
}

fn concatenation(text: &str) -> Option<String> {
    let (left, right) = text.strip_prefix("attempt to concatenate ")?.split_once(" with ")?;
    let kind = if is_operand(left) { right } else { left };
    Some(format!("attempt to concatenate a {kind} value"))
}

fn comparison(text: &str) -> Option<String> {
    let operands = text.strip_prefix("attempt to compare ")?;
    let (left, right) = [" <= ", " < ", " == "].iter().find_map(|sign| operands.split_once(sign))?;
    if left == right {
        return Some(format!("attempt to compare two {left} values"));
    }
    Some(format!("attempt to compare {left} with {right}"))
}

fn call(text: &str) -> Option<String> {
    if let Some(value) = text.strip_prefix("attempt to iterate over ") {
        return Some(format!("attempt to call {value}"));
    }
    let (method, _) = text.strip_prefix("attempt to call missing method ")?.rsplit_once(" of ")?;
    Some(format!("attempt to call method {method} (a nil value)"))
}

fn loop_bound(text: &str) -> Option<String> {
    let (bound, _) = text.strip_prefix("invalid 'for' ")?.split_once(" (number expected")?;
    Some(format!("'for' {bound} must be a number"))
}

fn capture(text: &str) -> Option<String> {
    text.starts_with("invalid capture index %").then(|| "invalid capture index".to_owned())
}

fn argument(text: &str, name: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix("invalid argument #") {
        return Some(format!("bad argument #{rest}"));
    }
    let rest = text.strip_prefix("missing argument #")?;
    let Some((head, expected)) = rest.split_once(" (") else { return unnamed(rest, name) };
    let expected = expected.strip_suffix(" expected)")?;
    Some(format!("bad argument #{head} ({expected} expected, got no value)"))
}

/// Translates Luau's "missing argument" error that names no function. It is left alone if it came from
/// `error`, because a script may raise the same text.
fn unnamed(number: &str, name: &str) -> Option<String> {
    let reason = match name {
        "" | "error" => return None,
        "format" => "no value",
        _ => "value expected",
    };
    Some(format!("bad argument #{number} to '{name}' ({reason})"))
}

/// Returns true if values of this Lua type can be concatenated.
fn is_operand(kind: &str) -> bool {
    matches!(kind, "number" | "string")
}

fn is_type(kind: &str) -> bool {
    matches!(kind, "nil" | "boolean" | "number" | "string" | "function" | "userdata" | "thread")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_those_of_lua() {
        for (luau, lua) in [
            (
                "user_script:1: attempt to modify a readonly table",
                "user_script:1: Attempt to modify a readonly table",
            ),
            ("f:12: attempt to index nil with 'x'", "f:12: attempt to index a nil value"),
            ("attempt to index number with 1", "attempt to index a number value"),
            (
                "attempt to perform arithmetic (add) on nil and number",
                "attempt to perform arithmetic on a nil value",
            ),
            (
                "attempt to perform arithmetic (add) on number and table",
                "attempt to perform arithmetic on a table value",
            ),
            ("attempt to perform arithmetic (unm) on nil", "attempt to perform arithmetic on a nil value"),
            (
                "attempt to perform arithmetic (add) on string and number",
                "attempt to perform arithmetic on a string value",
            ),
            (
                "attempt to perform arithmetic (add) on string and table",
                "attempt to perform arithmetic on a table value",
            ),
            (
                "attempt to perform arithmetic (unm) on string",
                "attempt to perform arithmetic on a string value",
            ),
            ("attempt to concatenate string with nil", "attempt to concatenate a nil value"),
            ("attempt to compare number < nil", "attempt to compare number with nil"),
            ("attempt to compare nil <= nil", "attempt to compare two nil values"),
            ("f:1: attempt to iterate over a nil value", "f:1: attempt to call a nil value"),
            ("attempt to call missing method 'x' of table", "attempt to call method 'x' (a nil value)"),
            ("invalid 'for' limit (number expected, got nil)", "'for' limit must be a number"),
            ("prelude:7: malformed pattern", "f:1: malformed pattern"),
            ("prelude:7: invalid capture index %2", "f:1: invalid capture index"),
            (
                "invalid argument #1 to 'rep' (string expected, got nil)",
                "bad argument #1 to 'rep' (string expected, got nil)",
            ),
            (
                "missing argument #2 to 'rep' (number expected)",
                "bad argument #2 to 'rep' (number expected, got no value)",
            ),
        ] {
            assert_eq!(translate(luau, "f:1: ", "").as_deref(), Some(lua));
        }
        for text in ["", ":", "a:1", "my own error", "attempt to call a nil value"] {
            assert_eq!(translate(text, "f:1: ", ""), None);
        }
    }

    #[test]
    fn a_function_that_lacks_an_argument_is_named() {
        let of = |name: &str| translate("f:1: missing argument #2", "", name);
        assert_eq!(of("rawget").as_deref(), Some("f:1: bad argument #2 to 'rawget' (value expected)"));
        assert_eq!(of("format").as_deref(), Some("f:1: bad argument #2 to 'format' (no value)"));
        assert_eq!((of("error"), of("")), (None, None));
    }
}
