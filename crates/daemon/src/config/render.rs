//! Renders a configuration as TOML (`--dump-config`), and the options as a Markdown reference.

use std::fmt::Write as _;

use serde_json::{Map, Value};

use super::{
    field::{Field, Options},
    flags,
};
use crate::logging;

/// Renders `options` as a TOML file with a comment for each key. Loading that file gives the same options,
/// except for secrets, which are left out.
pub fn dump<T: Options>(options: &T, logging: &logging::Options) -> String {
    let mut values = flags::object(options);
    values.extend(flags::object(logging));
    flags::fields::<T>().iter().map(|field| dump_field(field, &values)).collect::<Vec<_>>().join("\n")
}

/// Renders the options that differ from their defaults, for a bug report. It also leaves out the parameters of CONFIG SET and
/// the addresses with logins, which may have passwords.
pub fn summary<T: Options>(options: &T) -> String {
    let values = flags::object(options);
    let defaults = flags::defaults::<T>();
    let changed = T::FIELDS.iter().filter(|field| values[field.name] != defaults[field.name]);
    let line = |field: &Field| match toml_text(&values[field.name]) {
        text if field.is_secret() || field.name == "config_set" || may_have_login(&text) => {
            format!("# {} is set, and not shown\n", field.name)
        }
        text => format!("{} = {text}\n", field.name),
    };
    changed.map(line).collect()
}

/// Returns true if the text has a URL with a login or a query, either of which may be a secret.
pub fn may_have_login(text: &str) -> bool {
    text.contains("://") && text.contains(['@', '?'])
}

fn dump_field(field: &Field, values: &Map<String, Value>) -> String {
    let comment = field.doc.lines().map(|line| format!("#{line}\n")).collect::<String>();
    match &values[field.name] {
        Value::Null => format!("{comment}# {} =\n", field.name),
        value
            if field.is_secret() && value != "" && value.as_array().is_none_or(|items| !items.is_empty()) =>
        {
            format!("{comment}# {} is set, and not shown\n", field.name)
        }
        Value::Array(lines) if field.name == "config_set" && lines.iter().any(sets_password) => {
            let shown = Value::from_iter(lines.iter().filter(|line| !sets_password(line)).cloned());
            format!("{comment}# Passwords are not shown.\n{} = {}\n", field.name, toml_text(&shown))
        }
        value => format!("{comment}{} = {}\n", field.name, toml_text(value)),
    }
}

/// The parameters of CONFIG SET whose values are secret.
pub const SECRET_PARAMETERS: [&str; 5] =
    ["requirepass", "masterauth", "masteruser", "primaryauth", "primaryuser"];

fn sets_password(line: &Value) -> bool {
    let name =
        line.as_str().and_then(|line| line.split_whitespace().next()).unwrap_or_default().to_lowercase();
    SECRET_PARAMETERS.contains(&name.as_str())
}

fn toml_text(value: &Value) -> String {
    match value {
        Value::String(text) => toml::Value::from(text.as_str()).to_string(),
        Value::Array(items) => format!("[{}]", items.iter().map(toml_text).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}

/// Renders the reference of a program's options as a Markdown section.
pub fn reference<T: Options>() -> String {
    let defaults = flags::defaults::<T>();
    let mut text = format!("## {}\n\n| key | type | default | |\n|---|---|---|---|\n", T::PROGRAM);
    for field in flags::fields::<T>() {
        let default =
            flags::default_text(&defaults[field.name]).map_or_else(String::new, |d| format!("`{d}`"));
        let help = field.help().replace('|', "\\|");
        let _ = writeln!(text, "| `{}` | {} | {default} | {help} |", field.name, field.kind().name());
    }
    let _ = writeln!(text, "\nEnvironment: `{}` and so on.", T::FIELDS[0].variable(T::SECTION));
    text
}
