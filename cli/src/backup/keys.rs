//! `miraft backup restore --keys`: brings keys of a backup back into the running cluster (ADR 63).
//!
//! The matching keys are written to an RDB file in the scratch space, compared with the cluster, and then sent to a proxy
//! as an import sends them. Nothing is written before the preview is confirmed.

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _};

use admin::names;
use anyhow::ensure;
use archive::{Archive, Catalog, Listing, MomentId};
use chrono::Local;
use daemon::env::Env;
use datatypes::{
    glob,
    rdb::export::{Version, Wanted},
};
use import::{
    Destination,
    merge::{self, Merged, Prefixed, Preview},
};
use serde::Serialize;
use storage_node::rebuild::Plan;
use topology::ClusterState;

use super::{
    cluster_state, damage,
    rdb::{self, Contents},
    reading::{self, Reading},
    source::{self, Source},
    time,
};
use crate::{
    Outcome, cluster,
    confirm::confirmed,
    import::show_pass,
    login::Login,
    target::{Target, parse_address},
};

/// The time by which `--at` may be ahead of this machine's clock, in milliseconds.
const AHEAD_MS_MAX: u64 = 60_000;
/// The most bytes of a key's name in the preview.
const NAME_BYTES_MAX: usize = 100;

/// The most kept keys that the text names.
const KEPT_SHOWN: usize = 10;

/// The flags that choose keys, and the proxy to which they are sent.
#[derive(Debug, clap::Args)]
pub(super) struct Choice {
    /// Bring the keys that match this pattern of KEYS back into the running cluster; may be repeated.
    #[arg(long, value_name = "PATTERN")]
    keys: Vec<OsString>,
    /// Take only the keys of this database [default: all].
    #[arg(long, value_name = "N", requires = "keys")]
    db: Option<u8>,
    /// Overwrite keys that exist, which loses their present values [default: only missing keys come back].
    #[arg(long, requires = "keys")]
    replace: bool,
    /// Put this text before the name of each key, so that it comes back beside its present version.
    #[arg(long, value_name = "TEXT", requires = "keys")]
    prefix: Option<OsString>,
    /// Show the preview, and write nothing.
    #[arg(long, requires = "keys", conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short, requires = "keys")]
    yes: bool,
    /// The plain listener of a proxy, host:port [default: that of any running proxy].
    #[arg(long, requires = "keys", value_parser = parse_address)]
    to: Option<String>,
    #[command(flatten)]
    login: Login,
}

/// The preview and the result, as `--json` prints them.
#[derive(Debug, Serialize)]
struct Report {
    moment: MomentId,
    /// The numbers of matching keys that the cluster lacked, that it had, and whose time of expiry had passed.
    missing: u64,
    present: u64,
    expired: u64,
    /// The names of the first keys to be written.
    examples: Vec<String>,
    restored: u64,
    kept: u64,
    /// The names of the first keys that are kept.
    kept_keys: Vec<String>,
    /// The number of search indexes that had been dropped, and have come back with their keys.
    indexes: usize,
}

impl Choice {
    pub fn is_made(&self) -> bool {
        !self.keys.is_empty()
    }

    fn includes(&self, db: u8, name: &[u8]) -> bool {
        // As in KEYS, a single star matches the empty name too.
        let matches = |pattern: &OsString| pattern == "*" || glob::matches(pattern.as_bytes(), name);
        self.db.is_none_or(|only| only == db) && self.keys.iter().any(matches)
    }

    /// Connects to the proxy of `--to`, or else to the first running one that accepts.
    fn connect(&self, target: &Target, state: &ClusterState) -> anyhow::Result<Destination> {
        let connect = |address: &str, tls| {
            self.login.connect(address, self.replace, tls, target.server_file().password())
        };
        if let Some(address) = &self.to {
            return connect(address, None);
        }
        let mut first_error = None;
        for (_, proxy) in state.live_proxies() {
            let (addresses, tls) = crate::login::ways_to(proxy, target);
            for address in addresses {
                match connect(&address, tls.clone()) {
                    Ok(destination) => return Ok(destination),
                    Err(error) if format!("{error:#}").contains("DENIED") => {
                        first_error = first_error.or(Some(error))
                    }
                    Err(error) => {
                        first_error = first_error.or(Some(error));
                        break;
                    }
                }
            }
        }
        Err(first_error
            .unwrap_or_else(|| anyhow::anyhow!("no proxy is running; start one, or name one with --to")))
    }
}

pub(super) fn run(
    choice: &Choice,
    at: Option<&str>,
    source: &Source,
    reading: &Reading,
    target: &Target,
) -> anyhow::Result<Outcome> {
    let state = cluster_state(target)?;
    let now_ms = || Env::real().clock.now_ms();
    // A wrong address or password is reported before the backup is read, which can take minutes.
    choice.connect(target, &state)?;
    let coordinator = source.is_default().then(|| super::coordinator(target)).flatten();
    coordinator.unwrap_or_default().failures().iter().for_each(|failure| eprintln!("warning: {failure}"));
    let archive = source.open(target)?;
    let catalog = archive.catalog()?;
    let moment = source::resolve(&archive, &catalog, at)?;
    if let Some(time_ms) = at.and_then(|at| time::parse(at, &Local::now()).ok()) {
        ensure!(
            time_ms <= now_ms() + AHEAD_MS_MAX,
            "{} is in the future; `miraft backup list` shows the times that can be restored",
            time::format(time_ms)
        );
    }

    let scratch = reading.scratch()?;
    let path = scratch.dir().join("keys.rdb");
    let contents = Contents {
        time_ms: moment.time_ms,
        wanted: Wanted { version: Some(Version::Redis88), is_for_redis: false },
        is_wanted: &|db, name| choice.includes(db, name),
    };
    let convert = || {
        let plan = Plan::new(&archive, &catalog, moment, &reading.identities()?)?;
        rdb::convert(&plan, reading, &contents, &path, || {
            format!("cannot write {}; name a directory with enough room with --scratch", path.display())
        })
    };
    convert().map_err(|error| damage::explain(&archive, &catalog, moment, error))?;
    let file = import::Source::open(&import::sets(&[path])?[0], scratch.dir(), show_pass)?;
    // The open file outlives its name, so that no decrypted key stays behind however the command ends.
    drop(scratch);
    reading::exit_on_signals();
    let file = Prefixed { source: &file, prefix: choice.prefix.as_deref().unwrap_or_default().as_bytes() };

    let Preview { missing, present, expired, examples } =
        merge::preview(&file, &mut choice.connect(target, &state)?, now_ms())?;
    ensure!(missing + present.count + expired > 0, "{}", no_match(&archive, &catalog, moment));
    let name = |(db, name): &(u64, _)| shown_name(*db, AsRef::<[u8]>::as_ref(name));
    let mut report = Report {
        moment,
        missing,
        present: present.count,
        expired,
        examples: examples.iter().map(name).collect(),
        restored: 0,
        indexes: 0,
        kept: present.count,
        kept_keys: present.first.iter().filter(|_| !choice.replace).map(name).collect(),
    };
    eprint!("{}", report.preview(choice.replace));
    if !choice.dry_run && !report.examples.is_empty() {
        ensure!(confirmed(choice.yes)?, "nothing was written");
        let Merged { restored, kept, indexes } =
            merge::merge(&file, &mut choice.connect(target, &state)?, now_ms())?;
        (report.restored, report.kept, report.indexes) = (restored, kept.count, indexes);
        report.kept_keys = kept.first.iter().map(name).collect();
    }
    cluster::print(target, &report, || report.result())?;
    Ok(Outcome::Fine)
}

fn shown_name(db: u64, name: &[u8]) -> String {
    let more = if name.len() > NAME_BYTES_MAX { "..." } else { "" };
    let place = if db > 0 { format!(" (db {db})") } else { String::new() };
    format!("{}{more}{place}", names::printable(&name[..name.len().min(NAME_BYTES_MAX)]))
}

/// Returns the refusal for patterns that match nothing, with an earlier moment that may have the keys.
fn no_match(archive: &Archive, catalog: &Catalog, moment: MomentId) -> String {
    let losses = Listing::of(archive, catalog).map(|listing| listing.losses).unwrap_or_default();
    let next = match losses.iter().rfind(|loss| loss.moment < moment) {
        Some(loss) => format!("many keys had vanished before, so try --at {}", loss.moment),
        None => "check the pattern, quote it for the shell, or give an earlier time with --at".to_owned(),
    };
    format!("no key matches in the backup from {}; {next}", time::format(moment.time_ms))
}

impl Report {
    fn result(&self) -> String {
        let mut text = match self.restored {
            0 => "nothing was written\n".to_owned(),
            restored => format!(
                "restored {}; kept {} that existed\n",
                names::count(restored as usize, "key"),
                self.kept
            ),
        };
        if self.indexes > 0 {
            text += &format!("search indexes that were created again: {}\n", self.indexes);
        }
        if !self.kept_keys.is_empty() {
            text +=
                "these keys keep their present values; --prefix brings the earlier ones back beside them:\n";
            text.extend(self.kept_keys.iter().take(KEPT_SHOWN).map(|name| format!("    {name}\n")));
        }
        if self.kept_keys.len() > KEPT_SHOWN {
            text += &format!(
                "    and {} more; --json names {}\n",
                self.kept - KEPT_SHOWN as u64,
                self.kept_keys.len()
            );
        }
        text
    }

    fn preview(&self, replaces: bool) -> String {
        let fate = if replaces {
            "exist and will be OVERWRITTEN"
        } else {
            "exist and will be kept; --replace overwrites them"
        };
        let counts = [
            (self.missing, "are missing and will come back"),
            (self.present, fate),
            (self.expired, "have expired since and will not come back"),
        ];
        let mut text =
            format!("matching keys as of {} (moment {}):\n", time::format(self.moment.time_ms), self.moment);
        text.extend(
            counts.iter().filter(|(count, _)| *count > 0).map(|(count, fate)| format!("{count:>9} {fate}\n")),
        );
        if !self.examples.is_empty() {
            text += "the first keys to be written:\n";
            text.extend(self.examples.iter().map(|name| format!("    {name}\n")));
        }
        text
    }
}
