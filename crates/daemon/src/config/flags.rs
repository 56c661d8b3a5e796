//! Builds a program's command line parser from its declared options.

use clap::{Arg, ArgAction, Command, builder::UnknownArgumentValueParser};
use serde_json::{Map, Value};

use super::{
    Quantity,
    field::{Field, Kind, Options},
    foreign,
};
use crate::logging;

pub(super) const CONFIG: &str = "config";
pub(super) const CHECK: &str = "check-config";
pub(super) const DUMP: &str = "dump-config";

/// The headings of `--help` below the one for `--config` and the other switches, in their order.
const HEADINGS: [&str; 3] = ["Common options", "TLS options", "Advanced options"];

/// Returns all options of a program: its own, followed by the logging options that every process has.
pub(super) fn fields<T: Options>() -> Vec<Field> {
    T::FIELDS.iter().chain(logging::Options::FIELDS).copied().collect()
}

/// Returns the default value of each option, by key.
pub(super) fn defaults<T: Options>() -> Map<String, Value> {
    let mut all = object(&T::default());
    all.extend(object(&logging::Options::default()));
    all
}

pub(super) fn object(options: &impl serde::Serialize) -> Map<String, Value> {
    match serde_json::to_value(options) {
        Ok(Value::Object(map)) => map,
        other => unreachable!("options serialise as a map: {other:?}"),
    }
}

/// Builds the clap command with a flag for each of the program's options.
pub fn command<T: Options>() -> Command {
    let mut fields = fields::<T>();
    // Clap shows the headings in the order of their first use.
    fields.sort_by_key(heading);
    let defaults = defaults::<T>();
    let options = fields.iter().map(|&field| argument(field, &defaults[field.name]));
    Command::new(T::PROGRAM)
        .version(crate::build::version())
        .arg(Arg::new(CONFIG).long(CONFIG).value_name("FILE").help("TOML file to read"))
        .arg(switch(CHECK, "Validate the configuration, print any errors, and exit"))
        .arg(switch(DUMP, "Print the effective configuration as TOML, and exit"))
        .args(options)
        .args(foreign::names(&fields).filter_map(|name| refused(name, &fields)))
        .after_help(format!(
            "Each option is a key of the TOML file (`data_dir` for --data-dir) and an environment\n\
             variable (MIRAFT_{}_DATA_DIR). Flags override the environment, which overrides the file.",
            T::SECTION.to_uppercase().replace('-', "_")
        ))
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).help(help).action(ArgAction::SetTrue)
}

fn argument(field: Field, default: &Value) -> Arg {
    // Leaking the name is fine, because the command is built once per process.
    let long: &'static str = field.flag().leak();
    let arg = Arg::new(field.name).long(long).help(help(&field, default));
    let arg = arg.help_heading(HEADINGS[heading(&field)]).value_name(value_name(&field));
    match field.kind() {
        Kind::List => arg.action(ArgAction::Append),
        Kind::Bool => arg.num_args(0..=1).default_missing_value("true"),
        Kind::Integer | Kind::Float | Kind::Text => arg,
    }
}

/// Returns the index of the option's heading in [`HEADINGS`].
fn heading(field: &Field) -> usize {
    match field.name.split('_').any(|word| word == "tls") {
        true => 1,
        false if field.is_advanced => 2,
        false => 0,
    }
}

/// Returns the placeholder for the option's value. For text, it follows from the option's name and help.
fn value_name(field: &Field) -> &'static str {
    let ends = |endings: &[&str]| endings.iter().any(|ending| field.name.ends_with(ending));
    let is_address = ends(&["listen"]) || field.doc.contains("host:port");
    match (field.kind(), field.quantity()) {
        (_, Some(Quantity::Bytes)) => "SIZE",
        (_, Some(Quantity::Time(_))) => "TIME",
        (Kind::Integer | Kind::Float, _) => "N",
        (Kind::Bool, _) => "BOOL",
        (Kind::List, _) if is_address => "HOST:PORT,…",
        (Kind::List, _) => "A,B,…",
        (Kind::Text, _) if is_address => "HOST:PORT",
        (Kind::Text, _) if ends(&["file", "socket"]) => "FILE",
        (Kind::Text, _) if ends(&["dir"]) => "DIR",
        (Kind::Text, _) if ends(&["host", "hostname", "advertise"]) => "HOST",
        (Kind::Text, _) => "TEXT",
    }
}

/// Builds a hidden flag for another server's option name. Using it fails with a hint at the flag to use here.
fn refused(name: &'static str, fields: &[Field]) -> Option<Arg> {
    let long: &'static str = name.replace('_', "-").leak();
    let advice = foreign::advice(fields, name, |field| format!("--{}", field.flag()))?;
    Some(Arg::new(name).long(long).hide(true).value_parser(UnknownArgumentValueParser::suggest(advice)))
}

fn help(field: &Field, default: &Value) -> String {
    match default_text(default) {
        Some(default) => format!("{} [default: {default}]", field.help()),
        None => field.help(),
    }
}

/// Formats a default value for help texts. Returns `None` if the default is absent or empty.
pub(super) fn default_text(default: &Value) -> Option<String> {
    match default {
        Value::Null => None,
        Value::String(text) if text.is_empty() => None,
        Value::Array(items) if items.is_empty() => None,
        Value::String(text) => Some(text.clone()),
        Value::Array(items) => Some(items.iter().filter_map(default_text).collect::<Vec<_>>().join(",")),
        other => Some(other.to_string()),
    }
}
