//! The interface through which a server shows the console and the doctor's findings.
//!
//! The program's `main` installs the implementation, so that a change of the console or the doctor compiles no server
//! again. A server that a test starts as a library has no console.

use std::sync::OnceLock;

use axum::Router;

use crate::{env::Env, meta_client::MetaClient};

/// A function that returns the number of the doctor's findings for each severity, if it has a recent report.
pub type FindingCounts = Box<dyn Fn() -> Option<Vec<(String, usize)>> + Send + Sync>;

/// The views of a whole cluster that a server offers.
pub trait Console: Sync {
    /// Returns the routes of the console, which asks nobody until a request arrives.
    fn pages(&self, env: &Env, meta: &MetaClient) -> Router;

    /// Returns the source of the metric of findings. The doctor runs only while that source is called.
    fn finding_counts(&self, env: &Env, meta: &MetaClient) -> FindingCounts;
}

static INSTALLED: OnceLock<&dyn Console> = OnceLock::new();

/// Gives `console` to all servers that this process starts from now on.
pub fn install(console: &'static dyn Console) {
    INSTALLED.get_or_init(|| console);
}

/// Returns the [pages](Console::pages) of the installed console, if there is one.
pub fn pages(env: &Env, meta: &MetaClient) -> Router {
    INSTALLED.get().map_or_else(crate::http::without_console, |console| console.pages(env, meta))
}

/// Returns the [source of findings](Console::finding_counts) of the installed console, or one that never has a report.
pub fn finding_counts(env: &Env, meta: &MetaClient) -> FindingCounts {
    INSTALLED.get().map_or(Box::new(|| None), |console| console.finding_counts(env, meta))
}
