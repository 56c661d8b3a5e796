//! Startup and shutdown of a process: configuration, logging, signals, the runtime and the exit status.
//!
//! A server is one `!Send` future on a current-thread runtime, and starts any further threads itself.

use std::{
    future::Future,
    io::{self, Write as _},
    process::ExitCode,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    runtime::{Builder, LocalOptions},
    signal::unix::{SignalKind, signal},
};
pub use tokio_util::sync::CancellationToken;

use crate::{
    config::{self, Action, LoadError, Loaded, Options, Sources},
    env::Env,
    logging,
    service::Service,
};

/// The exit status for an invalid configuration.
pub const STATUS_BAD_CONFIG: u8 = 2;
/// The exit status after a signal that leaves no time to finish.
pub const STATUS_INTERRUPTED: u8 = 130;

/// Implements a server's `main`: loads the options `T`, sets up logging, and serves until SIGTERM or SIGINT.
pub fn main<T: Options + Service>() -> ExitCode {
    start::<T>(config::load(&Sources::of_process()))
}

/// Runs a server like [`main`], with a configuration that the caller has already loaded.
pub fn start<T: Options + Service>(loaded: Result<Loaded<T>, LoadError>) -> ExitCode {
    match loaded {
        Ok(Loaded { action: Action::Check, .. }) => {
            println!("the configuration of {} is valid", T::PROGRAM);
            ExitCode::SUCCESS
        }
        Ok(Loaded { action: Action::Dump, options, logging, .. }) => {
            print!("{}", config::dump(&options, &logging));
            ExitCode::SUCCESS
        }
        Ok(Loaded { action: Action::Run, options, logging, .. }) => {
            serve(T::PROGRAM, &logging, async |env, stop| options.serve(env, stop).await)
        }
        Err(error) => refuse(error),
    }
}

/// Prints why a configuration was not loaded, and returns the exit status.
pub fn refuse(error: LoadError) -> ExitCode {
    match error {
        LoadError::CommandLine(error) => error.exit(),
        LoadError::Config(error) => {
            eprintln!("{error}");
            ExitCode::from(STATUS_BAD_CONFIG)
        }
    }
}

/// Sets up logging and runs `run` to completion. SIGTERM and SIGINT cancel the token passed to it.
pub fn serve(
    program: &str,
    logging: &logging::Options,
    run: impl AsyncFnOnce(Env, CancellationToken) -> anyhow::Result<()>,
) -> ExitCode {
    if let Err(error) = logging::init(logging) {
        eprintln!("{program}: {error}");
        return ExitCode::FAILURE;
    }
    log_panics();
    raise_file_limit();
    if let Err(error) = crate::arguments::hide_secrets() {
        tracing::warn!("other users can list a secret among the arguments ({error}): give it in a file");
    }
    let ended = block_on(async {
        let stop = CancellationToken::new();
        stop_on_signals(stop.clone())?;
        run(Env::real(), stop).await
    });
    match ended.map_err(anyhow::Error::from).flatten() {
        Ok(()) => ExitCode::SUCCESS,
        // The tables of `miraft server` are loaded only once it knows which host it is.
        Err(error) if error.is::<config::ConfigError>() => {
            eprintln!("{error}");
            ExitCode::from(STATUS_BAD_CONFIG)
        }
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "{program} failed");
            ExitCode::FAILURE
        }
    }
}

/// Raises the soft limit of open files to the hard limit, for this process and its children. Each client
/// needs a descriptor, and the default is often 1024.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, open_files = limit.current, "cannot raise the limit of open files");
    }
}

/// Runs `future` to completion on a new current-thread runtime that also accepts `!Send` tasks. Tasks still
/// running then are dropped.
pub fn block_on<F: Future>(future: F) -> io::Result<F::Output> {
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default())?;
    Ok(runtime.block_on(future))
}

/// Cancels `stop` at the first SIGTERM or SIGINT. A second signal exits the process at once, without a
/// graceful shutdown.
pub fn stop_on_signals(stop: CancellationToken) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::spawn(async move {
        let mut either = async || {
            tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            }
        };
        let name = either().await;
        tracing::info!(signal = name, "stopping");
        stop.cancel();
        either().await;
        exit(STATUS_INTERRUPTED.into());
    });
    Ok(())
}

/// Ends the process without destroying the static objects of C++. RocksDB's destructors would wait for its compactions, and a
/// thread that is still using a database would abort the process.
pub fn exit(code: ExitCode) -> ! {
    let status = (0..=u8::MAX).find(|&status| code == status.into()).unwrap_or(1);
    let _ = io::stdout().flush();
    // SAFETY: the call takes a number, and touches no memory.
    #[allow(unsafe_code)]
    unsafe {
        libc::_exit(status.into())
    }
}

/// Installs a panic hook that also logs each panic, because tokio catches panics in tasks.
fn log_panics() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        tracing::error!(%panic, "panic");
        default(panic);
    }));
}

/// Returns the id of the operating system's user who runs this process.
pub fn user_id() -> u32 {
    rustix::process::getuid().as_raw()
}
