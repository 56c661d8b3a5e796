//! `miraft import`: loads RDB files and append-only files of Redis, Valkey or KeyDB into a cluster.
//!
//! Every file is read to its end and checked before the first write ([`survey`]). The commands of an append-only
//! file are executed in this process ([`replay`]), so the cluster receives only RESTORE and FUNCTION LOAD, and
//! an interrupted import can be repeated with `--replace`.

mod data_dir;
mod destination;
mod files;
mod foreign;
#[cfg(test)]
mod fuzz;
mod input;
mod manifest;
mod overlap;
mod replay;
mod source;
mod survey;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use anyhow::{Context as _, ensure};
use daemon::{env::Env, tls::Connector};
use datatypes::rdb::file::Key;
use local_cluster::{Listener, Manifest};

use self::{destination::Destination, replay::Replay, source::Source, survey::Survey};
use crate::{
    Outcome,
    target::{DEFAULT_DIR, parse_address},
};

/// The plain listener of `miraft server` on this machine.
const SERVER: &str = "127.0.0.1:6380";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// An RDB or append-only file (plain or gzip), an `appendonlydir`, Redis's data directory, or `-` for
    /// standard input. For a Redis Cluster, one of each master.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// The plain listener of a proxy, host:port [default: that of the cluster in --dir, else 127.0.0.1:6380].
    #[arg(long, value_parser = parse_address)]
    to: Option<String>,
    /// The directory of a running `miraft dev` [default: miraft-data].
    #[arg(long, conflicts_with = "to")]
    dir: Option<PathBuf>,
    /// The user to log in as [default: default].
    #[arg(long, requires = "password")]
    user: Option<String>,
    /// The password to log in with.
    #[arg(long, env = "REDISCLI_AUTH", hide_env_values = true)]
    password: Option<String>,
    /// Connect with TLS.
    #[arg(long, requires = "cacert")]
    tls: bool,
    /// The PEM file with the authority of the proxy's certificate.
    #[arg(long, requires = "tls", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// The client certificate to present, in PEM format.
    #[arg(long, requires_all = ["tls", "key"], value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, requires = "cert", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Read and check the files, and write nothing.
    #[arg(long)]
    check: bool,
    /// Import into databases that have keys, overwriting keys and function libraries of the same names.
    #[arg(long)]
    replace: bool,
    /// Leave out the unsupported types and commands with these names, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    skip: Vec<String>,
    /// Directory in which the data from a pipe is kept until it is checked [default: $TMPDIR, else /tmp].
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
}

impl Args {
    fn address(&self) -> anyhow::Result<String> {
        if let Some(address) = &self.to {
            return Ok(address.clone());
        }
        let dir = self.dir.clone().unwrap_or_else(|| DEFAULT_DIR.into());
        let nodes = Manifest::read(&dir).map(|manifest| manifest.nodes).unwrap_or_default();
        let plain = nodes.iter().find_map(|node| node.addresses.get(&Listener::Plain).cloned());
        plain.or_else(|| self.dir.is_none().then(|| SERVER.to_owned())).with_context(|| {
            format!(
                "no cluster runs in {}: start one with `miraft dev`, or name a proxy with --to",
                dir.display()
            )
        })
    }

    fn connect(&self) -> anyhow::Result<Destination> {
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        let tls = self.cacert.as_deref().map(|ca| Connector::new(ca, identity)).transpose()?;
        let mut destination = Destination::connect(&self.address()?, tls, self.replace)?;
        destination.log_in(self.user.as_deref(), self.password.as_deref())?;
        Ok(destination)
    }
}

pub(crate) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let now_ms = Env::real().clock.now_ms();
    let sources = check(args, now_ms).context("nothing was imported")?;
    if args.check {
        println!("the files can be imported");
        return Ok(Outcome::Fine);
    }
    let mut destination = args.connect()?;
    for db in sources.iter().flat_map(|(_, replay)| replay.databases()).collect::<BTreeSet<_>>() {
        let keys = destination.key_count(db)?;
        ensure!(
            keys == 0 || args.replace,
            "nothing was imported: database {db} of the cluster has {keys} keys; add --replace to import all the \
             same, overwriting keys of the same names"
        );
    }
    let libraries: BTreeMap<_, _> = sources.iter().flat_map(|(_, replay)| replay.libraries()).collect();
    for (name, code) in &libraries {
        destination.load_library(code).with_context(|| format!("cannot load the function library {name}"))?;
    }
    let library_count = libraries.len();
    let expired = write(sources, &mut destination, now_ms).with_context(|| {
        format!("stopped after {} keys; remove the cause and repeat with --replace", destination.restored())
    })?;
    println!(
        "imported {} keys and {library_count} function libraries; {expired} keys had expired",
        destination.restored()
    );
    Ok(Outcome::Fine)
}

/// Reads and checks all files, reports on each, and executes their commands in memory.
fn check(args: &Args, now_ms: u64) -> anyhow::Result<Vec<(Source, Replay)>> {
    let sets = files::sets(&args.paths)?;
    // A wrong address or password is reported before the files are read, which can take minutes.
    if !args.check {
        args.connect()?;
    }
    let scratch = args.scratch.clone().unwrap_or_else(std::env::temp_dir);
    let mut sources = Vec::new();
    for set in &sets {
        if let Some(choice) = &set.choice {
            println!("{choice}");
        }
        let source = Source::open(set, &scratch)?;
        let survey = Survey::of(&source)?;
        println!("{}: {survey}", source.name());
        survey.check(&args.skip)?;
        let replay = Replay::run(&source, survey, now_ms)?;
        sources.push((source, replay));
    }
    if let Some(shared) = overlap::first(&mut sources, now_ms)? {
        ensure!(
            args.replace,
            "{shared}; name only one copy of each server's data, or add --replace to let the later path win"
        );
        println!("{shared}; for such keys the later path wins");
    }
    Ok(sources)
}

/// Restores every key that has not expired at `now_ms`, and returns the number of those that have.
fn write(sources: Vec<(Source, Replay)>, destination: &mut Destination, now_ms: u64) -> anyhow::Result<u64> {
    let mut expired = 0;
    for (source, mut replay) in sources {
        replay.for_each_key(&source, "importing", |key| {
            if has_expired(&key, now_ms) {
                expired += 1;
                return Ok(());
            }
            destination.restore(key)
        })?;
    }
    destination.flush()?;
    Ok(expired)
}

fn has_expired(key: &Key, now_ms: u64) -> bool {
    key.expiry_ms.is_some_and(|when_ms| when_ms <= now_ms)
}

/// Formats a key or a name from a file for a message: escaped, and cut after 60 bytes.
fn printable(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 60;
    let ellipsis = if bytes.len() > BYTES_MAX { "…" } else { "" };
    format!("{}{ellipsis}", bytes[..bytes.len().min(BYTES_MAX)].escape_ascii())
}
