//! The way to start any of Miraft's servers inside a process, and a handle to one that runs in the background.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
    thread,
};

use anyhow::anyhow;
use tokio::{sync::oneshot, task::spawn_local};
use tokio_util::sync::CancellationToken;

use crate::env::Env;

/// The stack size of a server's thread, equal to that of a process's main thread.
const STACK_BYTES: usize = 8 << 20;

/// The future of a running server. It is boxed so that it is compiled in the server's crate, and not again in each
/// caller.
pub type Serving = Pin<Box<dyn Future<Output = anyhow::Result<()>>>>;

/// A callback that receives a server's addresses once it has started.
pub type Started<S> = Box<dyn FnOnce(<S as Service>::Addresses)>;

/// The configuration of a server, from which it starts. The server needs a runtime that accepts `!Send` tasks, such
/// as that of [`block_on`](crate::process::block_on).
pub trait Service: Sized + Send + 'static {
    /// The addresses on which the started server listens.
    type Addresses;
    /// The settings that no configuration reaches, such as the disks of the simulation.
    type Switches: Default + Send;

    /// Runs the server until `stop` is cancelled.
    fn run(
        self,
        env: Env,
        switches: Self::Switches,
        started: Started<Self>,
        stop: CancellationToken,
    ) -> Serving;

    /// Runs the server with the default switches, for a caller that needs no addresses.
    fn serve(self, env: Env, stop: CancellationToken) -> Serving {
        self.run(env, Self::Switches::default(), Box::new(|_| ()), stop)
    }
}

/// A server that runs in the background. Dropping this asks the server to stop.
#[derive(Debug)]
pub struct Handle {
    stop: CancellationToken,
    /// The channel for the server's result; `None` once that has been taken.
    result: Option<oneshot::Receiver<anyhow::Result<()>>>,
}

impl Handle {
    /// Calls `serve` on a new thread.
    pub fn thread(
        name: &str,
        serve: impl FnOnce(CancellationToken) -> anyhow::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (handle, stop, result) = Self::new();
        let builder = thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES);
        builder.spawn(move || drop(result.send(serve(stop))))?;
        Ok(handle)
    }

    /// Runs the future of `serve` as a task of the calling thread.
    pub fn task(serve: impl FnOnce(CancellationToken) -> Serving) -> Self {
        let (handle, stop, result) = Self::new();
        let serving = serve(stop);
        spawn_local(async move { drop(result.send(serving.await)) });
        handle
    }

    fn new() -> (Self, CancellationToken, oneshot::Sender<anyhow::Result<()>>) {
        let stop = CancellationToken::new();
        let (sender, receiver) = oneshot::channel();
        (Self { stop: stop.clone(), result: Some(receiver) }, stop, sender)
    }

    /// Asks the server to stop.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Returns the server's result if it has ended. The result is returned only once.
    pub fn ended(&mut self) -> Option<anyhow::Result<()>> {
        match self.poll_end(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    }

    /// Polls for the result that [`ended`](Self::ended) returns.
    pub fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<anyhow::Result<()>> {
        let Some(receiver) = &mut self.result else { return Poll::Pending };
        let result = ready!(Pin::new(receiver).poll(context));
        self.result = None;
        Poll::Ready(result.unwrap_or_else(|_| Err(anyhow!("panicked"))))
    }

    /// Stops the server and waits for its result, unless [`ended`](Self::ended) has returned that.
    pub async fn shut_down(mut self) -> anyhow::Result<()> {
        self.stop();
        let Some(result) = self.result.take() else { return Ok(()) };
        result.await.unwrap_or_else(|_| Err(anyhow!("panicked")))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.stop();
    }
}
