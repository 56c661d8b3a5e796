//! Configuration errors and their messages.

use std::{fmt, path::PathBuf};

/// The source of an option's value: the default, a line of the file, a variable or a flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GivenAt {
    Default,
    File {
        path: PathBuf,
        line: usize,
    },
    Variable(String),
    Flag(String),
    /// The options of one role of a process with several, wherever they come from.
    Role(&'static str),
}

impl fmt::Display for GivenAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GivenAt::Default => f.write_str("default"),
            GivenAt::File { path, line } => write!(f, "{}:{line}", path.display()),
            GivenAt::Variable(name) => write!(f, "environment variable {name}"),
            GivenAt::Flag(name) => write!(f, "flag --{name}"),
            GivenAt::Role(name) => write!(f, "[{name}]"),
        }
    }
}

/// One error in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("{given_at}: unknown key `{key}`: {fix}")]
    UnknownKey { given_at: GivenAt, key: String, fix: String },
    #[error("{given_at}: `{key}`: {found}; {fix}")]
    WrongValue { given_at: GivenAt, key: String, found: String, fix: String },
    #[error("{given_at}: `{key}`: {fix}")]
    Invalid { given_at: GivenAt, key: String, fix: String },
    #[error("{}: not valid TOML: {text}", path.display())]
    Syntax { path: PathBuf, text: String },
    #[error("{given_at}: {cause}")]
    Text { given_at: GivenAt, cause: String },
    #[error("{}: cannot be read: {cause}", path.display())]
    Unreadable { path: PathBuf, cause: String },
}

/// All errors found in one program's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    pub program: &'static str,
    pub problems: Vec<Problem>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.problems.len();
        let noun = if count == 1 { "problem" } else { "problems" };
        write!(f, "the configuration of {} has {count} {noun}:", self.program)?;
        self.problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

impl std::error::Error for ConfigError {}

/// Returns advice for the unknown name `given`: the most similar known name, or to remove it.
pub(super) fn suggestion<'a>(given: &str, known: impl Iterator<Item = &'a str>) -> String {
    const SIMILAR_ENOUGH: f64 = 0.75;
    let best = known
        .map(|name| (strsim::jaro_winkler(given, name), name))
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .filter(|(similarity, _)| *similarity >= SIMILAR_ENOUGH);
    match best {
        Some((_, name)) => format!("did you mean `{name}`?"),
        None => "remove it (--help lists what exists)".to_owned(),
    }
}
