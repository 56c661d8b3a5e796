//! Accepts client connections, and starts their tasks on the workers. `maxclients` and protected mode are enforced
//! before anything is read, so a client counts during its TLS handshake.

use std::{
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use daemon::env::{Accepted, BoxIo, Listener};
use tokio::{io::AsyncWriteExt, sync::Semaphore, task::spawn_local, time::timeout};
use tokio_util::sync::CancellationToken;

use super::tls::{ClientTls, USERS_UNKNOWN, await_users, say_farewell};
use crate::{
    clients::{ClientInfo, ListenerKind},
    command,
    connection::{self, Client, Transport},
    options::PortTls,
    settings::Number,
    worker::{Shared, Worker},
};

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The timeout for writing the error to a rejected client.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of clients of one listener that wait for the verdict of protected mode, or to read it.
const STRANGERS_MAX: usize = 1024;

/// The bytes that may be under way in each direction between a task of this proxy and its connection.
const OWN_BUFFER_BYTES: usize = 1 << 20;

const TOO_MANY: &str = "-ERR max number of clients reached\r\n";
const PROTECTED: &str = "-DENIED Miraft is running in protected mode because protected mode is enabled and no \
    password is set for the default user. In this mode connections are only accepted from the loopback interface. \
    If you want to connect from external computers, set a password (requirepass in the configuration or with \
    CONFIG SET from the same machine), or turn protected mode off (protected_mode = false in the configuration, \
    or CONFIG SET protected-mode no from the same machine).\r\n";

/// The service that one listening port offers.
#[derive(Clone)]
pub struct Port {
    pub kind: ListenerKind,
    pub mode: PortTls,
    /// The certificate for clients; `None` if `mode` is `No`.
    pub tls: Option<Arc<ClientTls>>,
}

/// Accepts clients on `listener` until `stop` is cancelled.
pub async fn accept(
    worker: Rc<Worker>,
    mut listener: Box<dyn Listener>,
    port: Port,
    stop: CancellationToken,
) {
    listener.set_keepalive(worker.shared.settings.keepalive_s.clone());
    listener.make_movable();
    let strangers = Arc::new(Semaphore::new(STRANGERS_MAX));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };
        match accepted {
            Ok(accepted) => {
                worker.recorder.increment(|c| &c.connections);
                match is_stranger(&worker, &accepted) {
                    true => hold(&worker, accepted, port.clone(), &strangers),
                    false => admit(&worker, accepted, port.clone()),
                }
            }
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Returns true if protected mode excludes the client, according to the users that this proxy has now.
fn is_stranger(worker: &Worker, accepted: &Accepted) -> bool {
    let shared = &worker.shared;
    let is_exposed = shared.settings.number(Number::ProtectedMode) != 0 && shared.users.are_open();
    is_exposed && !accepted.peer.ip().to_canonical().is_loopback()
}

/// Rejects a stranger once the users are up to date, unless the cluster then turns out to have a password.
fn hold(worker: &Rc<Worker>, accepted: Accepted, port: Port, strangers: &Arc<Semaphore>) {
    let verdict = |worker: &Worker| {
        worker.recorder.increment(|c| &c.rejected_connections);
        if worker.shared.users.are_known() { PROTECTED } else { USERS_UNKNOWN }
    };
    let Ok(permit) = strangers.clone().try_acquire_owned() else {
        return reject(accepted.io, port, verdict(worker));
    };
    let worker = worker.clone();
    spawn_local(async move {
        await_users(&worker).await;
        if !is_stranger(&worker, &accepted) {
            return admit(&worker, accepted, port);
        }
        match &port.tls {
            Some(tls) => tls.reject(accepted.io, verdict(&worker)).await,
            None => say_farewell(accepted.io, verdict(&worker)).await,
        }
        drop(permit);
    });
}

fn admit(worker: &Rc<Worker>, Accepted { io, peer, local }: Accepted, port: Port) {
    let shared = &worker.shared;
    let Some(id) = shared.clients.admit(shared.settings.limit(Number::MaxClients)) else {
        worker.recorder.increment(|c| &c.rejected_connections);
        return reject(io, port, TOO_MANY);
    };
    let info = Arc::new(ClientInfo::new(id, peer, local, port.kind, shared.now_ms()));
    shared.clients.insert(info.clone());
    let registration = Registration { shared: shared.clone(), id };
    let begin = move |worker: Rc<Worker>| {
        spawn_local(async move {
            let opened = match &port.tls {
                // The handshake's state is large, and boxed so that the tasks of other clients stay small.
                Some(tls) => Box::pin(tls.open(&worker, &info, io, port.mode)).await,
                None => Some((io, Transport::PlainText)),
            };
            if let Some((io, transport)) = opened {
                info.uses_tls.store(matches!(transport, Transport::Tls { .. }), Relaxed);
                serve(worker, Client::new(info, io, transport), registration);
            }
        });
    };
    shared.threads.send(worker, shared.threads.first_of(id), Box::new(begin));
}

/// Serves a task of this proxy as a client that is logged in as `user`, or else as the standby. Returns the task's end of the
/// connection.
pub fn connect_own(worker: &Rc<Worker>, user: Option<&str>) -> Option<BoxIo> {
    let (shared, (io, other_end)) = (&worker.shared, tokio::io::duplex(OWN_BUFFER_BYTES));
    let id = shared.clients.admit(usize::MAX)?;
    let address = (std::net::Ipv4Addr::LOCALHOST, 0).into();
    let info = Arc::new(ClientInfo::new(id, address, address, ListenerKind::Plain, shared.now_ms()));
    shared.clients.insert(info.clone());
    let client = Client::new(info, Box::new(io), Transport::Own { user: user.map(str::to_owned) });
    serve(worker.clone(), client, Registration { shared: shared.clone(), id });
    Some(Box::new(other_end))
}

fn serve(worker: Rc<Worker>, client: Client, registration: Registration) {
    spawn_local(async move {
        match connection::serve(worker.clone(), client, command::execute).await {
            Some((next, client)) => worker.shared.threads.send(
                &worker,
                next,
                Box::new(move |worker| serve(worker, client, registration)),
            ),
            None => drop(registration),
        }
    });
}

/// A guard that removes a client from the registry when it is no longer served, even after a panic.
struct Registration {
    shared: Arc<Shared>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.clients.remove(self.id);
    }
}

fn reject(mut io: BoxIo, port: Port, text: &'static str) {
    spawn_local(async move {
        if let Some(tls) = port.tls {
            return tls.reject(io, text).await;
        }
        // Ignore a failed write: the client may have disconnected already.
        let _ = timeout(REFUSAL_TIMEOUT, io.write_all(text.as_bytes())).await;
    });
}
