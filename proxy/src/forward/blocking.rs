//! Runs blocking commands such as BLPOP. The command is first tried without blocking. If it finds no data, it
//! is sent again to wait on the storage node until it is served, it times out, the client disconnects, or
//! CLIENT UNBLOCK ends it. The client's later commands wait until it has finished.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use acl::Denial;
use bytes::Bytes;
use commands::{
    Args, Spec,
    wire::{self, FLAG_TRACKED, FLAG_TRY, FLAG_WAIT},
};
use resp::Reply;
use tokio::time::sleep;
use topology::Slot;

use crate::{
    authorization,
    backend_api::{Submit, Target, Waited},
    clients::{ClientInfo, Unblocked},
    command::Front,
    connection::{Call, Connection},
    forward::redirect,
    requests::internal::{Asker, Question, ask_this},
    worker::Shared,
};

/// Starts a command as a blocking one. Returns false, and does nothing, if its arguments give no valid
/// timeout.
pub fn run(front: &mut Front, slot: Slot, args: &[&[u8]], call: Call) -> bool {
    let now_ms = front.conn.worker.shared.env.clock.now_ms();
    let timeout = call.spec.timeout.map(|timeout| timeout.of(&Args::new(args), now_ms));
    let Some(Ok(Some(timeout_ms))) = timeout else { return false };
    let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
    let question = Question::new(front.asker(), Target::Slot(slot), call.spec, args);
    if question.writes {
        front.session.written.note(question.target);
    }
    let token = front.open(call);
    let conn = front.conn.clone();
    let command = Blocking { conn: conn.clone(), slot, question, timeout_ms };
    // Send the first attempt now, so that commands sent later cannot overtake it.
    let tried = command.try_once();
    let trying = Trying::new(&conn);
    conn.run_later(token, front.session.protocol, async move {
        let _trying = trying;
        command.finish(tried.await).await
    });
    true
}

struct Blocking {
    conn: Rc<Connection>,
    slot: Slot,
    question: Question,
    /// The timeout in milliseconds; 0 blocks forever.
    timeout_ms: u64,
}

impl Blocking {
    fn try_once(&self) -> impl Future<Output = Reply> + use<> {
        let asked = ask_this(&*self.conn.worker.backend, &self.question, FLAG_TRY);
        async move { asked.await.map_or_else(Reply::from, Reply::Raw) }
    }

    async fn finish(mut self, tried: Reply) -> Reply {
        match tried {
            Reply::Raw(bytes) if bytes.is_empty() => self.wait().await,
            // The storage node returned rewritten arguments, so that the resent command means the same as at
            // the first attempt.
            Reply::Raw(bytes) if bytes[0] == 0 => {
                let mut rest = &bytes[1..];
                self.question.args.clear();
                while let Ok(arg) = wire::take_bytes(&mut rest) {
                    self.question.args.push(bytes.slice_ref(arg));
                }
                self.wait().await
            }
            reply => reply,
        }
    }

    async fn wait(self) -> Reply {
        let Self { conn, slot, question, timeout_ms } = self;
        let _shown = Shown::new(&conn, &question);
        let ending = Rc::new(Cell::default());
        let refused = until_refused(conn.clone(), &question);
        let end = until_ended(conn.clone(), timeout_ms, ending.clone(), refused);
        let backend: Rc<dyn Submit> = conn.worker.backend.clone();
        match backend.wait(slot, encoded(&question), question.writes, Box::pin(end)).await {
            Ok(Waited::Served(bytes)) => {
                // The storage node does not track a read that was served by another client's write, so
                // invalidate the client's whole cache.
                if question.asker.flags & FLAG_TRACKED != 0 {
                    conn.worker.shared.tracking.doubt(&conn.worker.shared, conn.info.id);
                }
                Reply::Raw(bytes)
            }
            Ok(Waited::Ended) => match ending.take() {
                Ending::Timeout => Reply::NullArray,
                Ending::Denied(denial) => authorization::denied_while_waiting(&conn, denial, &question),
                Ending::Refused(refusal) => refusal,
            },
            Err(error) => error.into(),
        }
    }
}

/// The reason why a blocked command stopped waiting without being served.
#[derive(Debug, Default)]
pub enum Ending {
    #[default]
    Timeout,
    Denied(Denial),
    /// The command fails with this reply.
    Refused(Reply),
}

/// Resolves when a blocked command must be aborted: its user lost the permission, or its slot is no longer
/// served here.
fn until_refused(conn: Rc<Connection>, question: &Question) -> impl Future<Output = Ending> + use<> {
    let (side, spec, args) = (question.asker.side, question.spec, question.args.clone());
    async move {
        let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
        tokio::select! {
            denial = until_denied(&conn, spec, &args) => Ending::Denied(denial),
            refusal = redirect::until_refused(&conn, side, &args, spec) => Ending::Refused(refusal),
        }
    }
}

async fn until_denied(conn: &Connection, spec: &Spec, args: &[&[u8]]) -> Denial {
    let mut news = conn.worker.shared.accounts.news();
    loop {
        let table = conn.worker.shared.accounts.table();
        // If the user was deleted, its clients are closed elsewhere, so there is nothing to check here.
        let account = table.of_account(&conn.info.account()).cloned();
        if let Some(Err(denial)) = account.map(|account| account.user.check(spec, args)) {
            return denial;
        }
        if news.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Resolves when a blocked command must stop waiting: on timeout (0: never), disconnect, `refused`, or CLIENT
/// UNBLOCK. Stores the reason in `ending`.
pub async fn until_ended(
    conn: Rc<Connection>,
    timeout_ms: u64,
    ending: Rc<Cell<Ending>>,
    refused: impl Future<Output = Ending>,
) {
    let time_is_up = async {
        match timeout_ms {
            0 => std::future::pending().await,
            ms => sleep(Duration::from_millis(ms)).await,
        }
    };
    tokio::select! {
        () = time_is_up => {}
        () = conn.gone() => {}
        refusal = refused => ending.set(refusal),
        reason = conn.info.unblocked() => {
            if reason == Unblocked::Error {
                let refusal = Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
                ending.set(Ending::Refused(refusal));
            }
        }
    }
}

fn encoded(question: &Question) -> Bytes {
    let Asker { protocol, db, writer, .. } = question.asker;
    let args: Vec<&[u8]> = question.args.iter().map(|arg| &arg[..]).collect();
    let mut command = Vec::new();
    let flags = wire::flags(protocol) | FLAG_WAIT;
    wire::put_command_of(writer, &mut command, question.spec.id as u16, flags, db, &args);
    command.into()
}

/// A guard that marks a client as making the first attempt of a blocking command, until it is dropped or the
/// client blocks.
pub struct Trying(Arc<ClientInfo>);

impl Trying {
    pub fn new(conn: &Connection) -> Self {
        conn.info.set_trying(true);
        Self(conn.info.clone())
    }
}

impl Drop for Trying {
    fn drop(&mut self) {
        self.0.set_trying(false);
    }
}

/// A guard that marks a client as blocked, for CLIENT LIST and INFO, until it is dropped.
pub struct Shown {
    info: Arc<ClientInfo>,
    shared: Arc<Shared>,
    db: u8,
    keys: Vec<Bytes>,
    /// True if deleting a key also unblocks the client.
    on_nokey: bool,
}

impl Shown {
    pub fn new(conn: &Connection, question: &Question) -> Self {
        let args: Vec<&[u8]> = question.args.iter().map(|arg| &arg[..]).collect();
        let mut keys: Vec<Bytes> =
            question.spec.awaited_positions(&args).map(|at| question.args[at].clone()).collect();
        keys.sort_unstable();
        keys.dedup();
        Self::waits_for(conn, question.asker.db, keys, question.spec.on_nokey)
    }

    pub fn without_keys(conn: &Connection) -> Self {
        Self::waits_for(conn, 0, Vec::new(), false)
    }

    fn waits_for(conn: &Connection, db: u8, keys: Vec<Bytes>, on_nokey: bool) -> Self {
        let shown = Self { info: conn.info.clone(), shared: conn.worker.shared.clone(), db, keys, on_nokey };
        shown.shared.clients.awaited.add(shown.db, &shown.keys, shown.on_nokey);
        shown.info.set_blocked(true);
        // Wake the connection's task so that it reads the socket and notices a disconnect.
        shown.info.wake();
        shown
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        self.shared.clients.awaited.remove(self.db, &self.keys, self.on_nokey);
        self.info.set_blocked(false);
    }
}
