//! Runs a real redis-server for tests that compare with Redis or exchange data with it.

use std::{
    ffi::OsStr,
    io::Write as _,
    net::TcpListener,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use tempfile::TempDir;

use crate::{resp::Connection, wait};

/// A redis-server process without persistence. Dropping this value kills the process.
pub struct RealRedis {
    child: Child,
    /// The host:port on which the redis-server listens.
    pub address: String,
    _dir: TempDir,
}

/// Returns the server that an environment variable names, such as `MIRAFT_VALKEY`. Without one, says what is skipped.
pub fn named_program(variable: &str) -> Option<PathBuf> {
    let program = std::env::var_os(variable).filter(|program| !program.is_empty());
    if program.is_none() {
        let test = std::thread::current().name().unwrap_or("a test").to_owned();
        // The test harness captures `eprintln!` of a test that passes, but not this.
        let _ = writeln!(std::io::stderr(), "skipped, because {variable} names no server: a part of {test}");
    }
    program.map(PathBuf::from)
}

impl RealRedis {
    /// Starts a redis-server on a free port with the extra command-line `options`, and waits until it
    /// replies.
    pub async fn start(options: &[&str]) -> Self {
        Self::start_program("redis-server".as_ref(), options).await
    }

    /// Starts the server that the environment variable names, if [there is one](named_program).
    pub async fn start_named(variable: &str, options: &[&str]) -> Option<Self> {
        Some(Self::start_program(named_program(variable)?.as_ref(), options).await)
    }

    async fn start_program(program: &OsStr, options: &[&str]) -> Self {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(program);
        command
            .args(["--port", &port, "--save", "", "--dir"])
            .arg(dir.path())
            .args(options)
            .stdout(Stdio::null());
        let child = command.spawn().expect("redis-server is installed (./run test installs it)");
        let address = format!("127.0.0.1:{port}");
        let server = Self { child, address, _dir: dir };
        wait::until("redis-server answers", Duration::from_secs(10), || async {
            Connection::open(&server.address).await?.run("PING").await
        })
        .await;
        server
    }
}

impl Drop for RealRedis {
    fn drop(&mut self) {
        let _it_may_have_ended = self.child.kill();
        let _reaped = self.child.wait();
    }
}
