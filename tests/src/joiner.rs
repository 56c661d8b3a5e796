//! Starts an extra meta node that waits to be added to a test cluster's meta group.

use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::binary;

/// A meta node process that waits to be added to the meta group. Dropping this value kills the process.
pub struct Joiner {
    child: Child,
    /// The host:port of the meta node's gRPC listener.
    pub address: String,
    _dir: TempDir,
}

impl Joiner {
    pub fn start(id: u64) -> Self {
        let port = crate::free_port();
        let address = format!("127.0.0.1:{port}");
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(binary("miraft-meta"));
        command.args(["--id", &id.to_string(), "--join", "true", "--listen", &address]);
        command.args(["--bootstrap", "manual", "--data-dir"]).arg(dir.path());
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        Self { child, address, _dir: dir }
    }
}

impl Drop for Joiner {
    fn drop(&mut self) {
        let _it_may_have_ended = self.child.kill();
        let _reaped = self.child.wait();
    }
}
