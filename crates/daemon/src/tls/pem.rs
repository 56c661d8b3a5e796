//! Reads certificates and private keys from PEM files, and explains what is wrong with a file.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use x509_cert::{
    Certificate,
    der::{Decode as _, Encode as _},
};

use super::{Peer, Role, date, provider};
use crate::secret_file;

/// The maximum number of bytes that are read from a file. A system's whole list of authorities has 250 KB.
const FILE_BYTES_MAX: usize = 4 << 20;
/// The first byte of every certificate and key in DER.
const DER_SEQUENCE: u8 = 0x30;

/// The reason why certificate files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read {0} ({1}): check the path and the file's permissions")]
    Unreadable(PathBuf, io::Error),
    #[error("{0} is in DER, not PEM: convert it with `openssl {1} -inform der -in {0}`")]
    Der(PathBuf, &'static str),
    #[error("{0} holds no complete certificate: give a PEM file with a `BEGIN CERTIFICATE` block")]
    NoCertificate(PathBuf),
    #[error("{0} holds no complete private key: give a PEM file with a `BEGIN PRIVATE KEY` block")]
    NoKey(PathBuf),
    #[error("the key in {0} is encrypted: remove its passphrase with `openssl pkey -in {0}`")]
    EncryptedKey(PathBuf),
    #[error(
        "the key in {0} is not supported: use ECDSA P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits"
    )]
    UnsupportedKey(PathBuf),
    #[error("the certificate in {0} is not valid X.509: issue it again")]
    Malformed(PathBuf),
    #[error("the key in {key} does not match the certificate in {cert}: give the key that it was issued for")]
    KeyMismatch { cert: PathBuf, key: PathBuf },
    #[error("the certificate in {0} expired at {at}: replace it with a new one", at = date(*.1))]
    Expired(PathBuf, u64),
    #[error("the certificate in {0} is not valid before {at}: check this machine's clock", at = date(*.1))]
    NotYetValid(PathBuf, u64),
    #[error(
        "the certificate in {cert} has {has} but needs the role {needs}: issue one with the subject \
         alternative name URI:{uri}, for example with `miraft certs`",
        uri = .needs.uri()
    )]
    WrongRole { cert: PathBuf, has: String, needs: Role },
    #[error(
        "the certificate in {cert} was not issued by an authority in {ca}: give the certificate and the CA \
         file of the same cluster"
    )]
    ForeignAuthority { cert: PathBuf, ca: PathBuf },
    #[error(
        "the certificate in {0} cannot be used between Miraft's processes ({1}): issue one that is not a CA \
         and allows both serverAuth and clientAuth"
    )]
    Unfit(PathBuf, rustls::Error),
}

/// The content of a file, with its path for messages.
#[derive(PartialEq, Eq)]
pub(super) struct Pem {
    pub path: PathBuf,
    pub bytes: Vec<u8>,
}

impl LoadError {
    /// Returns true if the same files may load later, when the clock is right.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::NotYetValid(..))
    }
}

impl Pem {
    pub fn read(path: &Path) -> Result<Self, LoadError> {
        match secret_file::read_at_most(path, FILE_BYTES_MAX) {
            Ok(bytes) => Ok(Self { path: path.to_owned(), bytes }),
            Err(error) => Err(LoadError::Unreadable(path.to_owned(), error)),
        }
    }

    /// Returns the certificates of the file, at least one.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, LoadError> {
        match CertificateDer::pem_slice_iter(&self.bytes).collect::<Result<Vec<_>, _>>() {
            Ok(certificates) if !certificates.is_empty() => Ok(certificates),
            _ if self.bytes.first() == Some(&DER_SEQUENCE) => Err(LoadError::Der(self.path.clone(), "x509")),
            _ => Err(LoadError::NoCertificate(self.path.clone())),
        }
    }

    /// Returns the certificates of the file as trusted authorities.
    pub fn authorities(&self) -> Result<Arc<RootCertStore>, LoadError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|_| LoadError::Malformed(self.path.clone()))?;
        }
        Ok(Arc::new(roots))
    }

    fn key(&self) -> Result<PrivateKeyDer<'static>, LoadError> {
        let contains = |mark: &[u8]| self.bytes.windows(mark.len()).any(|part| part == mark);
        if contains(b"BEGIN ENCRYPTED PRIVATE KEY") || contains(b"Proc-Type: 4,ENCRYPTED") {
            return Err(LoadError::EncryptedKey(self.path.clone()));
        }
        PrivateKeyDer::from_pem_slice(&self.bytes).map_err(|_| match self.bytes.first() {
            Some(&DER_SEQUENCE) => LoadError::Der(self.path.clone(), "pkey"),
            _ => LoadError::NoKey(self.path.clone()),
        })
    }
}

/// Returns the certificate chain in `cert` joined with its private key, and the holder of the first
/// certificate.
pub(super) fn identity(cert: &Pem, key: &Pem) -> Result<(Arc<CertifiedKey>, Peer), LoadError> {
    let chain = cert.certificates()?;
    let parsed = Peer::of(&chain[0]).zip(public_key(&chain[0]));
    let (holder, certified) = parsed.ok_or_else(|| LoadError::Malformed(cert.path.clone()))?;
    let signer = provider().key_provider.load_private_key(key.key()?);
    let signer = signer.map_err(|_| LoadError::UnsupportedKey(key.path.clone()))?;
    // The same comparison in rustls refuses certificates of version 1.
    if signer.public_key().is_some_and(|own| *own != *certified) {
        return Err(LoadError::KeyMismatch { cert: cert.path.clone(), key: key.path.clone() });
    }
    Ok((Arc::new(CertifiedKey::new(chain, signer)), holder))
}

fn public_key(certificate: &[u8]) -> Option<Vec<u8>> {
    Certificate::from_der(certificate).ok()?.tbs_certificate().subject_public_key_info().to_der().ok()
}
