//! Starts the client programs of `tests/clients` and collects their results.

use std::{ffi::OsStr, path::PathBuf, process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::{Child, ChildStdin, Command},
    sync::oneshot,
    task::JoinHandle,
};

use super::{Client, Verdict};

/// The interpreter and script of each client program. The script's file stem is the prefix of its keys.
const SCRIPTS: [(&str, &str); 8] = [
    ("python", "redis_py.py"),
    ("python", "redis_py_asyncio.py"),
    ("python", "valkey_py.py"),
    ("python", "coredis_client.py"),
    ("python", "valkey_glide.py"),
    ("node", "node_redis.js"),
    ("php", "php_redis.php"),
    ("ruby", "redis_rb.rb"),
];

/// Starts all client programs, each with `seed` as its only known address.
pub(super) fn all(seed: &str) -> impl Iterator<Item = Client> {
    SCRIPTS.into_iter().map(move |(interpreter, script)| start(interpreter, script, seed))
}

/// Returns the path of a file in a directory of `tests/clients`.
pub(super) fn path(dir: &str, file: &str) -> PathBuf {
    test_kit::repository_path("tests/clients").join(dir).join(file)
}

/// Returns a command that runs the interpreter, which finds the client libraries.
pub(super) fn command(interpreter: &str) -> Command {
    let mut command = Command::from(miraft_tests::interpreter::interpreter(interpreter));
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Starts one client program.
pub(super) fn start(interpreter: &str, script: &'static str, argument: impl AsRef<OsStr>) -> Client {
    let name = script.split_once('.').map_or(script, |(stem, _)| stem);
    let mut command = command(interpreter);
    command.arg(path(interpreter, script)).arg(argument);
    let program = launch(command);
    let ended = tokio::spawn(async move {
        let output = program.ended.await.unwrap()?;
        parse(&output).ok_or(output)
    });
    Client { name, ready: program.ready, ended }
}

/// A child process that prints `ready` once its workload is running.
pub(super) struct Program {
    stdin: Option<ChildStdin>,
    pub(super) ready: oneshot::Receiver<()>,
    /// Resolves to the last line that the program printed, or to a description of its failure.
    pub(super) ended: JoinHandle<Result<String, String>>,
}

impl Program {
    /// Closes the program's stdin and waits until it exits.
    pub(super) fn end(mut self) -> impl Future<Output = Result<String, String>> {
        drop(self.stdin.take());
        async { self.ended.await.unwrap() }
    }
}

/// Starts a program and reads its output in the background.
pub(super) fn launch(mut command: Command) -> Program {
    command.env("PYTHONDONTWRITEBYTECODE", "1").stdout(Stdio::piped()).stderr(Stdio::piped());
    let (announce, ready) = oneshot::channel();
    match command.spawn() {
        Ok(mut child) => {
            Program { stdin: child.stdin.take(), ready, ended: tokio::spawn(follow(child, announce)) }
        }
        Err(error) => {
            let name = command.as_std().get_program().display();
            let complaint = format!("{name}: {error} (./run test full installs it)");
            Program { stdin: None, ready, ended: tokio::spawn(async { Err(complaint) }) }
        }
    }
}

/// Reads the program's output until it exits, and signals `announce` when it prints `ready`.
async fn follow(mut child: Child, announce: oneshot::Sender<()>) -> Result<String, String> {
    let mut stderr = child.stderr.take().unwrap();
    let complaints = tokio::spawn(async move {
        let mut text = String::new();
        let _ = stderr.read_to_string(&mut text).await;
        text
    });
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (mut announce, mut output) = (Some(announce), String::new());
    while let Ok(Some(line)) = lines.next_line().await {
        match announce.take() {
            Some(announce) if line == "ready" => drop(announce.send(())),
            still => announce = still,
        }
        output = line;
    }
    let status = child.wait().await.map_err(|error| error.to_string())?;
    if status.success() {
        Ok(output)
    } else {
        Err(format!("{status}\n{output}\n{}", complaints.await.unwrap()))
    }
}

/// Parses a result line such as `acknowledged=1234 errors=5 gap_ms=678`.
fn parse(line: &str) -> Option<Verdict> {
    let mut numbers = ["acknowledged=", "errors=", "gap_ms="].into_iter().zip(line.split(' '));
    let mut number = || numbers.next().and_then(|(name, word)| word.strip_prefix(name)?.parse().ok());
    Some(Verdict { acknowledged: number()?, errors: number()?, gap: Duration::from_millis(number()?) })
}
