//! The times at which a process's certificates and authorities expire, for metrics and for `miraft doctor`.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use x509_cert::{Certificate, TbsCertificate, der::Decode as _};

/// The number of authorities above which a CA file counts as a system's list, in which some always expire soon.
const OWN_AUTHORITIES_MAX: usize = 32;

/// The end of a process's own certificate, or the earliest end among the authorities in one file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    pub file: PathBuf,
    pub is_authority: bool,
    /// The end of the validity, in seconds since the Unix epoch.
    pub not_after_s: u64,
}

/// The certificates of one file.
pub(super) type Listed<'a> = (&'a Path, &'a [CertificateDer<'static>]);

/// Returns the expiries of a certificate, of the intermediate certificates after it, and of the authorities in
/// `ca`. An authority does not count if the file has a later certificate with its name and key.
pub(super) fn of((cert_file, chain): Listed<'_>, ca: Option<Listed<'_>>) -> Vec<Expiry> {
    let chain = parsed(chain);
    let expiry = |file: &Path, is_authority, end_s: Option<u64>| {
        Some(Expiry { file: file.to_owned(), is_authority, not_after_s: end_s? })
    };
    let of_authorities = ca.and_then(|(file, listed)| {
        let all = parsed(listed);
        let counts = |authority: &&TbsCertificate| {
            all.len() <= OWN_AUTHORITIES_MAX || chain.iter().any(|own| own.issuer() == authority.subject())
        };
        let latest_s = |authority| all.iter().filter(|other| is_same(authority, other)).map(end_s).max();
        expiry(file, true, all.iter().filter(counts).filter_map(latest_s).min())
    });
    let own = expiry(cert_file, false, chain.first().map(end_s));
    let intermediates = expiry(cert_file, true, chain.iter().skip(1).map(end_s).min());
    [own, intermediates, of_authorities].into_iter().flatten().collect()
}

fn parsed(listed: &[CertificateDer<'_>]) -> Vec<TbsCertificate> {
    listed.iter().filter_map(|der| Some(Certificate::from_der(der).ok()?.tbs_certificate().clone())).collect()
}

fn is_same(one: &TbsCertificate, other: &TbsCertificate) -> bool {
    one.subject() == other.subject() && one.subject_public_key_info() == other.subject_public_key_info()
}

fn end_s(certificate: &TbsCertificate) -> u64 {
    certificate.validity().not_after.to_unix_duration().as_secs()
}
