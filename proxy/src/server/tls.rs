//! Opens client connections on ports that accept TLS: tells TLS from plain text by the first byte, performs
//! the handshake, and finds the user that the certificate names.
//!
//! Every handshake has a timeout. That of an admitted client counts against `maxclients`, and that of a
//! rejected client against [`REJECTIONS_MAX`].

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use anyhow::Context as _;
use daemon::{
    env::{BoxIo, Env},
    tls::{self, ClientAuth, Credentials, Greeting, HandshakeError, Secured},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::Semaphore,
    time::timeout,
};

use crate::{
    clients::ClientInfo,
    connection::Transport,
    options::{Options, PortTls, UserField},
    worker::Worker,
};

/// The maximum number of rejected clients that are being told the reason. Further ones are just closed.
const REJECTIONS_MAX: usize = 64;
/// The time that a refused client gets to read its error and close.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of bytes that are read and dropped from a refused client.
const FAREWELL_BYTES_MAX: u64 = 64 << 10;

const PLAIN_TEXT: &str = "it speaks plain text on a port that requires TLS: connect with TLS";
pub(super) const USERS_UNKNOWN: &str = "-LOADING Miraft has not heard from its meta service yet\r\n";

/// The certificate that the proxy shows to clients, shared by all workers.
pub struct ClientTls {
    credentials: Credentials,
    rejections: Semaphore,
}

impl ClientTls {
    /// Loads the certificate and starts to watch its files. Returns `None` if no port accepts TLS.
    pub fn load(options: &Options, env: &Env) -> anyhow::Result<Option<Arc<Self>>> {
        if !options.serves_tls() {
            return Ok(None);
        }
        let files = options.client_files().context("TLS needs `tls_cert_file` and `tls_key_file`")?;
        let credentials = Credentials::load(files, env.clock.clone())?;
        env.security.watch(&credentials);
        Ok(Some(Arc::new(Self { credentials, rejections: Semaphore::new(REJECTIONS_MAX) })))
    }

    /// Returns the stream on which an admitted client is served, or `None` if the client is refused, leaves,
    /// or is closed by the proxy first.
    pub async fn open(
        &self,
        worker: &Worker,
        client: &ClientInfo,
        io: BoxIo,
        mode: PortTls,
    ) -> Option<(BoxIo, Transport)> {
        let closed = poll_fn(|cx| {
            client.set_waker(cx.waker());
            if client.is_closing() { Poll::Ready(()) } else { Poll::Pending }
        });
        let opened = tokio::select! {
            biased;
            () = closed => return None,
            opened = self.negotiate(worker, client, io, mode) => opened,
        };
        opened.unwrap_or_else(|error| {
            if !error.is_disconnect() {
                worker.shared.clients.refusals.log(client, &error.to_string(), worker.shared.now_ms());
            }
            None
        })
    }

    async fn negotiate(
        &self,
        worker: &Worker,
        client: &ClientInfo,
        io: BoxIo,
        mode: PortTls,
    ) -> Result<Option<(BoxIo, Transport)>, HandshakeError> {
        let shared = &worker.shared;
        let (greeting, io) = match mode {
            PortTls::Yes => tls::greeting(io).await?,
            // A plain-text client may stay silent for as long as any idle client, as those of a pool do.
            _ => tls::greeting_without_timeout(io).await?,
        };
        if let Greeting::Other(_) = greeting {
            if mode != PortTls::Yes {
                return Ok(Some((io, Transport::PlainText)));
            }
            shared.clients.refusals.log(client, PLAIN_TEXT, shared.now_ms());
            say_farewell(io, &format!("-{}\r\n", client::TLS_REQUIRED)).await;
            return Ok(None);
        }
        let auth = *shared.settings.tls.auth.lock();
        let Secured { io, peer } = self.credentials.accept(io, auth).await?;
        let by_name = *shared.settings.tls.user_field.lock() == UserField::CommonName;
        // The names in the certificates of nodes and operators are not those of users.
        let user = peer.filter(|peer| by_name && peer.roles.is_empty()).and_then(|peer| peer.common_name);
        if user.is_some() && !await_users(worker).await {
            say_farewell(io, USERS_UNKNOWN).await;
            return Ok(None);
        }
        Ok(Some((io, Transport::Tls { user })))
    }

    /// Sends the error `line` to a client that was not admitted, over TLS if the client speaks it.
    pub async fn reject(&self, io: BoxIo, line: &str) {
        let Ok(_permit) = self.rejections.try_acquire() else { return };
        let io = match tls::greeting(io).await {
            Ok((Greeting::Tls, io)) => self.credentials.accept(io, ClientAuth::No).await.map(|tls| tls.io),
            other => other.map(|(_, io)| io),
        };
        if let Ok(io) = io {
            say_farewell(io, line).await;
        }
    }
}

/// Waits for up-to-date users, as AUTH does. Returns false if meta has never sent any.
pub(super) async fn await_users(worker: &Worker) -> bool {
    let Worker { cluster, shared, .. } = worker;
    if !(cluster.is_leased() && shared.users.are_known()) {
        // If meta is unreachable, the last known users apply.
        let _ = cluster.await_lease().await;
    }
    shared.users.are_known()
}

/// Sends the error `line` and closes the connection.
pub(super) async fn say_farewell(mut io: BoxIo, line: &str) {
    let farewell = async {
        io.write_all(line.as_bytes()).await?;
        io.shutdown().await?;
        // Closing with unread input would reset the connection, and the client might not see the error.
        tokio::io::copy(&mut io.take(FAREWELL_BYTES_MAX), &mut tokio::io::sink()).await
    };
    // Ignore a failure: the client may have disconnected already.
    let _ = timeout(FAREWELL_TIMEOUT, farewell).await;
}
