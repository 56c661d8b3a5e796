//! The `miraft` command line, with one module for each subcommand.
//!
//! Invariants: a command's result goes to stdout and everything else to stderr; colours and progress bars
//! appear only on terminals; the exit status is 0 on success, 1 for problems found, refusals and failures,
//! and 2 for an invalid command line.

mod audit;
mod backup;
mod certs;
mod clients;
mod cluster;
mod confirm;
mod credentials;
mod dev;
mod import;
mod login;
mod manual;
mod progress;
mod recording;
mod recover;
mod report;
mod server;
mod server_file;
mod styles;
mod table;
mod target;
mod token;
mod top;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use ::import::live::Address;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, error::ContextKind};
use daemon::{
    config::{self, Options, Sources},
    process,
    service::Service,
};

/// Miraft: a Redis-compatible store that keeps every key on several machines.
#[derive(Debug, Parser)]
#[command(name = "miraft", version = daemon::build::version())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a whole cluster on this machine, for trying things out. Use `miraft server` for several machines.
    Dev(dev::Args),
    /// Set up, inspect and check a cluster.
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Short for `cluster status`.
    Status(cluster::status::Args),
    /// Short for `cluster doctor`.
    Doctor(cluster::doctor::Args),
    /// Show the load, the hot and large keys and the slow commands of a cluster, every two seconds.
    Top(top::Args),
    /// List, kill or pause the clients of all servers.
    Clients(Box<clients::Args>),
    /// Show who has done what: failed logins, and administrative and destructive acts.
    Audit(audit::Args),
    /// Collect what a bug report needs from all machines into one file, without values or secrets.
    Report(report::Args),
    /// Make, list, check and restore backups, and set their schedule.
    #[command(subcommand)]
    Backup(backup::Command),
    /// Inspect the data directories of stopped nodes, and recover from them after a majority is permanently
    /// lost.
    Recover(recover::Args),
    /// Move the data of Redis, Valkey or KeyDB into a cluster: from a running server, or from its files.
    Import(import::Args),
    /// Keep a standby of a cluster in another region, and let it take over.
    #[command(subcommand)]
    Standby(import::standby::Command),
    /// Make a certificate authority and the certificates for a cluster with TLS.
    Certs(certs::Args),
    /// Print a token with which a gRPC tool such as grpcurl calls a cluster that has a secret.
    Token(token::Args),
    /// Write manual pages and shell completions into a directory.
    #[command(hide = true)]
    Manual { dir: PathBuf },
    /// Print the kind of this build: quick, development or product.
    #[command(hide = true)]
    BuildKind,
}

/// The outcome of a command that completed, which decides the exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Fine,
    /// The command found a problem or was refused, and has already printed the details.
    Findings,
}

impl From<Outcome> for ExitCode {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Fine => Self::SUCCESS,
            Outcome::Findings => Self::FAILURE,
        }
    }
}

/// Builds the clap command for `miraft` with all its subcommands.
pub fn command() -> clap::Command {
    let meta = config::command::<meta::Options>().name("meta").about("Run a meta node (miraft-meta)");
    let storage = config::command::<storage_node::Options>().name("storage");
    let storage = storage.about("Run a storage node (miraft-storage)");
    let proxy = config::command::<proxy::Options>().name("proxy").about("Run a proxy (miraft-proxy)");
    Cli::command().subcommands([server::command(), meta, storage, proxy])
}

/// Runs the command given on this process's command line. When invoked as `miraft-meta`, `miraft-storage` or
/// `miraft-proxy`, it acts as that server, because packages install those names as links.
pub fn main() -> ExitCode {
    let called = std::env::args_os().next().unwrap_or_default();
    let role = Path::new(&called).file_name().and_then(|name| name.to_str()?.strip_prefix("miraft-"));
    match role {
        Some("meta") => return meta_main(),
        Some("storage") => return storage_main(),
        Some("proxy") => return proxy_main(),
        _ => {}
    }
    if std::env::args_os().nth(1).is_some_and(|word| word == "server") {
        return server::main(std::env::args_os().skip(2));
    }
    let mut command = command();
    let matches = command
        .try_get_matches_from_mut(std::env::args_os())
        .unwrap_or_else(|error| without_passwords(error).exit());
    match matches.subcommand() {
        Some(("meta", matches)) => serve::<meta::Options>(matches),
        Some(("storage", matches)) => serve::<storage_node::Options>(matches),
        Some(("proxy", matches)) => serve::<proxy::Options>(matches),
        _ => {
            let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
            let recording = recording::Recording::of(&command, &matches);
            let result = run(cli);
            if let Some(recording) = recording {
                recording.end(&result);
            }
            result.map(Into::into).unwrap_or_else(|error| {
                eprintln!("miraft: {error:#}");
                ExitCode::FAILURE
            })
        }
    }
}

/// Replaces an error of the command line by one that does not repeat an argument with a login.
fn without_passwords(error: clap::Error) -> clap::Error {
    let has_login = |text: &String| Address::may_have_password(text) && text.contains(['@', '=']);
    let repeated = [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand];
    let Some(argument) =
        repeated.iter().filter_map(|&kind| Some(error.get(kind)?.to_string())).find(has_login)
    else {
        return error;
    };
    let text = error.to_string().replace(&argument, "…").replace(&argument.escape_debug().to_string(), "…");
    clap::Error::raw(error.kind(), text.trim_start_matches("error: "))
}

/// Runs the program `miraft-meta`.
pub fn meta_main() -> ExitCode {
    process::main::<meta::Options>()
}

/// Runs the program `miraft-storage`.
pub fn storage_main() -> ExitCode {
    process::main::<storage_node::Options>()
}

/// Runs the program `miraft-proxy`.
pub fn proxy_main() -> ExitCode {
    process::main::<proxy::Options>()
}

/// Runs one server (`miraft meta`, `storage` or `proxy`) with the options of its subcommand.
fn serve<T: Options + Service>(matches: &ArgMatches) -> ExitCode {
    let loaded = config::load_matched(matches, &Sources::of_process().variables, &[]);
    process::start::<T>(loaded.map_err(Into::into))
}

fn run(cli: Cli) -> anyhow::Result<Outcome> {
    process::raise_file_limit();
    match cli.command {
        Command::Dev(args) => process::block_on(dev::run(args))?.map(|()| Outcome::Fine),
        Command::Cluster(command) => process::block_on(cluster::run(command))?,
        Command::Status(args) => process::block_on(cluster::run(cluster::Command::Status(args)))?,
        Command::Doctor(args) => process::block_on(cluster::run(cluster::Command::Doctor(args)))?,
        Command::Top(args) => process::block_on(top::run(&args))?,
        Command::Clients(args) => process::block_on(clients::run(&args))?,
        Command::Audit(args) => process::block_on(audit::run(&args))?,
        Command::Report(args) => process::block_on(report::run(&args))?,
        Command::Token(args) => process::block_on(token::run(&args))?,
        Command::Backup(command) => backup::run(command),
        Command::Recover(args) => recover::run(&args),
        Command::Import(args) => import::run(args),
        Command::Standby(command) => import::standby::run(command),
        Command::Certs(args) => certs::run(&args).map(|()| Outcome::Fine),
        Command::BuildKind => {
            println!("{}", daemon::build::current().kind.name());
            Ok(Outcome::Fine)
        }
        Command::Manual { dir } => manual::write(command(), &dir).map(|()| Outcome::Fine),
    }
}
