//! The steps by which a replica loses every copy of deleted data (ADR 97).

use std::{ops::ControlFlow, time::Duration};

use datatypes::{Kv, StoreError, System, conversion, renewal::Cursor};
use proto::v1::Settled;
use search::Catalog;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::Replica;
use crate::group::{LoadTarget, execution::scripts::cache as scripts, journal};

const POLL: Duration = Duration::from_millis(100);
/// The interval at which a renewal looks whether the lent keys are back. Lending is paused for only a little longer.
const LOAN_POLL: Duration = Duration::from_millis(2);
/// The time for which a stored reply is kept. By default, a proxy no longer waits for it then.
const REPLIES_KEPT: Duration = Duration::from_secs(10);
/// The most sessions whose replies one entry drops.
const SESSIONS_PER_ENTRY: usize = 10_000;

/// The longest time for which one step waits for something.
#[derive(Clone, Copy)]
pub struct Patience(pub Duration);

impl Patience {
    fn exceeded(self, what: &str) -> Status {
        Status::deadline_exceeded(format!("it has waited {} s for {what}", self.0.as_secs()))
    }

    /// Waits until `awaited` returns `None`. Otherwise that is the end of the sentence "it still waits for".
    async fn until<F>(self, mut awaited: impl FnMut() -> F) -> Result<(), Status>
    where
        F: Future<Output = Result<Option<&'static str>, Status>>,
    {
        let begun = Instant::now();
        while let Some(what) = awaited().await? {
            if begun.elapsed() >= self.0 {
                return Err(self.exceeded(what));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    async fn until_true(self, what: &'static str, holds: impl Fn() -> bool) -> Result<(), Status> {
        self.until(|| std::future::ready(Ok((!holds()).then_some(what)))).await
    }
}

/// Returns the keys of the stored returns and bookings, which have values and commands for other groups.
fn keys_for_other_groups(kv: &mut dyn Kv) -> Result<Vec<Vec<u8>>, StoreError> {
    let returns = System::Return.range();
    let mut keys = Vec::new();
    for (from, to) in [(&returns.from[..], &returns.to[..]), (&System::Bundle.key(1), &System::Bundle.key(2))]
    {
        kv.scan(from, to, &mut |key, _| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        })?;
    }
    Ok(keys)
}

/// Names what may still have data that was deleted by the time `time_ms`, at which these records were kept for other groups.
fn unsettled(kv: &mut dyn Kv, time_ms: u64, kept: &[Vec<u8>]) -> Result<Option<&'static str>, StoreError> {
    let backlog = System::Backlog.range();
    let mut has_backlog = false;
    kv.scan(&backlog.from, &backlog.to, &mut |_, _| {
        has_backlog = true;
        ControlFlow::Break(())
    })?;
    Ok(if datatypes::next_expiry(kv)?.is_some_and(|when_ms| when_ms < time_ms) {
        Some("the deletion of expired keys")
    } else if keys_for_other_groups(kv)?.iter().any(|key| kept.binary_search(key).is_ok()) {
        Some("other groups to confirm changes of their keys")
    } else {
        has_backlog.then_some("its search indexes to catch up")
    })
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

impl Replica {
    /// Runs a step at the end of the log of the group, which this replica must lead.
    async fn step<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut LoadTarget<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Status> {
        let answer = self.shared.load(|group| step(group).map_err(failed)).await;
        answer.unwrap_or_else(|| Err(Status::unavailable("the node does not lead the group")))
    }

    /// Runs work until the replica stops, so that the node can close its database.
    async fn unless_stopped<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let outcome = self.stop.run_until_cancelled(work).await;
        outcome.unwrap_or_else(|| Err(Status::unavailable("its replica has stopped")))
    }

    /// Renews what large sorted sets and vector sets have derived from their removed elements, and sweeps what streams had
    /// forgotten at `time_ms`.
    async fn renew_values(&self, time_ms: u64, patience: Patience) -> Result<(), Status> {
        let mut cursor = Cursor::default();
        let mut advanced_at = Instant::now();
        while !cursor.is_at_end() {
            let from = cursor.clone();
            // The changes of a borrower, and the copy of a move, are relative to the records as they are.
            let slice = self.step(move |group| {
                let next =
                    from.advance(group.kv, time_ms, !group.loans.has_lent && group.listed.is_none())?;
                group.loans.ends_lending = next.is_none() && group.loans.has_lent;
                Ok(next)
            });
            match slice.await? {
                Some(next) => (cursor, advanced_at) = (next, Instant::now()),
                None if advanced_at.elapsed() < patience.0 => sleep(LOAN_POLL).await,
                None => return Err(patience.exceeded("the return of its lent keys, or the end of a move")),
            }
        }
        Ok(())
    }

    /// Renews what search indexes have derived from their removed vectors and keys.
    async fn renew_indexes(&self) -> Result<(), Status> {
        let catalog = self.step(|group| Catalog::read(group.kv)).await?;
        for index in catalog.indexes() {
            let name = index.definition.name.clone();
            self.step(move |group| match Catalog::read(group.kv)?.index(&name) {
                Ok(index) => index.forget_past_failure(group.kv),
                Err(_it_is_dropped) => Ok(()),
            })
            .await?;
            let mut page = Some(Default::default());
            while let Some(last) = page {
                let name = index.definition.name.clone();
                let renew = move |group: &mut LoadTarget<'_>| match Catalog::read(group.kv)?.index(&name) {
                    Ok(index) => index.renew_centre(group.kv, last),
                    Err(_it_is_dropped) => Ok(None),
                };
                page = self.step(renew).await?;
            }
        }
        Ok(())
    }

    /// Deletes the scripts that EVAL has stored so far, because their texts may have values.
    async fn drop_evaluated_scripts(&self) -> Result<(), Status> {
        let end = self.step(|group| scripts::next_number(group.kv)).await?;
        while self.step(move |group| scripts::drop_evaluated(group.kv, end)).await? {}
        Ok(())
    }

    /// Waits until no live record of the group has data that was deleted before the call, except in the journal and in
    /// loaded scripts. Unless it
    /// `is_final`, stored replies and derived records are left as they are.
    pub async fn settle(&self, is_final: bool, patience: Patience) -> Result<Settled, Status> {
        self.unless_stopped(async {
            let begin = |group: &mut LoadTarget<'_>| Ok((group.time_ms, keys_for_other_groups(group.kv)?));
            let (time_ms, kept) = self.step(begin).await?;
            let sessions = self.shared.with_state(|state| state.sessions.with_replies());
            if is_final && !sessions.is_empty() {
                sleep(REPLIES_KEPT).await;
                for some in sessions.chunks(SESSIONS_PER_ENTRY).map(<[_]>::to_vec) {
                    self.step(|group| {
                        *group.forgotten_replies = some;
                        Ok(())
                    })
                    .await?;
                }
            }
            let look = || {
                let kept = kept.clone();
                self.step(move |group| unsettled(group.kv, time_ms, &kept))
            };
            patience.until(look).await?;
            if is_final {
                self.renew_values(time_ms, patience).await?;
                self.renew_indexes().await?;
                self.drop_evaluated_scripts().await?;
                self.step(|group| conversion::rewind_to_slot(group.kv)).await?;
            }
            let has_loaded_scripts = self.step(|group| scripts::has_loaded(group.kv)).await?;
            let has_journal = self.shared.with_state(journal::Head::applied).map_err(failed)?.is_on();
            Ok(Settled { index: self.summary().applied_index.unwrap_or(0), has_journal, has_loaded_scripts })
        })
        .await
    }

    /// Replaces the replica's files, once it has applied the entry `index`, by files that only have what is live.
    pub async fn rewrite_tables(&self, index: u64, patience: Patience) -> Result<(), Status> {
        self.unless_stopped(async {
            let is_applied = || self.summary().applied_index.is_some_and(|applied| applied >= index);
            patience.until_true("its replica to catch up", is_applied).await?;
            self.machine.checkpoint().await.map_err(failed)?;
            let db = self.shared.with_state(|state| state.db().clone());
            let mut rewriting = db.begin_rewriting();
            patience.until_true("a long query to end", || !rewriting.is_held_up()).await?;
            for piece in rewriting.pieces().map_err(failed)? {
                let db = db.clone();
                self.machine.blocking().run(move || db.rewrite(piece)).await.map_err(failed)?;
            }
            rewriting.end().map_err(failed)?;
            if !self.shared.with_state(|state| state.db().is(&db)) {
                return Err(Status::unavailable("a snapshot has replaced its replica meanwhile"));
            }
            drop(db);
            let earlier = self.renew_database().await?;
            patience
                .until_true("a backup, export or snapshot to end", || !earlier.iter().any(|dir| dir.exists()))
                .await
        })
        .await
    }

    /// Begins a new generation of the database. Returns the directories of earlier generations and copies, which go when their
    /// readers have ended.
    async fn renew_database(&self) -> Result<Vec<std::path::PathBuf>, Status> {
        let machine = self.machine.clone();
        let stop = self.stop.clone();
        let renewal = tokio::spawn(async move {
            let old = machine.renew_database().await?;
            let earlier = old.directories_before_next();
            // After a stop, the next start deletes the old generation.
            tokio::spawn(stop.run_until_cancelled_owned(async move {
                while old.is_shared() {
                    sleep(POLL).await;
                }
                if let Err(error) = machine.blocking().run(move || old.discard()).await.flatten() {
                    tracing::warn!(%error, "cannot remove the database that an erasure has replaced");
                }
            }));
            earlier
        });
        renewal.await.map_err(failed)?.map_err(failed)
    }

    /// Replaces the segments of the node's log, which has the entries of all its replicas.
    pub async fn rewrite_log(&self, patience: Patience) -> Result<(), Status> {
        self.unless_stopped(async {
            self.log.expire_segments().await.map_err(failed)?;
            let awaited =
                "all its replicas to purge their logs, which under a backup policy must first be archived";
            patience.until_true(awaited, || !self.log.has_expired_segments()).await
        })
        .await
    }
}
