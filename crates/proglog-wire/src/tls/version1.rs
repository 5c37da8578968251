//! Certificates of X.509 version 1, which webpki does not parse. pkix-path validates their paths, and webpki all signatures.

use pkix_path::{SignatureVerifier, TrustAnchor, ValidationPolicy, validate_path};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error};
use x509_cert::Certificate;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{CertificatePolicies, NameConstraints, PolicyMappings};
use x509_cert::spki::{AlgorithmIdentifierRef, SubjectPublicKeyInfoRef};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use super::explain::{refusal, reissue};
use super::pem::provider;

/// Anybody can send a chain, and the parser takes quadratic time for some names.
const CHAIN_BYTES_MAX: usize = 8 << 10;
/// pkix-path does not limit its policy tree, which can grow to the policies of an issuer to the power of the issuers.
const ISSUERS_MAX: usize = 3;
const POLICIES_MAX: usize = 8;

/// The key of a certificate, if that is of version 1.
pub(super) fn public_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    if ParsedCertificate::try_from(certificate).is_ok() {
        return None;
    }
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    (parsed.version() == X509Version::V1).then(|| parsed.public_key().raw.to_vec().into())
}

/// The trust anchors of a CA file. One that pkix-path cannot read or enforce vouches for nothing.
pub(super) fn anchors(trusted: &[CertificateDer<'_>]) -> Vec<TrustAnchor> {
    let parsed = trusted.iter().filter_map(|der| Certificate::from_der(der).ok());
    parsed.filter(|ca| !excludes_subjects(ca)).filter_map(|ca| TrustAnchor::try_from(ca).ok()).collect()
}

/// pkix-path misses an excluded subject that is encoded as a TeletexString. webpki refuses such a CA, too.
fn excludes_subjects(ca: &Certificate) -> bool {
    let Ok(constraints) = ca.tbs_certificate.get::<NameConstraints>() else { return true };
    let excluded = constraints.and_then(|(_, names)| names.excluded_subtrees).unwrap_or_default();
    excluded.iter().any(|subtree| matches!(subtree.base, GeneralName::DirectoryName(_)))
}

fn has_simple_policies(ca: &Certificate) -> bool {
    let policies = ca.tbs_certificate.get::<CertificatePolicies>();
    policies.is_ok_and(|found| found.is_none_or(|(_, list)| list.0.len() <= POLICIES_MAX))
        && matches!(ca.tbs_certificate.get::<PolicyMappings>(), Ok(None))
}

/// Validates a chain that begins with a client's certificate, and ends before the anchor.
pub(super) fn verify(
    chain: &[&CertificateDer<'_>],
    anchors: &[TrustAnchor],
    now: UnixTime,
) -> Result<(), Error> {
    let refuse = |why: &str| {
        refusal(format!(
            "is of X.509 version 1, and its chain is invalid ({why}): send only its issuers, in order, or {}",
            reissue("extendedKeyUsage=clientAuth")
        ))
    };
    if chain.iter().map(|der| der.len()).sum::<usize>() > CHAIN_BYTES_MAX {
        return Err(refuse(&format!("it has over {CHAIN_BYTES_MAX} bytes")));
    }
    let chain: Option<Vec<_>> = chain.iter().map(|der| parse_canonical(der)).collect();
    let chain = chain.ok_or(CertificateError::BadEncoding)?;
    let issuers = match chain.split_first() {
        Some((own, issuers)) if own.tbs_certificate.extensions.is_none() => issuers,
        _ => return Err(CertificateError::BadEncoding.into()),
    };
    if issuers.len() > ISSUERS_MAX {
        return Err(refuse(&format!("it has over {ISSUERS_MAX} intermediate certificates")));
    }
    if !issuers.iter().all(has_simple_policies) {
        return Err(refuse(&format!("an issuer maps policies, or has over {POLICIES_MAX}")));
    }
    if issuers.iter().any(excludes_subjects) {
        return Err(refuse("an issuer excludes subjects, which is not supported"));
    }
    match validate_path(&chain, anchors, &ValidationPolicy::new(now.as_secs()), &Webpki) {
        Ok(_) => Ok(()),
        Err(pkix_path::Error::NoTrustedPath) => Err(CertificateError::UnknownIssuer.into()),
        Err(pkix_path::Error::SignatureInvalid { .. }) => Err(CertificateError::BadSignature.into()),
        Err(pkix_path::Error::ValidityPeriod { .. }) => Err(CertificateError::Expired.into()),
        Err(other) => Err(refuse(&other.to_string())),
    }
}

/// pkix-path verifies what it has encoded again, while the principal comes from the bytes that were sent.
fn parse_canonical(der: &[u8]) -> Option<Certificate> {
    Certificate::from_der(der).ok().filter(|parsed| parsed.to_der().is_ok_and(|again| again == der))
}

/// Whether webpki accepts a signature.
pub(super) fn is_signed(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = webpki::RawPublicKeyEntity::try_from(key);
    key.and_then(|key| key.verify_signature(algorithm, message, signature)).is_ok()
}

/// Gives pkix-path the algorithms that all other certificates have.
struct Webpki;

impl SignatureVerifier for Webpki {
    fn verify_signature(
        &self,
        algorithm: AlgorithmIdentifierRef<'_>,
        issuer: SubjectPublicKeyInfoRef<'_>,
        message: &[u8],
        signed: &[u8],
    ) -> Result<(), signature::Error> {
        let invalid = |_: x509_cert::der::Error| signature::Error::new();
        let key = SubjectPublicKeyInfoDer::from(issuer.to_der().map_err(invalid)?);
        let algorithm = algorithm.to_der().map_err(invalid)?;
        let id = AnyRef::from_der(&algorithm).map_err(invalid)?.value();
        let all = provider().signature_verification_algorithms.all;
        let is_valid = all
            .iter()
            .any(|known| known.signature_alg_id().as_ref() == id && is_signed(&key, *known, message, signed));
        if is_valid { Ok(()) } else { Err(signature::Error::new()) }
    }
}
