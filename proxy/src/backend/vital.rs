//! Runs the tasks without which a worker cannot answer its clients.

use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use tokio::task::spawn_local;

/// Spawns a task whose panic ends the process. After a failed assertion the router's sequence numbers cannot be
/// trusted, and its clients would wait forever at a proxy that looks healthy.
pub fn spawn_vital(task: impl Future<Output = ()> + 'static) {
    spawn_local(async {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            tracing::error!("the proxy's router has failed, so this process ends; start it again");
            std::process::abort();
        }
    });
}
