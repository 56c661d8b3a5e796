//! Polls a condition until it holds or a timeout expires. Tests use this instead of fixed sleeps.

use std::{fmt::Display, time::Duration};

use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `ask` repeatedly until it returns `Ok`. Panics with the last error once `patience` has elapsed.
pub async fn until<T, E: Display>(
    what: &str,
    patience: Duration,
    mut ask: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let deadline = Instant::now() + patience;
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(complaint) if Instant::now() >= deadline => {
                panic!("{what}: not within {patience:?}: {complaint}")
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Waits until `holds` returns true. Panics once `patience` has elapsed.
pub async fn until_true(what: &str, patience: Duration, mut holds: impl AsyncFnMut() -> bool) {
    until(what, patience, async || if holds().await { Ok(()) } else { Err("it does not hold") }).await;
}
