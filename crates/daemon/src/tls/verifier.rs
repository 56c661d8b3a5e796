//! Verifies the certificates of Redis clients. It accepts what rustls accepts, and two forms that OpenSSL accepts
//! and rustls does not:
//!
//! - a certificate of X.509 version 1 that an authority in the CA file has signed itself;
//! - a self-signed certificate that is in the CA file, byte for byte.
//!
//! Both must be within their dates, and the client must prove that it has the key. This module builds no chains.

use std::{sync::Arc, time::Duration};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::verify_tls13_signature_with_raw_key,
    pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use x509_cert::{
    AlgorithmIdentifier, Certificate, TbsCertificate, Version,
    der::{Decode as _, Encode as _, EncodeValue as _, oid::ObjectIdentifier},
    ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints},
};

use super::provider;

/// The extended key usage `clientAuth`.
const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");

#[derive(Debug)]
pub(super) struct RedisClients {
    /// The verifier of rustls, which judges all other certificates.
    pub usual: Arc<dyn ClientCertVerifier>,
    /// The certificates of the CA file.
    pub trusted: Arc<[CertificateDer<'static>]>,
}

impl RedisClients {
    /// Returns true if a trusted certificate may issue `certificate` and has signed it.
    fn has_issued(&self, certificate: &Certificate) -> bool {
        let claims = certificate.tbs_certificate();
        let algorithm = certificate.signature_algorithm();
        let (Ok(message), Some(signature)) = (claims.to_der(), certificate.signature().as_bytes()) else {
            return false;
        };
        let all = provider().signature_verification_algorithms.all;
        let id = encoded(algorithm);
        let fitting: Vec<_> = all.iter().copied().filter(|known| *known.signature_alg_id() == *id).collect();
        let is_issuer = |authority: Certificate| {
            let authority = authority.tbs_certificate();
            authority.subject() == claims.issuer()
                && may_issue_any_name(authority)
                && has_signed(authority, &fitting, &message, signature)
        };
        claims.signature() == algorithm
            && self.trusted.iter().filter_map(|der| Certificate::from_der(der).ok()).any(is_issuer)
    }
}

impl ClientCertVerifier for RedisClients {
    fn client_auth_mandatory(&self) -> bool {
        self.usual.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let refusal = match self.usual.verify_client_cert(der, intermediates, now) {
            Ok(verified) => return Ok(verified),
            Err(refusal) => refusal,
        };
        let Ok(certificate) = Certificate::from_der(der) else { return Err(refusal) };
        let claims = certificate.tbs_certificate();
        let is_trusted = if claims.subject() == claims.issuer() {
            self.trusted.iter().any(|trusted| **trusted == **der)
        } else if is_version_1(claims) {
            self.has_issued(&certificate)
        } else {
            return Err(refusal);
        };
        if !is_trusted {
            return Err(CertificateError::UnknownIssuer.into());
        }
        check_dates(claims, now)?;
        match is_for_clients(claims) {
            true => Ok(ClientCertVerified::assertion()),
            false => Err(CertificateError::InvalidPurpose.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(claims) = of_version_1(der) else {
            return self.usual.verify_tls12_signature(message, der, signed);
        };
        let mapping = provider().signature_verification_algorithms.mapping;
        let fitting = mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        match fitting.is_some_and(|(_, fitting)| has_signed(&claims, fitting, message, signed.signature())) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(claims) = of_version_1(der) else {
            return self.usual.verify_tls13_signature(message, der, signed);
        };
        let key = claims.subject_public_key_info().to_der().map_err(|_| CertificateError::BadEncoding)?;
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key.into(), signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

fn is_version_1(claims: &TbsCertificate) -> bool {
    claims.version() == Version::V1 && claims.extensions().is_none()
}

/// Returns the content of a certificate of version 1, which rustls cannot parse.
fn of_version_1(der: &CertificateDer<'_>) -> Option<TbsCertificate> {
    Some(Certificate::from_der(der).ok()?.tbs_certificate().clone()).filter(is_version_1)
}

/// Returns true if the certificate is that of an authority without name constraints, which this module does
/// not evaluate.
fn may_issue_any_name(authority: &TbsCertificate) -> bool {
    let is_authority =
        matches!(authority.get_extension::<BasicConstraints>(), Ok(Some((_, basic))) if basic.ca);
    is_version_1(authority)
        || is_authority && matches!(authority.get_extension::<NameConstraints>(), Ok(None))
}

/// Returns true if the certificate's key usages, where it has any, allow a TLS client's signature.
fn is_for_clients(claims: &TbsCertificate) -> bool {
    let basic = claims.get_extension::<KeyUsage>();
    let extended = claims.get_extension::<ExtendedKeyUsage>();
    basic.is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.digital_signature()))
        && extended.is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.0.contains(&CLIENT_AUTH)))
}

fn check_dates(claims: &TbsCertificate, time: UnixTime) -> Result<(), CertificateError> {
    let validity = claims.validity();
    let now = Duration::from_secs(time.as_secs());
    let start = validity.not_before.to_unix_duration();
    let end = validity.not_after.to_unix_duration();
    if now < start {
        return Err(CertificateError::NotValidYetContext {
            time,
            not_before: UnixTime::since_unix_epoch(start),
        });
    }
    if now > end {
        return Err(CertificateError::ExpiredContext { time, not_after: UnixTime::since_unix_epoch(end) });
    }
    Ok(())
}

/// Returns true if the key of `signer` made the signature, with one of the algorithms that is for its kind of key.
fn has_signed(
    signer: &TbsCertificate,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let info = signer.subject_public_key_info();
    let (kind, Some(key)) = (encoded(&info.algorithm), info.subject_public_key.as_bytes()) else {
        return false;
    };
    let mut fitting = algorithms.iter().filter(|algorithm| *algorithm.public_key_alg_id() == *kind);
    fitting.any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

/// Returns an algorithm's id in the form that rustls uses: DER without the outer tag and length.
fn encoded(algorithm: &AlgorithmIdentifier) -> Vec<u8> {
    let mut bytes = Vec::new();
    algorithm.encode_value(&mut bytes).map(|()| bytes).unwrap_or_default()
}
