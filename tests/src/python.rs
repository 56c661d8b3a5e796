//! Locates the Python environment that `./run test` prepares with the client libraries of
//! `python/requirements.txt`.

use std::path::PathBuf;

/// Returns the path of the Python executable.
///
/// # Panics
/// Panics if the environment has not been prepared.
pub fn python() -> PathBuf {
    if let Some(python) = std::env::var_os("MIRAFT_PYTHON") {
        return python.into();
    }
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")));
    let python = cache.unwrap_or_default().join("miraft/venv/bin/python");
    assert!(python.exists(), "no Python with redis-py: `./run test` prepares one");
    python
}

/// Returns the Python executable of the second environment, for packages that need redis-py 5
/// (`python/requirements-redis5.txt`).
///
/// # Panics
/// Panics if the environment has not been prepared.
pub fn python_with_redis5() -> PathBuf {
    let python = python().with_file_name("../redis5/bin/python");
    assert!(python.exists(), "no Python with redis-py 5: `./run test` prepares one");
    python
}
