//! WAIT and WAITAOF. The proxy polls the leader of each group that the client wrote to, until enough replicas
//! have the client's writes or the timeout expires.
//!
//! The first request to a leader is ordered after the client's writes, and returns once everything evaluated
//! so far is committed. The second returns the leader's last applied index. Later requests ask how many
//! replicas have that index, which stays valid across leader changes because the entry is committed.

use std::{cell::Cell, rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{
    Args, Id,
    replication::{Progress, Wish},
};
use futures::future::{join_all, try_join_all};
use resp::{Protocol, Reply};
use tokio::time::sleep;
use topology::GroupId;

use crate::{
    backend_api::{RouteError, Submit},
    command::Front,
    connection::Call,
    forward::blocking::{Ending, Shown, Trying, until_ended},
    requests::internal::{Asker, ask_group},
};

/// The initial delay between two polls, about the time to replicate an entry. It doubles up to `PAUSE_MAX`,
/// because a replica may be down for long.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

fn wish(id: Id, args: &[&[u8]], now_ms: u64) -> Result<Wish, Reply> {
    let args = Args::new(args);
    let wish = match id {
        Id::Wait => Wish::wait(&args, now_ms),
        _ => Wish::wait_aof(&args, now_ms),
    };
    wish.map_err(Reply::from)
}

pub fn run(front: &mut Front, args: &[&[u8]], call: Call) {
    let asking = Asking::of(front);
    let wish = match wish(call.spec.id, args, asking.now_ms) {
        Ok(wish) => wish,
        Err(refusal) => return front.reply(&refusal),
    };
    if asking.groups.is_empty() {
        return front.reply(&RouteError::NO_CLUSTER.into());
    }
    let token = front.open(call);
    let conn = front.conn.clone();
    // Send the first requests now, so that they are ordered directly after the client's earlier commands.
    let settled = asking.settled();
    let trying = Trying::new(&conn);
    front.conn.run_later(token, front.session.protocol, async move {
        let _trying = trying;
        let known = Cell::new(Vec::new());
        let ending = Rc::new(Cell::default());
        let end = until_ended(conn.clone(), wish.timeout_ms, ending.clone(), std::future::pending());
        let met = async {
            settled.await?;
            let mut shown = None;
            asking
                .until_met(&wish, &known, || {
                    shown.get_or_insert_with(|| Shown::without_keys(&conn));
                })
                .await
        };
        let outcome: Result<Option<Reply>, RouteError> = tokio::select! {
            outcome = met => outcome,
            () = end => Ok(None),
        };
        match (outcome, ending.take()) {
            (Err(error), _) => error.into(),
            (Ok(Some(refusal)), _) => refusal,
            (Ok(None), Ending::Refused(refusal)) => refusal,
            (Ok(None), _) => wish.reply(&known.take()),
        }
    });
}

/// The groups that a WAIT or WAITAOF polls, and the client context for polling them.
pub struct Asking {
    backend: Rc<dyn Submit>,
    asker: Asker,
    groups: Vec<GroupId>,
    /// The Unix time in milliseconds at which the command was received.
    now_ms: u64,
}

impl Asking {
    pub fn of(front: &Front) -> Self {
        let backend = front.conn.worker.backend.clone();
        let groups = front.session.written.groups(&*backend);
        let now_ms = front.conn.worker.shared.env.clock.now_ms();
        Self { backend, asker: Asker { protocol: Protocol::Resp2, ..front.asker() }, groups, now_ms }
    }

    /// Executes WAIT or WAITAOF inside a transaction: reports the current replication progress without
    /// blocking.
    pub async fn at_once(&self, id: Id, args: &[&[u8]]) -> Reply {
        let wish = match wish(id, args, self.now_ms) {
            Ok(wish) => wish,
            Err(refusal) => return refusal,
        };
        let told = async {
            self.settled().await?;
            self.progress(&vec![0; self.groups.len()]).await
        };
        match told.await {
            Ok(known) => wish.refusal(&known).map_or_else(|| wish.reply(&known), Reply::from),
            Err(error) => error.into(),
        }
    }

    /// Sends a barrier request to each group at once. The future resolves when everything that the groups had
    /// evaluated is committed.
    fn settled(&self) -> impl Future<Output = Result<(), RouteError>> + use<> {
        let asked: Vec<_> =
            self.groups.iter().map(|&group| question(&self.backend, self.asker, group, None)).collect();
        async move { try_join_all(asked).await.map(drop) }
    }

    /// Polls the groups and stores their latest progress in `known`. Returns `None` once enough replicas have
    /// acknowledged, or an error reply if that is impossible.
    async fn until_met(
        &self,
        wish: &Wish,
        known: &Cell<Vec<Progress>>,
        mut waits: impl FnMut(),
    ) -> Result<Option<Reply>, RouteError> {
        let mut indexes = vec![0; self.groups.len()];
        let mut pause = PAUSE;
        loop {
            let progress = self.progress(&indexes).await?;
            indexes = progress.iter().map(|group| group.index).collect();
            let (refusal, is_met) = (wish.refusal(&progress), wish.is_met(&progress));
            known.set(progress);
            if refusal.is_some() || is_met {
                return Ok(refusal.map(Reply::from));
            }
            waits();
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    async fn progress(&self, indexes: &[u64]) -> Result<Vec<Progress>, RouteError> {
        let asked = self.groups.iter().zip(indexes);
        let asked = asked.map(|(&group, &index)| question(&self.backend, self.asker, group, Some(index)));
        let answers = join_all(asked).await;
        answers.into_iter().map(|answer| answer.map(|bytes| parsed(&bytes))).collect()
    }
}

fn question(
    backend: &Rc<dyn Submit>,
    asker: Asker,
    group: GroupId,
    index: Option<u64>,
) -> impl Future<Output = Result<Bytes, RouteError>> + use<> {
    let args = index.map(|index| Bytes::from(index.to_string())).into_iter().collect();
    ask_group(&**backend, asker, group, Id::Replication, args)
}

/// Parses a leader's replication progress. A malformed reply counts as zero replicas.
fn parsed(bytes: &Bytes) -> Progress {
    let reply = resp::parse(bytes, Protocol::Resp2).ok().flatten();
    let progress = reply.and_then(|(reply, _)| Progress::from_reply(&reply));
    progress.unwrap_or(Progress { index: 0, replicas: 0, local: false, durable: false })
}
