//! Which certificates count as those of clients, nodes and servers.
//!
//! webpki validates paths, and pkix-path those of clients of version 1. A certificate that is itself in the CA file has no path.
//!
//! **Invariant.** Clients may have the same CA file as nodes. So a node's certificate says `serverAuth`, or else the operator has
//! named its subject.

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

use super::explain::{refusal, reissue};
use super::identity::CertificateIdentity;
use super::pem::{Pem, TlsFault, provider};
use super::version1;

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

/// A CA file. It verifies servers.
#[derive(Debug)]
pub(super) struct Trust {
    listed: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(super) fn new(ca: &Pem) -> Result<Trust, TlsFault> {
        let algorithms = provider().signature_verification_algorithms;
        Ok(Trust { listed: ca.certificates()?, roots: ca.roots()?, algorithms })
    }

    fn lists(&self, der: &[u8]) -> bool {
        self.listed.iter().any(|listed| listed.as_ref() == der)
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
    Clients { standard: Arc<dyn ClientCertVerifier>, anchors: Vec<pkix_path::TrustAnchor> },
    Nodes { extra_subjects: Vec<String> },
}

impl PortVerifier {
    pub(super) fn clients(ca: &Pem) -> Result<PortVerifier, TlsFault> {
        let trust = Trust::new(ca)?;
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trust.roots), provider());
        let standard = builder.build().map_err(|error| ca.fault(error))?;
        let anchors = version1::anchors(&trust.listed);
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
            Admits::Clients { standard, .. } => standard.root_hint_subjects(),
            Admits::Nodes { .. } => &[],
        }
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match &self.admits {
            Admits::Nodes { extra_subjects } => {
                self.trust.check_server(shown, between, now)?;
                check_is_node(shown, extra_subjects)?;
            }
            Admits::Clients { .. } if self.trust.lists(shown) => check_listed(shown, Purpose::Client, now)?,
            Admits::Clients { anchors, .. } if version1::public_key(shown).is_some() => {
                let mut chain = vec![shown];
                chain.extend(between.iter().take_while(|issuer| !self.trust.lists(issuer)));
                version1::verify(&chain, anchors, now)?;
                for certificate in chain {
                    states(certificate, Purpose::Client)?;
                }
            }
            Admits::Clients { standard, .. } => return standard.verify_client_cert(shown, between, now),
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
