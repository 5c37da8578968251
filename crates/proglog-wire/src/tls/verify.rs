//! Which certificates count as those of clients, nodes and servers.
//!
//! webpki validates paths, and pkix-path those of clients of version 1. A certificate that is itself in the CA file has no path.
//!
//! **Invariants.** Clients may have the same CA file as nodes. So a node's certificate says `serverAuth`, or else the operator has
//! named its subject. A certificate in the CA file that is not a CA vouches only for itself.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::explain::{refusal, reissue};
use super::identity::CertificateIdentity;
use super::pem::{Pem, TlsFault, provider};
use super::version1;

/// Lets every certificate in a CA file sign others, like Java's `jdk.security.allowNonCaAnchor`.
const ALLOW_NON_CA_ISSUERS: &str = "PROGLOG_ALLOW_NON_CA_ISSUERS";

/// It reads the variable as `lsfs_terminal::variables` does, on which a client library must not depend.
fn allows_non_ca_issuers() -> bool {
    let names = [ALLOW_NON_CA_ISSUERS.to_string(), ALLOW_NON_CA_ISSUERS.replacen("PROGLOG", "LSFS", 1)];
    let value = names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()));
    value.is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding)
}

#[derive(Clone, Copy)]
enum Purpose {
    Client,
    Server,
}

/// Whether a certificate states this purpose. It is an error if it states only others.
fn states(der: &[u8], purpose: Purpose) -> Result<bool, CertificateError> {
    let parsed = parse(der)?;
    let usage = parsed.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    match (usage, purpose) {
        (None, _) => Ok(false),
        (Some(usage), Purpose::Client) if usage.value.client_auth => Ok(true),
        (Some(usage), Purpose::Server) if usage.value.server_auth => Ok(true),
        _ => Err(CertificateError::InvalidPurpose),
    }
}

/// What is left to check of a certificate that is itself in the CA file.
fn check_listed(der: &[u8], purpose: Purpose, now: UnixTime) -> Result<(), CertificateError> {
    states(der, purpose)?;
    let parsed = parse(der)?;
    let now = ASN1Time::from_timestamp(now.as_secs() as i64);
    now.is_ok_and(|now| parsed.validity().is_valid_at(now)).then_some(()).ok_or(CertificateError::Expired)
}

/// Whether a certificate has no alternative names, and this host as its common name.
fn has_only_common_name(der: &[u8], host: &str) -> bool {
    let Ok(parsed) = parse(der) else { return false };
    let name = parsed.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
    matches!(parsed.subject_alternative_name(), Ok(None))
        && name.is_some_and(|name| name.eq_ignore_ascii_case(host))
}

/// Whether a trusted certificate may sign others, by Java's rule. webpki takes any anchor for a CA.
fn is_ca(der: &[u8]) -> bool {
    parse(der).is_ok_and(|parsed| {
        let signs =
            parsed.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        // Version 1 has no extension that could say it.
        parsed.version() == X509Version::V1 || parsed.is_ca() && signs
    })
}

/// A CA file. It verifies servers.
#[derive(Debug)]
pub(super) struct Trust {
    /// The certificates that may sign others.
    issuers: Vec<CertificateDer<'static>>,
    /// The others.
    end_entities: Vec<CertificateDer<'static>>,
    /// The subjects of both. Java chooses its certificate by them.
    subjects: Vec<DistinguishedName>,
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(super) fn new(ca: &Pem) -> Result<Trust, TlsFault> {
        let algorithms = provider().signature_verification_algorithms;
        let (subjects, allows_any) = (ca.roots()?.subjects(), allows_non_ca_issuers());
        let (issuers, end_entities): (Vec<_>, _) =
            ca.certificates()?.into_iter().partition(|der| allows_any || is_ca(der));
        Ok(Trust { roots: ca.roots_of(&issuers)?, issuers, end_entities, subjects, algorithms })
    }

    fn lists(&self, der: &[u8]) -> bool {
        self.issuers.iter().chain(&self.end_entities).any(|listed| listed.as_ref() == der)
    }

    /// Names the cause if a chain has no known issuer because that is not a CA.
    fn explain(&self, error: Error, shown: &CertificateDer<'_>, between: &[CertificateDer<'_>]) -> Error {
        if error != CertificateError::UnknownIssuer.into() {
            return error;
        }
        let chain: Vec<_> = between.iter().chain([shown]).filter_map(|der| parse(der).ok()).collect();
        let mut listed = self.end_entities.iter().filter_map(|der| parse(der).ok());
        match listed.find(|listed| chain.iter().any(|signed| signed.issuer() == listed.subject())) {
            None => error,
            Some(issuer) => refusal(format!(
                "is not in the CA file, and its issuer '{}' is there but is not a CA: add the certificate itself, \
                 or mark a real CA as one with the lines `basicConstraints=critical,CA:TRUE` and `keyUsage=keyCertSign` \
                 in ext.cnf and `openssl x509 -in ca.pem -key ca-key.pem -days 3650 -extfile ext.cnf -out new-ca.pem`, \
                 or set {ALLOW_NON_CA_ISSUERS}=true",
                issuer.subject()
            )),
        }
    }

    fn check_server(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.lists(shown) {
            return Ok(check_listed(shown, Purpose::Server, now)?);
        }
        let parsed = ParsedCertificate::try_from(shown)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, between, now, self.algorithms.all)
            .map_err(|error| self.explain(error, shown, between))
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_server(shown, between, now)?;
        // The common name of any other certificate may be that of a client.
        if !(self.lists(shown) && has_only_common_name(shown, &host.to_str())) {
            verify_server_name(&ParsedCertificate::try_from(shown)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = version1::public_key(shown) else {
            return crypto::verify_tls12_signature(message, shown, signed, &self.algorithms);
        };
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
        if algorithms.any(|algorithm| version1::is_signed(&key, *algorithm, message, signed.signature())) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match version1::public_key(shown) {
            Some(key) => crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms),
            None => crypto::verify_tls13_signature(message, shown, signed, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies those who connect to a port.
#[derive(Debug)]
pub(super) struct PortVerifier {
    trust: Trust,
    admits: Admits,
}

#[derive(Debug)]
enum Admits {
    Clients {
        /// `None` if the CA file has no CA.
        standard: Option<Arc<dyn ClientCertVerifier>>,
        anchors: Vec<pkix_path::TrustAnchor>,
    },
    Nodes {
        extra_subjects: Vec<String>,
    },
}

impl PortVerifier {
    pub(super) fn clients(ca: &Pem) -> Result<PortVerifier, TlsFault> {
        let trust = Trust::new(ca)?;
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trust.roots), provider());
        let standard = (!trust.roots.is_empty()).then(|| builder.build());
        let standard = standard.transpose().map_err(|error| ca.fault(error))?;
        let anchors = version1::anchors(&trust.issuers);
        Ok(PortVerifier { trust, admits: Admits::Clients { standard, anchors } })
    }

    pub(super) fn nodes(ca: &Pem, extra_subjects: &[String]) -> Result<PortVerifier, TlsFault> {
        let admits = Admits::Nodes { extra_subjects: extra_subjects.to_vec() };
        Ok(PortVerifier { trust: Trust::new(ca)?, admits })
    }
}

fn check_is_node(der: &[u8], extra_subjects: &[String]) -> Result<(), Error> {
    if states(der, Purpose::Server)? {
        return Ok(());
    }
    let subject = CertificateIdentity::parse(der).ok_or(CertificateError::BadEncoding)?.subject;
    if !subject.is_empty() && extra_subjects.contains(&subject) {
        return Ok(());
    }
    Err(refusal(format!(
        "states no purpose, so it may be a client's: if it is a node's, \
         add '{subject}' to --peer-tls-extra-subjects on all nodes, or {}",
        reissue("extendedKeyUsage=serverAuth")
    )))
}

impl ClientCertVerifier for PortVerifier {
    fn client_auth_mandatory(&self) -> bool {
        matches!(self.admits, Admits::Nodes { .. })
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match &self.admits {
            Admits::Clients { .. } => &self.trust.subjects,
            Admits::Nodes { .. } => &[],
        }
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let explain = |error| self.trust.explain(error, shown, between);
        match &self.admits {
            Admits::Nodes { extra_subjects } => {
                self.trust.check_server(shown, between, now)?;
                check_is_node(shown, extra_subjects)?;
            }
            Admits::Clients { .. } if self.trust.lists(shown) => check_listed(shown, Purpose::Client, now)?,
            Admits::Clients { anchors, .. } if version1::public_key(shown).is_some() => {
                let mut chain = vec![shown];
                chain.extend(between.iter().take_while(|issuer| !self.trust.lists(issuer)));
                version1::verify(&chain, anchors, now).map_err(explain)?;
                for certificate in chain {
                    states(certificate, Purpose::Client)?;
                }
            }
            Admits::Clients { standard: Some(standard), .. } => {
                return standard.verify_client_cert(shown, between, now).map_err(explain);
            }
            Admits::Clients { standard: None, .. } => {
                return Err(explain(CertificateError::UnknownIssuer.into()));
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, shown, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, shown, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}
