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

#[cfg(test)]
mod tests {
    use std::{env, os::unix::process::ExitStatusExt as _, process::Command, thread};

    use tokio::task::LocalSet;

    use super::*;

    const IS_CHILD: &str = "MIRAFT_TEST_IS_CHILD";
    const SIGABRT: i32 = 6;

    #[tokio::test]
    async fn the_panic_of_a_vital_task_ends_the_process() {
        if env::var_os(IS_CHILD).is_some() {
            let tasks = LocalSet::new();
            tasks.spawn_local(async { spawn_vital(async { panic!("an invariant is broken") }) });
            return tasks.await;
        }
        let mut child = Command::new("sh");
        child.args(["-c", r#"ulimit -c 0; exec "$0" "$@""#]).arg(env::current_exe().unwrap());
        child.args(["--exact", thread::current().name().unwrap()]).env(IS_CHILD, "1");
        assert_eq!(child.output().unwrap().status.signal(), Some(SIGABRT));
    }
}
