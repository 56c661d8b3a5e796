//! A process's access to the outside. Production uses [`Env::real`]; the deterministic simulation passes its own
//! clock, randomness and network.

use std::{io, net::SocketAddr, sync::Arc};

use prometheus_client::registry::Registry;
use proto::v1::{CertificateExpiry, ProcessInfo};
use tokio_util::sync::CancellationToken;

pub use crate::host::{Accepted, BoxFuture, BoxIo, Clock, Entropy, Io, Listener, Net, advertised};
use crate::{
    build,
    host::{OsEntropy, SystemClock, Tcp},
    http::{Part, Parts, Readiness, Site},
    local::LocalNodes,
    memory::Quota,
    security::{Options, Security},
    tls::Role,
};

/// A process's clock, randomness and network, replaceable for the simulation.
#[derive(Clone)]
pub struct Env {
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub net: Arc<dyn Net>,
    /// The storage nodes that run in this process, which a proxy reaches without the network.
    pub local: LocalNodes,
    /// The metrics and the readiness of the roles that run in this process.
    pub parts: Parts,
    /// The memory of the queues and tables of these roles.
    pub quota: Quota,
    /// The certificate and secret for gRPC connections; none until [`Env::secured`] sets them.
    pub security: Security,
    /// The number of threads that a proxy or a storage node may use under load.
    pub cores: usize,
    /// True in the simulation, which has neither the files of an audit trail nor operators.
    pub is_simulated: bool,
}

impl Env {
    /// Returns the production environment: the system clock, OS randomness and TCP.
    pub fn real() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            entropy: Arc::new(OsEntropy),
            net: Arc::new(Tcp),
            local: LocalNodes::default(),
            parts: Parts::default(),
            quota: Quota::default(),
            security: Security::default(),
            cores: crate::cores::usable(),
            is_simulated: false,
        }
    }

    /// Returns this environment with the certificates and the secret that `options` name, for a process with
    /// `role`. It must be called within a runtime, which then follows changes of the certificate files.
    pub fn secured(self, options: &Options, role: Role) -> anyhow::Result<Self> {
        Ok(Self { security: Security::load(options, role, &self.clock)?, ..self })
    }

    /// Shows the metrics and the readiness of a role on the HTTP listener of its server, until the result is dropped.
    pub fn show(&self, role: Role, registry: Registry, readiness: &Readiness) -> Arc<Part> {
        self.parts.add(Part { role, registry, readiness: readiness.clone(), security: self.security.clone() })
    }

    /// Serves `site` over HTTP on `addr` (host:port) until `stop`, and returns the bound address.
    pub async fn serve(&self, site: Site, addr: &str, stop: CancellationToken) -> io::Result<SocketAddr> {
        site.start((&*self.net, &self.clock, &self.security), addr, stop).await
    }

    /// Returns this process's version and commit, and the times at which its certificates expire.
    pub fn process_info(&self) -> ProcessInfo {
        let certificates = self.security.expiries().into_iter().map(|expiry| CertificateExpiry {
            file: expiry.file.display().to_string(),
            is_authority: expiry.is_authority,
            not_after_s: expiry.not_after_s,
        });
        ProcessInfo {
            version: build::VERSION.to_owned(),
            commit: build::current().commit.to_owned(),
            certificates: certificates.collect(),
        }
    }
}
