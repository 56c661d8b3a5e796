//! Runs blocking commands such as BLPOP. The command is first tried without blocking. If it finds no data, it
//! is sent again to wait on the storage node until it is served, it times out, the client disconnects, or
//! CLIENT UNBLOCK ends it. The client's later commands wait until it has finished.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use acl::Denial;
use bytes::Bytes;
use commands::{
    Args, Spec,
    wire::{self, FLAG_BLOCK, FLAG_TRACKED, FLAG_TRY, Outcome},
};
use resp::Reply;
use tokio::time::sleep;
use topology::Slot;

use super::redirect;
use crate::{
    authorization,
    backend_api::{BlockingOutcome, RouteError, Submit, Target},
    clients::{ClientInfo, UnblockReason},
    connection::{ClientContext, Connection},
    requests::{
        args::{borrow_args, copy_args},
        internal::{Caller, Request, try_request},
    },
    users::Context,
    worker::{Call, Shared},
};

/// Starts a command as a blocking one. Returns false, and does nothing, if its arguments give no valid
/// timeout.
pub fn run(ctx: &mut ClientContext, slot: Slot, args: &[&[u8]], call: Call) -> bool {
    let now_ms = ctx.worker.shared.env.clock.now_ms();
    let timeout = call.spec.timeout.map(|timeout| timeout.of(&Args::new(args), now_ms));
    let Some(Ok(Some(timeout_ms))) = timeout else { return false };
    let args = copy_args(args);
    let request =
        Request { is_only_write: true, ..Request::new(ctx.caller(), Target::Slot(slot), call.spec, args) };
    if request.writes {
        ctx.session.written.record(request.target);
    }
    let conn = ctx.conn.clone();
    let command = Blocking { conn: conn.clone(), slot, request, timeout_ms };
    // Send the first attempt now, so that commands sent later cannot overtake it.
    let first = try_request(&*conn.worker.backend, &command.request, FLAG_TRY);
    let attempt = AttemptGuard::new(&conn);
    ctx.reply_async(call, async move {
        let _attempt = attempt;
        command.finish(first.await).await
    });
    true
}

struct Blocking {
    conn: Rc<Connection>,
    slot: Slot,
    request: Request,
    /// The timeout in milliseconds; 0 blocks forever.
    timeout_ms: u64,
}

impl Blocking {
    /// Returns the reply of the first attempt, or waits if that found no data.
    async fn finish(mut self, first: Result<Outcome, RouteError>) -> Reply {
        let Ok(Outcome::WouldBlock { args }) = first else {
            return first.map_or_else(Reply::from, Outcome::into_reply);
        };
        if !args.is_empty() {
            self.request.args = args;
        }
        self.wait().await
    }

    async fn wait(self) -> Reply {
        let Self { conn, slot, request, timeout_ms } = self;
        let _blocked = BlockedGuard::new(&conn, &request);
        let stop_reason = Rc::new(Cell::default());
        let refused = until_refused(conn.clone(), &request);
        let end = until_stopped(conn.clone(), timeout_ms, stop_reason.clone(), refused);
        let backend: Rc<dyn Submit> = conn.worker.backend.clone();
        let command = encode_waiting(&request);
        match backend.send_blocking(slot, command, request.writes, Box::pin(end)).await {
            Ok(BlockingOutcome::Served(bytes)) => {
                // The storage node does not track a read that was served by another client's write, so
                // invalidate the client's whole cache.
                if request.caller.flags & FLAG_TRACKED != 0 {
                    conn.worker.shared.tracking.invalidate_all(conn.info.id);
                }
                Reply::Raw(bytes)
            }
            Ok(BlockingOutcome::Cancelled) => match stop_reason.take() {
                StopReason::Timeout => Reply::NullArray,
                StopReason::Denied(denial) => {
                    let args = borrow_args(&request.args);
                    let shared = &conn.worker.shared;
                    let account = conn.info.login.account();
                    authorization::deny(
                        shared,
                        &conn.info,
                        &account,
                        denial,
                        Context::Toplevel,
                        request.spec,
                        &args,
                    )
                }
                StopReason::Refused(refusal) => refusal,
            },
            Err(error) => error.into(),
        }
    }
}

/// The reason why a blocked command stopped waiting without being served.
#[derive(Debug, Default)]
pub enum StopReason {
    #[default]
    Timeout,
    Denied(Denial),
    /// The command fails with this reply.
    Refused(Reply),
}

/// Resolves when a blocked command must be aborted: its user lost the permission, or its slot is no longer
/// served here.
fn until_refused(conn: Rc<Connection>, request: &Request) -> impl Future<Output = StopReason> + use<> {
    let spec = request.spec;
    let args = request.args.clone();
    async move {
        let args = borrow_args(&args);
        tokio::select! {
            denial = until_denied(&conn, spec, &args) => StopReason::Denied(denial),
            refusal = redirect::until_redirected(&conn, &args, spec) => StopReason::Refused(refusal),
        }
    }
}

async fn until_denied(conn: &Connection, spec: &Spec, args: &[&[u8]]) -> Denial {
    let mut changes = conn.worker.shared.users.changes();
    loop {
        let table = conn.worker.shared.users.table();
        // If the user was deleted, its clients are closed elsewhere, so there is nothing to check here.
        let account = table.of_account(&conn.info.login.account()).cloned();
        if let Some(Err(denial)) =
            account.map(|account| account.user.check(conn.info.selected_db(), spec, args))
        {
            return denial;
        }
        if changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Resolves when a blocked command must stop waiting: on timeout (0: never), disconnect, `refused`, or CLIENT
/// UNBLOCK. Stores the reason in `stop_reason`.
pub async fn until_stopped(
    conn: Rc<Connection>,
    timeout_ms: u64,
    stop_reason: Rc<Cell<StopReason>>,
    refused: impl Future<Output = StopReason>,
) {
    let time_is_up = async {
        match timeout_ms {
            0 => std::future::pending().await,
            ms => sleep(Duration::from_millis(ms)).await,
        }
    };
    tokio::select! {
        () = time_is_up => {}
        () = conn.disconnected() => {}
        refusal = refused => stop_reason.set(refusal),
        reason = conn.info.activity.unblock_requested() => {
            if reason == UnblockReason::Error {
                let refusal = Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
                stop_reason.set(StopReason::Refused(refusal));
            }
        }
    }
}

fn encode_waiting(request: &Request) -> Bytes {
    let Caller { protocol, db, writer, .. } = request.caller;
    let args = borrow_args(&request.args);
    let mut command = Vec::new();
    let flags = wire::flags(protocol) | FLAG_BLOCK;
    wire::put_command_with_writer(writer, &mut command, request.spec.id as u16, flags, db, &args);
    command.into()
}

/// A guard that marks a client as making the first attempt of a blocking command, until it is dropped or the
/// client blocks.
pub struct AttemptGuard(Arc<ClientInfo>);

impl AttemptGuard {
    pub fn new(conn: &Connection) -> Self {
        conn.info.activity.begin_attempt();
        Self(conn.info.clone())
    }
}

impl Drop for AttemptGuard {
    fn drop(&mut self) {
        self.0.activity.end_attempt();
    }
}

/// A guard that marks a client as blocked, for CLIENT LIST and INFO, until it is dropped.
pub struct BlockedGuard {
    info: Arc<ClientInfo>,
    shared: Arc<Shared>,
    db: u8,
    keys: Vec<Bytes>,
    /// True if deleting a key also unblocks the client.
    on_nokey: bool,
}

impl BlockedGuard {
    pub fn new(conn: &Connection, request: &Request) -> Self {
        let args = borrow_args(&request.args);
        let mut keys: Vec<Bytes> =
            request.spec.blocking_key_positions(&args).map(|at| request.args[at].clone()).collect();
        keys.sort_unstable();
        keys.dedup();
        Self::waits_for(conn, request.caller.db, keys, request.spec.on_nokey)
    }

    pub fn without_keys(conn: &Connection) -> Self {
        Self::waits_for(conn, 0, Vec::new(), false)
    }

    fn waits_for(conn: &Connection, db: u8, keys: Vec<Bytes>, on_nokey: bool) -> Self {
        let guard = Self { info: conn.info.clone(), shared: conn.worker.shared.clone(), db, keys, on_nokey };
        guard.shared.clients.blocked_keys.add(guard.db, &guard.keys, guard.on_nokey);
        guard.info.activity.set_blocked(true);
        // Wake the connection's task so that it reads the socket and notices a disconnect.
        guard.info.wake();
        guard
    }
}

impl Drop for BlockedGuard {
    fn drop(&mut self) {
        self.shared.clients.blocked_keys.remove(self.db, &self.keys, self.on_nokey);
        self.info.activity.set_blocked(false);
    }
}
