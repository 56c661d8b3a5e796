//! The parts that both sides of a handshake share: the timeout, the result and the errors, and an accept loop
//! that no slow peer can block.

use std::{future::Future, io, sync::Arc, time::Duration};

use rustls::{AlertDescription, CertificateError};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    sync::{Semaphore, mpsc},
};
use tokio_rustls::TlsStream;

use super::{Peer, Role, date};
use crate::host::{Accepted, BoxIo, Listener};

/// The time that a peer has to complete a handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte that every TLS client sends.
pub const FIRST_BYTE: u8 = 0x16;
/// The maximum number of unfinished handshakes of one listener. Further peers wait in the kernel's backlog.
const HANDSHAKES_MAX: usize = 1024;
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// An encrypted connection. Written bytes may stay in a buffer until it is flushed.
pub struct Secured {
    pub io: BoxIo,
    /// The holder of the verified certificate that the other side presented, if any.
    pub peer: Option<Peer>,
}

impl Secured {
    pub(super) fn of(stream: TlsStream<BoxIo>) -> Result<Self, HandshakeError> {
        let malformed = || HandshakeError::Protocol(CertificateError::BadEncoding.into());
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let peer = certificate.map(|der| Peer::of(der).ok_or_else(malformed)).transpose()?;
        Ok(Self { io: Box::new(stream), peer })
    }
}

/// The reason why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("the connection ended during the handshake ({0}): look into the peer's log")]
    Disconnected(io::Error),
    #[error("the peer did not finish the handshake in time: check that it uses TLS on this port")]
    Timeout,
    #[error("the peer does not speak TLS: turn TLS on or off on both sides")]
    NotTls,
    #[error("the peer presented no certificate: give it one from the authority that this side trusts")]
    NoCertificate,
    #[error("the peer's certificate expired at {}: replace it with a new one", date(*.0))]
    Expired(u64),
    #[error("the peer's certificate is not valid before {}: compare the clocks of both machines", date(*.0))]
    NotYetValid(u64),
    #[error("this side's certificate expired at {}: replace it with a new one", date(*.0))]
    OwnExpired(u64),
    #[error("the peer's certificate is from an unknown authority: give both sides the same CA file")]
    ForeignAuthority,
    #[error("the peer's certificate is not for this use: issue one that allows clientAuth and serverAuth")]
    WrongPurpose,
    #[error("the peer's certificate is for another host: connect by a name that the certificate lists")]
    WrongHost,
    #[error("the peer's certificate has {has}, not the role {needs}: check the address and its certificate")]
    WrongRole { has: String, needs: Role },
    #[error("the peer refused this side's certificate ({0:?}): check its dates, and the peer's CA file")]
    Refused(AlertDescription),
    #[error("certificates of peers cannot be verified without an authority: set tls_ca_cert_file")]
    NoAuthority,
    #[error("the TLS handshake failed ({0}): check the peer's certificate, and that it has TLS 1.2 or 1.3")]
    Protocol(rustls::Error),
}

impl HandshakeError {
    /// Returns true if the peer merely went away, as a port probe does.
    pub fn is_disconnect(&self) -> bool {
        matches!(self, Self::Disconnected(_))
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        use {AlertDescription as Alert, CertificateError as Invalid, rustls::Error};
        match error.downcast::<Error>() {
            Err(error) => Self::Disconnected(error),
            Ok(Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => Self::NotTls,
            Ok(Error::NoCertificatesPresented) => Self::NoCertificate,
            Ok(Error::InvalidCertificate(invalid)) => match invalid {
                Invalid::ExpiredContext { not_after, .. } => Self::Expired(not_after.as_secs()),
                Invalid::NotValidYetContext { not_before, .. } => Self::NotYetValid(not_before.as_secs()),
                Invalid::UnknownIssuer | Invalid::BadSignature => Self::ForeignAuthority,
                Invalid::NotValidForName | Invalid::NotValidForNameContext { .. } => Self::WrongHost,
                Invalid::InvalidPurpose | Invalid::InvalidPurposeContext { .. } => Self::WrongPurpose,
                other => Self::Protocol(other.into()),
            },
            Ok(Error::AlertReceived(
                alert @ (Alert::UnknownCA
                | Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::CertificateRequired),
            )) => Self::Refused(alert),
            Ok(other) => Self::Protocol(other),
        }
    }
}

/// Runs one step of a handshake within [`HANDSHAKE_TIMEOUT`].
pub(super) async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> Result<T, HandshakeError> {
    Ok(tokio::time::timeout(HANDSHAKE_TIMEOUT, step).await.map_err(|_| HandshakeError::Timeout)??)
}

/// The protocol with which a client begins, judged by its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Greeting {
    Tls,
    Other(u8),
}

/// Waits for a client's first byte, within [`HANDSHAKE_TIMEOUT`]. The returned connection still delivers that
/// byte.
pub async fn greeting(io: BoxIo) -> Result<(Greeting, BoxIo), HandshakeError> {
    in_time(greeting_without_timeout(io)).await
}

/// Waits for a client's first byte as [`greeting`] does, but without a timeout.
pub async fn greeting_without_timeout(io: BoxIo) -> io::Result<(Greeting, BoxIo)> {
    // Later reads bypass a buffer of one byte.
    let mut io = BufReader::with_capacity(1, io);
    let greeting = match io.fill_buf().await?.first() {
        None => return Err(io::ErrorKind::UnexpectedEof.into()),
        Some(&FIRST_BYTE) => Greeting::Tls,
        Some(&other) => Greeting::Other(other),
    };
    Ok((greeting, Box::new(io)))
}

/// Accepts connections until the returned receiver is dropped, and runs `handshake` for each in a task of its
/// own. The receiver gets every result that is not `None`. `handshake` must limit its own duration.
pub fn handshakes<T, F>(
    mut listener: Box<dyn Listener>,
    handshake: impl Fn(Accepted) -> F + Send + 'static,
) -> mpsc::Receiver<T>
where
    T: Send + 'static,
    F: Future<Output = Option<T>> + Send + 'static,
{
    let (done, results) = mpsc::channel(1);
    let unfinished = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    tokio::spawn(async move {
        loop {
            let next = async { (unfinished.clone().acquire_owned().await, listener.accept().await) };
            let (permit, accepted) = tokio::select! {
                biased;
                () = done.closed() => return,
                next = next => next,
            };
            match accepted {
                Ok(accepted) => {
                    let handshake = handshake(accepted);
                    let done = done.clone();
                    tokio::spawn(async move {
                        if let Some(result) = handshake.await {
                            // An error means that the server has stopped.
                            let _ = done.send(result).await;
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
    results
}
