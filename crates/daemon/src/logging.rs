//! Sets up logging: text or JSON lines, to standard error or a file, with a filter that can be changed at run
//! time. Logging can be set up only once per process.

use std::{
    collections::VecDeque,
    fs::{File, OpenOptions},
    io,
    path::Path,
    sync::OnceLock,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing_subscriber::{
    EnvFilter, Layer, Registry,
    filter::filter_fn,
    fmt,
    fmt::writer::{BoxMakeWriter, MakeWriterExt as _},
    layer::SubscriberExt,
    reload,
    util::SubscriberInitExt,
};

/// The default log filter. openraft is limited to warnings, because it is very verbose at `info`.
pub const DEFAULT_FILTER: &str = "info,openraft=warn";

/// The modules of openraft that log an error when they find their Raft core stopped, as they do at every normal stop.
/// The core logs a failure itself.
const ECHOING: [&str; 4] = [
    "openraft::raft",
    "openraft::core::heartbeat",
    "openraft::core::sm::handle",
    "openraft::storage::callback",
];

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    Text,
    Json,
}

crate::options! {
    /// The logging options, which every process has.
    pub struct Options("", "", check = check) {
        /// Log filter: `error`, `warn`, `info`, `debug`, or by module (`info,meta=debug`). Changed
        /// at run time with `PUT /log-level` on the HTTP listener, from the same machine.
        pub log_level: String = DEFAULT_FILTER.to_owned(),
        /// Log lines as `text` or `json`.
        pub log_format: Format = Format::Text,
    }
}

fn check(options: &Options) -> Vec<(&'static str, String)> {
    match parse(&options.log_level) {
        Ok(_) => Vec::new(),
        Err(error) => vec![("log_level", error.to_string())],
    }
}

/// The reason why logging cannot be set up or its filter cannot be changed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("`{0}` is not a log filter; write for example `info` or `info,meta=debug`")]
    BadFilter(String),
    #[error("logs were not set up in this process")]
    NotSetUp,
    #[error("logs were already set up in this process")]
    AlreadySetUp,
    #[error("cannot open the log file")]
    File(#[from] io::Error),
}

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// The newest lines of the levels `info` and above, for a bug report.
static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());
const RECENT_BYTES_MAX: usize = 1 << 20;
/// The target of the lines that have a client's text, which a bug report must not have.
pub const OF_CLIENT: &str = "storage_node::group::execution::scripts::log";

struct Recent;

impl io::Write for Recent {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut recent = RECENT.lock();
        let kept = &line[line.len().saturating_sub(RECENT_BYTES_MAX)..];
        let excess = (recent.len() + kept.len()).saturating_sub(RECENT_BYTES_MAX);
        recent.drain(..excess);
        recent.extend(kept);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the last megabyte of the log, without the lines of scripts and of the level `debug`.
pub fn recent_lines() -> String {
    String::from_utf8_lossy(RECENT.lock().make_contiguous()).into_owned()
}

fn parse(filter: &str) -> Result<EnvFilter, LogError> {
    let bad = || LogError::BadFilter(filter.to_owned());
    // A bare word would parse as a module name, so a typo like `inof` would silently turn all logging off.
    let known_level = |word: &str| word.parse::<tracing::level_filters::LevelFilter>().is_ok();
    let sound = |part: &str| part.contains(['=', '[']) || known_level(part.trim());
    if filter.is_empty() || !filter.split(',').all(sound) {
        return Err(bad());
    }
    EnvFilter::builder().parse(filter).map_err(|_| bad())
}

/// Sets up logging to standard error.
pub fn init(options: &Options) -> Result<(), LogError> {
    init_writer(options, BoxMakeWriter::new(io::stderr))
}

/// Sets up logging that appends to the file at `path`.
pub fn init_file(options: &Options, path: &Path) -> Result<(), LogError> {
    let file: File = OpenOptions::new().create(true).append(true).open(path)?;
    init_writer(options, BoxMakeWriter::new(file))
}

fn init_writer(options: &Options, writer: BoxMakeWriter) -> Result<(), LogError> {
    let (filter, handle) = reload::Layer::new(parse(&options.log_level)?);
    // Thread names are logged because an in-process cluster runs each server on its own named thread.
    let lines = fmt::layer().with_writer(writer).with_ansi(false).with_thread_names(true);
    let lines = match options.log_format {
        Format::Text => lines.boxed(),
        Format::Json => lines.json().boxed(),
    };
    let is_kept =
        |event: &tracing::Metadata<'_>| *event.level() <= tracing::Level::INFO && event.target() != OF_CLIENT;
    let recent =
        fmt::layer().with_writer((|| Recent).with_filter(is_kept)).with_ansi(false).with_thread_names(true);
    let subscriber = tracing_subscriber::registry()
        .with(filter)
        .with(filter_fn(|event| !is_echo(event)))
        .with(lines)
        .with(recent);
    subscriber.try_init().map_err(|_| LogError::AlreadySetUp)?;
    FILTER.set(handle).map_err(|_| LogError::AlreadySetUp)
}

fn is_echo(event: &tracing::Metadata<'_>) -> bool {
    let is_within = |module: &&str| {
        event.target().strip_prefix(*module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    *event.level() == tracing::Level::ERROR && ECHOING.iter().any(is_within)
}

/// Replaces the log filter of this process.
pub fn set_filter(filter: &str) -> Result<(), LogError> {
    // The field of a form would parse as a module's name, and turn all logging off.
    if ["level=", "log_level=", "log-level=", "filter="].iter().any(|field| filter.starts_with(field)) {
        return Err(LogError::BadFilter(filter.to_owned()));
    }
    let parsed = parse(filter)?;
    let handle = FILTER.get().ok_or(LogError::NotSetUp)?;
    handle.reload(parsed).map_err(|_| LogError::NotSetUp)
}

/// Returns the current log filter, or `None` if logging was not set up.
pub fn filter() -> Option<String> {
    FILTER.get()?.with_current(ToString::to_string).ok()
}
