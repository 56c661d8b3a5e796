//! A process's certificate, key and trusted authorities, which follow their files while the process runs.
//!
//! A replacement is only used once all its files fit together. It affects new connections; established ones
//! stay open.

use std::{
    fmt,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use rustls::{
    CertificateError, ClientConfig, RootCertStore, ServerConfig,
    pki_types::{ServerName, UnixTime},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsAcceptor;

use super::{
    Expiry, HandshakeError, LoadError, Peer, Role, Secured,
    connector::{self, AnyHost},
    date, expiry,
    handshake::in_time,
    pem::{self, Pem},
    provider,
    verifier::RedisClients,
};
use crate::host::{BoxIo, Clock};

/// The interval at which the files are read again.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between warnings about a certificate that expires soon, in seconds.
const EXPIRY_WARNING_INTERVAL_S: u64 = 3600;
/// The application protocol that gRPC clients of other libraries insist on.
const HTTP2: &[u8] = b"h2";

/// The paths of the PEM files of one certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// The certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    pub key: PathBuf,
    /// The authorities whose certificates are accepted from peers.
    pub ca: Option<PathBuf>,
}

/// A server's demand for a certificate from its clients, as in Redis's `tls-auth-clients`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    No,
    /// A client needs no certificate, but one that it presents must be valid.
    Optional,
    Yes,
}

/// The current certificate of a process. Clones share it.
#[derive(Clone)]
pub struct Credentials(Arc<Shared>);

struct Shared {
    /// The role that the certificate must have, if it is for connections between Miraft's processes.
    role: Option<Role>,
    clock: Arc<dyn Clock>,
    /// The certificate in use. The mutex lets the watcher replace it while any thread shakes hands.
    current: Mutex<Arc<Loaded>>,
}

/// The contents of the [`Files`] at one moment.
#[derive(PartialEq, Eq)]
struct Contents {
    cert: Pem,
    key: Pem,
    ca: Option<Pem>,
}

/// One version of the files, checked and ready for handshakes.
struct Loaded {
    files: Files,
    contents: Contents,
    own: Peer,
    expiries: Vec<Expiry>,
    anonymous: TlsAcceptor,
    /// The configurations that verify peers; `None` without a CA file.
    verifying: Option<Verifying>,
}

struct Verifying {
    optional: TlsAcceptor,
    required: TlsAcceptor,
    client: Arc<ClientConfig>,
}

impl Credentials {
    /// Loads a certificate for a listener that serves clients.
    pub fn load(files: Files, clock: Arc<dyn Clock>) -> Result<Self, LoadError> {
        Self::new(files, None, clock)
    }

    /// Loads a certificate for connections between Miraft's processes. It must have `role` and come from an
    /// authority of its own CA file, and so must every replacement.
    pub fn load_for(role: Role, files: Files, clock: Arc<dyn Clock>) -> Result<Self, LoadError> {
        Self::new(files, Some(role), clock)
    }

    fn new(files: Files, role: Option<Role>, clock: Arc<dyn Clock>) -> Result<Self, LoadError> {
        let loaded = Loaded::new(Contents::read(&files)?, files, role, clock.now_ms() / 1000)?;
        Ok(Self(Arc::new(Shared { role, clock, current: Mutex::new(Arc::new(loaded)) })))
    }

    pub fn files(&self) -> Files {
        self.current().files.clone()
    }

    /// Returns the holder of the current certificate.
    pub fn own(&self) -> Peer {
        self.current().own.clone()
    }

    /// Returns the expiries of the current certificate and authorities.
    pub fn expiries(&self) -> Vec<Expiry> {
        self.current().expiries.clone()
    }

    /// Switches to other files. After an error, the old certificate stays in use.
    pub fn replace(&self, files: Files) -> Result<(), LoadError> {
        let loaded = Loaded::new(Contents::read(&files)?, files, self.0.role, self.now_s())?;
        *self.0.current.lock() = Arc::new(loaded);
        Ok(())
    }

    /// Reads the files again, and returns true if they have changed. After an error, the old certificate stays
    /// in use.
    pub(super) fn reload(&self) -> Result<bool, LoadError> {
        let old = self.current();
        let contents = Contents::read(&old.files)?;
        if contents == old.contents {
            return Ok(false);
        }
        let new = Loaded::new(contents, old.files.clone(), self.0.role, self.now_s())?;
        let mut current = self.0.current.lock();
        // `replace` may have switched to other files in the meantime.
        if Arc::ptr_eq(&current, &old) {
            *current = Arc::new(new);
        }
        Ok(true)
    }

    /// Starts a task that follows changes of the files and warns before the certificate expires. The task ends
    /// when the last clone is dropped.
    pub fn watch(&self) {
        tokio::spawn(watch(Arc::downgrade(&self.0)));
    }

    /// Performs the server's side of a handshake, within [`HANDSHAKE_TIMEOUT`](super::HANDSHAKE_TIMEOUT).
    pub async fn accept(&self, io: BoxIo, auth: ClientAuth) -> Result<Secured, HandshakeError> {
        let current = self.current();
        let acceptor = match (auth, &current.verifying) {
            (ClientAuth::No, _) => &current.anonymous,
            (ClientAuth::Optional, Some(verifying)) => &verifying.optional,
            (ClientAuth::Yes, Some(verifying)) => &verifying.required,
            (_, None) => return Err(HandshakeError::NoAuthority),
        };
        Secured::of(in_time(acceptor.accept(io)).await?.into())
    }

    /// Performs the client's side of a handshake with a Miraft process that must have `role`. The host name is
    /// not checked, because the addresses of nodes change.
    pub async fn connect(&self, io: BoxIo, role: Role) -> Result<Secured, HandshakeError> {
        let current = self.current();
        // In TLS 1.3 a client learns of the server's refusal only after the handshake.
        if self.now_s() > current.own.not_after_s {
            return Err(HandshakeError::OwnExpired(current.own.not_after_s));
        }
        let config = current.verifying.as_ref().ok_or(HandshakeError::NoAuthority)?.client.clone();
        let name = ServerName::from(std::net::IpAddr::from([0, 0, 0, 0]));
        let secured = connector::connect(config, name, io).await?;
        match &secured.peer {
            Some(peer) if peer.roles.contains(&role) => Ok(secured),
            Some(peer) => Err(HandshakeError::WrongRole { has: peer.roles_text(), needs: role }),
            None => Err(HandshakeError::NoCertificate),
        }
    }

    fn current(&self) -> Arc<Loaded> {
        self.0.current.lock().clone()
    }

    fn now_s(&self) -> u64 {
        self.0.clock.now_ms() / 1000
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Credentials").field(&self.files()).finish()
    }
}

async fn watch(shared: Weak<Shared>) {
    let mut logged = None;
    let mut warn_at_s = 0;
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let Some(credentials) = shared.upgrade().map(Credentials) else { return };
        let reading = credentials.clone();
        let Ok(reloaded) = tokio::task::spawn_blocking(move || reading.reload()).await else { return };
        let current = credentials.current();
        let now_s = credentials.now_s();
        let file = current.files.cert.display();
        let own = &current.own;
        if let Ok(true) = reloaded {
            tracing::info!(%file, expires = date(own.not_after_s), "loaded the new TLS certificate");
        }
        let problem = reloaded.err().map(|error| error.to_string());
        if let Some(problem) = problem.as_ref().filter(|_| problem != logged) {
            tracing::warn!("keeping the old TLS certificate, because {problem}");
        }
        logged = problem;
        let last_tenth_s = own.not_after_s - own.not_after_s.saturating_sub(own.not_before_s) / 10;
        if now_s >= last_tenth_s.max(warn_at_s) {
            warn_at_s = now_s + EXPIRY_WARNING_INTERVAL_S;
            tracing::warn!("the certificate in {file} is valid until {}: replace it", date(own.not_after_s));
        }
    }
}

impl Contents {
    fn read(files: &Files) -> Result<Self, LoadError> {
        let cert = Pem::read(&files.cert)?;
        let key = Pem::read(&files.key)?;
        Ok(Self { cert, key, ca: files.ca.as_deref().map(Pem::read).transpose()? })
    }
}

impl Loaded {
    fn new(contents: Contents, files: Files, role: Option<Role>, now_s: u64) -> Result<Self, LoadError> {
        let (key, own) = pem::identity(&contents.cert, &contents.key)?;
        if now_s > own.not_after_s {
            return Err(LoadError::Expired(files.cert, own.not_after_s));
        }
        if now_s < own.not_before_s {
            return Err(LoadError::NotYetValid(files.cert, own.not_before_s));
        }
        if let Some(needs) = role.filter(|role| !own.roles.contains(role)) {
            return Err(LoadError::WrongRole { cert: files.cert, has: own.roles_text(), needs });
        }
        let acceptor = |verifier| acceptor(&key, verifier, role.is_some());
        let trusted = contents.ca.as_ref().map(Pem::certificates).transpose()?.unwrap_or_default();
        let expiries = expiry::of((&files.cert, &key.cert), files.ca.as_deref().map(|ca| (ca, &*trusted)));
        let mut verifying = None;
        if let Some(ca) = &contents.ca {
            let roots = ca.authorities()?;
            let trusted: Arc<[_]> = trusted.into();
            let verifier = |auth| -> Arc<dyn ClientCertVerifier> {
                let usual = client_verifier(&roots, auth);
                if role.is_some() {
                    usual
                } else {
                    Arc::new(RedisClients { usual, trusted: trusted.clone() })
                }
            };
            let required = verifier(ClientAuth::Yes);
            let any_host = AnyHost(roots.clone());
            if let Some(role) = role {
                check_own(&key, role, &*required, &any_host, now_s).map_err(|error| match error {
                    rustls::Error::InvalidCertificate(
                        CertificateError::UnknownIssuer | CertificateError::BadSignature,
                    ) => LoadError::ForeignAuthority { cert: files.cert.clone(), ca: ca.path.clone() },
                    other => LoadError::Unfit(files.cert.clone(), other),
                })?;
            }
            verifying = Some(Verifying {
                optional: acceptor(verifier(ClientAuth::Optional)),
                required: acceptor(required),
                client: any_host.client_config(key.clone()),
            });
        }
        let anonymous = acceptor(WebPkiClientVerifier::no_client_auth());
        Ok(Self { files, contents, own, expiries, anonymous, verifying })
    }
}

/// Verifies a process's own certificate as its peers will: as a client's, and for a node also as a server's.
fn check_own(
    key: &CertifiedKey,
    role: Role,
    as_client: &dyn ClientCertVerifier,
    as_server: &AnyHost,
    now_s: u64,
) -> Result<(), rustls::Error> {
    let own = &key.cert[0];
    let intermediates = &key.cert[1..];
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
    as_client.verify_client_cert(own, intermediates, now)?;
    match role {
        Role::Meta | Role::Storage => as_server.verify(own, intermediates, now),
        Role::Proxy | Role::Admin => Ok(()),
    }
}

fn client_verifier(roots: &Arc<RootCertStore>, auth: ClientAuth) -> Arc<dyn ClientCertVerifier> {
    let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
    let builder = if auth == ClientAuth::Yes { builder } else { builder.allow_unauthenticated() };
    builder.build().expect("a CA file has at least one certificate")
}

fn acceptor(key: &Arc<CertifiedKey>, verifier: Arc<dyn ClientCertVerifier>, is_grpc: bool) -> TlsAcceptor {
    let verifies_clients = verifier.offer_client_auth();
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone())));
    if verifies_clients {
        // A resumed session skips the check of the certificate, and so would outlive it.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    if is_grpc {
        config.alpn_protocols = vec![HTTP2.to_vec()];
    }
    Arc::new(config).into()
}
