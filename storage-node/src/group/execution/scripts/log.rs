//! Writes the lines of `redis.log` to the node's log, so that none can pass for a line of the node itself.

use daemon::logging::OF_CLIENT;
use scripting::LogLevel;

/// Logs a script's text as one line. As in Redis, the two lowest levels are not shown by default.
pub fn write(level: LogLevel, text: &[u8]) {
    match level {
        LogLevel::Debug | LogLevel::Verbose => {
            tracing::debug!(target: OF_CLIENT, ?level, "a script logs {}", quoted(text))
        }
        LogLevel::Notice | LogLevel::Warning => {
            tracing::info!(target: OF_CLIENT, ?level, "a script logs {}", quoted(text))
        }
    }
}

/// Returns the text in quotes, with line breaks, terminal controls and quotes escaped.
fn quoted(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(text))
}
