//! The `Audit` gRPC service, and the task that fetches the records that this node has missed (ADR 95).

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use ::audit::{DIRECTORY, Gaps, Positions, Record, Trail};
use daemon::{grpc, meta_client::MetaClient, periodic::next_tick};
use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use proto::v1::{
    AuditMatches, AuditPositions, AuditQuery, AuditReceipt, AuditRecords, audit_client::AuditClient,
    audit_server::Audit,
};
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tonic::{Code, Request, Response, Status};

use crate::{core::Core, options::Options};

/// The longest wait for the copies of new records, and the pause before a node that lacked earlier ones is sent them again.
const COPY_TIMEOUT: Duration = Duration::from_secs(3);
const GAP_PAUSE: Duration = Duration::from_millis(20);
/// The time between two looks at the other nodes' trails.
const CATCH_UP_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct AuditService(Arc<Inner>);

struct Inner {
    core: Arc<Core>,
    /// The client that has the connections to the other meta nodes.
    meta: MetaClient,
    dir: PathBuf,
    class_bytes: u64,
    /// The trail, once it has been read. Only blocking threads take the lock.
    trail: Mutex<Option<Trail>>,
    /// Notified when this node has found that it lacks records.
    is_behind: Notify,
}

impl AuditService {
    pub fn new(core: Arc<Core>, meta: MetaClient, options: &Options) -> Self {
        let dir = options.data_dir.join(DIRECTORY);
        let class_bytes = options.audit_bytes;
        Self(Arc::new(Inner {
            core,
            meta,
            dir,
            class_bytes,
            trail: Mutex::default(),
            is_behind: Notify::new(),
        }))
    }

    /// Works on the trail, with the present time, on a thread that may wait for the disk.
    async fn with_trail<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Trail, u64) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let own = self.0.clone();
        blocking(move || {
            let mut known = own.trail.lock();
            let env = &own.core.env;
            let trail = match &mut *known {
                Some(trail) => trail,
                None => known.insert(Trail::open(own.dir.clone(), own.class_bytes, env.entropy.next_u64())?),
            };
            work(trail, env.clock.now_ms())
        })
        .await
    }

    fn add_events(&self, records: &[Record]) {
        let events = &mut self.0.core.activity.lock().events;
        records.iter().for_each(|record| events.add_act(record));
    }

    /// Returns the addresses of the other members of meta.
    fn others(&self) -> Vec<String> {
        let consensus = &self.0.core.consensus;
        let others = consensus.members().members.into_iter().filter(|member| member.id != consensus.id);
        others.map(|member| member.addr).collect()
    }

    /// Sends records to the other nodes. Returns true as soon as a majority has them, and false once the rest has failed.
    async fn spread(&self, records: &[Record]) -> bool {
        let others = self.others();
        let lines = Vec::from_iter(records.iter().map(Record::line));
        let channels = others.iter().filter_map(|address| self.0.meta.channel_to(address).ok());
        let copies = FuturesUnordered::from_iter(channels.map(|channel| {
            let request = AuditRecords { lines: lines.clone() };
            let mut client = AuditClient::new(channel);
            let copy = async move {
                loop {
                    match client.copy(request.clone()).await {
                        Err(status) if status.code() == Code::OutOfRange => sleep(GAP_PAUSE).await,
                        copied => return copied.is_ok(),
                    }
                }
            };
            // The slower copies go on after the reply.
            tokio::spawn(timeout(COPY_TIMEOUT, copy))
        }));
        let stored = copies.filter(|copied| std::future::ready(matches!(copied, Ok(Ok(true)))));
        let needed = others.len().div_ceil(2);
        stored.take(needed).count().await == needed
    }

    /// Fetches the records that the other nodes have and this one lacks, again and again. Never returns.
    pub async fn catch_up(self) {
        let mut rosters = self.0.core.consensus.rosters.clone();
        loop {
            for address in self.others() {
                if let Err(cause) = self.fetch_from(&address).await {
                    tracing::debug!(address, cause, "cannot fetch audit records");
                }
            }
            tokio::select! {
                () = next_tick(CATCH_UP_EVERY) => {}
                () = self.0.is_behind.notified() => {}
                Ok(()) = rosters.changed() => {}
            }
        }
    }

    async fn fetch_from(&self, address: &str) -> Result<(), String> {
        let cause = |status: Status| grpc::cause_of(&status);
        loop {
            let known = self.with_trail(|trail, _| Ok(trail.positions().clone())).await.map_err(cause)?;
            let records = ::audit::read(&self.0.meta, address, &known).await?;
            if records.is_empty() {
                return Ok(());
            }
            self.with_trail(|trail, now_ms| trail.copy(records, Gaps::Accepted, now_ms))
                .await
                .map_err(cause)?;
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    done.map_err(|error| Status::internal(format!("cannot use the files of the audit trail: {error}")))
}

fn records_of(request: Request<AuditRecords>) -> Result<Vec<Record>, Status> {
    let records = request.get_ref().lines.iter().map(|line| Record::parse(line));
    records.collect::<Option<_>>().ok_or_else(|| Status::invalid_argument("lines: one is no audit record"))
}

#[tonic::async_trait]
impl Audit for AuditService {
    async fn append(&self, request: Request<AuditRecords>) -> Result<Response<AuditReceipt>, Status> {
        let address = daemon::security::Connected::of(&request).map(|it| it.address.to_string());
        let mut records = records_of(request)?;
        // The command line does not know its own address.
        for record in records.iter_mut().filter(|record| record.via == ::audit::Via::CommandLine) {
            record.address = address.clone().unwrap_or_default();
            record.name_machine();
        }
        self.add_events(&records);
        let stored = self.with_trail(|trail, now_ms| trail.append(records, now_ms)).await?;
        Ok(Response::new(AuditReceipt { lacks_majority: !self.spread(&stored).await }))
    }

    async fn copy(&self, request: Request<AuditRecords>) -> Result<Response<AuditReceipt>, Status> {
        let records = records_of(request)?;
        self.add_events(&records);
        if self.with_trail(|trail, now_ms| trail.copy(records, Gaps::Refused, now_ms)).await? {
            return Ok(Response::new(AuditReceipt::default()));
        }
        self.0.is_behind.notify_one();
        Err(Status::out_of_range("this node lacks earlier records, and now fetches them"))
    }

    async fn read(&self, request: Request<AuditPositions>) -> Result<Response<AuditRecords>, Status> {
        let after = Positions::from_iter(request.into_inner().numbers);
        let segments = self.with_trail(|trail, _| Ok(trail.segments())).await?;
        let lines = blocking(move || Ok(segments.read(&after)?.iter().map(Record::line).collect())).await?;
        Ok(Response::new(AuditRecords { lines }))
    }

    async fn search(&self, request: Request<AuditQuery>) -> Result<Response<AuditMatches>, Status> {
        let segments = self.with_trail(|trail, _| Ok(trail.segments())).await?;
        blocking(move || segments.search(request.get_ref())).await.map(Response::new)
    }
}
