//! Runs a member as a child process.

use std::{
    fs::File,
    io,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::{OnceLock, mpsc},
};

use anyhow::Context as _;
use rustix::process::Signal;

use crate::{arguments::Arguments, os};

/// A member's child process, which is killed when this is dropped.
#[derive(Debug)]
pub(crate) struct Process(Child);

impl Process {
    /// Starts `binary`, appending its output to `log`.
    pub fn start(
        binary: &Path,
        subcommand: Option<&str>,
        arguments: Arguments,
        log: &Path,
    ) -> anyhow::Result<Self> {
        let out = File::options().create(true).append(true).open(log)?;
        let mut command = Command::new(binary);
        command.args(subcommand).args(arguments.flags).envs(arguments.variables);
        command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out);
        // Use a separate process group, so that Ctrl-C reaches only this process, which then stops the
        // members in order.
        command.process_group(0);
        os::die_with_spawner(&mut command);
        spawn(command).map(Self).with_context(|| format!("cannot start {}", binary.display()))
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    pub fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        self.0.try_wait()
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        os::send(self.pid(), signal)
    }

    /// Kills the process with SIGKILL and waits until it has exited.
    pub fn kill(&mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait().map(drop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore the error: the process may have exited already.
        let _ = self.kill();
    }
}

type SpawnRequest = (Command, mpsc::SyncSender<io::Result<Child>>);

/// Spawns a child from a dedicated thread that lives as long as this process, because children are killed
/// when their spawning thread ends.
fn spawn(command: Command) -> io::Result<Child> {
    static SPAWNER: OnceLock<mpsc::SyncSender<SpawnRequest>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (requests, inbox) = mpsc::sync_channel::<SpawnRequest>(1);
        std::thread::spawn(move || {
            for (mut command, answer) in inbox {
                // Sending cannot fail, because the caller is waiting for the result.
                let _ = answer.send(command.spawn());
            }
        });
        requests
    });
    let gone = |_| io::Error::other("the spawning thread is gone");
    let (answer, outcome) = mpsc::sync_channel(1);
    spawner.send((command, answer)).map_err(|_| gone(()))?;
    outcome.recv().map_err(|_| gone(()))?
}
