//! Reads the configuration layers (file, environment, flags) into values that remember their source.

use std::{collections::BTreeMap, path::Path};

use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::{
    field::Field,
    foreign,
    problem::{GivenAt, Problem, suggestion},
    text,
};

/// The signs that a line may contain a secret: a secret key for backups, a URL with credentials, or a password,
/// also under a wrong name or in the table of another role.
const SECRET_SIGNS: [&str; 5] = ["AGE-SECRET-KEY-", "://", "pass", "secret", "auth"];

/// The option values collected so far, by key. A later layer overwrites an earlier one.
#[derive(Debug, Default)]
pub(super) struct Settings(pub BTreeMap<&'static str, Setting>);

#[derive(Debug)]
pub(super) struct Setting {
    pub value: Value,
    pub given_at: GivenAt,
}

impl Settings {
    fn set(&mut self, field: &Field, value: Value, given_at: GivenAt) {
        self.0.insert(field.name, Setting { value, given_at });
    }

    pub fn given_at(&self, key: &str) -> GivenAt {
        self.0.get(key).map_or(GivenAt::Default, |setting| setting.given_at.clone())
    }
}

/// The part of a TOML file from which options are read.
#[derive(Debug, Clone, Copy)]
pub(super) enum Part<'a> {
    /// The top-level keys. The named `tables` are skipped, because they are read separately.
    Top { tables: &'a [&'a str] },
    /// The keys of the named table, if the file has it.
    Table(&'a str),
}

fn find<'a>(fields: &'a [Field], name: &str) -> Option<&'a Field> {
    fields.iter().find(|field| field.name == name)
}

/// Reads the TOML file at `path` into `settings`, and adds any errors to `problems`.
pub(super) fn file(
    path: &Path,
    part: Part<'_>,
    fields: &[Field],
    settings: &mut Settings,
    problems: &mut Vec<Problem>,
) {
    match text::read(path) {
        Ok(text) => toml_text(path, &text, part, fields, settings, problems),
        Err(problem) => problems.push(problem),
    }
}

fn toml_text(
    path: &Path,
    text: &str,
    part: Part<'_>,
    fields: &[Field],
    settings: &mut Settings,
    problems: &mut Vec<Problem>,
) {
    let parsed = text.parse::<toml::Table>().and_then(|values| Ok((values, DeTable::parse(text)?)));
    let (mut values, spans) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            let foreign = error.span().and_then(|span| text::foreign_character(path, text, span.start));
            let mut shown = error.to_string().trim_end().to_owned();
            // The parser's message quotes the faulty line.
            if let Some(secret) = fields.iter().find(|field| field.is_secret() && shown.contains(field.name))
            {
                shown = format!("in the line of `{}`: {}", secret.name, error.message());
            } else if let Some(span) =
                error.span().filter(|_| SECRET_SIGNS.iter().any(|sign| shown.contains(sign)))
            {
                shown =
                    format!("in line {}: {}", text[..span.start].matches('\n').count() + 1, error.message());
            }
            let syntax = || Problem::Syntax { path: path.to_owned(), text: shown };
            return problems.push(foreign.unwrap_or_else(syntax));
        }
    };
    let mut spans = spans.get_ref();
    match part {
        Part::Top { tables } => {
            let before = problems.len();
            report_placeholders(path, text, spans, problems);
            if problems.len() > before {
                return;
            }
            values.retain(|key, value| !(value.is_table() && tables.contains(&key)));
        }
        Part::Table(name) => {
            let table = spans.iter().find(|(key, _)| key.get_ref() == name);
            let (Some(toml::Value::Table(own)), Some((_, of_table))) = (values.remove(name), table) else {
                return;
            };
            values = own;
            spans = of_table.get_ref().as_table().unwrap_or(spans);
        }
    }
    let line_of = |key: &str| {
        let start = spans.iter().find(|(k, _)| k.get_ref() == key).map_or(0, |(k, _)| k.span().start);
        text[..start].matches('\n').count() + 1
    };
    for (key, value) in values {
        let given_at = GivenAt::File { path: path.to_owned(), line: line_of(&key) };
        match find(fields, &key) {
            Some(field) => settings.set(field, json_of(value), given_at),
            None => {
                let own = foreign::advice(fields, &key, |field| field.name.to_owned());
                let fix = own.unwrap_or_else(|| suggestion(&key, fields.iter().map(|field| field.name)));
                problems.push(Problem::UnknownKey { given_at, key, fix });
            }
        }
    }
}

/// Reports each key, also in the tables, whose value is still a placeholder of the examples.
fn report_placeholders(path: &Path, text: &str, table: &DeTable<'_>, problems: &mut Vec<Problem>) {
    let is_placeholder = |value: &DeValue<'_>| {
        value.as_str().is_some_and(|it| it.starts_with("FILL-IN") || ["...", "…"].contains(&it))
    };
    let mut entries = Vec::from_iter(table.iter());
    entries.sort_by_key(|(key, _)| key.span().start);
    for (key, value) in entries {
        let value = value.get_ref();
        let mut items = value.as_array().into_iter().flat_map(|items| items.iter());
        if let Some(table) = value.as_table() {
            report_placeholders(path, text, table, problems);
        } else if is_placeholder(value) || items.any(|item| is_placeholder(item.get_ref())) {
            let line = text[..key.span().start].matches('\n').count() + 1;
            problems.push(Problem::Invalid {
                given_at: GivenAt::File { path: path.to_owned(), line },
                key: key.get_ref().to_string(),
                fix: "is still the placeholder of the example: write your own value".to_owned(),
            });
        }
    }
}

fn json_of(value: toml::Value) -> Value {
    match value {
        toml::Value::String(text) => Value::from(text),
        toml::Value::Integer(number) => Value::from(number),
        toml::Value::Float(number) => Value::from(number),
        toml::Value::Boolean(flag) => Value::from(flag),
        toml::Value::Datetime(time) => Value::from(time.to_string()),
        toml::Value::Array(items) => items.into_iter().map(json_of).collect(),
        toml::Value::Table(table) => table.into_iter().map(|(key, value)| (key, json_of(value))).collect(),
    }
}

/// Reads the environment variables that begin with `MIRAFT_<SECTION>_` into `settings`.
pub(super) fn environment(
    variables: &[(String, String)],
    section: &str,
    fields: &[Field],
    settings: &mut Settings,
    problems: &mut Vec<Problem>,
) {
    let names: Vec<String> = fields.iter().map(|field| field.variable(section)).collect();
    let prefix = format!("MIRAFT_{}_", section.to_uppercase().replace('-', "_"));
    for (name, text) in variables.iter().filter(|(name, _)| name.starts_with(&prefix)) {
        let given_at = GivenAt::Variable(name.clone());
        match names.iter().position(|known| known == name) {
            Some(at) => settings.set(&fields[at], fields[at].value_of(text), given_at),
            None => {
                let own = foreign::advice(fields, &name[prefix.len()..], |field| field.variable(section));
                let fix = own.unwrap_or_else(|| suggestion(name, names.iter().map(String::as_str)));
                problems.push(Problem::UnknownKey { given_at, key: name.clone(), fix });
            }
        }
    }
}

/// Reads the flags given on the command line into `settings`.
pub(super) fn flags(matches: &clap::ArgMatches, fields: &[Field], settings: &mut Settings) {
    for field in fields {
        if let Some(given) = matches.get_many::<String>(field.name) {
            let text = given.map(String::as_str).collect::<Vec<_>>().join(",");
            settings.set(field, field.value_of(&text), GivenAt::Flag(field.flag()));
        }
    }
}
