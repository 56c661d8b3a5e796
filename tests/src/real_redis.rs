//! Runs a real redis-server for tests that compare with Redis or exchange data with it.

use std::{
    process::{Child, Command},
    time::Duration,
};

use tempfile::TempDir;
use test_kit::{named_program, tool};

use crate::{resp::Connection, wait};

/// A redis-server process without persistence. Dropping this value kills the process.
pub struct RealRedis {
    child: Child,
    /// The host:port on which the redis-server listens.
    pub address: String,
    _dir: TempDir,
}

impl RealRedis {
    /// Starts a redis-server on a free port with the extra command-line `options`, and waits until it
    /// replies.
    pub async fn start(options: &[&str]) -> Self {
        Self::start_program(tool("redis-server"), options).await
    }

    /// Starts the server that the environment variable names, if [there is one](named_program).
    pub async fn start_named(variable: &str, options: &[&str]) -> Option<Self> {
        Some(Self::start_program(Command::new(named_program(variable)?), options).await)
    }

    /// Starts a Sentinel with this configuration.
    pub async fn start_sentinel(configuration: &str) -> Self {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, configuration).unwrap();
        let mut command = tool("redis-server");
        command.arg(file.path()).arg("--sentinel");
        Self::start_program(command, &[]).await
    }

    async fn start_program(mut command: Command, options: &[&str]) -> Self {
        let port = crate::free_port().to_string();
        let dir = tempfile::tempdir().unwrap();
        command
            .args(["--port", &port, "--save", "", "--loglevel", "warning", "--dir"])
            .arg(dir.path())
            .args(options);
        let child = command.spawn().unwrap();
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
