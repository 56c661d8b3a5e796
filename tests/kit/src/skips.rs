//! Reports the tests that cannot run on this machine, so that none of them counts as passed.
//!
//! `./run test` sets two variables. `MIRAFT_SKIP_LOG` names the file from which its summary lists the skipped tests.
//! `MIRAFT_SKIPS=fail` turns each skip into a failure, on a machine that can run everything.

use std::{
    env,
    fmt::Display,
    fs::File,
    io::{self, Write as _},
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

static IS_ABANDONED: AtomicBool = AtomicBool::new(false);

/// Reports that the running test leaves out all or a part of its work. Panics if skips must fail.
#[track_caller]
pub fn skip(reason: impl Display) {
    let reason = reason.to_string().replace(['\n', '\t'], " ");
    let must_fail = env::var("MIRAFT_SKIPS").is_ok_and(|value| value == "fail");
    assert!(!must_fail, "this test would be skipped, which MIRAFT_SKIPS=fail forbids: {reason}");
    let test = match (env::var("NEXTEST_BINARY_ID"), env::var("NEXTEST_TEST_NAME")) {
        (Ok(program), Ok(test)) => format!("{program} {test}"),
        _ => thread::current().name().unwrap_or("a test").to_owned(),
    };
    let written = match env::var_os("MIRAFT_SKIP_LOG") {
        Some(path) => {
            let log = File::options().create(true).append(true).open(path);
            log.and_then(|mut log| log.write_all(format!("{test}\t{reason}\n").as_bytes()))
        }
        // The test harness hides the `eprintln!` of a test that passes, but not this.
        None => writeln!(io::stderr(), "skipped: {test}: {reason}"),
    };
    written.expect("the skip can be reported");
}

/// Returns the program that an environment variable names, such as `MIRAFT_VALKEY`. Without one, reports a [`skip`].
#[track_caller]
pub fn named_program(variable: &str) -> Option<PathBuf> {
    let program = env::var_os(variable).filter(|program| !program.is_empty());
    if program.is_none() {
        skip(format_args!("{variable} names no program; `./run test full` installs it with micromamba"));
    }
    program.map(PathBuf::from)
}

/// Returns the command for a program on the `PATH`, which the test [requires](require).
#[track_caller]
pub fn tool(name: &str) -> Command {
    let path = env::var_os("PATH").unwrap_or_default();
    require(env::split_paths(&path).any(|dir| dir.join(name).is_file()), name);
    Command::new(name)
}

/// Ends the running test at any depth of calls, unless something that it needs `is_installed`. Under `./run test` that
/// is a [`skip`]. Under `cargo test`, whose tests share a process, it is a failure.
#[track_caller]
pub fn require(is_installed: bool, what: &str) {
    extern "C" fn exit_with_success() {
        // SAFETY: the call takes a number, and is allowed in a handler of `atexit`.
        #[allow(unsafe_code)]
        unsafe {
            libc::_exit(0)
        }
    }

    if is_installed {
        return;
    }
    let reason = format!("{what} is not installed; `./run test full` installs it, given root or sudo");
    if env::var_os("NEXTEST").is_some() && env::var_os("MIRAFT_SKIP_LOG").is_some() {
        skip(&reason);
        IS_ABANDONED.store(true, Ordering::Relaxed);
        // The panic stops the test's servers, and the handler then replaces the exit status of the harness.
        // SAFETY: the handler touches no memory.
        #[allow(unsafe_code)]
        unsafe {
            libc::atexit(exit_with_success)
        };
    }
    panic!("{reason}");
}

/// Returns true if the running test panics only because [`require`] skips it.
pub fn is_abandoned() -> bool {
    IS_ABANDONED.load(Ordering::Relaxed)
}
