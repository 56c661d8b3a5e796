//! The flags and the setup of the commands that read the data of a backup: secret keys, scratch space and Ctrl-C.

use std::{
    future::pending,
    io,
    ops::ControlFlow,
    path::PathBuf,
    sync::{LazyLock, Once, mpsc},
    thread,
    time::Duration,
};

use anyhow::{anyhow, bail};
use archive::{Identities, Store};
use daemon::{
    env::Env,
    process::{self, CancellationToken},
};
use storage_node::rebuild::{self, Plan, Rebuilt, Scratch};

use crate::progress::Transfer;

/// The token of [`stop_on_signals`].
static STOP: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);
/// The time for which a request that the archive's server fails is repeated.
const PATIENCE: Duration = Duration::from_secs(600);

/// The flags for reading the data of a backup.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Reading {
    /// File with the secret key of an encrypted backup, as `miraft backup keygen` writes it.
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Accept data that is not encrypted, as from before the storage nodes had `archive_recipients`.
    #[arg(long, requires = "identity")]
    allow_unencrypted: bool,
    /// Directory in which groups are decrypted and rebuilt [default: $TMPDIR, else /tmp].
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
}

impl Reading {
    pub fn identities(&self) -> anyhow::Result<Identities> {
        let Some(path) = &self.identity else { return Ok(Identities::default()) };
        if path.to_string_lossy().contains("AGE-SECRET-KEY-") {
            bail!("--identity takes the name of a file, not the secret key itself; put the key into a file");
        }
        let file = path.display();
        let text = daemon::secret_file::read(path).map_err(|error| {
            anyhow!("cannot read {file} ({error}); name the file with the secret key with --identity")
        })?;
        let keys = Identities::parse(&String::from_utf8_lossy(&text));
        Ok(keys.map_err(|problem| anyhow!("{file} {problem}"))?.allowing_unencrypted(self.allow_unencrypted))
    }

    pub fn scratch_parent(&self) -> PathBuf {
        self.scratch.clone().unwrap_or_else(std::env::temp_dir)
    }

    /// Creates a new directory in the scratch space.
    pub fn scratch(&self) -> Result<Scratch, rebuild::Error> {
        Scratch::new(&self.scratch_parent(), Env::real().entropy.next_u64())
    }

    /// Rebuilds one group in the scratch space, unless `stop` is cancelled first.
    pub fn rebuild(
        &self,
        plan: &Plan,
        group: u64,
        transfer: &Transfer,
        stop: &CancellationToken,
    ) -> Result<Rebuilt, rebuild::Error> {
        Rebuilt::new(plan, group, self.scratch()?, |bytes| {
            transfer.add(bytes);
            if stop.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
    }
}

/// Makes the requests to an archive outlast minutes of failures, for a command that takes long. Says so at the
/// first failure.
pub(super) fn patient(store: Store) -> Store {
    let said = Once::new();
    store.repeating(move |error, failing_for| {
        said.call_once(|| eprintln!("{error}; each request is repeated for up to ten minutes"));
        failing_for < PATIENCE && !STOP.is_cancelled()
    })
}

/// Makes the first Ctrl-C or SIGTERM end the process again, once no scratch space is left to delete.
pub(super) fn exit_on_signals() {
    thread::spawn(|| {
        process::block_on(STOP.cancelled()).map(|()| process::exit(process::STATUS_INTERRUPTED.into()))
    });
}

/// Returns a token that Ctrl-C or SIGTERM cancels, so that the command can delete its scratch space. A second
/// signal ends the process at once.
pub(super) fn stop_on_signals() -> io::Result<CancellationToken> {
    let (stop, (started, has_started)) = (STOP.clone(), mpsc::channel());
    let token = stop.clone();
    thread::spawn(move || {
        process::block_on(async {
            let _ = started.send(process::stop_on_signals(token));
            pending::<()>().await
        })
    });
    has_started.recv().map_err(io::Error::other)?.map(|()| stop)
}
