//! Certificates and keys as files have them.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::explain::{SUPPORTED_KEYS, describe};

/// The contents of a file in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    /// What errors call it, such as its path.
    pub name: String,
    /// Its bytes.
    pub bytes: Vec<u8>,
}

/// Why a certificate or a key cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{name}: {reason}")]
pub struct TlsFault {
    name: String,
    reason: String,
}

#[allow(deprecated, reason = "the other provider is a large C library")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

impl Pem {
    pub(super) fn fault(&self, reason: impl ToString) -> TlsFault {
        TlsFault { name: self.name.clone(), reason: reason.to_string() }
    }

    /// All certificates in it. There is at least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsFault> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        // The parser's errors may quote a key.
        let all = all.ok().filter(|all| !all.is_empty());
        all.ok_or_else(|| {
            self.fault("expected whole certificates in PEM, from BEGIN CERTIFICATE to END CERTIFICATE")
        })
    }

    /// Its certificates as those that are trusted.
    pub(super) fn roots(&self) -> Result<Arc<RootCertStore>, TlsFault> {
        self.roots_of(&self.certificates()?)
    }

    /// Some of its certificates as those that are trusted.
    pub(super) fn roots_of(
        &self,
        certificates: &[CertificateDer<'_>],
    ) -> Result<Arc<RootCertStore>, TlsFault> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates {
            roots.add(certificate.clone()).map_err(|error| self.fault(describe(&error, "a certificate")))?;
        }
        Ok(Arc::new(roots))
    }

    /// Its certificates with the key of the first one.
    pub(super) fn with_key(&self, key: &Pem) -> Result<Arc<SingleCertAndKey>, TlsFault> {
        let chain = self.certificates()?;
        let private = PrivateKeyDer::from_pem_slice(&key.bytes).map_err(|_| {
            key.fault(format!("expected a private key in PEM: `openssl pkey -in {} -out new-key.pem` converts and decrypts others", key.name))
        })?;
        let private = provider().key_provider.load_private_key(private);
        let private =
            private.map_err(|_| key.fault(format!("this kind of key is not supported: {SUPPORTED_KEYS}")))?;
        // Only as an anchor does webpki read a certificate of version 1. That trusts nothing.
        let certified = webpki::anchor_from_trusted_cert(&chain[0]).map(|own| webpki::spki_for_anchor(&own));
        let certified = certified.map_err(|error| self.fault(format!("it is malformed ({error})")))?;
        if private.public_key().is_some_and(|public| public != certified) {
            return Err(key.fault(format!("this is not the key of {}", self.name)));
        }
        Ok(Arc::new(CertifiedKey::new(chain, private).into()))
    }
}
