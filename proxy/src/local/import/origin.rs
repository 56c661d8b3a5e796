//! Guards the Redis replica that is the origin of an import, and reports in the marker whether it follows (ADR 78).

use std::{cell::Cell, net::SocketAddr, time::Duration};

use commands::rdb_export::Version;
use import::live::{
    ORIGIN_USER, Phase, Status, Way,
    machine::{Note, Position, rules},
};
use proto::v1::{JournalState, MarkerRequest};
use resp::Reply;
use tokio::time::sleep;

use super::marker::mark;
use crate::{connection::ClientContext, local::journal::Groups};

/// The interval at which a Redis replica acknowledges its offset.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// The shortest time between two announcements, each of which is a write.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(5);
/// The length of a replication id.
const ID_BYTES: usize = 40;

/// The facts by which a Redis replica is recognised as the origin.
pub struct Identity {
    has_origin_user: bool,
    /// The address at which the Redis replica listens.
    address: SocketAddr,
}

impl Identity {
    pub fn of(ctx: &ClientContext) -> Self {
        Self {
            has_origin_user: ctx.session.access.account().name.starts_with(ORIGIN_USER.as_bytes()),
            address: SocketAddr::new(ctx.conn.info.peer.ip().to_canonical(), ctx.session.sync.listening_port),
        }
    }
}

/// The origin, as a Redis replica of the cluster.
pub struct Origin {
    groups: Groups,
    attempt: u64,
    /// The version in which it gets a full copy, unless it or the operator names one.
    pub rdb_version: Option<Version>,
    /// The offset up to which this connection may send the journal.
    announced: Cell<Option<u64>>,
}

async fn status(groups: &Groups) -> Result<Status, Reply> {
    mark(groups, MarkerRequest::default()).await.map(Status::from)
}

impl Origin {
    /// Returns `None` for an ordinary replica. A cut-over that waits for the origin learns of its arrival.
    pub async fn recognise(
        groups: &Groups,
        replica: &Identity,
        position: &Position,
    ) -> Result<Option<Self>, Reply> {
        let status = status(groups).await?;
        let has_address = status.notes.masters.split(' ').any(|master| master.parse() == Ok(replica.address));
        if !replica.has_origin_user && !has_address {
            return Ok(None);
        }
        let rdb_version = u32::try_from(status.notes.rdb_version).ok().and_then(Version::of);
        let origin =
            Self { groups: groups.clone(), attempt: status.attempt, rdb_version, announced: Cell::new(None) };
        if status.is_unfinished() && position.id.len() == ID_BYTES {
            origin.note([Note::Caller(position.id.clone())], false).await?;
        }
        Ok(Some(origin))
    }

    async fn note(&self, notes: impl IntoIterator<Item = Note>, is_heartbeat: bool) -> Result<(), Reply> {
        let request = MarkerRequest {
            attempt: self.attempt,
            step: None,
            notes: Note::encode(notes),
            is_heartbeat,
            ..MarkerRequest::default()
        };
        mark(&self.groups, request).await.map(drop)
    }

    /// Fails unless the origin may continue at this position, or else may get a full copy.
    pub async fn admit(&self, position: &Position, is_kept: bool) -> Result<(), Reply> {
        let status = status(&self.groups).await?;
        let Err(refusal) = rules::admit_replica(&status, position, is_kept) else { return Ok(()) };
        self.refuse(&status, refusal.to_string()).await
    }

    /// Fails, and notes that the origin cannot get the full copy that it needs.
    pub async fn refuse_copy(&self, cause: &str) -> Result<(), Reply> {
        self.refuse(&status(&self.groups).await?, format!("the origin needs a full copy, and {cause}")).await
    }

    async fn refuse(&self, status: &Status, refusal: String) -> Result<(), Reply> {
        if status.way_back() == Some(Way::Replica) {
            self.note([Note::Problem(refusal.clone()), Note::Stopped(true)], false).await?;
        }
        // A Redis replica takes any other error for a master without PSYNC.
        Err(Reply::error(format!("NOMASTERLINK {refusal}").replace(char::is_control, " ")))
    }

    /// Records that the origin is about to get the journal up to `end`. Fails once the import is closed.
    pub async fn announce(&self, end: &Position) -> Result<(), Reply> {
        self.note([Note::Sent(Some(end.clone()))], false).await.map(|()| self.announced.set(Some(end.offset)))
    }

    /// Returns true if the origin may get the bytes that the journal has returned after `position`.
    pub async fn may_get(&self, journal: &JournalState, position: &Position) -> bool {
        let (Some(bytes), Some(end)) = (&journal.bytes, &journal.end) else { return true };
        if Some(position.offset + bytes.len() as u64) <= self.announced.get() {
            return true;
        }
        tokio::join!(self.announce(end), sleep(ANNOUNCEMENT_INTERVAL)).0.is_ok()
    }

    /// Sends heartbeats from the origin's admission on, while it gets a full copy, makes progress or has nothing to do. Returns once
    /// the import is closed.
    pub async fn report(&self, acknowledged: impl Fn() -> Option<u64>) {
        while self.announced.get().is_none() {
            sleep(ANNOUNCEMENT_INTERVAL).await;
        }
        let mut earlier = None;
        let mut due = None;
        loop {
            if let Ok(status) = status(&self.groups).await {
                if status.attempt != self.attempt || status.phase() == Phase::None {
                    return;
                }
                let offset = acknowledged();
                if offset.is_none() || offset > earlier || offset >= due {
                    let notes = [Note::Problem(String::new()), Note::Stopped(false)];
                    let _the_next_one_follows =
                        self.note(offset.map(Note::Acknowledged).into_iter().chain(notes), true).await;
                }
                earlier = offset;
                due = self.announced.get();
            }
            sleep(HEARTBEAT).await;
        }
    }
}
