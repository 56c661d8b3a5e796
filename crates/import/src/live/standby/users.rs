//! Gives a standby exactly the users of its origin. Meta stores them, so a change is no part of a step.

use std::{convert::Infallible, time::Duration};

use prost::Message as _;
use proto::v1::{StandbyRead, StandbyUsers};
use tokio::{sync::watch, time::timeout};

use crate::live::{Halt, cluster::IMPORT, work::Work};

/// The interval at which the standby's own users are looked at, which a restart or `reset-password` may have changed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Copies the users whenever those of either side have changed. Without meta, the keys go on following.
pub(super) async fn mirror(
    work: &Work,
    mut theirs: watch::Receiver<Option<StandbyUsers>>,
) -> Result<Infallible, Halt> {
    let mut cluster = work.cluster.clone();
    let mut equal_at = None;
    let mut has_failed = false;
    loop {
        let copy = async {
            // Without its origin, a standby keeps a password that was reset in order to promote it.
            if equal_at.is_some() && work.progress.is_hindered() {
                return Ok(());
            }
            let read = StandbyRead { users_revision: equal_at, ..StandbyRead::default() };
            let Some(own) = cluster.describe(read).await?.users else { return Ok(()) };
            let Some(wanted) = theirs.borrow().clone() else { return Ok(()) };
            if own.rules == wanted.rules {
                equal_at = Some(own.revision);
                return Ok(());
            }
            // The revision was read before this check, so a user that is changed after a promotion makes the full copy fail.
            work.status().await?;
            let users = StandbyUsers { revision: own.revision, ..wanted };
            cluster.call(&[IMPORT, b"USERS", &users.encode_to_vec()]).await?;
            Ok(())
        };
        match copy.await {
            Err(Halt::Retry(error) | Halt::Stop(error)) => {
                if !std::mem::replace(&mut has_failed, true) {
                    tracing::warn!(
                        "the origin's users cannot be copied now, which is tried again: {error:#}"
                    );
                }
            }
            Err(halt) => return Err(halt),
            Ok(()) => has_failed = false,
        }
        if timeout(INTERVAL, theirs.changed()).await.is_ok() {
            equal_at = None;
        }
    }
}
