//! Authentication between Miraft's own processes: mutual TLS with roles, a shared secret, both or neither
//! (ADR 37).
//!
//! Both are settled once for each connection, before gRPC begins: first TLS, then the secret. Each can be
//! optional, so that it is introduced one process at a time: the process then accepts connections without it,
//! and dials again without it if the peer lacks it.
//!
//! A caller that shows neither is trusted by a listener on loopback only if root or this process's user runs it (ADR 106).

mod access;
mod options;
mod owner;
mod secret;
mod token;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

pub use access::{Caller, Connected, Gate, PROBE, PROBE_AS_STRANGER};
pub use options::{Options, TlsMode};
use owner::Owner;
use parking_lot::Mutex;
pub use secret::Secret;
use secret::SecretError;
pub use token::TOKEN_SECONDS_MAX;
use token::Tokens;
use tokio::time::Instant;

use crate::{
    attempts::{Attempt, Attempts, Verdict},
    host::{Accepted, BoxIo, Clock, Entropy, Net},
    tls::{self, ClientAuth, Credentials, Expiry, Greeting, HandshakeError, Role},
};

/// The minimum interval between log messages about failed handshakes, because a refused peer keeps retrying.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const NEEDS_TLS: &str = "this node accepts only TLS: give the caller a certificate (tls_cert_file, tls_key_file \
    and tls_ca_cert_file, and for a server also tls_cluster)";
const NEEDS_SECRET: &str = "this node requires the cluster's secret: give the caller --cluster-secret-file, or cluster_secret, or \
    a gRPC tool the header `authorization: Bearer $(miraft token)`";
const NEEDS_OWNER: &str = "this node obeys only root and the user that runs it: call it as one of them, or give the \
    caller the node's secret with --cluster-secret-file";

/// The means by which a process authenticates itself and its peers. The default has none.
#[derive(Debug, Clone, Default)]
pub struct Security {
    inner: Option<Arc<Inner>>,
    /// Every certificate in use. The mutex lets a listener add its own after the environment was cloned.
    certificates: Arc<Mutex<Vec<Credentials>>>,
    /// True if other machines see the console of a cluster without a password.
    pub has_open_console: bool,
    /// True if the operator has declared that ports without authentication are intended.
    expects_open_ports: bool,
    /// The file of the authority that clients are to trust.
    client_authority: Option<std::path::PathBuf>,
}

#[derive(Debug)]
struct Inner {
    /// The role of this process, which selects its rows of the access table.
    role: Role,
    tls: Option<Means<Credentials>>,
    /// The current secret, followed by the old one during a change.
    secret: Option<Means<Vec<Secret>>>,
    /// The certificate of the HTTP listener, if that uses TLS.
    http: Option<Credentials>,
    /// The earliest times of the next log messages about outgoing and incoming connections.
    log_at: [Mutex<Option<Instant>>; 2],
}

/// A certificate or secret, and the demand that every peer has one too.
#[derive(Debug)]
struct Means<T> {
    own: T,
    is_required: bool,
}

#[derive(Clone, Copy)]
enum Direction {
    Outgoing,
    Incoming,
}

/// The reason why a connection could not be authenticated.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Tls(#[from] HandshakeError),
    #[error(transparent)]
    Secret(#[from] SecretError),
}

impl Failure {
    /// Returns true if the peer went away or fell silent, which says nothing about its configuration.
    fn is_outage(&self) -> bool {
        matches!(
            self,
            Self::Tls(HandshakeError::Disconnected(_) | HandshakeError::Timeout)
                | Self::Secret(SecretError::Disconnected(_) | SecretError::Timeout)
        )
    }
}

impl Security {
    /// Loads the certificates and the secret that `options` name, for a process with `role`.
    pub(crate) fn load(options: &Options, role: Role, clock: &Arc<dyn Clock>) -> anyhow::Result<Self> {
        if let Some((key, problem)) = options.problems().into_iter().next() {
            anyhow::bail!("{key} {problem}");
        }
        let tls = options.cluster_files();
        let http = options.http_files();
        let tls = tls.map(|files| Credentials::load_for(role, files, clock.clone())).transpose()?;
        let http = http.map(|files| Credentials::load(files, clock.clone())).transpose()?;
        let mut security = Self {
            has_open_console: !options.protected_console,
            expects_open_ports: !options.warn_of_open_ports,
            client_authority: options.tls_ca_cert_file.clone(),
            ..Self::default()
        };
        tls.iter().chain(&http).for_each(|credentials| security.watch(credentials));
        let tls = tls.map(|own| Means { own, is_required: options.tls_cluster == TlsMode::Yes });
        let secrets = Some(options.secrets()?).filter(|secrets| !secrets.is_empty());
        let secret = secrets.map(|own| Means { own, is_required: options.cluster_secret_required });
        let has_any = tls.is_some() || secret.is_some() || http.is_some();
        security.inner =
            has_any.then(|| Arc::new(Inner { role, tls, secret, http, log_at: Default::default() }));
        Ok(security)
    }

    /// Follows the changes of a certificate's files, and includes it in [`expiries`](Self::expiries).
    pub fn watch(&self, credentials: &Credentials) {
        credentials.watch();
        self.certificates.lock().push(credentials.clone());
    }

    /// Returns the expiries of all certificates and authorities in use, one for each file and kind.
    pub fn expiries(&self) -> Vec<Expiry> {
        let mut all: Vec<Expiry> = self.certificates.lock().iter().flat_map(Credentials::expiries).collect();
        all.sort();
        all.dedup_by(|later, first| later.file == first.file && later.is_authority == first.is_authority);
        all
    }

    /// Logs an error if anyone on the network may use the gRPC listener at `bound`. A mere warning could be
    /// filtered out.
    pub(crate) fn warn_if_open(&self, bound: SocketAddr) {
        let is_closed =
            self.inner.as_ref().is_some_and(|own| is_required(&own.tls) || is_required(&own.secret));
        if is_closed || bound.ip().to_canonical().is_loopback() {
            return;
        }
        if self.expects_open_ports {
            tracing::info!("port {} requires neither a secret nor a certificate", bound.port());
        } else {
            tracing::error!("{}", open_warning(&format!("port {}", bound.port())));
        }
    }

    /// Returns a TLS client for the proxies' ports that shows no certificate, if this process knows their authority.
    pub fn anonymous_client(&self) -> Option<tls::Connector> {
        tls::Connector::new(self.client_authority.as_ref()?, None).ok()
    }

    /// Returns the cluster's secret, if this process has it.
    pub fn secret(&self) -> Option<&Secret> {
        self.secrets().first()
    }

    fn secrets(&self) -> &[Secret] {
        self.inner.as_ref().and_then(|own| own.secret.as_ref()).map_or(&[], |means| &means.own)
    }

    /// Returns true if the value of the header `authorization` is a valid token.
    pub fn accepts_token(&self, header: &[u8], clock: &Arc<dyn Clock>) -> bool {
        Tokens::new(self.secrets().to_vec(), clock.clone()).check(header).is_ok()
    }

    pub(crate) fn http(&self) -> Option<Credentials> {
        self.inner.as_ref()?.http.clone()
    }

    /// Connects to the node at `addr`, which must have `role`, and authenticates both sides.
    pub(crate) async fn dial(
        &self,
        net: &dyn Net,
        entropy: &dyn Entropy,
        addr: &str,
        role: Role,
    ) -> io::Result<BoxIo> {
        let Some(own) = &self.inner else { return net.dial(addr).await };
        let mut tls = own.tls.as_ref();
        let mut secrets = self.secrets();
        loop {
            let mut io = net.dial(addr).await?;
            let authenticated = async {
                if let Some(tls) = tls {
                    io = tls.own.connect(io, role).await?.io;
                }
                if let Some(secret) = secrets.first() {
                    secret.prove(&mut io, entropy).await?;
                }
                Ok(io)
            };
            match authenticated.await {
                Ok(io) => return Ok(io),
                Err(Failure::Tls(HandshakeError::NotTls)) if !is_required(&own.tls) => tls = None,
                Err(Failure::Secret(SecretError::Missing)) if !is_required(&own.secret) => secrets = &[],
                Err(Failure::Secret(SecretError::Wrong)) if secrets.len() > 1 => secrets = &secrets[1..],
                Err(failure) => {
                    own.log(Direction::Outgoing, addr, &failure);
                    match failure {
                        Failure::Secret(SecretError::Wrong) if !is_required(&own.secret) => secrets = &[],
                        _ if failure.is_outage() => return Err(io::Error::other(failure)),
                        _ => return Err(io::Error::new(io::ErrorKind::PermissionDenied, failure)),
                    }
                }
            }
        }
    }

    /// Authenticates an accepted connection. Returns `None` if its handshake failed. A caller that attempts no
    /// required handshake is returned as refused, so that gRPC can tell it why. `is_on_loopback` is true if only this
    /// machine reaches the listener.
    pub(crate) async fn accept(
        &self,
        entropy: &dyn Entropy,
        clock: &Arc<dyn Clock>,
        attempts: &Attempts,
        accepted: Accepted,
        is_on_loopback: bool,
    ) -> Option<(BoxIo, Caller)> {
        let Accepted { io, peer: address, local } = accepted;
        let anonymous = || match is_on_loopback {
            true => self.caller_of(Owner::of(address, local), clock),
            false => Some(Caller::Trusted),
        };
        let Some(own) = &self.inner else { return Some((io, anonymous()?)) };
        let authenticated = own.accept(entropy, clock, io).await;
        if let Some(failure) = authenticated.as_ref().err().filter(|failure| !failure.is_outage()) {
            own.log(Direction::Incoming, &address.to_string(), failure);
            let user = String::new();
            let action = "connect".to_owned();
            let details = failure.to_string();
            attempts.report(Attempt {
                is_of_console: false,
                address,
                user,
                action,
                details,
                verdict: Verdict::FailedLogin,
            });
        }
        let (io, caller) = authenticated.ok()?;
        Some((io, caller.or_else(anonymous)?))
    }

    /// Returns the caller on this machine that has shown neither a certificate nor the secret, or `None` if it has left.
    fn caller_of(&self, owner: Owner, clock: &Arc<dyn Clock>) -> Option<Caller> {
        match owner {
            Owner::Gone => None,
            Owner::User(user) if user == 0 || user == rustix::process::geteuid().as_raw() => {
                Some(Caller::Owner)
            }
            Owner::User(_) | Owner::Unknown => Some(Caller::Unproven {
                caller: Arc::new(Caller::Trusted),
                tokens: Tokens::new(self.secrets().to_vec(), clock.clone()),
                refusal: NEEDS_OWNER,
            }),
        }
    }
}

impl Inner {
    /// Performs the handshakes that a caller begins. The caller is `None` if it begins none, and none is required.
    async fn accept(
        &self,
        entropy: &dyn Entropy,
        clock: &Arc<dyn Clock>,
        io: BoxIo,
    ) -> Result<(BoxIo, Option<Caller>), Failure> {
        const SECRET: Greeting = Greeting::Other(secret::FIRST_BYTE);
        let (greeting, mut io) = tls::greeting(io).await?;
        let mut caller = None;
        match &self.tls {
            Some(tls) if greeting == Greeting::Tls => {
                let secured = tls.own.accept(io, ClientAuth::Yes).await?;
                let holder = secured.peer.ok_or(HandshakeError::NoCertificate)?;
                io = secured.io;
                caller = Some(Caller::Certified { holder: Arc::new(holder), server: self.role });
            }
            Some(tls) if tls.is_required && greeting == SECRET => {
                secret::demand_tls(&mut io).await?;
                return Err(HandshakeError::NotTls.into());
            }
            Some(tls) if tls.is_required => return Ok((io, Some(Caller::Refused(NEEDS_TLS)))),
            _ => {}
        }
        let Some(secret) = &self.secret else { return Ok((io, caller)) };
        let (greeting, mut io) = tls::greeting(io).await?;
        if greeting == SECRET {
            Secret::challenge(&secret.own, &mut io, entropy).await?;
            caller = caller.or(Some(Caller::Trusted));
        } else if secret.is_required {
            caller = Some(Caller::Unproven {
                caller: Arc::new(caller.unwrap_or(Caller::Trusted)),
                tokens: Tokens::new(secret.own.clone(), clock.clone()),
                refusal: NEEDS_SECRET,
            });
        }
        Ok((io, caller))
    }

    fn log(&self, direction: Direction, peer: &str, failure: &Failure) {
        let mut log_at = self.log_at[direction as usize].lock();
        let now = Instant::now();
        if failure.is_outage() || log_at.is_some_and(|at| now < at) {
            return;
        }
        *log_at = Some(now + LOG_INTERVAL);
        match direction {
            Direction::Outgoing => tracing::warn!("cannot authenticate with {peer}, because {failure}"),
            Direction::Incoming => tracing::warn!("refused a connection from {peer}, because {failure}"),
        }
    }
}

/// Returns the warning that `ports` obey anyone.
pub fn open_warning(ports: &str) -> String {
    format!(
        "UNPROTECTED: anyone who reaches {ports} can read and change all data, without any password: require \
         cluster_secret or tls_cluster (docs/operating/security.md)"
    )
}

fn is_required<T>(means: &Option<Means<T>>) -> bool {
    means.as_ref().is_some_and(|means| means.is_required)
}
