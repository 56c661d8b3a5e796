//! Merges defaults, file, environment and flags into one validated options struct.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{
    field::{Field, GivenKeys, Kind, Options},
    flags, inspect,
    layers::{self, Part, Setting, Settings},
    problem::{ConfigError, Problem},
};
use crate::logging;

/// The inputs from which a configuration is loaded.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The command line arguments, beginning with the program name.
    pub arguments: Vec<OsString>,
    /// The environment variables. Those of other sections are ignored.
    pub variables: Vec<(String, String)>,
}

impl Sources {
    /// Returns this process's arguments and environment, skipping variables that are not valid UTF-8.
    pub fn of_process() -> Self {
        let text =
            |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
        Self {
            arguments: std::env::args_os().collect(),
            variables: std::env::vars_os().filter_map(text).collect(),
        }
    }
}

/// The action that the command line requests: run, `--check-config` or `--dump-config`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Run,
    Check,
    Dump,
}

/// A successfully loaded and validated configuration.
#[derive(Debug)]
pub struct Loaded<T> {
    pub action: Action,
    /// The path of the TOML file that was read, if any.
    pub file: Option<PathBuf>,
    pub options: T,
    pub logging: logging::Options,
}

/// The reason why loading a configuration failed.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A command line error, or `--help` or `--version`; clap prints the message.
    #[error(transparent)]
    CommandLine(#[from] clap::Error),
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// Loads and validates a program's configuration. An error lists all problems, not only the first.
pub fn load<T: Options>(sources: &Sources) -> Result<Loaded<T>, LoadError> {
    let matches = flags::command::<T>().try_get_matches_from(&sources.arguments)?;
    Ok(load_matched(&matches, &sources.variables, &[])?)
}

/// Loads a configuration like [`load`], from a command line that [`command`](super::command) has already
/// parsed. The file's `tables` are skipped, for [`load_table`] to read.
pub fn load_matched<T: Options>(
    matches: &clap::ArgMatches,
    variables: &[(String, String)],
    tables: &[&str],
) -> Result<Loaded<T>, ConfigError> {
    let fields = flags::fields::<T>();
    let mut settings = Settings::default();
    let mut problems = Vec::new();
    let file = matches.get_one::<String>(flags::CONFIG).map(PathBuf::from);
    if let Some(path) = &file {
        layers::file(path, Part::Top { tables }, &fields, &mut settings, &mut problems);
    }
    layers::environment(variables, T::SECTION, &fields, &mut settings, &mut problems);
    layers::flags(matches, &fields, &mut settings);

    let options = assemble(&T::default(), &settings, &mut problems);
    let logging = assemble(&logging::Options::default(), &settings, &mut problems);
    problems.extend(validate(&options, &settings));
    problems.extend(validate(&logging, &settings));
    let action = match (matches.get_flag(flags::CHECK), matches.get_flag(flags::DUMP)) {
        (_, true) => Action::Dump,
        (true, false) => Action::Check,
        (false, false) => Action::Run,
    };
    if problems.is_empty() {
        problems = with_sources(inspect(&options, action), &settings);
    }
    match problems.is_empty() {
        true => Ok(Loaded { action, file, options, logging }),
        false => Err(ConfigError { program: T::PROGRAM, problems }),
    }
}

/// Loads the options of one role of a process with several roles: `given`, overridden by the role's table in
/// `file` (such as `[meta]`) and by the role's environment variables. The caller must [`inspect`] them.
pub fn load_table<T: Options>(
    given: &T,
    file: Option<&Path>,
    variables: &[(String, String)],
) -> Result<T, ConfigError> {
    let mut settings = Settings::default();
    let mut problems = Vec::new();
    if let Some(path) = file {
        layers::file(path, Part::Table(T::SECTION), T::FIELDS, &mut settings, &mut problems);
    }
    layers::environment(variables, T::SECTION, T::FIELDS, &mut settings, &mut problems);
    let options = assemble(given, &settings, &mut problems);
    problems.extend(validate(&options, &settings));
    match problems.is_empty() {
        true => Ok(options),
        false => Err(ConfigError { program: T::PROGRAM, problems }),
    }
}

/// Runs the options' own validation and returns its findings, each with the source of the value.
fn validate(options: &impl Options, settings: &Settings) -> Vec<Problem> {
    with_sources(options.check(), settings)
}

fn with_sources(found: Vec<(&'static str, String)>, settings: &Settings) -> Vec<Problem> {
    found
        .into_iter()
        .map(|(key, fix)| Problem::Invalid { given_at: settings.given_at(key), key: key.to_owned(), fix })
        .collect()
}

/// Applies the settings to `given` one at a time, so that one invalid value does not hide another.
fn assemble<T: Options>(given: &T, settings: &Settings, problems: &mut Vec<Problem>) -> T {
    let mut document = flags::object(given);
    for field in T::FIELDS {
        let Some(setting) = settings.0.get(field.name) else { continue };
        let with_unit =
            field.quantity().zip(setting.value.as_str()).and_then(|(quantity, text)| quantity.parse(text));
        let value = with_unit.map_or_else(|| setting.value.clone(), Value::from);
        let before = document.insert(field.name.to_owned(), value);
        if let Err(error) = read::<T>(&document) {
            problems.push(wrong_value(field, setting, &error));
            document.insert(field.name.to_owned(), before.unwrap_or(Value::Null));
        }
    }
    let mut options: T =
        read(&document).unwrap_or_else(|error| unreachable!("every value was checked: {error}"));
    options.note_given(GivenKeys(settings.0.keys().copied().collect()));
    options
}

fn read<T: DeserializeOwned>(document: &Map<String, Value>) -> Result<T, serde_json::Error> {
    serde_json::from_value(Value::Object(document.clone()))
}

fn wrong_value(field: &Field, setting: &Setting, error: &serde_json::Error) -> Problem {
    // Serde would quote the text, which may be a secret key in the place of a list of public ones.
    let found = match field.kind() == Kind::List && setting.value.is_string() {
        true => "text without [ ] around it".to_owned(),
        false if field.is_secret() && !setting.value.is_string() => "a secret must be in quotes".to_owned(),
        false => error.to_string(),
    };
    Problem::WrongValue {
        given_at: setting.given_at.clone(),
        key: field.name.to_owned(),
        found,
        fix: match field.quantity() {
            Some(quantity) => quantity.advice().to_owned(),
            None => format!("give it a value of type {}", field.kind().name()),
        },
    }
}
