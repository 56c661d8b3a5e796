//! `miraft import`: loads RDB files and append-only files of Redis, Valkey or KeyDB into a cluster, or follows a running server.

mod listener;
mod live;
mod regions;
mod report;
pub(crate) mod standby;

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use daemon::env::Env;
use import::{Destination, Import, Imported, Records as _, ShowPass, Source, Survey, Without};
use local_cluster::{Listener, Manifest};

use self::listener::SECOND_PORT;
use crate::{
    Outcome,
    login::Login,
    progress::Transfer,
    server_file::ServerFile,
    target::{DEFAULT_DIR, parse_address},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// An RDB or append-only file (plain or gzip), an `appendonlydir`, Redis's data directory, or `-` for
    /// standard input. For a Redis Cluster, one of each master. Or the redis:// or rediss:// URL of a running server, which the
    /// cluster then follows. Or a step of such an import: check URL, scan URL, status, compare, cutover, back, revert, close.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    proxy: Proxy,
    /// Check the files or the server, and write nothing.
    #[arg(long)]
    check: bool,
    /// Import into databases that have keys, overwriting keys and function libraries of the same names. With a
    /// URL: give up the cluster's earlier full copy, unless it follows and is equal. With `back`: give up the writes that only the origin has.
    #[arg(long)]
    replace: bool,
    /// Leave out the unsupported types and commands with these names, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    skip: Vec<String>,
    /// Directory in which the data from a pipe is kept until it is checked [default: $TMPDIR, else /tmp].
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    #[command(flatten)]
    live: live::Args,
}

/// The proxy that a command talks to, and the login there.
#[derive(Debug, clap::Args)]
struct Proxy {
    /// A server, host:port [default: one of the cluster in --dir, else the one on this machine, with the password and the
    /// authority of its miraft.toml].
    #[arg(long, value_parser = parse_address)]
    to: Option<String>,
    /// The directory of a running `miraft dev` [default: miraft-data].
    #[arg(long, conflicts_with = "to")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    login: Login,
}

impl Proxy {
    /// Chooses a listener that has all keys. A server that does not answer is left for the command to report.
    fn locate(&mut self) {
        let dir = self.dir.as_deref().unwrap_or(DEFAULT_DIR.as_ref());
        let nodes = Manifest::read(dir).map(|manifest| manifest.nodes).unwrap_or_default();
        let of_dir = nodes.iter().find_map(|node| node.addresses.get(&Listener::Plain).cloned());
        self.to = match self.to.take() {
            Some(to) if listener::has_a_part(&to, &self.login) => {
                listener::plain_listener(&to, &self.login).or(Some(to))
            }
            Some(to) => Some(to),
            None if of_dir.is_some() || self.dir.is_some() => of_dir,
            None => {
                let file = ServerFile::usual().and_then(|path| ServerFile::read(&path).ok());
                self.login.complete_from(&file.unwrap_or_default());
                listener::plain_listener(SECOND_PORT, &self.login).or_else(|| Some(SECOND_PORT.to_owned()))
            }
        };
    }

    fn address(&self) -> anyhow::Result<String> {
        let dir = self.dir.as_deref().unwrap_or(DEFAULT_DIR.as_ref()).display();
        let none =
            || format!("no cluster runs in {dir}: start one with `miraft dev`, or name a server with --to");
        self.to.clone().with_context(none)
    }
}

impl Args {
    fn connect(&self) -> anyhow::Result<Destination> {
        self.proxy.login.connect(&self.proxy.address()?, self.replace, None, None)
    }
}

pub(crate) fn run(mut args: Args) -> anyhow::Result<Outcome> {
    args.proxy.locate();
    let args = &args;
    if let Some(words) = live::words(&args.paths) {
        return live::run(args, &words);
    }
    let import = check(args).context("nothing was imported")?;
    if args.check {
        println!("the files can be imported");
        return Ok(Outcome::Fine);
    }
    let Imported { keys, libraries, indexes, expired } = import.write(&mut args.connect()?)?;
    println!("imported {keys} keys and {libraries} function libraries; {expired} keys had expired");
    if indexes > 0 {
        println!("search indexes that were created, and are now being built: {indexes}");
    }
    Ok(Outcome::Fine)
}

/// Reads and checks all files, reports on each, and executes their commands in memory.
fn check(args: &Args) -> anyhow::Result<Import> {
    let mut import = Import::new(Env::real().clock.now_ms());
    let sets = import::sets(&args.paths)?;
    // A wrong address or password is reported before the files are read, which can take minutes.
    if !args.check {
        args.connect()?;
    }
    let scratch = args.scratch.clone().unwrap_or_else(std::env::temp_dir);
    for set in &sets {
        if let Some(choice) = &set.choice {
            println!("{choice}");
        }
        let source = Without { source: Source::open(set, &scratch, show_pass)?, skipped: args.skip.clone() };
        let survey = Survey::of(&source)?;
        println!("{}: {survey}", source.name());
        survey.check(&args.skip)?;
        import.add(source, survey)?;
    }
    if let Some(shared) = import.first_shared_key()? {
        ensure!(
            args.replace,
            "{shared}; name only one copy of each server's data, or add --replace to let the later path win"
        );
        println!("{shared}; for such keys the later path wins");
    }
    Ok(import)
}

/// Starts a progress bar for one pass over a source.
pub(crate) fn show_pass(activity: &'static str, total: u64) -> ShowPass {
    let transfer = Transfer::new(activity, total);
    Box::new(move |done, total| transfer.set(done, total))
}
