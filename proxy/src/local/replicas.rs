//! Lets a Redis or Valkey follow a cluster of one group: an export, or a continuation, and then the group's journal (ADR 77).

use std::{sync::Arc, time::Duration};

use commands::rdb_export::Unfit;
use futures::future::OptionFuture;
use proto::v1::{ImportPhase, JournalState, ReplicationPosition, journal_request::Step};
use resp::Reply;
use tokio::time::{Instant, sleep};
use topology::GroupId;

use super::{
    import::origin::{Identity, Origin},
    journal::Groups,
    sync::Client,
};
use crate::{
    export::{Destination as _, ExportError, Request},
    routing::digest,
    transport::{Backoff, DelayRange},
    worker::{Shared, Worker},
};

const POLL_DELAY: DelayRange = DelayRange { first_ms: 1, max_ms: 20 };
/// The interval at which the group is told to keep its journal, which also sends the replicas a PING.
const KEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a replica waits for an import to finish, because the origin connects just before that.
const CUT_OVER_TIMEOUT: Duration = Duration::from_secs(3);
const ONE_GROUP: &str = "ERR only a cluster of one group and without namespaces can have a Redis replica: read the change stream, or copy the data with `redis-cli --rdb`";

const OTHER_CLUSTER: &str = "NOMASTERLINK this replica has the data of another cluster that was at this address: save that \
    data, and to give it up, send the replica REPLICAOF NO ONE and then REPLICAOF again";
/// The zeros with which the id of a journal's history begins.
const PADDING: &str = "000000000000000000000000";

/// The digits that replace the [`PADDING`] for a replica: one half for this proxy's address, and one for its cluster.
///
/// A replica reconnects by itself, so a cluster that has lost its data and begun anew would otherwise empty the last copy.
struct Label(String);

impl Label {
    fn of(worker: &Worker) -> Self {
        let half = |text: &str| format!("{:012x}", digest([text.as_bytes()]) >> 16);
        Self(half(worker.cluster.proxy_id().as_str()) + &half(&worker.cluster.routes().state.cluster_id))
    }

    fn put_on(&self, position: &ReplicationPosition) -> ReplicationPosition {
        ReplicationPosition { id: position.id.replacen(PADDING, &self.0, 1), ..*position }
    }

    /// Returns a replica's position as the journal names it. Fails if another cluster has given it out at this address.
    fn take_off(&self, position: ReplicationPosition) -> Result<ReplicationPosition, Reply> {
        let (address, cluster) = self.0.split_at(PADDING.len() / 2);
        match position.id.get(address.len()..).and_then(|rest| rest.strip_prefix(cluster)) {
            Some(history) => Ok(ReplicationPosition { id: format!("{PADDING}{history}"), ..position }),
            None if position.id.starts_with(address) => Err(Reply::error(OTHER_CLUSTER)),
            None => Ok(position),
        }
    }
}

/// The entry of a client in the proxy's list of replicas, which it leaves when this is dropped.
pub struct Listed {
    shared: Arc<Shared>,
    client: u64,
}

impl Listed {
    pub fn new(shared: Arc<Shared>, client: u64, address: String) -> Self {
        shared.replicas.lock().insert(client, (address, None));
        let listed = Self { shared, client };
        listed.report();
        listed
    }

    /// Tells meta the replicas of this proxy, so that no change of the cluster cuts them off unnoticed.
    fn report(&self) {
        let replicas = self.shared.replicas.lock();
        let addresses = replicas.values().map(|(address, _)| address.clone());
        self.shared.reported_replicas.send_replace(addresses.collect());
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.shared.replicas.lock().remove(&self.client);
        self.report();
    }
}

/// A client that follows the cluster.
pub struct RedisReplica {
    client: Client,
    groups: Groups,
    _listed: Listed,
}

impl RedisReplica {
    pub fn new(client: Client, groups: Groups) -> Self {
        let info = &client.conn.info;
        let listed = Listed::new(groups.worker.shared.clone(), info.id, info.peer.to_string());
        Self { client, groups, _listed: listed }
    }

    /// Serves the replica from the position that it has named, if it has sent PSYNC. Returns the error with which it is refused.
    pub async fn serve(
        self,
        request: Request,
        wanted: Option<ReplicationPosition>,
        identity: Identity,
    ) -> Reply {
        let peer = self.client.conn.info.peer;
        let origin =
            match Origin::recognise(&self.groups, &identity, &wanted.clone().unwrap_or_default()).await {
                Ok(origin) => origin,
                Err(refusal) => return refusal,
            };
        let follow = async {
            Ok(match self.begin(request, wanted, origin.as_ref()).await? {
                Ok(position) => self.stream(position, origin.as_ref()).await,
                Err(error) => error.to_string(),
            })
        };
        let report = OptionFuture::from(origin.as_ref().map(|origin| origin.report(|| self.acknowledged())));
        let ended = tokio::select! {
            ended = follow => match ended {
                Ok(ended) => ended,
                Err(refusal) => return refusal,
            },
            Some(()) = report => "its way back is closed".to_owned(),
        };
        tracing::info!(replica = %peer, "a Redis replica no longer follows: {ended}");
        self.client.conn.info.kill();
        Reply::Raw(bytes::Bytes::new())
    }

    async fn journal(&self, step: Step) -> Result<JournalState, Reply> {
        self.groups.journal(self.group()?, Some(step)).await
    }

    fn group(&self) -> Result<GroupId, Reply> {
        match (&self.groups.ids()?[..], self.groups.worker.backend.namespaces()) {
            (&[group], None) => Ok(group),
            _ => Err(Reply::error(ONE_GROUP)),
        }
    }

    /// Brings the replica to a position of the journal. The outer error is a refusal, before anything was sent.
    async fn begin(
        &self,
        mut request: Request,
        wanted: Option<ReplicationPosition>,
        origin: Option<&Origin>,
    ) -> Result<Result<ReplicationPosition, ExportError>, Reply> {
        self.group()?;
        // The origin of a way back has guards of its own, which compare its ids with those of the journal.
        let label = (origin.is_none() && !self.client.is_miraft).then(|| Label::of(&self.groups.worker));
        let labelled = |position: &ReplicationPosition| {
            label.as_ref().map_or_else(|| position.clone(), |label| label.put_on(position))
        };
        let mut after = wanted.clone().unwrap_or_default();
        if let Some(label) = &label {
            after = label.take_off(after)?;
        }
        let deadline = Instant::now() + CUT_OVER_TIMEOUT;
        let state = loop {
            let state = self.journal(Step::After(after.clone())).await?;
            match state.phase() {
                ImportPhase::ImportLoading | ImportPhase::ImportFollowing if Instant::now() >= deadline => {
                    return Err(Reply::error(
                        "NOMASTERLINK the cluster follows another server: finish that with `miraft import cutover`",
                    ));
                }
                ImportPhase::ImportLoading | ImportPhase::ImportFollowing => {
                    sleep(Duration::from_millis(5)).await
                }
                _ => break state,
            }
        };
        if let Some(origin) = origin {
            origin.admit(&after, state.bytes.is_some()).await?;
        }
        let announce = async |end: &ReplicationPosition| match origin {
            Some(origin) => origin.announce(end).await,
            None => Ok(()),
        };
        if let Some(end) = state.end.filter(|_| state.bytes.is_some()) {
            announce(&end).await?;
            let continued =
                self.client.write(format!("+CONTINUE {}\r\n", labelled(&end).id).as_bytes()).await;
            return Ok(continued.map(|()| ReplicationPosition { id: end.id, ..after }));
        }
        self.journal(Step::KeepForReplicas(true)).await?;
        request.wanted.version = request.wanted.version.or_else(|| origin?.rdb_version);
        let export = self.client.begin(request).await;
        if let (Some(origin), Err(ExportError::Unfit(unfit @ Unfit::VectorSets))) = (origin, &export) {
            let next = "delete them and run `miraft import back --replace`, or end the way back with `miraft import close`";
            origin.refuse_copy(&format!("{unfit}: {next}")).await?;
        }
        let export = export.map_err(|error| Reply::error(format!("ERR {error}")))?;
        let position = export.replication.clone().ok_or_else(|| Reply::error(ONE_GROUP))?;
        if export.has_indexes() {
            // Redis reads no definitions from the file, so they follow it as commands.
            self.groups.rewrite_indexes().await?;
        }
        announce(&position).await?;
        let sent = async {
            self.client.send(export, wanted.map(|_| labelled(&position))).await?;
            tracing::info!(replica = %self.client.conn.info.peer, "sent a Redis replica its full copy");
            if self.client.reads_end_mark { self.await_acknowledgement().await } else { Ok(()) }
        };
        Ok(sent.await.map(|()| position))
    }

    fn acknowledged(&self) -> Option<u64> {
        self.groups.worker.shared.replicas.lock().get(&self.client.conn.info.id)?.1
    }

    /// Waits until the replica has loaded the file. It finds the file's end mark only if nothing follows it.
    async fn await_acknowledgement(&self) -> Result<(), ExportError> {
        while self.acknowledged().is_none() {
            if self.client.conn.is_disconnected() {
                return Err(ExportError::Disconnected);
            }
            sleep(Duration::from_millis(POLL_DELAY.max_ms)).await;
        }
        Ok(())
    }

    /// Sends the journal from `position` on, and returns the reason why that has ended.
    async fn stream(&self, mut position: ReplicationPosition, origin: Option<&Origin>) -> String {
        let mut backoff = Backoff::new(POLL_DELAY);
        let mut keep_at = Instant::now();
        while !self.client.conn.is_disconnected() {
            if Instant::now() >= keep_at && self.journal(Step::KeepForReplicas(true)).await.is_ok() {
                keep_at = Instant::now() + KEEP_INTERVAL;
            }
            let state = self.journal(Step::After(position.clone())).await;
            if let (Some(origin), Ok(state)) = (origin, &state)
                && !origin.may_get(state, &position).await
            {
                sleep(backoff.next_delay()).await;
                continue;
            }
            match state.map(|state| state.bytes) {
                Ok(None) => return "the journal does not have its position any more".to_owned(),
                Ok(Some(bytes)) if !bytes.is_empty() => {
                    if let Err(error) = self.client.write(&bytes).await {
                        return error.to_string();
                    }
                    (position.offset, backoff) =
                        (position.offset + bytes.len() as u64, Backoff::new(POLL_DELAY));
                }
                Err(_) if self.group().is_err() => {
                    return "the cluster has several groups or namespaces".to_owned();
                }
                Ok(Some(_)) | Err(_) => sleep(backoff.next_delay()).await,
            }
        }
        ExportError::Disconnected.to_string()
    }
}
