//! The cluster that is filled, as a client sees it: connections to a proxy, and the marker of the import.

use std::{rc::Rc, time::Duration};

use anyhow::{Context as _, ensure};
use client::Connection;
use commands::StreamId;
use futures::future::LocalBoxFuture;
use prost::Message as _;
use proto::v1::{
    ImportPhase, ImportPlan, MarkerRequest, MarkerState, PhaseChange, WayBack, marker_request::Step,
};
use resp::Reply;
use tokio::time::{Instant, sleep};

use super::{
    Status,
    link::{Link, Refused, bytes, items, text},
    machine::Note,
};

pub(super) const IMPORT: &[u8] = b"MIRAFT.IMPORT";
/// The time for which a request is repeated while the cluster has no leader, and the pause between its attempts.
const PATIENCE: Duration = Duration::from_secs(20);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The number of those pauses for which a silent job may show that it was only held up.
const REVIVAL_PAUSES: u32 = 15;
/// The silence after which a heartbeat is overdue, and the number of pauses after which that has become a stall.
const OVERDUE_MS: u64 = 1500;
const OVERDUE_PAUSES: u32 = 20;

type Open = dyn Fn() -> LocalBoxFuture<'static, anyhow::Result<Connection>>;

/// A connection to a proxy, which is opened again after a failure. A clone has its own.
pub struct Cluster {
    open: Rc<Open>,
    link: Option<Link>,
    /// The subcommand of `miraft standby` that this client serves, which the audit trail names.
    command: Option<&'static str>,
}

impl Clone for Cluster {
    fn clone(&self) -> Self {
        Self { open: self.open.clone(), link: None, command: self.command }
    }
}

impl Cluster {
    /// Creates a client whose connections `open` makes, logged in as an administrator.
    pub fn new(open: impl Fn() -> LocalBoxFuture<'static, anyhow::Result<Connection>> + 'static) -> Self {
        Self { open: Rc::new(open), link: None, command: None }
    }

    pub fn for_standby(self, command: &'static str) -> Self {
        Self { command: Some(command), ..self }
    }

    pub(super) async fn open(&self) -> anyhow::Result<Link> {
        Ok(Link::new("the cluster", (self.open)().await?))
    }

    pub(super) async fn link(&mut self) -> anyhow::Result<&mut Link> {
        let link = match self.link.take() {
            Some(link) => link,
            None => self.open().await?,
        };
        Ok(self.link.insert(link))
    }

    /// Executes a command that may be repeated, and repeats it through a failover.
    pub(super) async fn call(&mut self, words: &[&[u8]]) -> anyhow::Result<Reply> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            self.link().await?;
            // A call that is cancelled leaves no connection with an unread reply behind.
            let mut link = self.link.take().context("no connection")?;
            let result = link.call(words).await;
            let refusal = result.as_ref().err().and_then(|error| error.downcast_ref::<Refused>());
            if result.is_ok() || refusal.is_some_and(|it| !it.is_passing()) {
                self.link = Some(link);
                return result;
            }
            if Instant::now() >= deadline {
                return result;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Asks the proxy to do the work of a plan, unless one already does.
    pub async fn start(&mut self, plan: &ImportPlan) -> anyhow::Result<()> {
        self.call(&[IMPORT, b"START", &plan.encode_to_vec()]).await.map(drop)
    }

    pub(super) async fn mark(&mut self, request: MarkerRequest) -> anyhow::Result<Status> {
        let encoded = request.encode_to_vec();
        let command = self.command.filter(|_| request.step.is_some());
        let mut words = vec![IMPORT, b"MARK", &encoded];
        words.extend(command.map(str::as_bytes));
        let reply = self.call(&words).await?;
        Ok(MarkerState::decode(bytes(&reply))?.into())
    }

    pub async fn status(&mut self) -> anyhow::Result<Status> {
        self.mark(MarkerRequest::default()).await
    }

    /// Returns the state once an overdue heartbeat has arrived, or its sender counts as dead.
    pub async fn settled_status(&mut self) -> anyhow::Result<Status> {
        for _ in 0..OVERDUE_PAUSES {
            let status = self.status().await?;
            let has_heartbeats = status.is_unfinished() || status.way_back().is_some();
            if !has_heartbeats || !status.is_alive() || status.silent_ms < OVERDUE_MS {
                return Ok(status);
            }
            sleep(RETRY_PAUSE).await;
        }
        self.status().await
    }

    /// Returns the position that the steps of this name have reached in the group of slot 0.
    pub(super) async fn position(&mut self, name: &str) -> anyhow::Result<u64> {
        let reply = self.call(&[IMPORT, b"MARK", b""]).await?;
        Ok(MarkerState::decode(bytes(&reply))?.positions.get(name).copied().unwrap_or(0))
    }

    /// Returns true if a job that seems dead sends a heartbeat soon. None is stored while its group has no leader.
    pub async fn revives(&mut self) -> anyhow::Result<bool> {
        for _ in 0..REVIVAL_PAUSES {
            let status = self.status().await?;
            if status.is_alive() || status.notes.stopped {
                return Ok(status.is_alive());
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(false)
    }

    pub(super) async fn note(
        &mut self,
        attempt: u64,
        notes: impl IntoIterator<Item = Note>,
    ) -> anyhow::Result<Status> {
        self.mark(MarkerRequest { attempt, notes: Note::encode(notes), ..MarkerRequest::default() }).await
    }

    /// Ends the job that could begin the full copy again, and makes the groups treat the full copy as complete.
    pub(super) async fn keep_copy(&mut self, status: &Status) -> anyhow::Result<Status> {
        self.keep_copy_if(status, Status::is_copied).await
    }

    pub(super) async fn keep_copy_if(
        &mut self,
        status: &Status,
        suffices: fn(&Status) -> bool,
    ) -> anyhow::Result<Status> {
        let attempt = status.attempt + 1;
        let claim = MarkerRequest { attempt, step: Some(Step::Claim(true)), ..MarkerRequest::default() };
        ensure!(
            suffices(&self.mark(claim).await?),
            "the full copy has begun again: repeat `miraft import URL`"
        );
        self.change_phase(attempt, ImportPhase::ImportLoading, ImportPhase::ImportFollowing).await
    }

    pub(super) async fn change_phase(
        &mut self,
        attempt: u64,
        from: ImportPhase,
        to: ImportPhase,
    ) -> anyhow::Result<Status> {
        self.mark(phase_change(attempt, from, to, None)).await
    }

    pub(super) async fn setting(&mut self, name: &str) -> anyhow::Result<u64> {
        let pair = items(self.call(&[b"CONFIG", b"GET", name.as_bytes()]).await?);
        pair.get(1)
            .and_then(|value| text(value).parse().ok())
            .with_context(|| format!("the cluster does not show `{name}`"))
    }

    /// Returns the cursor after all changes so far.
    pub(super) async fn cursor(&mut self) -> anyhow::Result<StreamId> {
        StreamId::parse(&bytes(&self.call(&[b"MIRAFT.CHANGES", b"CURSOR"]).await?), 0)
            .context("the cluster gave no cursor")
    }
}

/// Returns the request that changes the phase of a marker.
pub fn phase_change(
    attempt: u64,
    from: ImportPhase,
    to: ImportPhase,
    way_back: Option<WayBack>,
) -> MarkerRequest {
    let change = PhaseChange { from: from.into(), to: to.into(), way_back };
    MarkerRequest { attempt, step: Some(Step::Change(change)), ..MarkerRequest::default() }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;
    use crate::live::link::LIMITS;

    /// Returns a cluster that refuses one request, and then shows an import with each of these silences.
    fn after_election(silences: [u64; 2]) -> Cluster {
        let mut states = Vec::new();
        for silent_ms in silences {
            let state = MarkerState {
                silent_ms,
                phase: ImportPhase::ImportFollowing.into(),
                ..MarkerState::default()
            };
            resp::encode::put_bulk(&mut states, &state.encode_to_vec());
        }
        let refusal = b"-ERR The change is not confirmed: meta does not answer\r\n".to_vec();
        let replies = std::cell::RefCell::new(vec![states, refusal]);
        Cluster::new(move || {
            let replies = replies.borrow_mut().pop().unwrap();
            Box::pin(async move {
                let (own, mut proxy) = tokio::io::duplex(1 << 10);
                proxy.write_all(&replies).await?;
                tokio::spawn(async move { tokio::io::copy(&mut proxy, &mut tokio::io::sink()).await });
                Ok(Connection::new(Box::new(own), LIMITS))
            })
        })
    }

    #[tokio::test]
    async fn an_election_neither_fails_a_request_nor_makes_the_job_count_as_dead() {
        assert!(after_election([proto::IMPORT_STALLED_AFTER_MS, 1]).revives().await.unwrap());
    }

    #[tokio::test]
    async fn an_overdue_heartbeat_is_awaited() {
        for last in [1, proto::IMPORT_STALLED_AFTER_MS] {
            assert_eq!(after_election([OVERDUE_MS, last]).settled_status().await.unwrap().silent_ms, last);
        }
    }
}
