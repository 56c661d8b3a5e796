//! The command line of the simulation. Developers run it directly, and tests run it as a child process.
//!
//! ```text
//! sim run --seed N [--layout parts|servers] [--fault F] [--menu M] [--moves yes] [--seconds S] [--calm S]
//!         [--bundles N] [--trace FILE]
//! sim suite [--seeds N] [--from N] [--jobs N] [--once] [the arguments of run]
//! ```
//!
//! F is a planted [`Bug`], such as `stale-read`. Each selects the menu of faults that provokes it.
//! `--seconds` is the duration of the faults, and `--calm` that of the load without faults that follows.
//! `--bundles` sets the proxies' `bundle_commands`, which the seed chooses otherwise. A run with a planted bug has long
//! pipelines only with this argument.
//!
//! `run` prints a report as JSON. Set `RUST_LOG` to see the logs of the simulated servers on standard error.

#![allow(unsafe_code)]

mod override_libc;

use std::{
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    sync::mpsc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use planted::{Bug, Planted};
use simulation::{
    Layout, Menu, Plan, determinism,
    suite::{Suite, Verdict},
};

/// The environment variable that marks the re-executed process, which runs the simulation.
const PREPARED: &str = "MIRAFT_SIM_PREPARED";
const STORM_MS: u64 = 25_000;
/// The duration of the calm period, in which a command that starves can reach the proxy's deadline twice.
const CALM_MS: u64 = 6_000;
/// The processor time after which a simulation counts as hanging.
const PROCESSOR_TIME_MAX: Duration = Duration::from_secs(300);
/// The real time without any use of the processor after which a simulation counts as hanging.
const STANDSTILL_MAX: Duration = Duration::from_secs(120);
/// The values of `bundle_commands` that the seeds take in turn. Their count shares no factor with the period of the layouts.
const BUNDLE_COMMANDS: [u16; 5] = [0, 1, 4, 1, 8];
/// The values of `short_work` that the seeds take in turn. With 1, every command that can be a job is one.
const SHORT_WORK: [u64; 7] = [64, 64, 12, 64, 1, 64, 3];
const HANGS: i32 = 3;

fn main() -> anyhow::Result<ExitCode> {
    let mut arguments = std::env::args().skip(1);
    match arguments.next().as_deref() {
        Some("run") if std::env::var_os(PREPARED).is_some() => simulate(arguments.collect()),
        Some("run") => prepare(),
        Some("suite") => run_suite(arguments.collect()),
        _ => bail!("usage: sim run --seed N …, or sim suite --seeds N …"),
    }
}

/// Re-executes this process without address randomisation and with an almost empty environment. Both affect
/// determinism: some hash seeds derive from addresses, and the size of the environment shifts the stack.
fn prepare() -> anyhow::Result<ExitCode> {
    // SAFETY: only sets a process flag, which takes effect at the next exec.
    unsafe { libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) };
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).env_clear().env(PREPARED, "1");
    if let Some(filter) = std::env::var_os("RUST_LOG") {
        command.env("RUST_LOG", filter);
    }
    Err(command.exec()).context("start anew")
}

fn simulate(arguments: Vec<String>) -> anyhow::Result<ExitCode> {
    let plan = plan(&mut Arguments(arguments))?;
    // This must come first: a thread draws its random hash keys only once, on first use.
    determinism::enter(plan.seed);
    if let Ok(filter) = std::env::var("RUST_LOG") {
        // The subscriber's hash maps would use up hash keys of this thread, and so change the run.
        let log = || tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
        std::thread::scope(|scope| _ = scope.spawn(log));
    }
    let memory = Path::new("/dev/shm");
    let parent = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    let root = tempfile::Builder::new()
        .prefix(&format!("miraft-sim-{:010}-", std::process::id()))
        .tempdir_in(parent)?;
    let _watched = watch(root.path().to_owned());
    let report = simulation::run(&plan, root.path())?;
    println!("{}", serde_json::to_string(&report)?);
    Ok(if report.violation.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Starts a watchdog thread that exits the process if the simulation hangs: if a task never yields, and so stops
/// simulated time, or blocks. A busy machine is no hang. Dropping the returned sender cancels the watchdog.
fn watch(root: PathBuf) -> mpsc::Sender<()> {
    let (done, finished) = mpsc::channel();
    std::thread::spawn(move || {
        let mut before = Duration::ZERO;
        while finished.recv_timeout(STANDSTILL_MAX) == Err(mpsc::RecvTimeoutError::Timeout) {
            let used = processor_time();
            if used < PROCESSOR_TIME_MAX && used != std::mem::replace(&mut before, used) {
                continue;
            }
            eprintln!("the simulation hangs");
            // Cleaning up is best effort: the process exits even if files remain.
            let _ = std::fs::remove_dir_all(root);
            std::process::exit(HANGS);
        }
    });
    done
}

/// Returns the processor time of the main thread, which runs the simulation.
fn processor_time() -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{}/schedstat", std::process::id()));
    Duration::from_nanos(stat.ok().and_then(|stat| stat.split(' ').next()?.parse().ok()).unwrap_or(0))
}

fn plan(arguments: &mut Arguments) -> anyhow::Result<Plan> {
    let seed = arguments.number("--seed")?.context("--seed is missing")?;
    let mut planted = Planted::default();
    let mut menu = None;
    let mut calm_ms = CALM_MS;
    let fault = arguments.value("--fault")?;
    let bundles = arguments.number("--bundles")?;
    let pipelines = fault.is_none() || bundles.is_some();
    let bundle_commands = match bundles {
        Some(given) => u16::try_from(given).context("--bundles is too large")?,
        None if pipelines => BUNDLE_COMMANDS[seed as usize % BUNDLE_COMMANDS.len()],
        None => 0,
    };
    let short_work = SHORT_WORK[if fault.is_some() { 0 } else { seed as usize % SHORT_WORK.len() }];
    if let Some(fault) = fault {
        let (bug, provoking) = match fault.as_str() {
            "stale-read" => (Bug::StaleRead, Menu::Partitions),
            "fsync-lie" => (Bug::FsyncLie, Menu::PowerLoss),
            "lost-session" => (Bug::LostSession, Menu::BrokenStreams),
            "old-leases" => (Bug::OldLeases, Menu::Stalls),
            "older-copy" => (Bug::OlderCopy, Menu::OldDisks),
            "meta-decides-slots" => (Bug::MetaDecidesSlots, Menu::Mixed),
            "unchecked-slots" => (Bug::UncheckedSlots, Menu::Mixed),
            "early-take" => (Bug::EarlyTake, Menu::Mixed),
            "early-reopen" => (Bug::EarlyReopen, Menu::Mixed),
            "skipped-entry" => (Bug::SkippedEntry, Menu::Mixed),
            "skipped-range" => (Bug::SkippedRange, Menu::Mixed),
            "repeated-piece" => (Bug::RepeatedPiece, Menu::Mixed),
            "hidden-expiry" => (Bug::HiddenExpiry, Menu::Mixed),
            "missed-slots" => (Bug::MissedSlots, Menu::Mixed),
            "lent-key-is-used" => (Bug::LentKeyIsUsed, Menu::Mixed),
            "booking-only-in-memory" => (Bug::BookingOnlyInMemory, Menu::MidBundle),
            "cut-only-in-own-group" => (Bug::CutOnlyInOwnGroup, Menu::Mixed),
            "follower-not-deferred" => (Bug::FollowerNotDeferred, Menu::Mixed),
            "return-only-in-memory" => (Bug::ReturnOnlyInMemory, Menu::Mixed),
            "search-passes-loan" => (Bug::SearchPassesLoan, Menu::Mixed),
            "unindexed-return" => (Bug::UnindexedReturn, Menu::Mixed),
            "search-in-hidden-slots" => (Bug::SearchInHiddenSlots, Menu::Mixed),
            "early-snapshot" => (Bug::EarlySnapshot, Menu::Mixed),
            "unheld-source" => (Bug::UnheldSource, Menu::Mixed),
            "forgotten-staging" => (Bug::ForgottenStaging, Menu::Mixed),
            "open-barrier" => (Bug::OpenBarrier, Menu::Mixed),
            "instant-without-returns" => (Bug::InstantWithoutReturns, Menu::Mixed),
            other => bail!("no fault is called {other}"),
        };
        planted = Planted::new(bug);
        menu = Some(provoking);
        // A lack of progress would end the run before the check of its data.
        calm_ms = 0;
    }
    if let Some(name) = arguments.value("--menu")? {
        menu = Some(match name.as_str() {
            "all" => Menu::All,
            "mixed" => Menu::Mixed,
            "partitions" => Menu::Partitions,
            "power-loss" => Menu::PowerLoss,
            "broken-streams" => Menu::BrokenStreams,
            "stalls" => Menu::Stalls,
            "old-disks" => Menu::OldDisks,
            "clocks" => Menu::Clocks,
            "clocks-at-start" => Menu::ClocksAtStart,
            "without-meta" => Menu::WithoutMeta,
            "mid-bundle" => Menu::MidBundle,
            other => bail!("no menu is called {other}"),
        });
    }
    let layout = match arguments.value("--layout")?.as_deref() {
        None => Layout::of_seed(seed),
        Some("parts") => Layout::Parts,
        Some("servers") => Layout::Servers,
        Some(other) => bail!("no layout is called {other}"),
    };
    let storm_ms = arguments.number("--seconds")?.map_or(STORM_MS, |seconds| seconds * 1_000);
    let calm_ms = arguments.number("--calm")?.map_or(calm_ms, |seconds| seconds * 1_000);
    let trace_file = arguments.value("--trace")?.map(PathBuf::from);
    let moves = arguments.value("--moves")?.is_some_and(|word| word == "yes");
    arguments.end()?;
    let menu = menu.unwrap_or(if moves { Menu::Mixed } else { Menu::All });
    Ok(Plan {
        seed,
        storm_ms,
        calm_ms,
        layout,
        menu,
        moves,
        pipelines,
        bundle_commands,
        short_work,
        planted,
        trace_file,
    })
}

fn run_suite(arguments: Vec<String>) -> anyhow::Result<ExitCode> {
    let mut arguments = Arguments(arguments);
    let seeds = arguments.number("--seeds")?.unwrap_or(100);
    let from = arguments.number("--from")?.unwrap_or(1);
    let jobs = arguments.number("--jobs")?.map_or_else(cores, |jobs| jobs as usize);
    let repeats = if arguments.flag("--once") { 1 } else { 2 };
    let suite = Suite {
        binary: std::env::current_exe()?,
        seeds: (from..from + seeds).collect(),
        arguments: arguments.0,
        repeats,
        jobs,
        enough: |_| false,
    };
    let verdicts = suite.run(show)?;
    let bad = verdicts.iter().filter(|verdict| !verdict.is_fine()).count();
    println!("{} seeds, {bad} of them bad", verdicts.len());
    Ok(if bad == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn show(verdict: &Verdict) {
    match verdict {
        Verdict::Fine(report) => println!(
            "seed {}: fine; {:?}, {} operations, {} of unknown outcome, {} calm calls, {} bundled, {} faults, {} moves, {} s, trace {:016x}",
            report.seed,
            report.layout,
            report.operations,
            report.unknown,
            report.calm_calls,
            report.bundled,
            report.faults,
            report.moves,
            report.simulated_ms / 1_000,
            report.trace
        ),
        Verdict::Violation(report) => {
            println!("seed {}: VIOLATION: {}", report.seed, report.violation.as_deref().unwrap_or_default());
        }
        Verdict::Diverged(first, second) => println!("seed {}: DIVERGED: {first:?} / {second:?}", first.seed),
        Verdict::Died { seed, error } => println!("seed {seed}: DIED: {error}"),
    }
}

/// The command-line arguments that have not been parsed yet.
struct Arguments(Vec<String>);

impl Arguments {
    fn flag(&mut self, name: &str) -> bool {
        let found = self.0.iter().position(|argument| argument == name);
        found.map(|at| self.0.remove(at)).is_some()
    }

    fn value(&mut self, name: &str) -> anyhow::Result<Option<String>> {
        let Some(at) = self.0.iter().position(|argument| argument == name) else { return Ok(None) };
        anyhow::ensure!(at + 1 < self.0.len(), "{name} needs a value");
        self.0.remove(at);
        Ok(Some(self.0.remove(at)))
    }

    fn number(&mut self, name: &str) -> anyhow::Result<Option<u64>> {
        self.value(name)?.map(|text| text.parse().with_context(|| format!("{name} {text}"))).transpose()
    }

    fn end(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.0.is_empty(), "unknown arguments: {:?}", self.0);
        Ok(())
    }
}
