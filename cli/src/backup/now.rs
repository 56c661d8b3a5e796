//! `miraft backup now`: asks for a copy of the cluster, and waits for its end.
//!
//! The request and its outcome are in the cluster state, so the copy depends neither on this command nor on one
//! coordinator. Only an outcome with the id of this command's request is reported.

use std::time::Duration;

use admin::{Admin, AdminError, Snapshot, names};
use anyhow::{anyhow, bail, ensure};
use archive::{Archive, MomentId};
use daemon::{env::Env, process};
use serde_json::json;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::spawn_blocking,
    time::{Instant, sleep},
};
use topology::{BackupRequest, ClusterState, Command, CopySummary, Refused};

use super::{check_archive, refusal, snapshot_with_archive, source, time};
use crate::{Outcome, cluster, progress::Transfer, target::Target};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time without a report of progress after which the command says what it waits for.
const SILENCE: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name for the copy, of letters, digits, `-`, `_` and `.`. The policy never deletes a copy with a name.
    #[arg(long)]
    name: Option<String>,
    /// Return as soon as the cluster has accepted the request.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let name = args.name.clone().unwrap_or_default();
    ensure!(args.name.is_none() || !name.is_empty(), "--name is empty; give a name, or leave the flag out");
    ensure!(name.parse::<MomentId>().is_err(), "{name} has the form of a moment's id; choose another name");
    let copy = process::block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut waiter = Waiter::new(cluster::admin(&args.target)?, name.clone());
        tokio::select! {
            copy = waiter.run(args.no_wait) => copy,
            _ = interrupt.recv() => match waiter.is_sent {
                true => bail!("interrupted; the copy continues, and `miraft backup list` shows it once it is complete"),
                false => bail!("interrupted before a copy was asked for"),
            },
        }
    })??;
    let Some(CopySummary { moment, keys, bytes, held_us }) = copy else {
        let text = "the copy has been asked for; `miraft backup list` shows it once it is complete\n";
        cluster::print(&args.target, &json!({ "complete": false, "name": name }), || text.to_owned())?;
        return Ok(Outcome::Fine);
    };
    let report = json!({
        "complete": true, "name": name, "moment": moment, "keys": keys, "bytes": bytes, "held_us": held_us
    });
    cluster::print(&args.target, &report, || {
        let time = moment.parse::<MomentId>().map(|id| time::format(id.time_ms)).unwrap_or_default();
        format!(
            "complete: {}, {}\nmoment {moment} ({time}); writes waited {:.1} ms\n",
            names::count(keys as usize, "key"),
            names::bytes(bytes),
            held_us as f64 / 1000.0
        )
    })?;
    Ok(Outcome::Fine)
}

/// One request for a copy, and the display of its progress.
struct Waiter {
    admin: Admin,
    request: BackupRequest,
    /// True if meta has accepted the request, or may have.
    is_sent: bool,
    /// The bar of the copy that is running, with the id of its request.
    transfer: Option<(u64, Transfer)>,
    progress_seen_at: Instant,
    last_note: String,
}

impl Waiter {
    fn new(admin: Admin, name: String) -> Self {
        let request = BackupRequest { id: Env::real().entropy.next_u64(), name, time_ms: 0 };
        let progress_seen_at = Instant::now();
        Self { admin, request, is_sent: false, transfer: None, progress_seen_at, last_note: String::new() }
    }

    /// Returns the complete copy, or `None` with `no_wait`.
    async fn run(&mut self, no_wait: bool) -> anyhow::Result<Option<CopySummary>> {
        let mut snapshot = snapshot_with_archive(&self.admin).await?;
        loop {
            let backups = &snapshot.state.backups;
            if let Some(end) = backups.last.as_ref().filter(|end| end.request == self.request.id) {
                return end
                    .outcome
                    .clone()
                    .map(Some)
                    .map_err(|cause| anyhow!("the copy has failed: {cause}"));
            }
            match &backups.requested {
                Some(running) if running.id == self.request.id && no_wait => return Ok(None),
                Some(running) => {
                    if running.id != self.request.id {
                        self.note("waiting for a copy that is already running");
                    }
                    self.show_progress(&snapshot).await;
                }
                None => {
                    if self.send(&snapshot.state).await? && no_wait {
                        return Ok(None);
                    }
                }
            }
            snapshot = self.next_snapshot(&snapshot.state).await?;
        }
    }

    /// Sends the request, and returns true if meta has accepted it. It is sent again if that is not known, or if
    /// the outcome of a later request has replaced its own before this command saw it.
    async fn send(&mut self, state: &ClusterState) -> anyhow::Result<bool> {
        check_archive(state)?;
        self.check_name(state).await?;
        self.request.time_ms = Env::real().clock.now_ms();
        let was_sent = std::mem::replace(&mut self.is_sent, true);
        match self.admin.apply(&Command::RequestBackup(self.request.clone())).await {
            Ok(_) => return Ok(true),
            Err(AdminError::Refused(text)) if text == Refused::BackupRunning.to_string() => {
                self.is_sent = was_sent;
            }
            Err(silent @ AdminError::Unreachable(_)) => self.note(&format!("{silent}; still trying")),
            Err(error) => return Err(refusal(error)),
        }
        Ok(false)
    }

    /// Refuses a name that a copy in the archive has. A machine that cannot read the archive may still ask for
    /// copies.
    async fn check_name(&mut self, state: &ClusterState) -> anyhow::Result<()> {
        if self.request.name.is_empty() {
            return Ok(());
        }
        let state = state.clone();
        let name = self.request.name.clone();
        let found = spawn_blocking(move || {
            let archive = Archive::new(source::store_of(&state)?, &state.cluster_id);
            anyhow::Ok(source::named(&archive, &archive.catalog()?, &name)?)
        });
        let name = &self.request.name;
        match found.await? {
            Ok(None) => {}
            Ok(Some(id)) if self.is_sent => bail!(
                "a later copy has replaced the outcome of this request; check with `miraft backup list` that the \
                 copy {name} from {} is the one you asked for",
                time::format(id.time_ms)
            ),
            Ok(Some(id)) => bail!(
                "there is already a copy named {name}, from {}; choose another name, or delete it with `miraft \
                 backup delete {name}`",
                time::format(id.time_ms)
            ),
            Err(_) => {
                self.note("this machine cannot read the archive, so it has not checked that the name is new")
            }
        }
        Ok(())
    }

    /// Reads a state that is not older than `known`, for however long meta is away.
    async fn next_snapshot(&mut self, known: &ClusterState) -> anyhow::Result<Snapshot> {
        loop {
            sleep(POLL_INTERVAL).await;
            match self.admin.snapshot().await {
                Ok(snapshot) if snapshot.state.version >= known.version => return Ok(snapshot),
                Ok(_) => {}
                Err(silent @ AdminError::Unreachable(_)) => self.note(&format!("{silent}; still trying")),
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn show_progress(&mut self, snapshot: &Snapshot) {
        let report = self.admin.coordinator(snapshot).await.unwrap_or_default();
        if !report.repeating.is_empty() {
            self.note(&format!("{}; still trying", report.repeating));
            self.progress_seen_at = Instant::now();
        }
        let Some(copy) = report.copy else {
            if self.progress_seen_at.elapsed() > SILENCE {
                self.note(
                    "waiting for a storage node to take up the copy; `miraft doctor` shows what is wrong",
                );
            }
            return;
        };
        self.progress_seen_at = Instant::now();
        if copy.keys_total == 0 {
            return;
        }
        self.transfer.take_if(|(request, _)| *request != copy.request);
        let (_, transfer) = self.transfer.get_or_insert_with(|| (copy.request, Transfer::new("copying", 0)));
        // The size of a copy is only known at its end, so it is estimated from the keys so far.
        let total = u128::from(copy.bytes) * u128::from(copy.keys_total) / u128::from(copy.keys.max(1));
        transfer.set(copy.bytes, u64::try_from(total).unwrap_or(u64::MAX).max(copy.bytes));
    }

    /// Prints a line to stderr, unless it equals the previous one.
    fn note(&mut self, text: &str) {
        if self.last_note != text {
            self.transfer = None;
            eprintln!("{text}");
            text.clone_into(&mut self.last_note);
        }
    }
}
