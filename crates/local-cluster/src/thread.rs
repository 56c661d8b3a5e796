//! Runs a server as a thread of this process.

use std::{ffi::OsString, future::Future, io, thread};

use anyhow::anyhow;
use daemon::{
    config::{self, Options, Sources},
    env::Env,
    process::{CancellationToken, block_on},
};

use crate::layout::{MemberId, Role};

/// The stack size of a server's thread, equal to that of a process's main thread.
const STACK_BYTES: usize = 8 << 20;

/// A server running on its own thread. Dropping this asks the server to stop.
#[derive(Debug)]
pub struct Thread {
    stop: CancellationToken,
    handle: Option<thread::JoinHandle<anyhow::Result<()>>>,
}

impl Thread {
    pub fn start(
        name: &str,
        serve: impl FnOnce(CancellationToken) -> anyhow::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let builder = thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES);
        let handle = builder.spawn(move || serve(stopped))?;
        Ok(Self { stop, handle: Some(handle) })
    }

    /// Starts a cluster member on a new thread, with the given command line.
    pub(crate) fn start_member(id: MemberId, arguments: Vec<String>) -> io::Result<Self> {
        Self::start(&id.to_string(), move |stop| run(id.role, arguments, stop))
    }

    pub fn stop(&self) {
        self.stop.cancel();
    }

    pub fn is_running(&self) -> bool {
        self.handle.as_ref().is_some_and(|handle| !handle.is_finished())
    }

    /// Returns the server's result if its thread has finished. The result is returned only once.
    pub fn ended(&mut self) -> Option<anyhow::Result<()>> {
        if !self.handle.as_ref()?.is_finished() {
            return None;
        }
        let joined = self.handle.take()?.join();
        Some(joined.unwrap_or_else(|_| Err(anyhow!("panicked"))))
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn run(role: Role, arguments: Vec<String>, stop: CancellationToken) -> anyhow::Result<()> {
    match role {
        Role::Meta => serve(arguments, stop, |o, env, stop| meta::run(o, env, Box::new(|_| ()), stop)),
        Role::Storage => {
            serve(arguments, stop, |o, env, stop| storage_node::run(o, env, Box::new(|_| ()), stop))
        }
        Role::Proxy => serve(arguments, stop, |o, env, stop| proxy::run(o, env, Box::new(|_| ()), stop)),
    }
}

fn serve<T, F>(
    arguments: Vec<String>,
    stop: CancellationToken,
    run: impl FnOnce(T, Env, CancellationToken) -> F,
) -> anyhow::Result<()>
where
    T: Options,
    F: Future<Output = anyhow::Result<()>>,
{
    let arguments = std::iter::once(T::PROGRAM.to_owned()).chain(arguments).map(OsString::from).collect();
    let loaded = config::load::<T>(&Sources { arguments, variables: Vec::new() })?;
    block_on(run(loaded.options, Env::real(), stop))?
}
