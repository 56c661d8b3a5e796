//! Serves one client of the proxy's own process before all others, which wait in the queues of the listening sockets.

use std::rc::Rc;

use anyhow::Context as _;
use daemon::{env::BoxIo, http::Readiness};
use tokio::{sync::oneshot, time::sleep};

use super::{READY_CHECK_INTERVAL, listener};
use crate::worker::Worker;

/// A connection that may send every command under its own name, whatever the users and `rename-command` say.
pub struct FirstClient {
    pub io: BoxIo,
    /// The channel for the result of its work. An error ends the proxy.
    pub done: oneshot::Sender<anyhow::Result<()>>,
}

/// Hands `taker` a connection once the proxy `serves` all slots, and waits for the result of its work.
pub(super) async fn serve(
    worker: &Rc<Worker>,
    serves: &Readiness,
    taker: oneshot::Sender<FirstClient>,
) -> anyhow::Result<()> {
    while !serves.get() || !worker.shared.users.are_known() {
        sleep(READY_CHECK_INTERVAL).await;
    }
    let io = listener::connect_own(worker, None).context("the proxy admits no client")?;
    let (done, result) = oneshot::channel();
    // A taker that is gone drops `done`, which the next line reports.
    drop(taker.send(FirstClient { io, done }));
    result.await.context("the work before the first clients was given up")?
}
