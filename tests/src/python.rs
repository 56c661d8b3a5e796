//! Locates the Python environment that `./run test full` prepares with the client libraries of
//! `python/requirements.txt`. A test that asks for a missing one [ends](test_kit::require).

use std::path::PathBuf;

/// Returns the path of the Python executable.
pub fn python() -> PathBuf {
    let python = PathBuf::from(std::env::var_os("MIRAFT_PYTHON").unwrap_or_default());
    test_kit::require(python.exists(), "Python with the tests' libraries (MIRAFT_PYTHON)");
    python
}

/// Returns the Python executable of the second environment, for packages that need redis-py 5
/// (`python/requirements-redis5.txt`).
pub fn python_with_redis5() -> PathBuf {
    let python = python().with_file_name("../redis5/bin/python");
    test_kit::require(python.exists(), "Python with redis-py 5");
    python
}

/// Returns the Python executable of the environment with the libraries that use search
/// (`python/requirements-search.txt`).
pub fn python_with_search() -> PathBuf {
    let python = python().with_file_name("../search/bin/python");
    test_kit::require(python.exists(), "Python with the libraries that use search");
    python
}
