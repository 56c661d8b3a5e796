//! Sends the internal commands MARKER and JOURNAL to groups, and decodes their replies (ADR 77).

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use commands::Id;
use futures::future::try_join_all;
use proto::v1::{JournalRequest, JournalState, MarkerRequest, MarkerState, journal_request::Step};
use resp::{Protocol, Reply};
use tokio::time::Instant;
use topology::{GroupId, Version};

use crate::{
    backend_api::{RouteError, Target},
    clients::Keyspace,
    connection::ClientContext,
    requests::internal::{Caller, Request, malformed_reply, send_request},
    worker::Worker,
};

/// The longest wait for a topology that a group already knows.
const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(5);

/// The way to the markers and journals of all groups, on behalf of one client.
#[derive(Clone)]
pub struct Groups {
    pub worker: Rc<Worker>,
    pub caller: Caller,
}

impl Groups {
    /// Returns the way for a client's command.
    pub fn of(ctx: &ClientContext) -> Self {
        let caller = Caller {
            protocol: Protocol::Resp2,
            db: 0,
            flags: 0,
            writer: 0,
            keyspace: Keyspace::Whole,
            // The steps of an import keep their order, even if its user is a fast one.
            promise: None,
            outwaits_scripts: true,
            ..ctx.caller()
        };
        Self { worker: ctx.worker.clone(), caller }
    }

    /// Returns the way for a task of the proxy itself.
    pub fn of_proxy(worker: Rc<Worker>) -> Self {
        let caller = Caller {
            client: 0,
            protocol: Protocol::Resp2,
            db: 0,
            flags: 0,
            writer: 0,
            keyspace: Keyspace::Whole,
            promise: None,
            outwaits_scripts: true,
        };
        Self { worker, caller }
    }

    /// Returns the groups, beginning with that of slot 0.
    pub fn ids(&self) -> Result<Vec<GroupId>, Reply> {
        self.worker.backend.catch_up();
        Some(self.worker.backend.groups())
            .filter(|ids| !ids.is_empty())
            .ok_or_else(|| RouteError::NO_CLUSTER.into())
    }

    /// Returns the group that remembers the clusters in other regions. A merge keeps the older of two groups.
    pub fn oldest(&self) -> Result<GroupId, Reply> {
        self.ids()?.into_iter().min().ok_or_else(|| RouteError::NO_CLUSTER.into())
    }

    /// Appends the definitions of all search indexes to the journal.
    pub async fn rewrite_indexes(&self) -> Result<(), Reply> {
        let request =
            Request::new(self.caller, Target::Group(self.ids()?[0]), Id::RewriteIndexes.spec(), Vec::new());
        match send_request(&*self.worker.backend, &request, 0).await? {
            reply if reply.starts_with(b"-") => Err(Reply::Raw(reply)),
            _ => Ok(()),
        }
    }

    async fn ask<T: prost::Message + Default>(
        &self,
        group: GroupId,
        id: Id,
        request: Vec<u8>,
        writes: bool,
    ) -> Result<T, Reply> {
        let request = Request {
            writes,
            ..Request::new(self.caller, Target::Group(group), id.spec(), vec![Bytes::from(request)])
        };
        match resp::parse(&send_request(&*self.worker.backend, &request, 0).await?, Protocol::Resp2) {
            Ok(Some((Reply::Bulk(state), _))) => T::decode(state).map_err(|_| malformed_reply()),
            Ok(Some((refusal @ Reply::Error(_), _))) => Err(refusal),
            _ => Err(malformed_reply()),
        }
    }

    pub async fn marker(&self, group: GroupId, request: &MarkerRequest) -> Result<MarkerState, Reply> {
        self.ask(
            group,
            Id::Marker,
            prost::Message::encode_to_vec(request),
            *request != MarkerRequest::default(),
        )
        .await
    }

    pub async fn journal(&self, group: GroupId, step: Option<Step>) -> Result<JournalState, Reply> {
        self.ask_journal(group, &JournalRequest { step, window: None }).await
    }

    pub async fn ask_journal(&self, group: GroupId, request: &JournalRequest) -> Result<JournalState, Reply> {
        let writes =
            !matches!(request.step, None | Some(Step::FromStamp(_) | Step::After(_) | Step::ForStandby(_)));
        self.ask(group, Id::Journal, prost::Message::encode_to_vec(request), writes).await
    }

    pub async fn journals(&self, step: Option<Step>) -> Result<Vec<(GroupId, JournalState)>, Reply> {
        self.ask_journals(&JournalRequest { step, window: None }).await
    }

    /// Sends a request to the journals of all groups. It is repeated if groups have come or gone meanwhile, so that every
    /// record up to the smallest of the returned clocks is in one of these journals.
    pub async fn ask_journals(
        &self,
        request: &JournalRequest,
    ) -> Result<Vec<(GroupId, JournalState)>, Reply> {
        loop {
            let ids = self.ids()?;
            let states = try_join_all(ids.iter().map(|&group| self.ask_journal(group, request))).await;
            let version = states.iter().flatten().map(|state| state.version).max().unwrap_or(0);
            self.worker.cluster.reached(Version(version), Instant::now() + TOPOLOGY_TIMEOUT).await?;
            if self.ids()? == ids {
                return Ok(ids.into_iter().zip(states?).collect());
            }
        }
    }

    /// Makes those of the groups that are behind `stamp` promise that their further records come after it.
    pub async fn advance(&self, states: &[(GroupId, JournalState)], stamp: u64) -> Result<(), Reply> {
        let behind = states.iter().filter(|(_, state)| state.clock < stamp);
        match try_join_all(behind.map(|(group, _)| self.journal(*group, Some(Step::Advance(stamp))))).await {
            Err(refusal) if self.ids()?.iter().eq(states.iter().map(|(group, _)| group)) => Err(refusal),
            _ => Ok(()),
        }
    }
}
