//! The role that this proxy shows, and the changes that it allows, while its cluster may follow another or be fenced.
//!
//! The marker decides both. If its group does not answer, a proxy shows the role that it last knew and refuses changes. One
//! that has never read the marker does not call itself a master.

use std::sync::Arc;

use commands::CommandError;
use import::live::{Address, Status};
use proto::{
    STANDBY_USER_PREFIX,
    v1::{MarkerRequest, MarkerState},
};
use resp::Reply;
use tokio::time::timeout;

use super::STATUS_TIMEOUT;
use crate::{
    clients::{Keyspace, ListenerKind},
    cluster::ReplicationRole,
    connection::ClientContext,
    local::{connection::role_reply, journal::Groups},
    worker::{Call, Shared, Worker},
};

const UNKNOWN: &str = "LOADING This server does not know yet whether its cluster takes writes";

/// The state of the marker as far as this proxy knows it; `None` if it has never been read.
pub struct Known(Option<Arc<MarkerState>>);

impl Known {
    /// Returns the state that this proxy has last read.
    pub fn last(shared: &Shared) -> Self {
        let last = shared.last_marker.lock().clone();
        Self(last.or_else(|| (!depends_on_marker(shared)).then(Arc::default)))
    }

    /// Returns the present state if the group answers soon, and else the last one.
    pub async fn now(groups: &Groups) -> Self {
        match timeout(STATUS_TIMEOUT, read(groups)).await {
            Ok(Ok(marker)) => Self(Some(marker)),
            _ => Self::last(&groups.worker.shared),
        }
    }

    /// Returns true if the cluster is known to take the writes of clients.
    pub fn takes_writes(&self) -> bool {
        self.0.as_ref().is_some_and(|marker| !marker.phase().is_read_only() && fence(marker).is_none())
    }

    /// Returns the state of the import while the cluster follows an origin.
    pub fn unfinished(&self) -> Option<Status> {
        let marker = self.0.as_deref().filter(|marker| marker.phase().is_unfinished())?;
        Some(Status::from(marker.clone()))
    }

    /// Returns the role, which is that of a Redis replica while another server takes the writes; `None` if that is not known.
    fn role(&self, worker: &Worker, listener: ListenerKind) -> Option<ReplicationRole> {
        let role = worker.cluster.role(listener);
        let marker = self.0.as_ref()?;
        if let Some(status) = self.unfinished() {
            let is_up = status.is_copied() && status.problem().is_none();
            let offset = status.notes.sources.get("0").map_or(0, |source| source.position.offset);
            return Some(role.importing(master_at(&status.notes.origin), is_up, offset));
        }
        match marker.successor() {
            Some(successor) => Some(role.importing(master_at(successor.url()), false, 0)),
            None => (!marker.awaits_standby).then_some(role),
        }
    }

    /// Returns the role for a reply that must have one. An unknown one is that of a Redis replica without a link.
    pub fn role_or_replica(&self, worker: &Worker, listener: ListenerKind) -> ReplicationRole {
        self.role(worker, listener)
            .unwrap_or_else(|| worker.cluster.role(listener).importing(master_at(""), false, 0))
    }

    /// Returns the reply of ROLE.
    pub fn reply(&self, worker: &Worker, listener: ListenerKind) -> Reply {
        self.role(worker, listener).map_or_else(|| Reply::error(UNKNOWN), |role| role.reply())
    }
}

/// Returns the host and the port of a URL. As in Redis, `?` stands for an unknown host.
fn master_at(url: &str) -> (String, u16) {
    let Ok(Address { server, .. }) = Address::parse(url) else { return ("?".to_owned(), 0) };
    let port = server.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0);
    (topology::host_of(&server).to_owned(), port)
}

/// Returns true if this proxy may import, or if its cluster has or is a standby. No other proxy reads the marker for its role.
pub(super) fn depends_on_marker(shared: &Shared) -> bool {
    shared.settings.imports.spool_dir.is_some()
        || shared.last_marker.lock().is_some()
        || shared.users.table().has_name_with(STANDBY_USER_PREFIX.as_bytes())
}

/// Returns the way to the markers if this proxy's role depends on them.
pub fn markers(ctx: &ClientContext) -> Option<Groups> {
    depends_on_marker(&ctx.worker.shared).then(|| Groups::of(ctx))
}

/// Returns the way to the markers if the role that this client is shown depends on them.
pub fn shown_to(ctx: &ClientContext) -> Option<Groups> {
    // A cluster client gets the role in the topology, but a proxy that has just started does not know its keyspace either.
    let is_shown =
        || ctx.session.keyspace == Keyspace::Whole || ctx.worker.shared.last_marker.lock().is_none();
    markers(ctx).filter(|_| ctx.conn.info.listener != ListenerKind::Sentinel && is_shown())
}

/// Keeps a state of the marker for the times at which its group does not answer.
pub(super) fn remember(worker: &Worker, marker: MarkerState) -> Arc<MarkerState> {
    let marker = Arc::new(marker);
    if depends_on_marker(&worker.shared) {
        *worker.shared.last_marker.lock() = Some(marker.clone());
    }
    marker
}

/// Reads the marker. Like any command, that waits for an election.
pub async fn read(groups: &Groups) -> Result<Arc<MarkerState>, Reply> {
    let marker = match groups.marker(groups.ids()?[0], &MarkerRequest::default()).await {
        // A group of Miraft 0.13 that a backup fills shows no marker, and has no import.
        Err(Reply::Error(text)) if text.starts_with(b"LOADING The cluster is restoring") => {
            MarkerState::default()
        }
        marker => marker?,
    };
    Ok(remember(&groups.worker, marker))
}

/// Executes ROLE.
pub fn run(ctx: &mut ClientContext, _: &[&[u8]], call: Call) {
    let (Some(groups), listener) = (shown_to(ctx), ctx.conn.info.listener) else {
        return ctx.reply(&role_reply(ctx));
    };
    ctx.reply_async(call, async move { Known::now(&groups).await.reply(&groups.worker, listener) });
}

/// Returns the error of a cluster whose standby has been promoted, or may have been.
pub fn fence(marker: &MarkerState) -> Option<CommandError> {
    let fenced = marker.successor().map(|_| CommandError::Fenced);
    fenced.or(marker.awaits_standby.then_some(CommandError::AwaitsStandby))
}

/// Returns the error for a change of users, if another cluster decides who they are.
fn refusal(marker: &MarkerState) -> Option<CommandError> {
    Status::from(marker.clone()).is_standby().then_some(CommandError::ReadOnly).or_else(|| fence(marker))
}

/// Makes a client's change of users, if the cluster is known to be neither a standby nor fenced.
pub async fn unless_standby<T>(
    groups: Option<Groups>,
    change: impl Future<Output = Result<T, Reply>>,
) -> Result<T, Reply> {
    if let Some(groups) = &groups {
        let was_refused = Known::last(&groups.worker.shared).0.is_some_and(|last| refusal(&last).is_some());
        let marker = match was_refused {
            true => Known::now(groups).await.0.ok_or_else(|| Reply::error(UNKNOWN))?,
            false => read(groups).await?,
        };
        refusal(&marker).map_or(Ok(()), Err)?;
    }
    let outcome = change.await?;
    confirm(groups.as_ref()).await.map(|()| outcome)
}

/// Fails if another cluster may have got the writes while meta stored a change, which that cluster may therefore lack.
pub async fn confirm(groups: Option<&Groups>) -> Result<(), Reply> {
    let Some(groups) = groups.filter(|groups| depends_on_marker(&groups.worker.shared)) else {
        return Ok(());
    };
    match read(groups).await {
        Ok(marker) if refusal(&marker).is_none() => Ok(()),
        Ok(_) => Err(Reply::error(
            "READONLY The change is not confirmed, because the cluster has become a standby: repeat it at the other cluster",
        )),
        Err(_) => Err(Reply::error(
            "ERR The change is not confirmed, because no leader says whether the cluster still takes writes: repeat it",
        )),
    }
}
