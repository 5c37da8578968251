//! Why a handshake has failed, and what helps.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// Refuses a certificate with the rest of a sentence that begins with it.
#[cfg(feature = "server")]
pub(super) fn refusal(words: String) -> Error {
    CertificateError::Other(rustls::OtherError(std::sync::Arc::new(io::Error::other(words)))).into()
}

/// How to issue a certificate again, with an extension.
pub(super) fn reissue(extension: &str) -> String {
    format!(
        "issue it again with the line `{extension}` in ext.cnf: \
         `openssl x509 -req -in NAME.csr -CA ca.pem -CAkey ca-key.pem -days 365 -extfile ext.cnf -out NAME.pem`"
    )
}

/// The keys that ring can use, and how to make one.
pub(super) const SUPPORTED_KEYS: &str = "use RSA of 2048 to 4096 bits, ECDSA on P-256 or P-384, or Ed25519, \
    as from `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`";
const INSPECT: &str = "inspect it with `openssl x509 -text -in NAME.pem`, and issue it again";

/// What an error of TLS means. `None` if it is one of the network.
pub fn explain(error: &io::Error) -> Option<String> {
    Some(describe(error.get_ref()?.downcast_ref::<Error>()?, "the certificate of the other side"))
}

/// The cause and the remedy. `certificate` is what they call the certificate that was checked.
pub(super) fn describe(error: &Error, certificate: &str) -> String {
    match error {
        Error::AlertReceived(AlertDescription::UnexpectedMessage) | Error::InvalidMessage(_) => {
            "the other side does not speak TLS: check the port, and turn TLS on at both sides or at neither"
                .into()
        }
        Error::AlertReceived(alert) => format!(
            "the other side refuses the handshake or the certificate of this side ({alert:?}): {}",
            remedy_of_alert(*alert)
        ),
        Error::InvalidCertificate(fault) => format!("{certificate} {}", certificate_fault(fault)),
        Error::NoCertificatesPresented => {
            "the other side shows no certificate: a node needs --peer-tls-cert-file, \
            and a client belongs on the client port"
                .into()
        }
        Error::NoApplicationProtocol => {
            "the two sides share no application protocol: offer h2, http/1.1 or nothing by ALPN".into()
        }
        Error::PeerIncompatible(why) => format!(
            "the two sides share no TLS version, cipher suite or signature algorithm ({why:?}): \
             enable TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM"
        ),
        other => format!(
            "the other side breaks the TLS protocol ({other}): see its log, and check any proxy in between"
        ),
    }
}

fn remedy_of_alert(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "add the CA of this side's certificate to its CA file or trust store"
        }
        AlertDescription::CertificateExpired => "renew the certificate, or correct the clocks",
        AlertDescription::CertificateRequired => "it wants a certificate, so show one of a CA that it trusts",
        AlertDescription::UnsupportedCertificate => {
            "the extendedKeyUsage of a client needs clientAuth, and that of a server or node serverAuth"
        }
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "it must trust the CA, and a server's certificate must name the host that was dialled; its log says more"
        }
        _ => "enable TLS 1.3 there, or TLS 1.2 with ECDHE and AES-GCM; its log says more",
    }
}

/// The rest of a sentence that begins with the certificate.
fn certificate_fault(fault: &CertificateError) -> String {
    use CertificateError as Fault;

    match fault {
        Fault::UnknownIssuer => "is not signed by a CA in the CA file: add the CA that `openssl x509 -noout -issuer \
            -in NAME.pem` names, or the certificate itself if it is self-signed; intermediate certificates must follow it".into(),
        Fault::BadSignature => format!(
            "is not signed by a CA in the CA file, or a key is wrong or too weak: \
             check it with `openssl verify -auth_level 2 -CAfile ca.pem NAME.pem`, and {SUPPORTED_KEYS}"
        ),
        Fault::Expired | Fault::ExpiredContext { .. } | Fault::NotValidYet | Fault::NotValidYetContext { .. } => {
            "has expired or is not valid yet: renew it or correct the clocks; \
             `openssl x509 -noout -dates -in NAME.pem` shows its dates, and those of an intermediate certificate".into()
        }
        Fault::NotValidForName | Fault::NotValidForNameContext { .. } => format!(
            "does not name the host ({fault}): connect to one of its alternative names, or {}",
            reissue("subjectAltName=DNS:HOST,IP:ADDRESS")
        ),
        Fault::InvalidPurpose | Fault::InvalidPurposeContext { .. } => format!(
            "is for another purpose, since a client needs clientAuth, and a server or node serverAuth: {}",
            reissue("extendedKeyUsage=PURPOSE")
        ),
        Fault::UnsupportedSignatureAlgorithmContext { .. }
        | Fault::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "uses an unsupported algorithm, such as SHA-1 or P-521: sign it with `openssl x509 -req -sha256`, \
             and {SUPPORTED_KEYS}"
        ),
        Fault::BadEncoding => format!("is malformed: {INSPECT}"),
        Fault::Other(other) => match other.0.downcast_ref::<webpki::Error>() {
            Some(fault) => webpki_fault(fault),
            None => other.0.to_string(),
        },
        other => format!("is invalid ({other}): {INSPECT}"),
    }
}

fn webpki_fault(fault: &webpki::Error) -> String {
    match fault {
        webpki::Error::UnsupportedCertVersion => format!(
            "or an intermediate one is of X.509 version 1, which cannot name a host, a purpose or a CA: {}",
            reissue("subjectAltName=DNS:HOST,IP:ADDRESS")
        ),
        webpki::Error::CaUsedAsEndEntity => format!(
            "is marked as a CA, as self-signed ones often are: add that very certificate to the CA file, or {}",
            reissue("basicConstraints=CA:FALSE")
        ),
        webpki::Error::EndEntityUsedAsCa
        | webpki::Error::PathLenConstraintViolated
        | webpki::Error::NameConstraintViolation => {
            "has an issuer that may not sign it: use another, or correct \
            the basicConstraints or nameConstraints that `openssl x509 -text -in ISSUER.pem` shows"
                .into()
        }
        webpki::Error::UnsupportedCriticalExtension => {
            format!("has a critical extension that is not supported: {INSPECT} without `critical` there")
        }
        other => format!("breaks a rule of X.509 ({other}): {INSPECT}"),
    }
}
