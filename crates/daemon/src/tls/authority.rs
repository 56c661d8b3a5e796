//! A small certificate authority in a directory, for people who have none and for tests.
//!
//! The directory holds `ca.crt` and `ca.key`, and `NAME.crt` and `NAME.key` for each certificate. Keys are
//! ECDSA P-256 and readable only by their owner. Nothing is ever revoked.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use x509_cert::{Certificate, der::Decode as _};

use super::{
    Files, LoadError, Peer, Role,
    pem::{self, Pem},
};
use crate::files;

const DAY_S: u64 = 24 * 3600;
const AUTHORITY_DAYS: u64 = 3650;
/// The time by which a certificate is backdated, in seconds, for machines whose clocks are behind.
const BACKDATE_S: u64 = 3600;
/// The start of the common name of every authority that this module creates.
const AUTHORITY_NAME: &str = "Miraft authority";
const KEY_MODE: u32 = 0o600;

/// The reason why an authority or a certificate could not be made.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error("{0} already exists, and an authority is never overwritten: choose another directory")]
    Exists(PathBuf),
    #[error("{0} was not made by `miraft certs`: issue certificates with the tool that made it")]
    Foreign(PathBuf),
    #[error(
        "{0} is damaged, so its hosts and roles are unknown: delete it, and give them with --hosts and --roles"
    )]
    Damaged(PathBuf),
    #[error("`{0}` cannot name a certificate: use letters, digits, `.`, `_` and `-`, and not `ca`")]
    BadName(String),
    #[error("cannot write {0} ({1}): check the directory's permissions and free space")]
    Write(PathBuf, io::Error),
    #[error("cannot make the certificate ({0}): check the host names")]
    Generate(#[from] rcgen::Error),
    #[error(transparent)]
    Load(#[from] LoadError),
}

/// The contents of a certificate to issue. Every certificate is good for both servers and clients.
#[derive(Debug, Clone)]
pub struct Subject {
    pub common_name: String,
    /// The DNS names and IP addresses under which clients reach the holder.
    pub hosts: Vec<String>,
    pub roles: Vec<Role>,
    /// The start of the validity, in seconds since the Unix epoch.
    pub not_before_s: u64,
    /// The end of the validity, in seconds since the Unix epoch.
    pub not_after_s: u64,
}

impl Subject {
    /// Returns a subject without roles, for the loopback addresses, that is valid for a year.
    pub fn new(common_name: &str, now_s: u64) -> Self {
        Self {
            common_name: common_name.to_owned(),
            hosts: ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into(),
            roles: Vec::new(),
            not_before_s: now_s.saturating_sub(BACKDATE_S),
            not_after_s: now_s + 365 * DAY_S,
        }
    }

    fn params(&self) -> Result<CertificateParams, rcgen::Error> {
        let at = |unix_s| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(unix_s);
        let mut params = CertificateParams::new(self.hosts.clone())?;
        for role in &self.roles {
            params.subject_alt_names.push(SanType::URI(role.uri().try_into()?));
        }
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, &self.common_name);
        (params.not_before, params.not_after) = (at(self.not_before_s), at(self.not_after_s));
        Ok(params)
    }
}

/// An authority whose key is at hand.
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// The end of the authority's validity, in seconds since the Unix epoch.
    pub not_after_s: u64,
}

impl Authority {
    /// The name of the file with the authority's certificate.
    pub const CERT_FILE: &str = "ca.crt";
    const KEY_FILE: &str = "ca.key";

    /// Creates an authority that is valid for ten years, and `dir` if it is missing.
    pub fn create(dir: &Path, now_s: u64) -> Result<Self, IssueError> {
        let cert_file = dir.join(Self::CERT_FILE);
        let key_file = dir.join(Self::KEY_FILE);
        if let Some(existing) = [&cert_file, &key_file].into_iter().find(|file| file.exists()) {
            return Err(IssueError::Exists(existing.clone()));
        }
        fs::create_dir_all(dir).map_err(|error| IssueError::Write(dir.to_owned(), error))?;
        let key = KeyPair::generate()?;
        // The end of the public key tells two authorities apart, as while one replaces the other.
        let suffix: String =
            key.public_key_raw().iter().rev().take(4).map(|byte| format!("{byte:02x}")).collect();
        let params = authority_params(&format!("{AUTHORITY_NAME} {suffix}"), now_s)?;
        create_file(&key_file, KEY_MODE, &key.serialize_pem())?;
        create_file(&cert_file, files::DEFAULT_MODE, &params.self_signed(&key)?.pem())?;
        Ok(Self {
            dir: dir.to_owned(),
            issuer: Issuer::new(params, key),
            not_after_s: now_s + AUTHORITY_DAYS * DAY_S,
        })
    }

    /// Opens the authority that [`create`](Self::create) made in `dir`.
    pub fn open(dir: &Path) -> Result<Self, IssueError> {
        let cert = Pem::read(&dir.join(Self::CERT_FILE))?;
        let key = Pem::read(&dir.join(Self::KEY_FILE))?;
        let (_, own) = pem::identity(&cert, &key)?;
        let name = own.common_name.filter(|name| name.starts_with(AUTHORITY_NAME));
        let key = str::from_utf8(&key.bytes).ok().and_then(|text| KeyPair::from_pem(text).ok());
        let (name, key) = name.zip(key).ok_or(IssueError::Foreign(cert.path))?;
        let issuer = Issuer::new(authority_params(&name, own.not_before_s)?, key);
        Ok(Self { dir: dir.to_owned(), issuer, not_after_s: own.not_after_s })
    }

    /// Opens the authority in `dir`, or creates one if there is none.
    pub fn open_or_create(dir: &Path, now_s: u64) -> Result<Self, IssueError> {
        match Self::create(dir, now_s) {
            Err(IssueError::Exists(_)) => Self::open(dir),
            created => created,
        }
    }

    /// Returns the paths of the certificate `name` of the authority in `dir`.
    pub fn files(dir: &Path, name: &str) -> Files {
        let file = |extension| dir.join(format!("{name}.{extension}"));
        Files { cert: file("crt"), key: file("key"), ca: Some(dir.join(Self::CERT_FILE)) }
    }

    /// Returns the sorted names of the certificates in `dir` that [`issue`](Self::issue) wrote with the authority
    /// there. Copies under other names are left out.
    pub fn issued(dir: &Path) -> Result<Vec<String>, IssueError> {
        let first = |file: &Path| Certificate::from_der(&Pem::read(file).ok()?.certificates().ok()?[0]).ok();
        let authority = first(&dir.join(Self::CERT_FILE));
        let name_of = |file: PathBuf| {
            let name = file.file_name()?.to_str()?.strip_suffix(".crt")?;
            let certificate = first(&file)?;
            let authority = authority.as_ref()?.tbs_certificate();
            let claims = certificate.tbs_certificate();
            let holder = String::from(claims.subject().common_name().ok()??);
            let has_key = Self::files(dir, name).key.exists();
            (claims.issuer() == authority.subject() && holder == name && has_key).then_some(holder)
        };
        let entries = fs::read_dir(dir).map_err(|error| LoadError::Unreadable(dir.to_owned(), error))?;
        let mut names: Vec<String> = entries.flatten().filter_map(|entry| name_of(entry.path())).collect();
        names.sort();
        Ok(names)
    }

    /// Returns the holder of the certificate `name`, valid or not, or `None` if there is no such file.
    pub fn holder(&self, name: &str) -> Result<Option<Peer>, IssueError> {
        let file = Self::files(&self.dir, name).cert;
        if !file.exists() {
            return Ok(None);
        }
        let holder = Pem::read(&file)?.certificates().ok().and_then(|chain| Peer::of(&chain[0]));
        holder.map(Some).ok_or(IssueError::Damaged(file))
    }

    /// Writes a new key and certificate as `NAME.key` and `NAME.crt`, in place of any earlier ones.
    pub fn issue(&self, name: &str, subject: &Subject) -> Result<Files, IssueError> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if name.is_empty() || name.eq_ignore_ascii_case("ca") || !name.chars().all(is_plain) {
            return Err(IssueError::BadName(name.to_owned()));
        }
        let mut params = subject.params()?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        let paths = Self::files(&self.dir, name);
        let written = [
            (&paths.key, KEY_MODE, key.serialize_pem()),
            (&paths.cert, files::DEFAULT_MODE, certificate.pem()),
        ];
        for (path, mode, text) in written {
            files::replace(path, mode, text.as_bytes())
                .map_err(|error| IssueError::Write(path.clone(), error))?;
        }
        Ok(paths)
    }
}

fn authority_params(name: &str, now_s: u64) -> Result<CertificateParams, rcgen::Error> {
    let not_after_s = now_s + AUTHORITY_DAYS * DAY_S;
    let mut params = Subject { hosts: Vec::new(), not_after_s, ..Subject::new(name, now_s) }.params()?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Writes a file that must not exist yet.
fn create_file(path: &Path, mode: u32, text: &str) -> Result<(), IssueError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.map_err(|error| IssueError::Write(path.to_owned(), error))
}
