//! The client's side of a TLS connection: to a server known by its host name, or to a Miraft process.

use std::{path::Path, sync::Arc};

use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme, WantsVerifier,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio_rustls::TlsConnector;

use super::{
    HandshakeError, LoadError, Secured,
    handshake::in_time,
    pem::{self, Pem},
    provider,
};
use crate::host::BoxIo;

/// An ordinary TLS client, which checks the server's host name. It reads its files once.
#[derive(Debug, Clone)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// Creates a client that trusts the authorities in `ca`. `identity` has the paths of its own certificate
    /// and key; only the server checks whether that certificate is valid.
    pub fn new(ca: &Path, identity: Option<(&Path, &Path)>) -> Result<Self, LoadError> {
        let identity = identity.map(|(cert, key)| Ok::<_, LoadError>((Pem::read(cert)?, Pem::read(key)?)));
        Self::of(&Pem::read(ca)?, identity.transpose()?)
    }

    /// Creates a client from the contents of such files. Without authorities, it trusts those of the system.
    pub fn from_pem(ca: &[u8], cert: &[u8], key: &[u8]) -> Result<Self, LoadError> {
        const SYSTEM: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];
        let pem =
            |name: &str, bytes: &[u8]| Pem { path: name.into(), bytes: crate::secret_file::cleaned(bytes) };
        let system = || {
            Pem::read(Path::new(SYSTEM[0])).or_else(|error| Pem::read(Path::new(SYSTEM[1])).or(Err(error)))
        };
        let ca = if ca.is_empty() { system()? } else { pem("the authorities", ca) };
        Self::of(&ca, (!cert.is_empty()).then(|| (pem("the certificate", cert), pem("the key", key))))
    }

    fn of(ca: &Pem, identity: Option<(Pem, Pem)>) -> Result<Self, LoadError> {
        let builder = builder().with_root_certificates(ca.authorities()?);
        let Some((cert, key)) = identity else { return Ok(Self(Arc::new(builder.with_no_client_auth()))) };
        let (key, _) = pem::identity(&cert, &key)?;
        Ok(Self(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))))))
    }

    /// Performs the handshake with a server whose certificate must name `host`, a DNS name or an IP address.
    pub async fn connect(&self, io: BoxIo, host: &str) -> Result<Secured, HandshakeError> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| HandshakeError::WrongHost)?;
        connect(self.0.clone(), name, io).await
    }
}

pub(super) async fn connect(
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    io: BoxIo,
) -> Result<Secured, HandshakeError> {
    Secured::of(in_time(TlsConnector::from(config).connect(name, io)).await?.into())
}

fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider());
    builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3")
}

/// A verifier that accepts every server with a valid certificate from these authorities, whatever its name.
/// The caller must check the certificate's role before it sends anything.
#[derive(Debug)]
pub(super) struct AnyHost(pub Arc<RootCertStore>);

impl AnyHost {
    pub fn client_config(self, key: Arc<CertifiedKey>) -> Arc<ClientConfig> {
        let mut config = builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        // A resumed session would skip the check of both certificates.
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }

    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.0, intermediates, now, algorithms().all)
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

impl ServerCertVerifier for AnyHost {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(certificate, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
